//! Runs the shell command of `restart --exec` for one node. It must never let a node's answer become shell syntax.

use std::process::{Command, Stdio};

use larder_admin::operation::Failure;
use larder_cluster::layout::Node;

/// Runs `template` with the node's host, port and ID in place of `{host}`, `{port}` and `{id}`, and waits for its end.
pub fn run(template: &str, node: &Node) -> Result<(), Failure> {
    let (host, port) = (&node.address.host, node.address.port.to_string());
    let is_plain = |it: char| it.is_ascii_alphanumeric() || ".:_-".contains(it);
    if !host.chars().all(is_plain) || host.starts_with('-') {
        return Err(Failure::new(format!(
            "The host name '{host}' is not safe in a shell command."
        ))
        .advise("Let the node announce another name, or leave out --exec."));
    }
    let line =
        template.replace("{host}", host).replace("{port}", &port).replace("{id}", node.id.as_str());
    let status = Command::new("sh").args(["-c", &line]).stdin(Stdio::null()).status();
    let problem = match status {
        Ok(status) if status.success() => return Ok(()),
        Ok(status) => format!("The --exec command for {} failed ({status}).", node.address),
        Err(error) => format!("The --exec command could not be started: {error}."),
    };
    Err(Failure::new(problem).advise("Correct it, and run the command again to continue."))
}
