//! Three shards on the unchanged files of `larder init`, behind its proxy. Only DEBUG is added, which the scripts need.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use larder_checks::{servers, transport};
use larder_net::TlsConfig;
use larder_testing::{Client, Folder, PATIENCE, Peer, Reply, Server, Setup};

use super::{Operator, Site};
use crate::check::profile::Tool;
use crate::foreign;

const NODES: usize = 6;
const ADMINISTRATOR: &str = "larder";
/// Redis cannot allow a single option of CONFIG GET, and the scripts do not ask for this one as such a user.
const ONLY_IN_LARDER: &str = " +config|get|notify-keyspace-events";

/// The scripts log in as `user`, who has the same rights on the oracle.
pub fn start(subject: &str, user: &str, home: &Folder) -> Result<Site> {
    let tool = Tool { options: &["--enable-debug-command", "yes"], ..Tool::new(subject, home)? };
    let nodes = tool.deploy_shards(NODES, 3)?;
    let read = |name: &str| -> Result<String> {
        let text = std::fs::read_to_string(home.path("prod").join(name));
        Ok(text.with_context(|| format!("the profile lacks {name}"))?.trim().to_owned())
    };
    let password = |user: &str| read(&format!("passwords/{user}"));
    let tls = TlsConfig::to_connect(&home.path("prod/ca.crt"), None).map_err(anyhow::Error::msg)?;
    let administer = |node: usize| -> Result<Client> {
        let mut client = transport::connect_to(&tool.host(node), 7000, Some(&tls), PATIENCE)?;
        client.try_ask(["AUTH", ADMINISTRATOR, &password(ADMINISTRATOR)?])?;
        Ok(client)
    };

    let folder = home.path("prod/proxy").display().to_string();
    let mut entry = servers::start_proxy(subject, &folder, &[])?;
    entry.login = vec![user.to_owned(), password(user)?];

    let users = read(&format!("nodes/{}/users.acl", tool.host(0)))?.replace(ONLY_IN_LARDER, "");
    let is_used = |line: &&str| {
        [user, ADMINISTRATOR, "default"].iter().any(|it| line.split(' ').nth(1) == Some(it))
    };
    let oracle = servers::setup(&foreign::peer(Peer::Redis74)?)
        .config(&users.lines().filter(is_used).collect::<Vec<_>>().join("\n"));
    let mut oracle: Server =
        Setup::login(oracle, ADMINISTRATOR, &password(ADMINISTRATOR)?).try_start()?;
    let operator = Operator {
        entry: administer(0)?,
        others: (0..NODES).map(administer).collect::<Result<_>>()?,
        ports: Vec::new(),
        oracle: oracle.try_connect()?,
    };
    oracle.login.clone_from(&entry.login);
    Ok(Site { entry, oracle, operator, _nodes: nodes })
}

/// Fails if a node has denied something that the oracle has not. Denying a node's own command need not show in any reply.
pub fn check_no_denials(operator: &mut Operator) -> Result<()> {
    let denials = |server: &mut Client| -> Result<BTreeSet<[String; 3]>> {
        let log = server.try_ask("ACL LOG 1000")?;
        let fields = |entry: &Reply| ["username", "reason", "object"].map(|it| entry[it].text());
        Ok(log.array().iter().map(fields).collect())
    };
    let expected = denials(&mut operator.oracle)?;
    for node in &mut operator.others {
        let others: Vec<_> = denials(node)?.difference(&expected).cloned().collect();
        ensure!(others.is_empty(), "a node has denied {others:?}");
    }
    Ok(())
}
