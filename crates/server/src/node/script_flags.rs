//! What the code that a request would run says of itself, by its shebang or the flags of its function. It runs and compiles nothing.

use larder_commands::rules::ScriptForm;
use larder_commands::{Args, Command, Flags};
use larder_script::{ScriptDigest, ScriptFlags, Scripts};

use super::functions::FunctionRegistry;

/// Whether the code of EVAL, EVALSHA or FCALL may write; `None` for other requests, and for code that does not say or is not there.
pub fn declares_writes(
    scripts: &Scripts,
    functions: &FunctionRegistry,
    command: &Command,
    args: Args<'_>,
) -> Option<bool> {
    let code = args.at(1);
    let flags = match command.rules.script.filter(|_| !command.flags.has(Flags::READONLY))? {
        ScriptForm::Source => ScriptFlags::of_source(code)?,
        ScriptForm::Digest => scripts.find(&ScriptDigest::parse(code)?)?.flags(),
        ScriptForm::Function => functions.find(code)?.1.flags,
    };
    (!flags.has(ScriptFlags::COMPATIBLE)).then_some(!flags.has(ScriptFlags::NO_WRITES))
}
