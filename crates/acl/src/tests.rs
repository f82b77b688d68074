//! Rules and judgements over a small catalog. What a real server says of them is compared by the conformance script `acl`.

use proptest::prelude::*;

use super::*;

const ROWS: &[(&str, &str)] = &[
    ("get", "read string fast"),
    ("set", "write string slow"),
    ("del", "write keyspace slow"),
    ("select", "connection fast"),
    ("keys", "read keyspace slow dangerous"),
    ("config", "slow"),
    ("config|get", "admin slow dangerous"),
    ("config|set", "admin slow dangerous"),
    ("acl", "slow"),
    ("acl|whoami", "slow"),
    ("acl|list", "admin slow dangerous"),
    ("publish", "pubsub fast"),
    ("auth", "connection fast"),
];

fn catalog() -> Catalog {
    Catalog::new(ROWS.iter().map(|(name, categories)| CatalogRow {
        name: (*name).to_owned(),
        categories: categories.split(' ').collect(),
    }))
}

/// The user that these rules make from nothing.
fn user(rules: &str) -> Result<User, SetError> {
    let (catalog, mut users) = (catalog(), Users::new(&catalog()));
    let words: Vec<&[u8]> = rules.split(' ').map(str::as_bytes).collect();
    users.set(&catalog, Defaults::default(), b"u", &words)?;
    Ok(User::clone(users.find(b"u").unwrap()))
}

fn described(rules: &str) -> String {
    match user(rules) {
        Ok(user) => String::from_utf8(user.describe(&catalog())).unwrap(),
        Err(error) => error.to_string(),
    }
}

#[test]
fn users_are_described_by_the_rules_that_were_given() {
    for (rules, wanted) in [
        ("", "off resetchannels -@all"),
        ("on nopass allkeys allchannels allcommands", "on nopass ~* &* +@all"),
        ("+get +set -get", "off resetchannels -@all +set -get"),
        ("+get -@write +@read -get", "off resetchannels -@all -@write +@read -get"),
        ("+@read +get", "off resetchannels -@all +@read +get"),
        ("+@all -config|get -config", "off resetchannels +@all -config"),
        ("+config -config|get", "off resetchannels -@all +config -config|get"),
        ("+config|get +config|set -config|get", "off resetchannels -@all +config|set -config|get"),
        ("+select|1 +select|1 +SELECT|Ab", "off resetchannels -@all +select|1 +select|ab"),
        ("+select|1 +select", "off resetchannels -@all +select"),
        ("+select +select|1", "off resetchannels -@all +select +select|1"),
        ("+select|1 +@connection", "off resetchannels -@all +select|1 +@connection"),
        ("+@all -@dangerous +config|get", "off resetchannels +@all -@dangerous +config|get"),
        // A category stays, though all that it has now is allowed by another rule: more may come into it.
        ("+@all -@scripting", "off resetchannels +@all -@scripting"),
        ("~a %R~b %W~b %W~c %rw~d &x &x", "off ~a ~b %W~c ~d resetchannels &x -@all"),
        ("db=3,1,1", "off resetchannels db=1,3 -@all"),
        ("db=1 resetdbs", "off resetchannels resetdbs -@all"),
        ("db=1 alldbs", "off resetchannels -@all"),
        (
            "(+get ~a) ( +set ~b )",
            "off resetchannels -@all (~a resetchannels -@all +get) (~b resetchannels -@all +set)",
        ),
        ("(+get) clearselectors ()", "off resetchannels -@all (resetchannels -@all)"),
        ("on >a reset", "off sanitize-payload resetchannels -@all"),
        ("skip-sanitize-payload nopass resetpass", "off skip-sanitize-payload resetchannels -@all"),
    ] {
        assert_eq!(described(rules), wanted, "{rules}");
    }
}

