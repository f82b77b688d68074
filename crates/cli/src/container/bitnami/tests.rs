//! The arguments for each form of Bitnami's images. tests/containers runs those forms in the real image.

use larder_server::config::RawConfig;
use larder_testing::Folder;

use super::*;

const DEFAULTS: &str = "--appendonly yes --save ";

/// Commas separate the variables.
fn environment(variables: &str) -> Environment {
    let pairs = variables.split(", ").filter_map(|it| it.split_once('='));
    Environment::new(pairs.map(|(name, value)| (name.into(), value.into())))
}

/// The arguments as one line, which the server must accept.
fn line(root: &Folder, variables: &str, given: &str) -> Result<String, String> {
    let environment = environment(variables);
    let mut given: Vec<String> = given.split_whitespace().map(str::to_owned).collect();
    let words = arguments(&environment, &root.0, &mut given, &[])?.words;
    RawConfig::from_arguments(&words).unwrap().parse().unwrap();
    Ok(words.join(" ").replace(root.0.to_str().unwrap(), ""))
}

fn create(root: &Folder, file: &str, text: &str) {
    fs::create_dir_all(root.0.join(file).parent().unwrap()).unwrap();
    fs::write(root.0.join(file), text).unwrap();
}

#[test]
fn variables_become_options() {
    let root = Folder::new("bitnami-variables");
    for (variables, expected) in [
        ("REDIS_REPLICATION_MODE=master, REDIS_TLS_ENABLED=no, REDIS_PORT=tcp://a:1", ""),
        ("REDIS_PASSWORD=null, REDIS_NODES=a", ""),
        ("REDIS_PASSWORD=a, VALKEY_PASSWORD=b", "--requirepass b"),
        ("ALLOW_EMPTY_PASSWORD=yes", "--protected-mode no"),
        ("ALLOW_EMPTY_PASSWORD=yes, REDIS_PASSWORD=a", "--requirepass a"),
        ("ALLOW_EMPTY_PASSWORD=off", ""),
        ("REDIS_AOF_ENABLED=no, REDIS_RDB_POLICY=9#1 3#10", "--appendonly no --save 9 1 3 10"),
        ("REDIS_RDB_POLICY=9#1, REDIS_RDB_POLICY_DISABLED=yes", "--save 9 1"),
        ("REDIS_DISABLE_COMMANDS=KEYS,SORT", "--rename-command KEYS  --rename-command SORT "),
        ("REDIS_ALLOW_REMOTE_CONNECTIONS=no", "--bind 127.0.0.1 -::1"),
        (
            "VALKEY_REPLICATION_MODE=replica, VALKEY_PRIMARY_HOST=a, VALKEY_PRIMARY_PASSWORD=b",
            "--masterauth b --replicaof a 6379",
        ),
        (
            "REDIS_TLS_ENABLED=yes, REDIS_TLS_CA_FILE=a",
            "--tls-port 6379 --port 0 --tls-ca-cert-file a",
        ),
        ("REDIS_TLS_ENABLED=yes, REDIS_TLS_PORT_NUMBER=6380", "--tls-port 6380"),
    ] {
        let words = line(&root, variables, "").unwrap();
        assert_eq!(words.trim_start_matches(DEFAULTS).trim_start(), expected, "{variables}");
    }
    for (variables, cure) in [
        ("REDIS_REPLICATION_MODE=slave", "Set REDIS_MASTER_HOST"),
        ("REDIS_REPLICATION_MODE=leader", "must be master"),
        ("REDIS_REPLICATION_MODE=slave, REDIS_SENTINEL_HOST=a", "use a cluster"),
        ("ALLOW_EMPTY_PASSWORD=no", "Set REDIS_PASSWORD"),
        ("REDIS_REPLICATION_MODE=slave, REDIS_MASTER_PASSWORD_FILE=/missing", "missing or empty"),
    ] {
        assert!(line(&root, variables, "").unwrap_err().contains(cure), "{variables}");
    }
}

#[test]
fn the_volume_is_used_if_it_is_mounted_or_has_data() {
    let root = Folder::new("bitnami-volume");
    create(&root, "proc/self/mountinfo", "1 0 0:1 / / rw\n2 1 0:2 /a /bitnami rw\n");
    assert_eq!(line(&root, "", "").unwrap(), format!("--dir /bitnami/redis/data {DEFAULTS}"));
    create(&root, "bitnami/valkey/data/dump.rdb", "");
    assert_eq!(line(&root, "", "").unwrap(), format!("--dir /bitnami/valkey/data {DEFAULTS}"));
    assert!(line(&root, "REDIS_NODES=a", "").unwrap_err().contains("--cluster-enabled"));
    create(&root, "data/appendonly.aof", "");
    assert!(line(&root, "", "").unwrap_err().contains("REDIS_DATA_DIR"));
    assert_eq!(line(&root, "REDIS_DATA_DIR=/data", "").unwrap(), format!("--dir /data {DEFAULTS}"));
}

