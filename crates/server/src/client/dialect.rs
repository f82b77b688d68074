//! Chooses whether a session gets the replies of Redis's modules or of Valkey's, and whether its INFO names a version of Valkey.
//! No other code looks at the option `module-dialect` or at the name of a client's library for that.

use std::sync::atomic::AtomicU8;
use std::sync::atomic::Ordering::Relaxed;

use larder_base::modules::Dialect;
use larder_config::ModuleDialect;

/// The release of Valkey that INFO names. Programs that use Valkey's text search demand at least 9.0.1.
pub const VALKEY_VERSION: &str = "9.1.0";

/// The client libraries whose programs expect something of Valkey.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Library {
    /// GLIDE, which cannot parse the replies of Redis's modules.
    Glide,
    /// Another client of Valkey. Its programs may be written for the modules of either server.
    Valkey,
    /// StackExchange.Redis, which allows databases in a cluster only if INFO names Valkey.
    StackExchange,
    /// Any other, or a client without a name.
    #[default]
    Other,
}

impl Library {
    /// The library with this LIB-NAME.
    pub fn named(name: &[u8]) -> Library {
        let name = String::from_utf8_lossy(name).to_ascii_lowercase();
        // A framework adds its own name in parentheses.
        match name.split('(').next().unwrap_or_default() {
            name if name.contains("glide") => Library::Glide,
            name if name.contains("valkey") => Library::Valkey,
            // NRedisStack builds on it, and renames its connections.
            name if name.starts_with("se.redis") || name == "nredisstack" => Library::StackExchange,
            _ => Library::Other,
        }
    }
}

/// What decides a session's dialect, apart from the option.
#[derive(Clone, Copy, Debug)]
pub enum Audience {
    /// A client of this library reads the replies.
    Client(Library),
    /// A script reads them, or the session is a link whose node has chosen for its client. The option has no say.
    Fixed(Dialect),
}

impl Default for Audience {
    fn default() -> Audience {
        Audience::Client(Library::Other)
    }
}

/// The option `module-dialect`, as every request can read it.
#[derive(Default)]
pub struct Dialects(AtomicU8);

impl Dialects {
    const AUTO: u8 = 0;
    const REDIS: u8 = 1;
    const VALKEY: u8 = 2;

    /// Takes over the option's value.
    pub fn configure(&self, option: ModuleDialect) {
        let code = match option {
            ModuleDialect::Auto => Dialects::AUTO,
            ModuleDialect::Redis => Dialects::REDIS,
            ModuleDialect::Valkey => Dialects::VALKEY,
        };
        self.0.store(code, Relaxed);
    }

    /// The dialect of a session.
    #[inline]
    pub fn of(&self, audience: Audience) -> Dialect {
        match (audience, self.0.load(Relaxed)) {
            (Audience::Fixed(dialect), _) => dialect,
            (_, Dialects::VALKEY) | (Audience::Client(Library::Glide), Dialects::AUTO) => {
                Dialect::Valkey
            }
            (Audience::Client(Library::Valkey), Dialects::AUTO) => Dialect::Mixed,
            (Audience::Client(_), _) => Dialect::Redis,
        }
    }

    /// Whether a session's INFO has `valkey_version`. Many programs prefer that field to `redis_version`, so few get it.
    pub fn shows_valkey_version(&self, audience: Audience) -> bool {
        self.of(audience) == Dialect::Valkey
            || matches!(audience, Audience::Client(Library::StackExchange))
                && self.0.load(Relaxed) == Dialects::AUTO
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_option_overrides_the_library_and_nothing_overrides_a_fixed_dialect() {
        let dialects = Dialects::default();
        let chosen = |audience| (dialects.of(audience), dialects.shows_valkey_version(audience));
        for (name, dialect, has_version) in [
            ("GlidePySync", Dialect::Valkey, true),
            ("GlideJS(haystack)", Dialect::Valkey, true),
            ("valkey-glide-php", Dialect::Valkey, true),
            ("valkey-py", Dialect::Mixed, false),
            ("iovalkey", Dialect::Mixed, false),
            ("SE.Redis-aspnet", Dialect::Redis, true),
            ("NRedisStack(.NET_v1)", Dialect::Redis, true),
            ("redis-py(glide-valkey_v1)", Dialect::Redis, false),
            ("", Dialect::Redis, false),
        ] {
            let client = Audience::Client(Library::named(name.as_bytes()));
            dialects.configure(ModuleDialect::Auto);
            assert_eq!(chosen(client), (dialect, has_version), "{name}");
            dialects.configure(ModuleDialect::Redis);
            assert_eq!(chosen(client), (Dialect::Redis, false), "{name}");
            dialects.configure(ModuleDialect::Valkey);
            assert_eq!(chosen(client), (Dialect::Valkey, true), "{name}");
        }
        assert_eq!(chosen(Audience::Fixed(Dialect::Redis)), (Dialect::Redis, false));
    }
}
