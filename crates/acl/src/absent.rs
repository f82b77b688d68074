//! Commands and categories of Redis, Valkey, KeyDB and their official modules that a catalog may lack. Rules may name them: a user
//! who was denied one elsewhere must load here, and must still be denied it on any server that has it. Such a rule is kept as text
//! and decides nothing. Other unknown names stay errors, since a misspelt denial would leave a command allowed.

/// Names separated by spaces. The catalog is asked first, so a name here does no harm once the server has the command.
const NAMES: &[&str] = &[
    // Redis 8
    "@array arcount ardel ardelrange arget argetrange argrep arinfo arinsert arlastitems arlen armget armset arnext arop arring \
     arscan arseek arset",
    "vadd vcard vdim vemb vgetattr vinfo vismember vlinks vrandmember vrange vrem vsetattr vsim",
    "sflush trimslots",
    "hotkeys hotkeys|get hotkeys|help hotkeys|reset hotkeys|start hotkeys|stop cluster|migration",
    "module|load module|loadex module|unload",
    // Categories of modules
    "@bloom @cms @cuckoo @json @search @tdigest @timeseries @topk",
    // Valkey
    "@pathhash phcard phdel phdelprefix phexists phget phgetall phlongest phmget phmset phprefixes phscan phset",
    // Redis 6 and KeyDB
    "host: post stralgo",
    "@replication expdel expiremember expirememberat lfence pexpirememberat replping rreplay",
];

/// What the commands of a module have before their dot.
const MODULES: &[&str] = &[
    "bf",
    "cf",
    "cms",
    "ft",
    "_ft",
    "json",
    "keydb",
    "search",
    "tdigest",
    "timeseries",
    "topk",
    "ts",
];
/// Longest name of a module's command.
const NAME_BYTES_MAX: usize = 64;

/// Whether another server has a command, a `command|subcommand` or a `@category` of this name, which is in lower case.
pub fn is_known_elsewhere(name: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "_-.|".contains(c);
    match name.split_once('.') {
        Some((module, command)) => {
            MODULES.contains(&module)
                && !command.is_empty()
                && name.len() <= NAME_BYTES_MAX
                && command.chars().all(is_plain)
        }
        None => NAMES.iter().flat_map(|names| names.split(' ')).any(|known| known == name),
    }
}
