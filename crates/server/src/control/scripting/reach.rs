//! What a script touches: if no more than keys, it runs under the locks of their slots, beside other scripts. It knows commands only by
//! their rows.
//!
//! Undeclared keys are locked when the script reaches them. The script may already have written and cannot be rolled back, so
//! it waits for these locks. Two such scripts could deadlock, so only one runs at a time. A script runs in the exclusive
//! section if its commands cannot be determined from the code (a name taken from an argument, `_G`) or need more than keys
//! (KEYS, SELECT).

use larder_commands::rules::Special;
use larder_commands::{Args, Begin, Command, Find, Flags, KeySpec, Run};
use larder_engine::registry::Registry;
use larder_forward::topology::needs_several_nodes;
use larder_script::{Argument, CommandCall, Extent, Reach};

use crate::server::Server;

/// Values that stand for those of which the number is not known.
const REST: usize = 4;

/// What a call touches, whatever its unknown arguments are.
pub fn extent_of(registry: &Registry, call: &CommandCall) -> Extent {
    let Some(Argument::Text(name)) = call.args.first() else { return Extent::Everything };
    // What does not exist is refused.
    let Some(entry) = registry.find(name) else { return Extent::Declared };
    let command = entry.command;
    match command.run {
        Run::Control if command.rules.has(Special::SelfContained) => Extent::Declared,
        Run::Data(_) if !command.flags.has(Flags::WHOLE_KEYSPACE) => {
            if keeps_to_keys(command, call) { Extent::Declared } else { Extent::Named }
        }
        Run::Control | Run::Data(_) => Extent::Everything,
    }
}

/// Whether code names a command that one node cannot answer for the whole cluster. Names that it computes do not count: most
/// such scripts are harmless, and programs that use them would stop working.
pub fn may_need_several_nodes(server: &Server, reach: &Reach) -> bool {
    if reach.extent(|call| extent_of(&server.node.engine.registry, call)) != Extent::Everything {
        return false;
    }
    let table = &server.cluster.table();
    let is_wide = |row: &Command| needs_several_nodes(row.rules.route, table);
    let is_wide = |command: &Command| is_wide(command) || command.subcommands.iter().any(is_wide);
    let may_be_wide = |call: &CommandCall| match call.args.first() {
        Some(Argument::Text(name)) => {
            server.node.engine.registry.find(name).is_some_and(|it| is_wide(it.command))
        }
        _ => false,
    };
    reach.calls().is_some_and(|calls| calls.iter().any(may_be_wide))
}

/// Whether a call names nothing but declared keys.
fn keeps_to_keys(command: &Command, call: &CommandCall) -> bool {
    if !command.subcommands.is_empty() && !matches!(call.args.get(1), Some(Argument::Text(_))) {
        return false;
    }
    let rest = call.rest.iter().flat_map(|rest| std::iter::repeat_n(rest, REST));
    let given: Vec<&Argument> = call.args.iter().chain(rest).collect();
    let words: Vec<&[u8]> = given.iter().map(|argument| text(argument)).collect();
    let args = Args::new(&words);
    command.key_specs(args).all(|spec| names_keys(command, spec, args, &given))
}

fn text(argument: &Argument) -> &[u8] {
    match argument {
        Argument::Text(text) => text,
        Argument::Key | Argument::Unknown => b"",
    }
}

/// Whether all keys that a specification finds are declared ones, and it finds the same whatever the unknown arguments are.
fn names_keys(command: &Command, spec: &KeySpec, args: Args<'_>, given: &[&Argument]) -> bool {
    let is_text = |at: usize| matches!(given.get(at), Some(Argument::Text(_)));
    let is_certain = match (spec.begin, spec.find) {
        (Begin::Index(_), Find::Range { limit: 0 | 1, .. }) => true,
        (Begin::Index(at), Find::KeyNum { index, .. }) => {
            usize::try_from(at.saturating_add(index)).is_ok_and(is_text)
        }
        // A word is searched: any argument that is not known might be it.
        _ => (0..given.len()).all(is_text) && command.keys.len() == 1,
    };
    let (mut all_are_keys, mut found) = (true, 0);
    spec.positions(args, |at| {
        all_are_keys &= matches!(given.get(at), Some(Argument::Key));
        found += 1;
    });
    // A number of keys that exceeds the arguments here may fit those of a run.
    let is_cut_short = matches!(spec.find, Find::KeyNum { .. }) && found == 0;
    is_certain && all_are_keys && !is_cut_short
}

