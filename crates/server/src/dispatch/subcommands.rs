//! Calls a control command, after what all of them share: the check of the subcommand, and HELP.

use larder_commands::rules::Special;
use larder_commands::{Args, Command, CommandError};

use super::outcome::Retry;
use super::runner::{Call, ControlCommand};
use crate::client::flow::Wait;
use crate::telemetry::change_log;

/// Runs a control command; what is wrong with the choice of a subcommand is found here, for all of them.
///
/// # Errors
/// The command's own, and those of an unknown subcommand and of its number of arguments.
pub fn run(
    call: &mut Call<'_, '_, '_>,
    control: &'static ControlCommand,
    args: Args<'_>,
) -> Result<(), CommandError> {
    let command = &control.command;
    if !command.subcommands.is_empty() && args.len() > 1 {
        let Some((_, sub)) = command.subcommand(args) else {
            return Err(unknown_subcommand(args));
        };
        if !sub.fits(args.len()) {
            return Err(CommandError::arity(&format!("{}|{}", command.name, sub.name)));
        }
        if let Some(original) =
            call.runner.server.node.engine.registry.renamed_original(command, sub)
        {
            return Err(switched_off(command, original));
        }
        let is_off = command.rules.has(Special::NeedsCluster) && !call.sees_cluster();
        if sub.rules.has(Special::Help) && !is_off {
            help(call, command);
            return Ok(());
        }
    }
    (control.run)(call, args)?;
    // A request that has to wait comes here again.
    if command.row(args).rules.has(Special::Logged)
        && !matches!(call.retry, Some(Retry::After(Wait::For(_) | Wait::Background)))
    {
        change_log::record_request(call.session, command, args);
    }
    Ok(())
}

#[cold]
fn switched_off(command: &Command, original: &str) -> CommandError {
    let (name, original) = (command.name.to_ascii_uppercase(), original.to_ascii_uppercase());
    CommandError::new(format!(
        "ERR This subcommand can do what {original} does, and is off because {original} is renamed. The line \
         'rename-command {name} {name}' switches it on"
    ))
}

/// The error for a subcommand that does not exist.
pub(crate) fn unknown_subcommand(args: Args<'_>) -> CommandError {
    let name = String::from_utf8_lossy(args.at(0)).to_ascii_uppercase();
    let sub: String = String::from_utf8_lossy(args.at(1)).chars().take(128).collect();
    CommandError::new(format!("ERR unknown subcommand '{sub}'. Try {name} HELP."))
}

/// The answer to HELP: the subcommands with their arguments and what they are for.
pub(crate) fn help(call: &mut Call<'_, '_, '_>, command: &Command) {
    let subs = command.subcommands.iter().filter(|sub| !sub.rules.has(Special::Help));
    help_of(call, command.name, subs.map(|sub| (sub.name, sub.usage, sub.summary)));
}

/// The same for subcommands that are no rows of the table: name, arguments, purpose.
pub(crate) fn help_of(
    call: &mut Call<'_, '_, '_>,
    name: &str,
    subs: impl Iterator<Item = (&'static str, &'static str, &'static str)> + Clone,
) {
    let name = name.to_ascii_uppercase();
    let mut reply = call.reply();
    reply.array(subs.clone().count() * 2 + 3);
    reply.simple(&format!("{name} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:"));
    for (sub, usage, summary) in subs {
        reply.simple(format!("{} {usage}", sub.to_ascii_uppercase()).trim_end());
        reply.simple(&format!("    {summary}"));
    }
    reply.simple("HELP");
    reply.simple("    Print this help.");
}
