//! The `larder` program: one binary for every part. Started with a configuration file as its first argument, or under the name of
//! redis-server, it is the server.

mod address;
mod alloc;
mod broken;
mod check;
mod cli;
mod cluster;
mod commands;
mod container;
mod discard_aof;
mod display;
mod endpoint;
mod follow;
mod geo;
mod hints;
#[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
mod hosts;
mod import;
mod init;
mod keys;
mod login;
mod manual;
mod memcached;
#[cfg(target_os = "linux")]
mod pages;
mod password_file;
#[cfg(target_os = "linux")]
mod pieces;
mod profile;
mod proxy;
mod recommended;
mod reset_password;
mod tls_init;
mod top;
mod topics;
mod up;
mod why;

use std::ffi::OsString;
use std::io::Write;
use std::path::Path;
use std::process::ExitCode;

use larder_server::MemoryProbe;
use larder_server::config::{RawConfig, reference};
use larder_server::startup::StartError;
use larder_server::startup::memcached::AsMemcached;

#[global_allocator]
static ALLOCATOR: alloc::Counting = alloc::Counting;

/// The exit status of `larder server` if another program has one of its ports. packaging/larder.service does not
/// restart it then.
const BAD_CONFIGURATION: u8 = 78;

fn main() -> ExitCode {
    #[cfg(all(target_env = "gnu", target_feature = "crt-static"))]
    hosts::load_nothing();
    let mut given = std::env::args_os();
    let program = given.next().unwrap_or_default();
    let mut args: Vec<OsString> = given.collect();
    // Where it is installed in the place of redis-server, links to that have these names.
    let is_called = |end: &str| program.as_encoded_bytes().ends_with(end.as_bytes());
    if is_called("check-rdb") || is_called("check-aof") {
        args.insert(0, "check".into());
    }
    if is_called("getent") {
        return container::getent::run(&args);
    }
    container::choose_subcommand(&program, &mut args);
    if is_called("sentinel") || args.iter().any(|arg| arg == "--sentinel") {
        complain(
            &"Larder is no Sentinel for other servers. A cluster serves Sentinel clients itself: set sentinel-port",
        );
        return ExitCode::from(1);
    }
    if let Some(topic) = commands::other_topic(&args) {
        return match topics::explain(&topic) {
            Some(text) => manual::print(format!("{text}\n").as_bytes()),
            None => finish(Err(hints::unknown_topic(&topic))),
        };
    }
    args = commands::with_help_as_flag(args);
    if let Some(code) = commands::run(&args) {
        return code;
    }
    let first = args.first().and_then(|first| first.to_str());
    if let Some(reason) = first.filter(|_| !is_called("-server")).and_then(hints::unknown_command) {
        return finish(Err(reason));
    }
    let is_subcommand = args.first().is_some_and(|first| first == "server");
    if is_subcommand {
        args.remove(0);
        up::end_with_parent();
    }
    let base = container::take_base_file(&program, &mut args);
    match args.first().and_then(|first| first.to_str()) {
        Some("--version" | "-v" | "-V" | "version") => {
            println!("{}", reference::version());
            return ExitCode::SUCCESS;
        }
        Some("--help" | "-h" | "help") => {
            return manual::print(manual::help(commands::tree()).as_bytes());
        }
        _ => {}
    }
    // In the place of redis-server, every failure has that program's status.
    serve(base.as_deref(), args, None, if is_subcommand { BAD_CONFIGURATION } else { 1 })
}

/// Runs the server with a file and options as redis-server takes them, after the lines of `base`.
fn serve(
    base: Option<&Path>,
    args: Vec<OsString>,
    memcached: Option<AsMemcached>,
    status_if_port_taken: u8,
) -> ExitCode {
    let args: Result<Vec<String>, _> = args.into_iter().map(OsString::into_string).collect();
    let Ok(mut args) = args else {
        // It is not shown: it may be a password.
        complain(&"An argument is not valid UTF-8");
        return ExitCode::from(1);
    };
    let variables = match container::compat::Variables::read(&mut args) {
        Ok(variables) => variables,
        Err(reason) => return finish(Err(reason)),
    };
    let base = base.map_or_else(|| Ok(RawConfig::default()), RawConfig::from_file);
    let parts = [&variables.before, &args, &variables.after];
    let raw =
        match base.and_then(|base| parts.iter().try_fold(base, |raw, it| raw.with_arguments(it))) {
            Ok(raw) => raw,
            Err(error) => {
                complain(&error);
                if let Some(hint) = args.first().and_then(|first| hints::of(first)) {
                    complain(&hint);
                }
                return ExitCode::from(1);
            }
        };
    if let Err(reason) = container::compat::require_choice_of_aof(&raw) {
        return finish(Err(reason));
    }
    if let Err(reason) = container::compat::give_up_root(&raw, &variables) {
        return finish(Err(reason));
    }
    if let Err(reason) = container::orphans::collect() {
        return finish(Err(reason));
    }
    broken::end_at_once();
    #[cfg(target_os = "linux")]
    pieces::install();
    alloc::purge_beside();
    match larder_server::startup::serve(&raw, memory_probe(), memcached) {
        Ok(()) => ExitCode::SUCCESS,
        Err(StartError::PortTaken(reason)) => {
            complain(&reason);
            ExitCode::from(status_if_port_taken)
        }
        Err(StartError::Other(reason)) => finish(Err(reason)),
    }
}

fn memory_probe() -> MemoryProbe {
    MemoryProbe {
        used: alloc::used_memory,
        estimate: alloc::estimate,
        set_working: alloc::set_working,
        in_progress: alloc::in_progress,
        own_in_progress: alloc::own_in_progress,
        observe: alloc::observe,
        observed: alloc::observed,
        allocator: "jemalloc-5.3.1",
        figures: alloc::figures,
        report: alloc::report,
        purge: alloc::purge,
        age_spare: alloc::age_spare,
        flush_cache: alloc::flush_cache,
        make_huge: || {
            #[cfg(target_os = "linux")]
            pages::start(alloc::used_memory);
        },
        #[cfg(target_os = "linux")]
        pause_huge: pages::pause,
        #[cfg(not(target_os = "linux"))]
        pause_huge: |_| (),
    }
}

/// Prints the error, if any, and returns the exit status 0 or 1.
fn finish(result: Result<(), String>) -> ExitCode {
    result.inspect_err(|reason| complain(reason)).map_or(ExitCode::from(1), |()| ExitCode::SUCCESS)
}

/// Says why it ends, where that can be said: the disk that is full may be this one, too.
fn complain(reason: &dyn std::fmt::Display) {
    let _ = writeln!(std::io::stderr(), "{}", endpoint::redact(&reason.to_string()));
}
