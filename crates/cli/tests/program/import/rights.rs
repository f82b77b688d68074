//! The plan names the commands that applications send to the source, and that their user may not run on the target.

use larder_testing::{Folder, Server};

use super::{Tool, server};

/// The plan's line about rights, if it has one.
fn warning(source: &Server, target: &Server) -> Option<String> {
    let line = format!("import {} {} --dry-run", source.address(), target.address());
    let plan = Tool::start(&Folder::new("import-rights"), &line).ends(0, &[]);
    let mut lines = plan.lines().filter(|line| line.contains("may not run on the target"));
    let first = lines.next().map(str::to_owned);
    assert_eq!(lines.next(), None, "{plan}");
    first
}

#[test]
#[ignore = "needs several servers"]
fn the_plan_names_the_commands_that_a_user_loses() {
    let [source, target] = [(); 2].map(|()| server(&[]));
    source.ask("ACL SETUSER shop on >word ~* +@all");
    target.ask("ACL SETUSER shop on >word ~shop:* +@all -@admin");
    // This user could not have sent the commands.
    for side in [&source, &target] {
        side.ask("ACL SETUSER reader on >word ~* +get");
    }
    source.ask("SET shop:page 1");
    // The commands of the first plan are not taken for those of an application.
    for _ in 0..2 {
        assert_eq!(warning(&source, &target), None);
    }

    source.connect().pipeline(["SLOWLOG GET", "LASTSAVE"]);
    source.connect().pipeline(["CONFIG GET maxmemory"; 10]);
    let said = warning(&source, &target).unwrap();
    assert!(
        said.contains("user shop may not run on the target: CONFIG GET, LASTSAVE, SLOWLOG GET."),
        "{said}"
    );
    assert!(said.contains("user set ADDRESS shop '+config|get'"), "{said}");
    target.ask("ACL SETUSER shop +config|get +lastsave +slowlog|get");
    assert_eq!(warning(&source, &target), None);
}