#[test]
fn rules_about_what_only_other_servers_have_are_kept_and_decide_nothing() {
    for (rules, wanted) in [
        ("+@all -SFLUSH -@array -hotkeys|start", "+@all -sflush -@array -hotkeys|start"),
        // Whether a category has the command is for the other server to know.
        ("+@write -vadd +@read -@topk", "-@all +@write -vadd +@read -@topk"),
        ("-vadd", "-@all -vadd"),
        ("+JSON.GET +ft.config|get -json.get", "-@all +ft.config|get -json.get"),
        ("+hotkeys|get +vsim -hotkeys", "-@all +vsim -hotkeys"),
        ("-arset +@all", "+@all"),
    ] {
        assert_eq!(described(rules), format!("off resetchannels {wanted}"), "{rules}");
        assert_eq!(described(wanted), described(rules), "{rules}");
    }
    assert_eq!(judged("+@array +json.get ~*", "get r:a"), Err(Denial::Command));
    assert_eq!(judged("+@all -@array -json.get ~*", "get r:a"), Ok(()));
    for misspelt in ["-xnak", "-@arrays", "-hotkeys|strat", "-jsn.get", "-json.", "-json.a)"] {
        assert!(described(misspelt).ends_with("Unknown command or category name in ACL"));
    }
}

#[test]
fn a_first_argument_cannot_write_lines_into_a_file() {
    let (catalog, mut users) = (catalog(), Users::new(&catalog()));
    for rule in [b"+select|0 +@all".as_slice(), b"+select|0\ruser"] {
        let refused = Err(SetError::Rule(rule.to_vec(), RuleError::Syntax));
        assert_eq!(users.set(&catalog, Defaults::default(), b"u", &[rule]), refused);
    }
}

#[test]
fn bad_rules_are_refused_with_their_reason() {
    let unknown = "Unknown command or category name in ACL";
    let syntax = "Syntax error";
    for (rules, rule, reason) in [
        ("on +gett", "+gett", unknown),
        ("+", "+", unknown),
        ("-get|x", "-get|x", unknown),
        ("+config|nope", "+config|nope", unknown),
        ("+@nope", "+@nope", unknown),
        ("+get|", "+get|", syntax),
        ("+config|get|x", "+config|get|x", "Allowing first-arg of a subcommand is not supported"),
        ("onn", "onn", syntax),
        ("%~a", "%~a", syntax),
        ("%", "%", syntax),
        ("%RR~a", "%RR~a", syntax),
        ("db=", "db=", syntax),
        ("db=1,x", "db=1,x", syntax),
        ("db=-1", "db=-1", "The provided database ID is out of range"),
        ("db=2147483648", "db=2147483648", "The provided database ID is out of range"),
        ("(on)", "(on)", syntax),
        ("((+get))", "((+get))", syntax),
        // What may be a password is never quoted.
        ("<secret", "<****", "The password you are trying to remove from the user does not exist"),
    ] {
        let wanted = format!("Error in applying operation '{rule}': {reason}");
        assert_eq!(described(rules), wanted, "{rules}");
    }
    for sign in ["~", "%R~", "&"] {
        let rule = |len: usize| format!("{sign}{}", "a*".repeat(len / 2));
        assert!(user(&rule(1024)).is_ok(), "{sign}");
        assert!(
            described(&rule(1026)).ends_with("A pattern may have 1024 bytes at most"),
            "{sign}"
        );
    }
    for (rules, start) in [("~* ~a", "Adding a pattern after"), ("#12", "The password hash must")] {
        assert!(described(rules).contains(start), "{rules}");
    }
    assert_eq!(
        described("on (+get ~a"),
        "Unmatched parenthesis in acl selector starting at '(+get'"
    );
}

#[test]
fn no_pattern_ends_a_set_of_rights_where_it_is_read_again() {
    let (catalog, mut users) = (catalog(), Users::new(&catalog()));
    let mut set = |rule: &[u8]| users.set(&catalog, Defaults::default(), b"u", &[rule]);
    let refused = |rule: &[u8]| Err(SetError::Rule(rule.to_vec(), RuleError::Syntax));
    assert_eq!(set(b"(~a) +get)"), refused(b"(~a) +get)"));
    assert_eq!(set(b"(+get ~a))"), refused(b"(+get ~a))"));
    assert_eq!(set(b"(~a)b +get)"), Ok(()));
    let text = write_file(&catalog, &users);
    let again = read_file(&catalog, Defaults::default(), users.default_user(), &text).unwrap();
    assert_eq!(write_file(&catalog, &again), text);
}

