//! The rewriting of arguments, against the real tree of subcommands.

use super::*;

fn rewritten(line: &str) -> Result<String, String> {
    let (tree, mut words) = (crate::commands::tree(), line.split(' '));
    let subcommand = tree.find_subcommand(words.next().unwrap()).unwrap();
    let words = normalize(subcommand, words.map(OsString::from).collect())?;
    Ok(words.join(" ".as_ref()).into_string().unwrap())
}

#[test]
fn all_forms_become_host_and_port() {
    for (line, expected) in [
        ("cluster status a:1 --json", "status a:1 --json"),
        ("cluster status --json -p 1", "status 127.0.0.1:1 --json"),
        ("cluster -h ::1 status", "status [::1]:6379"),
        ("cluster status -h a:1", "status a:1"),
        ("cluster add b:2 --host=a -yp1", "add a:1 b:2 -y"),
        ("cluster -a -p backup --timeout 5 -h a dir", "-a -p backup a:6379 --timeout 5 dir"),
        ("cluster status redis://u:p@a/0", "status --login-url=redis://u:p@a/0 a:6379"),
        ("cluster remove a:1 redis://:p@b", "remove --login-url=redis://:p@b a:1 b:6379"),
        ("cluster config set -p 1 x -1 y redis://b", "config set 127.0.0.1:1 x -1 y redis://b"),
        (
            "geo create x=redis://:p,q@a,b:2 y=c:3",
            "create --login-url=redis://:p,q@a x=a:6379,b:2 y=c:3",
        ),
        ("why user:1000 -p 1", "user:1000 127.0.0.1:1"),
        ("why a@b redis://a/2", "--login-url=redis://a/2 --db=2 a@b a:6379"),
        ("top redis://a", "--login-url=redis://a a:6379"),
        ("cli -cp 1 set -h redis://a", "--url=127.0.0.1:1 -c set -h redis://a"),
        ("cli a:1 -3 get b:2", "--url=a:1 -3 get b:2"),
        ("cli -u redis://a/2 ping", "--login-url=redis://a/2 --db=2 -u a:6379 ping"),
        ("cli -p 1 renamed:2", "--url=127.0.0.1:1 renamed:2"),
        ("cluster status -h", "status --help"),
        ("cluster -h status", "--help status"),
        ("check -h", "-h"),
    ] {
        assert_eq!(rewritten(line).as_deref(), Ok(expected), "{line}");
    }
}

#[test]
fn contradictions_are_refused() {
    for (line, expected) in [
        ("cluster status a:1 -p 2", "Give the address once"),
        ("cli -p 2 redis://a ping", "Give the address once"),
        ("top -h a:1 -p 2", "-h takes only a host"),
        ("top -p 0", "from 1 to 65535"),
        ("top -p", "from 1 to 65535"),
        ("cluster create redis://:x@a redis://:y@b", "one login"),
        ("cluster create redis://a rediss://b", "one login"),
        ("cluster restore redis://a/2 dir", "remove /2"),
        ("geo create -p 1 x=a:1 y=b:2", "not -h or -p"),
    ] {
        let error = rewritten(line).unwrap_err();
        assert!(error.contains(expected), "{line}: {error}");
    }
}

/// A subcommand that names its address otherwise would miss `-h` and `-p`.
#[test]
fn each_subcommand_with_a_login_takes_an_address() {
    fn check(command: &Command) {
        let has = |id: &str| command.get_arguments().any(|arg| arg.get_id() == id);
        let has_own_addresses = command
            .get_arguments()
            .any(|it| has_type::<NamedRegion>(it) || has_type::<Endpoint>(it));
        if has("askpass") && !command.has_subcommands() && !has_own_addresses {
            assert!(has("host") && has("port"), "{}", command.get_name());
        }
        command.get_subcommands().filter(|it| it.get_name() != "help").for_each(check);
    }
    let mut tree = crate::commands::tree();
    tree.build();
    check(&tree);
}
