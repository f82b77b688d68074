//! The manual's way from a plain PostgreSQL to a follower with TLS, SCRAM and the least rights, and the error for each step left out.

use std::fs;
use std::path::Path;
use std::process::{Command, Stdio};

use anyhow::{Context, Result, ensure};
use larder_checks::postgres::{Follower, Postgres};
use larder_checks::servers::{self, eventually};
use larder_testing::Server;
use xtask::foreign;

const PASSWORD: &str = "a p@ss:wörd";
const SCHEMA: &str = "CREATE TABLE item (id int PRIMARY KEY, shelf int); CREATE INDEX ON item (shelf); CREATE TABLE note (line text);
    INSERT INTO item VALUES (7, 1); INSERT INTO note VALUES ('')";

pub fn check(programs: &Path, larder: &str) -> Result<()> {
    let (mut database, cache) = (Postgres::start(programs, "")?, servers::start(larder, &[])?);
    database.run(SCHEMA)?;
    let refused = |database: &Postgres, words: &str| {
        refuses(&mut database.follow(larder, &cache.address()), words)
    };
    refused(&database, "--print-setup` prints the SQL that creates it")?;
    database.run("CREATE ROLE larder LOGIN")?;
    refused(&database, "rds.logical_replication")?;
    database.set_up(larder)?;
    database.crash().and_then(|()| database.launch())?;
    for (change, words) in [
        ("ALTER ROLE larder NOREPLICATION", "GRANT rds_replication"),
        ("DROP PUBLICATION larder", "has no publication"),
        ("DROP PUBLICATION larder; CREATE PUBLICATION larder FOR ALL TABLES", "FOR ALL TABLES"),
        ("ALTER PUBLICATION larder SET (publish = 'insert')", "leaves out some changes"),
    ] {
        database.run(change)?;
        refused(&database, words)?;
        database.run("DROP PUBLICATION IF EXISTS larder")?;
        database.set_up(larder)?;
    }
    // This fails if the set-up has published the table without a key.
    database.run("UPDATE note SET line = 'x'")?;
    let (follower, url) = follow_securely(&database, &cache, larder)?;
    check_wait_and_report(
        &database,
        &cache,
        Command::new(larder).args(["follow", &url, &cache.address(), "--report"]),
    )?;
    check_harmlessness(&database, follower)?;
    println!("setup: right");
    Ok(())
}

fn refuses(command: &mut Command, words: &str) -> Result<()> {
    let output = command.output()?;
    let text = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.code() == Some(1) && text.contains(words),
        "no refusal with '{words}': {text}"
    );
    ensure!(!text.contains(PASSWORD), "the password is in: {text}");
    Ok(())
}

/// Returns the follower and its URL.
fn follow_securely(
    database: &Postgres,
    cache: &Server,
    larder: &str,
) -> Result<(Follower, String)> {
    let folder = &database.folder;
    foreign::run(
        Command::new(larder)
            .arg("tls-init")
            .arg(folder.path("tls"))
            .arg("127.0.0.1")
            .stdout(Stdio::null()),
    )?;
    for name in ["server.crt", "server.key"] {
        fs::copy(folder.path("tls").join(name), folder.path("data").join(name))?;
        database.hand_over(&folder.path("data").join(name))?;
    }
    let follow = |parameters: &str| {
        let mut command = Command::new(larder);
        command.args([
            "follow",
            &format!("{}?{parameters}", database.url()),
            &cache.address(),
            "--user",
            "follower",
        ]);
        command.env("LARDER_PASSWORD", "secret").env_remove("PGPASSWORD");
        command
    };
    refuses(&mut follow("sslmode=require"), "offers no TLS")?;
    folder.file(
        "data/pg_hba.conf",
        "host all postgres all trust\nhostssl all larder all scram-sha-256\n",
    );
    database.run(&format!("ALTER ROLE larder PASSWORD '{PASSWORD}'"))?;
    database.run("ALTER SYSTEM SET ssl = on")?;
    database.run("SELECT pg_reload_conf(), pg_sleep(0.5)")?;
    let verified = format!("sslrootcert={}", folder.path("tls/ca.crt").display());
    refuses(&mut follow("sslmode=disable"), "pg_hba.conf")?;
    refuses(&mut follow("sslmode=verify-full"), "sslrootcert=FILE")?;
    refuses(&mut follow(&verified), "Set PGPASSWORD")?;
    refuses(follow(&verified).env("PGPASSWORD", format!("{PASSWORD}!")), "Check the password")?;
    cache.try_ask("ACL SETUSER follower >secret on +time")?;
    refuses(follow(&verified).env("PGPASSWORD", PASSWORD), "the user needs ~pg/shop/*")?;
    let manual = fs::read_to_string(foreign::root().join("docs/features/follow.md"))?;
    let rules =
        manual.lines().find(|it| it.starts_with("on ~pg/")).context("the manual has no rules")?;
    cache.try_ask(format!("ACL SETUSER follower {rules}"))?;
    let file = folder.file("password", &format!("{PASSWORD}\n"));
    let follower = Follower::start(follow(&verified).args(["--password-file", &file]))?;
    Ok((follower, format!("{}?{verified}", database.url())))
}

fn check_wait_and_report(database: &Postgres, cache: &Server, report: &mut Command) -> Result<()> {
    let keys = [("item:7", "id=7"), ("shelf:2", "shelf=2"), ("all", "*"), ("item:8", "id=8")];
    for (key, tag) in keys {
        let token = cache.try_ask(["CACHE.GET", key])?.array()[2].text();
        cache.try_ask(format!(
            "CACHE.SET {key} value TTL 3600000 TOKEN {token} TAGS 1 pg/shop/public.item/{tag}"
        ))?;
    }
    database.run("UPDATE item SET shelf = 1 WHERE id = 7; SELECT pg_logical_emit_message(true, 'larder', 'wait a-1')")?;
    ensure!(
        !cache.try_ask("BLPOP pg/shop/wait/a-1 10")?.is_nil(),
        "the writer's wait has timed out"
    );
    let left = cache.try_ask("KEYS *")?.text();
    ensure!(left == "item:8", "after the wait, the keys are: {left}");
    let text = String::from_utf8(report.env("PGPASSWORD", PASSWORD).output()?.stdout)?;
    for words in [
        r#"ALTER TABLE "public"."item" REPLICA IDENTITY FULL"#,
        "the key shelf:2",
        "Any change of public.item",
        "ms: public.note",
    ] {
        ensure!(text.contains(words), "the report lacks '{words}':\n{text}");
    }
    let refusals = cache.try_ask("ACL LOG")?.array().len();
    ensure!(refusals <= 2, "the manual's user lacks a right: {}", cache.try_ask("ACL LOG")?.text());
    Ok(())
}

/// A follower must leave when it could hold up commits, and no slot may outlive it.
fn check_harmlessness(database: &Postgres, follower: Follower) -> Result<()> {
    let await_no_slot = || {
        eventually(|| {
            ensure!(
                database.run("SELECT slot_name FROM pg_replication_slots")?.is_empty(),
                "a slot is left"
            );
            Ok(())
        })
    };
    for (names, words) in [("*", "List the real standbys"), ("", "Following")] {
        database.run(&format!("ALTER SYSTEM SET synchronous_standby_names = '{names}'"))?;
        database.run("SELECT pg_reload_conf()")?;
        follower.await_line(words)?;
        if names == "*" {
            await_no_slot()?;
        }
    }
    ensure!(!follower.log().contains(PASSWORD), "the log has the password");
    drop(follower);
    await_no_slot()
}
