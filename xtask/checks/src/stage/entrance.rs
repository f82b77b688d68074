//! Starts the process through which applications reach the home site: the proxy, or HAProxy.

use std::fs::{self, File};
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result};
use larder_testing::Server;

use super::features::{INIT_FILES, USERS};
use super::profile;
use super::recipe::Route;
use super::shared::{HOME, Port};
use super::world::{World, address};

const HAPROXY: &str = include_str!("../../../../packaging/recommended/haproxy.cfg");

impl World {
    /// Starts the recipe's route to the present nodes, in place of an earlier one.
    pub fn open_entrance(&mut self) -> Result<()> {
        self.entrance = None;
        let folder = self.entrance_folder();
        let _ = fs::remove_dir_all(&folder);
        fs::create_dir_all(&folder)?;
        let mut command = match self.recipe.route {
            Route::Proxy => self.proxy(&folder)?,
            Route::Haproxy => self.haproxy(&folder)?,
            Route::Direct => return Ok(()),
        };
        let log = File::create(folder.join("log"))?;
        command.current_dir(&self.recipe.folder).stdout(log.try_clone()?).stderr(log);
        self.entrance = Some(Server::launch(command, self.stage.entrance)?);
        self.eventually("does-not-start", |world| {
            Ok(world.stage.admin_at(world.ports(HOME)[0], Port::Entrance)?.try_ask("DBSIZE")?)
        })
        .map(drop)
    }

    fn proxy(&self, folder: &Path) -> Result<Command> {
        let mut command = Command::new(&self.recipe.subject);
        command.args(["proxy", "--port", &self.stage.entrance.to_string(), "--dir"]).arg(folder);
        command.env_remove("LARDER_PROFILE");
        if self.features.has(INIT_FILES) {
            profile::install_proxy(&self.recipe, folder, &self.ports(HOME))?;
            command.arg(folder);
        } else {
            command.args(self.ports(HOME).into_iter().map(address));
            let user = if self.features.has(USERS) { "nodes" } else { self.stage.operator };
            self.add_login(&mut command, user);
        }
        Ok(command)
    }

    /// A reload would close its clients, so it knows the nodes that will join too.
    fn haproxy(&self, folder: &Path) -> Result<Command> {
        let (head, _) = HAPROXY.split_once("    server ").context("haproxy.cfg names no server")?;
        let mut text =
            head.replace("bind :6379", &format!("bind {}", address(self.stage.entrance)));
        for node in self.ports(HOME).into_iter().chain(self.reserved_ports.iter().copied()) {
            let forwarding = address(Port::Forwarding.of(node));
            text +=
                &format!("    server n{node} {forwarding} check port {}\n", Port::Http.of(node));
        }
        let file = folder.join("haproxy.cfg");
        fs::write(&file, text)?;
        let mut command = Command::new("haproxy");
        command.args(["-q", "-n", "200", "-f"]).arg(file);
        Ok(command)
    }
}
