//! What the code that a request would run says of itself, by its shebang or the flags of its function. It runs and compiles nothing.

use larder_commands::Args;
use larder_script::{ScriptDigest, ScriptFlags, Scripts};

use super::functions::FunctionRegistry;

/// Whether the code of EVAL, EVALSHA or FCALL may write; `None` for other requests, and for code that does not say or is not there.
pub fn declares_writes(
    scripts: &Scripts,
    functions: &FunctionRegistry,
    args: Args<'_>,
) -> Option<bool> {
    let code = args.at(1);
    let flags = match () {
        () if args.is(0, "EVAL") => ScriptFlags::of_source(code)?,
        () if args.is(0, "EVALSHA") => scripts.find(&ScriptDigest::parse(code)?)?.flags(),
        () if args.is(0, "FCALL") => functions.find(code)?.1.flags,
        () => return None,
    };
    (!flags.has(ScriptFlags::COMPATIBLE)).then_some(!flags.has(ScriptFlags::NO_WRITES))
}