#[cfg(test)]
mod tests {
    use larder_script::Script;

    use super::*;

    fn extent(source: &str) -> Extent {
        let registry = crate::control::table::registry(&[]);
        let script = Script::new(source.as_bytes()).unwrap();
        script.reach().extent(|call| extent_of(&registry, call))
    }

    #[test]
    fn knows_scripts_that_keep_to_their_keys() {
        for source in [
            "return 1",
            "while true do end",
            "return redis.call('get', KEYS[1])",
            "return redis.call('nonsense', 'x')",
            "redis.call('zremrangebyscore', KEYS[1], 0, ARGV[1]) return redis.call('zcard', KEYS[1])",
            "redis.call('zadd', KEYS[1], ARGV[1], ARGV[2]) redis.call('publish', ARGV[3], 'x')",
            "return redis.call('del', unpack(KEYS))",
            "return redis.call('mset', KEYS[1], 1, KEYS[2], 2)",
            "redis.call('zunionstore', KEYS[1], 2, KEYS[2], KEYS[3])",
            "return redis.call('xadd', KEYS[1], '*', unpack(ARGV))",
            "local function get(key) return redis.call('get', key) end return get(KEYS[1])",
            "return redis.call(ARGV[1] and 'lpush' or 'rpush', KEYS[1], 1)",
            "return redis.call('object', 'encoding', KEYS[1])",
            "return redis.call('set', KEYS[1], ARGV[1], 'PX', ARGV[2], 'NX')",
        ] {
            assert_eq!(extent(source), Extent::Declared, "{source}");
        }
    }

    #[test]
    fn knows_scripts_that_name_other_keys() {
        for source in [
            "return redis.call('get', 'x')",
            "return redis.call('get', KEYS[1] .. ':' .. ARGV[1])",
            "return redis.call('del', KEYS[1], unpack(ARGV))",
            "return redis.call('del', KEYS[1], ARGV[1])",
            "return redis.call('mset', KEYS[1], 1, ARGV[1], 2)",
            "return redis.call('mset', KEYS[1], 1, unpack(ARGV))",
            "return redis.call('zunionstore', KEYS[1], ARGV[1], KEYS[2], 'x')",
            "return redis.call('zunionstore', KEYS[1], 9, unpack(ARGV))",
            "table.insert(KEYS, 'x') return redis.call('del', unpack(KEYS))",
            "local function push(how, key) redis.call(how, key, 1) end push('lpush', 'a') push('rpush', 'b')",
            "return redis.call('georadius', KEYS[1], 1, 1, 1, 'km', ARGV[1], 'x')",
            "return redis.call('xread', 'streams', 'x', '0')",
            "return redis.call('object', ARGV[1], KEYS[1])",
        ] {
            assert_eq!(extent(source), Extent::Named, "{source}");
        }
    }

    #[test]
    fn whatever_may_touch_more_than_keys_needs_the_server_to_itself() {
        for source in [
            "return redis.call(ARGV[1], KEYS[1])",
            "return redis.call(ARGV[1], ARGV[2], KEYS[1])",
            "return redis.call('keys', '*')",
            "return redis.call('scan', 0)",
            "return redis.call(ARGV[1] and 'get' or 'keys', KEYS[1])",
            "return redis.call('flushall')",
            "return redis.call('select', 1)",
            "return redis.call('sort', KEYS[1], 'by', 'w_*')",
            "return redis.call('config', 'get', 'port')",
        ] {
            assert_eq!(extent(source), Extent::Everything, "{source}");
        }
    }
}
