//! A server's hot keys and slow commands, as the status page has them. It must never know the screen.

use larder_admin::replies::{field, field_text, items};
use larder_admin::{Connection, Error, Info, Value, slow_log};

use super::keys::{Ranked, name_in};
use super::rights::Rights;

/// What one server reports. A list that the user may not ask for is empty.
#[derive(Default)]
pub struct Highlights {
    /// Requests per second, by key. Only Larder counts them.
    pub hot: Vec<Ranked>,
    /// The newest first.
    pub slow: Vec<SlowCommand>,
}

/// An entry of the slow log.
pub struct SlowCommand {
    pub time_s: i64,
    pub micros: u64,
    /// Its words, with blanks between them.
    pub text: Vec<u8>,
}

impl Highlights {
    /// Without an HTTP port, a node samples its requests for hot keys and slots only after the first such call.
    pub fn ask(link: &mut Connection, info: &Info, rights: &Rights) -> Result<Highlights, Error> {
        let log = rights.ask(link, "SLOWLOG GET 32")?;
        let is_larder = !info.text("larder_version").is_empty();
        let stats = if is_larder { rights.ask(link, "KEYSTATS")? } else { None };
        let slow = log.iter().flat_map(slow_log::entries).map(|entry| SlowCommand {
            time_s: entry.time_s,
            micros: entry.micros.unsigned_abs(),
            text: entry.words.join(&b' '),
        });
        let hot = stats.as_ref().and_then(|reply| field(reply, "hot-keys")).map(items);
        Ok(Highlights {
            hot: hot.unwrap_or_default().iter().filter_map(hot_key).collect(),
            slow: slow.collect(),
        })
    }
}

fn hot_key(entry: &Value) -> Option<Ranked> {
    let whole = field_text(entry, "requests-per-second").split('.').next()?.parse().ok();
    let db = u32::try_from(field(entry, "db")?.as_integer()?).ok()?;
    Some((whole.filter(|rate| *rate > 0)?, name_in(db, field(entry, "key")?.as_bytes()?)))
}