/// `who` may do `what`: a command with its keys (`r:key`, `w:key`, `rw:key`, `:key`), channels (`&name`, `&&pattern`) and
/// databases (`db:1`).
fn judged(rules: &str, what: &str) -> Result<(), Denial> {
    let catalog = catalog();
    let mut words = what.split(' ');
    let command = catalog.find(words.next().unwrap().as_bytes()).unwrap();
    let (mut keys, mut channels, mut databases, mut argument) = (vec![], vec![], vec![0], None);
    for word in words {
        if let Some(name) = word.strip_prefix('&') {
            let (name, is_pattern) = (name.trim_start_matches('&'), name.starts_with('&'));
            channels.push(ChannelUse { name: name.as_bytes(), is_pattern });
        } else if let Some(number) = word.strip_prefix("db:") {
            databases = vec![number.parse().unwrap()];
        } else if let Some((kind, name)) = word.split_once(':') {
            let (reads, writes) = (kind.contains('r'), kind.contains('w'));
            keys.push(KeyUse { name: name.as_bytes(), reads, writes });
        } else {
            argument = Some(word.as_bytes());
        }
    }
    user(rules).unwrap().judge(&Call {
        command,
        is_free: catalog.name(command) == "auth",
        argument,
        keys: &keys,
        channels: &channels,
        databases: Databases::These(&databases),
    })
}

#[test]
fn a_request_needs_one_set_of_rights_that_allows_all_of_it() {
    use Denial::{Channel, Command, Database, Key};
    for (rules, what, wanted) in [
        ("", "get r:a", Err(Command)),
        ("", "auth", Ok(())),
        ("+get", "get r:a", Err(Key(0))),
        ("+get ~a*", "get r:ab", Ok(())),
        ("+get %W~a", "get r:a", Err(Key(0))),
        ("+get %W~a", "get :a", Ok(())),
        ("+@all %R~a %W~b", "set rw:a", Err(Key(0))),
        // Two patterns do not add up, unless they are the same.
        ("+@all %R~a* %W~*a", "set rw:aa", Err(Key(0))),
        ("+@all %R~a %W~a", "set rw:a", Ok(())),
        ("+@all ~a", "del w:a w:b w:c", Err(Key(1))),
        ("+@all ~a (+@all ~a ~b)", "del w:a w:b w:c", Err(Key(2))),
        ("+get ~a (+set ~b)", "get r:a", Ok(())),
        ("+get ~a (+set ~b)", "set w:b", Ok(())),
        ("+get ~a (+set ~b)", "set w:a", Err(Key(0))),
        ("+get ~a (+set ~b)", "del w:a", Err(Command)),
        ("+select|1", "select 1", Ok(())),
        ("+select|1", "select 2", Err(Command)),
        ("+select|1 -@connection", "select 1", Err(Command)),
        ("+select +select|1 -select", "select 1", Err(Command)),
        ("+select|AB", "select ab", Ok(())),
        ("+config|get", "config|get", Ok(())),
        ("+config|get", "config|set", Err(Command)),
        ("+config", "config|set", Ok(())),
        ("+@all -@dangerous", "config|set", Err(Command)),
        ("+@all", "publish &news", Err(Channel(0))),
        ("+@all &n*", "publish &news", Ok(())),
        ("+@all &n*", "publish &&n*", Ok(())),
        ("+@all &n*", "publish &&ne*", Err(Channel(0))),
        ("+@all allkeys db=1", "get r:a", Err(Database)),
        ("+@all allkeys db=1", "get r:a db:1", Ok(())),
        ("(db=0 +@all) (db=1 +@read ~*)", "set w:a db:1", Err(Command)),
        ("(+@all ~* &*)", "set rw:a", Ok(())),
    ] {
        assert_eq!(judged(rules, what), wanted, "{rules}: {what}");
    }
}

#[test]
fn passwords_let_in_whom_they_should() {
    let admits = |rules: &str, password: &[u8]| user(rules).unwrap().admits(&Digest::of(password));
    let hash = Digest::of(b"p").to_string();
    assert_eq!(hash, "148de9c5a7a44d19e56cd9ae1a554bf67847afb0c58f6e12fa29ac7ddfca9940");
    assert!(admits("on >p >q", b"p") && admits("on >p >q", b"q") && !admits("on >p >q", b"r"));
    assert!(admits(&format!("on #{hash}"), b"p") && !admits(&format!("on #{hash} !{hash}"), b"p"));
    assert!(!admits("off >p", b"p") && !admits("off nopass", b"p") && !admits("on", b""));
    assert!(
        admits("on nopass", b"x") && !admits("on nopass >p", b"x") && admits("on >p nopass", b"x")
    );
    assert!(!format!("{:?}", user("on >p").unwrap()).contains("148d"));
}

