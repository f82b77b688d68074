//! Turns `redis-cli --cluster create`, with which Compose files and charts form their clusters, into `larder cluster create`. It must
//! never do I/O.

use std::ffi::OsString;

/// The variables with which redis-cli and valkey-cli do not ask.
pub const YES_VARIABLES: [&str; 2] = ["REDISCLI_CLUSTER_YES", "VALKEYCLI_CLUSTER_YES"];

/// The arguments of the program that do what these arguments of `larder cli` ask for. `None` if they ask for something else.
pub fn translate(words: &[OsString], says_yes: bool) -> Option<Vec<OsString>> {
    let at = words.windows(2).position(|pair| pair == ["--cluster", "create"])?;
    let mut rest = words.iter().take(at).chain(words.iter().skip(at + 2));
    // redis-cli accepts any placement, knows no keepers, and makes no replicas by default. A later --replicas overrides this one.
    let mut line = ["cluster", "create", "--allow-risk", "--no-keepers", "--replicas=0"]
        .map(OsString::from)
        .to_vec();
    line.extend(says_yes.then(|| "--yes".into()));
    while let Some(word) = rest.next() {
        match word.to_str().unwrap_or_default() {
            "--cluster-replicas" => line.push("--replicas".into()),
            "--cluster-yes" => line.push("--yes".into()),
            // These mean nothing to this mode of redis-cli either.
            super::AS_REDIS_CLI | "--no-auth-warning" | "--verbose" | "--raw" | "-c" | "-e" => {}
            "-h" | "-p" => drop(rest.next()),
            // A password may look like one of the flags above.
            "-a" | "--pass" => line.extend([word].into_iter().chain(rest.next()).cloned()),
            _ => line.push(word.clone()),
        }
    }
    Some(line)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_login_passes_and_the_other_flags_are_translated() {
        let translated = |line: &str| {
            let words: Vec<OsString> = line.split(' ').map(OsString::from).collect();
            translate(&words, false).map(|words| words.join(" ".as_ref()).into_string().unwrap())
        };
        assert_eq!(
            translated("-h x -a -c --cluster create a:1 b:2 --cluster-replicas 1 --cluster-yes -c"),
            Some(
                "cluster create --allow-risk --no-keepers --replicas=0 -a -c a:1 b:2 --replicas 1 --yes".into()
            )
        );
        assert_eq!(translated("--cluster check a:1"), None);
    }
}
