//! `cargo xtask races`: repeats the tests of the program while all cores are busy and `LARDER_DELAYS` stretches the states that
//! usually pass at once. It belongs to no tier, because it searches for faults that appear by chance.

use std::fs::{self, File};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::foreign::{self, built, root};

/// Runs the tests whose names contain one of `args`, or all.
pub fn run(args: &[String]) -> Result<()> {
    let (mut rounds, mut filters, mut words) = (5_u32, Vec::new(), args.iter());
    while let Some(word) = words.next() {
        if word == "--rounds" {
            let number = words.next().and_then(|text| text.parse().ok()).filter(|it| *it > 0);
            rounds = number.context("--rounds needs a positive number")?;
        } else {
            filters.push(word);
        }
    }
    let tests = || {
        let mut cargo = Command::new("cargo");
        cargo.current_dir(root()).args(["test", "--test", "program"]);
        cargo
    };
    foreign::run(tests().arg("--no-run"))?;
    fs::create_dir_all(built("races"))?;
    for _ in 0..std::thread::available_parallelism()?.get() {
        // The load ends with this process.
        std::thread::spawn(|| {
            loop {
                std::hint::spin_loop();
            }
        });
    }
    let mut failures = 0;
    for seed in 1..=rounds {
        let path = built(&format!("races/{seed}.log"));
        println!("LARDER_DELAYS={seed} (output in {path})");
        let (mut cargo, log) = (tests(), File::create(&path)?);
        cargo
            .args(["--", "--include-ignored", "--skip", "as_root", "--skip", "::timed_"])
            .args(&filters);
        cargo.env("LARDER_DELAYS", seed.to_string()).stdout(log.try_clone()?).stderr(log);
        failures += u32::from(foreign::run(&mut cargo).is_err());
        let output = String::from_utf8_lossy(&fs::read(path)?).into_owned();
        ensure!(!output.contains("running 0 tests"), "no test has such a name");
        let is_shown =
            |line: &&str| line.ends_with("... FAILED") || line.starts_with("test result");
        output.lines().filter(is_shown).for_each(|line| println!("  {line}"));
    }
    ensure!(failures == 0, "{failures} of {rounds} rounds failed");
    Ok(())
}