#[test]
fn mounted_files_are_read_unless_the_command_has_its_own() {
    let root = Folder::new("bitnami-files");
    for name in ["overrides.conf", "redis.conf"] {
        let file = format!("opt/bitnami/redis/mounted-etc/{name}");
        create(&root, &file, "hz 11\n");
        let words = line(&root, "", "").unwrap();
        let expected = match name {
            "redis.conf" => format!("--include /{file} --daemonize no"),
            _ => format!("{DEFAULTS} --include /{file}"),
        };
        assert_eq!(words, expected);
        assert_eq!(line(&root, "", "--include copy.conf").unwrap(), "");
    }
}

#[test]
fn the_variables_of_kubernetes_services_are_ignored() {
    let root = Folder::new("bitnami-services");
    let words = |variables| line(&root, variables, "--hz 11").unwrap();
    for (plain, further) in [
        ("", "REDIS_REPLICA_PORT=7000, REDIS_REPLICA_IP=a, REDIS_MASTER_PASSWORD=a"),
        ("REDIS_REPLICATION_MODE=master", "REDIS_REPLICA_PORT=tcp://10.0.0.1:6379"),
        ("REDIS_TLS_ENABLED=yes", "VALKEY_TLS_PORT=tcp://10.0.0.1:6380"),
    ] {
        assert_eq!(line(&root, &format!("{plain}, {further}"), "--hz 11").unwrap(), words(plain));
    }
    let announced = words("REDIS_REPLICATION_MODE=master, REDIS_REPLICA_PORT=7000");
    assert!(announced.ends_with("--replica-announce-port 7000"), "{announced}");
    assert_eq!(words("REDIS_PASSWORD=tcp://a"), "--requirepass tcp://a");
}

#[test]
fn an_invalid_value_is_reported_with_its_variable() {
    let root = Folder::new("bitnami-values");
    let others = "REDIS_REPLICATION_MODE=slave, REDIS_MASTER_HOST=a, REDIS_TLS_ENABLED=yes";
    assert!(line(&root, &format!("{others}, REDIS_PORT_NUMBER=0"), "").is_ok());
    for name in ["PORT_NUMBER", "REPLICA_PORT", "MASTER_PORT_NUMBER", "TLS_PORT", "RDB_POLICY"] {
        let error = line(&root, &format!("{others}, REDIS_{name}=x"), "").unwrap_err();
        assert!(error.contains(&format!("REDIS_{name} is not valid")), "{error}");
    }
}

#[test]
fn a_missing_data_folder_is_created_for_the_owner_of_its_parent() {
    let root = Folder::new("bitnami-folder");
    create(&root, "volume/file", "");
    let _ = chown(root.path("volume"), Some(1001), None);
    assert!(
        line(&root, "REDIS_DATA_DIR=/volume/a/b", "").unwrap().starts_with("--dir /volume/a/b")
    );
    let owner = |name| root.path(name).metadata().unwrap().uid();
    assert_eq!(owner("volume/a/b"), owner("volume"));
    let error = line(&root, "REDIS_DATA_DIR=/volume/file/a", "").unwrap_err();
    assert!(error.contains("which REDIS_DATA_DIR names"), "{error}");
}

/// Mounts Bitnami's volume if `has_volume`, and the volume `name` at `/data`.
fn mount(root: &Folder, has_volume: bool, name: &str) {
    let volume = if has_volume { "3 1 0:2 /a /bitnami rw\n" } else { "" };
    let text = format!("2 1 0:2 /var/lib/docker/volumes/{name}/_data /data rw\n{volume}");
    create(root, "proc/self/mountinfo", &text);
}

#[test]
fn a_snapshot_in_the_working_directory_does_not_prevent_a_restart() {
    let root = Folder::new("bitnami-stray");
    let starts = |variables| match line(&root, variables, "") {
        Ok(words) => words.starts_with("--dir /bitnami/redis/data"),
        Err(error) => !error.contains("Choose one of them"),
    };
    mount(&root, true, &"0f".repeat(32));
    create(&root, "data/dump.rdb", "");
    assert!(!starts(""), "the snapshot may be the only data");
    assert!(starts("REDIS_AOF_ENABLED=no"));
    create(&root, "bitnami/redis/data/appendonlydir/appendonly.aof.manifest", "");
    assert!(starts(""));
    mount(&root, true, "named");
    assert!(!starts(""));
}

#[test]
fn a_file_in_mounted_etc_replaces_the_variables() {
    let root = Folder::new("bitnami-final-file");
    mount(&root, true, "named");
    let variables = "REDIS_AOF_ENABLED=yes, REDIS_PORT_NUMBER=7000, VALKEY_PASSWORD=a";
    create(&root, "opt/bitnami/redis/etc/redis.conf", "appendonly no\n");
    let words = line(&root, variables, "").unwrap();
    assert!(words.ends_with("--port 7000 --appendonly yes --requirepass a"), "{words}");
    let file = "opt/bitnami/redis/mounted-etc/redis.conf";
    create(&root, file, "appendonly no\n");
    let folder = "--dir /bitnami/redis/data --requirepass a";
    let expected = format!("{folder} --include /{file} --daemonize no");
    assert_eq!(line(&root, variables, "").unwrap(), expected);
    assert_eq!(line(&root, variables, file).unwrap(), folder);
    let ignored =
        ignored_variables(&environment(&format!("{variables}, REDIS_TLS_PORT=tcp://a:1")));
    assert_eq!(ignored, ["REDIS_PORT_NUMBER", "REDIS_AOF_ENABLED"]);
}

