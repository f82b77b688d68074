//! `cargo xtask targets`: whether everything compiles for the other systems that Larder serves on, warnings denied. It needs their
//! standard libraries, but neither their linkers nor their C compilers: what is written in C is taken as built.

use std::process::Command;

use anyhow::{Context, Result, bail};

use crate::foreign::{root, run as run_program};

const TARGETS: [&str; 2] = ["aarch64-unknown-linux-gnu", "aarch64-apple-darwin"];

/// Checks the targets named, or all.
pub fn run(args: &[String]) -> Result<()> {
    let named = args.iter().map(String::as_str);
    let chosen: Vec<&str> = if args.is_empty() { TARGETS.to_vec() } else { named.collect() };
    for target in chosen {
        if !has_library(target)? {
            bail!("the standard library for {target} is missing: rustup target add {target}");
        }
        let mut cargo = Command::new("cargo");
        cargo.current_dir(root()).args(["check", "--workspace", "--target", target]);
        cargo.arg("--target-dir").arg(root().join("target/targets")).env("RUSTFLAGS", "-Dwarnings");
        without_c_libraries(&mut cargo, target)?;
        run_program(&mut cargo)?;
        println!("{target}: it compiles");
    }
    Ok(())
}

/// Makes a `cargo check` for `target` leave out the build scripts that compile C.
pub fn without_c_libraries(cargo: &mut Command, target: &str) -> Result<()> {
    let (crypto, platform) = (crypto_library()?, target.replace('-', "_"));
    for (library, setting) in [
        ("jemalloc", "rustc-link-lib=['jemalloc']".to_owned()),
        ("zstd", "rustc-link-lib=['zstd']".to_owned()),
        (&crypto, format!("rustc-link-lib=['{crypto}_crypto']")),
        (&crypto, format!("rustc-cfg=['{platform}']")),
        (&crypto, "include=''".to_owned()),
    ] {
        cargo.arg("--config").arg(format!("target.{target}.{library}.{setting}"));
    }
    Ok(())
}

/// The name by which cargo knows the C library behind TLS: its version is a part of it.
fn crypto_library() -> Result<String> {
    let lock = std::fs::read_to_string(root().join("Cargo.lock"))?;
    let version = lock.split_once("name = \"aws-lc-sys\"\nversion = \"");
    let version = version.and_then(|(_, rest)| rest.split('"').next());
    let version = version.context("Cargo.lock names no aws-lc-sys")?;
    Ok(format!("aws_lc_{}", version.replace('.', "_")))
}

fn has_library(target: &str) -> Result<bool> {
    let mut rustc = Command::new("rustc");
    // In the workspace, whose toolchain counts.
    rustc.current_dir(root()).args(["--print", "target-libdir", "--target", target]);
    let folder = String::from_utf8(rustc.output()?.stdout)?;
    Ok(std::path::Path::new(folder.trim()).is_dir())
}