#[test]
fn a_file_is_taken_as_a_whole_or_not_at_all() {
    let catalog = catalog();
    let fallback = user("on >p").unwrap();
    let read = |text: &str| read_file(&catalog, Defaults::default(), &fallback, text.as_bytes());
    let errors =
        read("# users\nuser a on +gett\n\nusr b\nuser\nuser a off\nuser c >x <y\nuser d (+get\n");
    let errors: Vec<String> = errors.unwrap_err().iter().map(ToString::to_string).collect();
    let start = "should start with user keyword followed by the username";
    assert_eq!(
        errors,
        [
            "2: Error in applying operation '+gett': Unknown command or category name in ACL",
            &format!("4: {start}"),
            &format!("5: {start}"),
            "6: Duplicate user 'a' found",
            "7: Error in applying operation '<****': The password you are trying to remove from the user does not exist",
            "8: Unmatched parenthesis in acl selector starting at '(+get'",
        ]
    );
    let text = "user default on #148de9c5a7a44d19e56cd9ae1a554bf67847afb0c58f6e12fa29ac7ddfca9940 ~* &* +@all\n\
                user x on nopass ~\"a resetchannels -@all (%R~b resetchannels -@all +get)\r\n";
    let users = read(text).unwrap();
    assert_eq!(write_file(&catalog, &users), text.replace('\r', "").into_bytes());
}

#[test]
fn who_is_not_in_the_file_is_not_let_in_by_it() {
    let catalog = catalog();
    let mut fallback = User::new(DEFAULT, &catalog, Defaults::default());
    for rule in [b"on".as_slice(), b">p"] {
        fallback.apply(&catalog, Defaults::default(), rule).unwrap();
    }
    let users = read_file(&catalog, Defaults::default(), &fallback, b"user x on").unwrap();
    assert!(!users.default_user().admits(&Digest::of(b"")));
    assert!(users.default_user().admits(&Digest::of(b"p")));
}

fn rule() -> impl Strategy<Value = String> {
    let name = proptest::sample::select(ROWS).prop_map(|(name, _)| name.to_owned());
    let category = proptest::sample::select(&CATEGORIES[..]).prop_map(|name| format!("@{name}"));
    let all = Just("@all".to_owned());
    let sign = proptest::sample::select(vec!["+", "-"]);
    (sign, prop_oneof![5 => name, 3 => category, 1 => all])
        .prop_map(|(s, name)| format!("{s}{name}"))
}

proptest! {
    /// The short form allows what the rules allowed, one after the other.
    #[test]
    fn a_description_means_the_same_as_the_rules(rules in proptest::collection::vec(rule(), 0..12)) {
        let catalog = catalog();
        let given = user(&rules.join(" ")).unwrap();
        let text = String::from_utf8(given.describe(&catalog)).unwrap();
        let again = user(&text).unwrap();
        prop_assert_eq!(&text, &String::from_utf8(again.describe(&catalog)).unwrap());
        for (at, (name, categories)) in ROWS.iter().enumerate() {
            let mut wanted = false;
            for rule in &rules {
                let (sign, about) = rule.split_at(1);
                let speaks_of_it = match about.strip_prefix('@') {
                    Some("all") => true,
                    Some(category) => categories.split(' ').any(|own| own == category),
                    None => about == *name || name.strip_prefix(about).is_some_and(|r| r.starts_with('|')),
                };
                if speaks_of_it {
                    wanted = sign == "+";
                }
            }
            for user in [&given, &again] {
                prop_assert_eq!(user.root().allows_command(CommandId(at)), wanted, "{}: {:?}", name, &rules);
            }
        }
    }

    /// No rule, however odd, makes it panic, and what it takes it describes so that it can read it.
    #[test]
    fn any_bytes_are_a_rule_or_an_error(rule in "[-+~%&()<>#!RWdb=@|a-e0-9 ]{0,12}") {
        if let Ok(user) = user(&rule) {
            let text = String::from_utf8(user.describe(&catalog())).unwrap();
            prop_assert_eq!(described(&text), text);
        }
    }
}