/// The options `appendonly` and `save` that the variables and the command lead to.
fn persistence(root: &Folder, variables: &str, command: &str) -> (bool, bool) {
    let mut command: Vec<String> = command.split_whitespace().map(str::to_owned).collect();
    let words = arguments(&environment(variables), &root.0, &mut command, &[]).unwrap().words;
    let config = RawConfig::from_arguments(&[words, command].concat()).unwrap().parse().unwrap();
    (config.appendonly, !config.save.is_empty())
}

#[test]
fn only_a_container_for_bitnamis_image_has_the_aof_on_without_a_volume() {
    let root = Folder::new("bitnami-markers");
    let anonymous = "0f".repeat(32);
    for (variables, command, data, has_aof) in [
        ("REDIS_REPLICATION_MODE=master, REDIS_PASSWORD=a", "", &*anonymous, true),
        ("VALKEY_REPLICATION_MODE=replica, VALKEY_PRIMARY_HOST=a", "--hz 11", "named", true),
        ("ALLOW_EMPTY_PASSWORD=yes", "", &anonymous, true),
        ("LARDER_BITNAMI_COMMAND=yes, REDIS_PASSWORD=a", "--hz 11", &anonymous, true),
        ("REDIS_REPLICATION_MODE=master, REDIS_AOF_ENABLED=no", "", &anonymous, false),
        ("ALLOW_EMPTY_PASSWORD=yes", "", "named", false),
        ("ALLOW_EMPTY_PASSWORD=yes", "--hz 11", &anonymous, false),
        ("REDIS_PASSWORD=a, REDIS_TLS_ENABLED=false, REDIS_MASTER_HOST=a", "", &anonymous, false),
        ("", "", &anonymous, false),
    ] {
        mount(&root, false, data);
        assert_eq!(
            persistence(&root, variables, command).0,
            has_aof,
            "{variables} {command} {data}"
        );
    }
}

#[test]
fn bitnamis_default_has_no_save_points() {
    let root = Folder::new("bitnami-save");
    mount(&root, false, "named");
    assert_eq!(persistence(&root, "REDIS_AOF_ENABLED=no", ""), (false, true));
    mount(&root, true, "named");
    for (variables, command, expected) in [
        ("", "", (true, false)),
        ("REDIS_AOF_ENABLED=no", "", (false, false)),
        ("REDIS_AOF_ENABLED=no, REDIS_RDB_POLICY=9#1", "", (false, true)),
        ("LARDER_BITNAMI_COMMAND=yes", "--appendonly no", (false, false)),
        ("LARDER_BITNAMI_COMMAND=yes", "--save 9 1", (true, true)),
        ("", "--appendonly no", (false, true)),
        ("REDIS_RDB_POLICY_DISABLED=yes", "--appendonly no", (false, false)),
    ] {
        assert_eq!(persistence(&root, variables, command), expected, "{variables} {command}");
    }
}

#[test]
fn a_stray_variable_leaves_an_official_set_up_its_snapshots_and_its_user() {
    let root = Folder::new("bitnami-official");
    let stray = "REDIS_REPLICATION_MODE=master";
    let is_bitnami =
        || arguments(&environment(stray), &root.0, &mut Vec::new(), &[]).unwrap().is_bitnami;
    mount(&root, false, &"0f".repeat(32));
    assert_eq!((persistence(&root, stray, ""), is_bitnami()), ((true, false), true));
    mount(&root, false, "named");
    assert_eq!((persistence(&root, stray, ""), is_bitnami()), ((true, true), false));
    assert_eq!(persistence(&root, &format!("{stray}, REDIS_AOF_ENABLED=no"), ""), (false, true));
    // Compose keeps an anonymous volume when the image changes.
    mount(&root, false, &"0f".repeat(32));
    create(&root, "data/dump.rdb", "");
    assert_eq!((persistence(&root, stray, ""), is_bitnami()), ((true, true), false));
}

#[test]
fn a_command_may_name_the_file_that_bitnamis_image_generates() {
    let root = Folder::new("bitnami-generated");
    let file = "/opt/bitnami/redis/etc/redis.conf";
    assert_eq!(persistence(&root, "", &format!("{file} --hz 11")), (true, false));
    assert_eq!(persistence(&root, "", "/opt/bitnami/valkey/etc/valkey.conf"), (true, false));
    create(&root, &file[1..], "hz 11\n");
    let mut command = vec![file.to_owned()];
    assert!(arguments(&environment(""), &root.0, &mut command, &[]).unwrap().words.is_empty());
    assert_eq!(command, [file]);
}
