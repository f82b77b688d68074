//! The TLS versions and ciphers that the configuration allows. Cipher lists have the syntax of openssl-ciphers(1).

use std::cmp::Reverse;

use rustls::crypto::CryptoProvider;
use rustls::{CipherSuite, NamedGroup, SupportedProtocolVersion, version};

/// A cipher that is offered.
#[derive(Debug)]
struct Cipher {
    suite: CipherSuite,
    /// The name in OpenSSL.
    name: &'static str,
    /// The words of a cipher list that select it, besides [`COMMON_WORDS`].
    words: &'static [&'static [&'static str]],
}

/// Words that select every cipher that is offered. `RSA`, `SHA256` and `SHA384` select none: in OpenSSL they mean RSA key
/// exchange and the MACs of CBC ciphers.
const COMMON_WORDS: &[&str] =
    &["ALL", "HIGH", "ECDH", "ECDHE", "EECDH", "kECDHE", "kEECDH", "TLSv1.2"];
const ECDSA: &[&str] = &["ECDSA", "aECDSA"];
const RSA: &[&str] = &["aRSA"];
const AES_128: &[&str] = &["AES", "AESGCM", "AES128", "FIPS"];
const AES_256: &[&str] = &["AES", "AESGCM", "AES256", "FIPS"];
const CHACHA: &[&str] = &["CHACHA20"];

/// The ciphers of TLS 1.3.
const TLS13: &[Cipher] = &[
    Cipher {
        suite: CipherSuite::TLS13_AES_256_GCM_SHA384,
        name: "TLS_AES_256_GCM_SHA384",
        words: &[AES_256],
    },
    Cipher {
        suite: CipherSuite::TLS13_AES_128_GCM_SHA256,
        name: "TLS_AES_128_GCM_SHA256",
        words: &[AES_128],
    },
    Cipher {
        suite: CipherSuite::TLS13_CHACHA20_POLY1305_SHA256,
        name: "TLS_CHACHA20_POLY1305_SHA256",
        words: &[CHACHA],
    },
];

/// The ciphers of TLS 1.2, in OpenSSL's order.
const TLS12: &[Cipher] = &[
    Cipher {
        suite: CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384,
        name: "ECDHE-ECDSA-AES256-GCM-SHA384",
        words: &[ECDSA, AES_256, &["SUITEB128", "SUITEB192"]],
    },
    Cipher {
        suite: CipherSuite::TLS_ECDHE_RSA_WITH_AES_256_GCM_SHA384,
        name: "ECDHE-RSA-AES256-GCM-SHA384",
        words: &[RSA, AES_256],
    },
    Cipher {
        suite: CipherSuite::TLS_ECDHE_ECDSA_WITH_CHACHA20_POLY1305_SHA256,
        name: "ECDHE-ECDSA-CHACHA20-POLY1305",
        words: &[ECDSA, CHACHA],
    },
    Cipher {
        suite: CipherSuite::TLS_ECDHE_RSA_WITH_CHACHA20_POLY1305_SHA256,
        name: "ECDHE-RSA-CHACHA20-POLY1305",
        words: &[RSA, CHACHA],
    },
    Cipher {
        suite: CipherSuite::TLS_ECDHE_ECDSA_WITH_AES_128_GCM_SHA256,
        name: "ECDHE-ECDSA-AES128-GCM-SHA256",
        words: &[ECDSA, AES_128, &["SUITEB128", "SUITEB128ONLY"]],
    },
    Cipher {
        suite: CipherSuite::TLS_ECDHE_RSA_WITH_AES_128_GCM_SHA256,
        name: "ECDHE-RSA-AES128-GCM-SHA256",
        words: &[RSA, AES_128],
    },
];

impl Cipher {
    /// Whether it meets all conditions of a selector such as `ECDH+AESGCM`.
    fn matches(&self, selector: &str) -> bool {
        selector.split('+').all(|word| {
            word == self.name
                || Some(word) == self.suite.as_str()
                || COMMON_WORDS.contains(&word)
                || self.words.iter().any(|words| words.contains(&word))
        })
    }

    fn bits(&self) -> u16 {
        if self.matches("AES128") { 128 } else { 256 }
    }
}

/// What `tls-protocols`, `tls-ciphers` and `tls-ciphersuites` allow together.
#[derive(Debug)]
pub struct Policy {
    pub(super) versions: Vec<&'static SupportedProtocolVersion>,
    ciphers: Vec<&'static Cipher>,
    /// The bits of security that `@SECLEVEL` demands of keys and ciphers.
    pub(super) security_bits: u16,
}

impl Policy {
    /// Reads the three options; an empty one allows everything.
    ///
    /// # Errors
    /// The name of the option and what is wrong with it.
    pub fn parse(protocols: &str, ciphers: &str, suites: &str) -> Result<Policy, String> {
        let versions = versions(protocols)?;
        let mut security_bits = 0;
        let mut lists = Vec::new();
        for (version, option, offered, list) in [
            (&version::TLS13, "tls-ciphersuites", TLS13, suites),
            (&version::TLS12, "tls-ciphers", TLS12, ciphers),
        ] {
            let chosen = choose(offered, list, &mut security_bits)
                .map_err(|reason| format!("{option}: {reason}"))?;
            if versions.contains(&version) {
                lists.push((option, offered, list, chosen));
            }
        }
        let mut ciphers = Vec::new();
        for (option, offered, list, mut chosen) in lists {
            chosen.retain(|cipher| cipher.bits() >= security_bits);
            if chosen.is_empty() {
                let names: Vec<&str> = offered.iter().map(|cipher| cipher.name).collect();
                return Err(format!(
                    "{option}: '{list}' allows none of the ciphers that are offered: {}. \
                     To see what a list selects, run: openssl ciphers -v LIST",
                    names.join(", ")
                ));
            }
            ciphers.extend(chosen);
        }
        Ok(Policy { versions, ciphers, security_bits })
    }

    /// The OpenSSL names of the allowed ciphers, in order of preference.
    pub fn cipher_names(&self) -> Vec<&'static str> {
        self.ciphers.iter().map(|cipher| cipher.name).collect()
    }

    /// The cryptography, reduced to what is allowed.
    pub(super) fn provider(&self) -> CryptoProvider {
        let mut provider = rustls::crypto::aws_lc_rs::default_provider();
        let all = std::mem::take(&mut provider.cipher_suites);
        let find = |cipher: &&Cipher| all.iter().find(|suite| suite.suite() == cipher.suite);
        provider.cipher_suites = self.ciphers.iter().filter_map(find).copied().collect();
        if self.security_bits > 128 {
            provider.kx_groups.retain(|group| group.name() == NamedGroup::secp384r1);
        }
        provider
    }
}

/// Whether a word of `tls-protocols` names a version that is never offered.
pub fn is_obsolete_version(name: &str) -> bool {
    ["TLSv1", "TLSv1.1"].iter().any(|old| old.eq_ignore_ascii_case(name))
}

fn versions(names: &str) -> Result<Vec<&'static SupportedProtocolVersion>, String> {
    if names.trim().is_empty() {
        return Ok(rustls::ALL_VERSIONS.to_vec());
    }
    let mut chosen: Vec<&'static SupportedProtocolVersion> = Vec::new();
    for name in names.split_whitespace().filter(|name| !is_obsolete_version(name)) {
        chosen.push(match name.to_ascii_lowercase().as_str() {
            "tlsv1.2" => &version::TLS12,
            "tlsv1.3" => &version::TLS13,
            _ => return Err(format!("tls-protocols: '{name}' is neither TLSv1.2 nor TLSv1.3")),
        });
    }
    if chosen.is_empty() {
        return Err(format!(
            "tls-protocols: '{names}' names only versions that are no longer offered: add TLSv1.2 or TLSv1.3"
        ));
    }
    Ok(chosen)
}

/// Applies the rules of a list in order. Unknown words select nothing, as in OpenSSL.
fn choose(
    offered: &'static [Cipher],
    list: &str,
    security_bits: &mut u16,
) -> Result<Vec<&'static Cipher>, String> {
    let mut chosen: Vec<&Cipher> = Vec::new();
    let mut available: Vec<&Cipher> = offered.iter().collect();
    let list = list.trim();
    // DEFAULT is a word only at the start of a list.
    let rest = list.strip_prefix("DEFAULT");
    if rest.is_some() || list.is_empty() {
        chosen.append(&mut available);
    }
    let take = |from: &mut Vec<&'static Cipher>, selector: &str| -> Vec<&'static Cipher> {
        from.extract_if(.., |cipher| cipher.matches(selector)).collect()
    };
    for rule in rules(rest.unwrap_or(list)) {
        match rule.split_at_checked(1).unwrap_or(("", rule)) {
            ("!", selector) => {
                chosen.retain(|cipher| !cipher.matches(selector));
                available.retain(|cipher| !cipher.matches(selector));
            }
            ("-", selector) => available = [take(&mut chosen, selector), available].concat(),
            ("+", selector) => chosen.sort_by_key(|cipher| cipher.matches(selector)),
            ("@", "STRENGTH") => chosen.sort_by_key(|cipher| Reverse(cipher.bits())),
            ("@", command) => *security_bits = security_level(command)?,
            _ => chosen.extend(take(&mut available, rule)),
        }
    }
    Ok(chosen)
}

/// The rules of a list. `!` and `@` begin a rule even without a separator, as in `DEFAULT@SECLEVEL=2`.
fn rules(list: &str) -> impl Iterator<Item = &str> {
    list.split([':', ',', ';', ' ']).flat_map(|mut word| {
        std::iter::from_fn(move || {
            let next = word.match_indices(['!', '@']).map(|(at, _)| at).find(|at| *at > 0);
            let (rule, rest) = word.split_at_checked(next.unwrap_or(word.len()))?;
            word = rest;
            (!rule.is_empty()).then_some(rule)
        })
    })
}

/// The bits of security of a level. Nothing that is offered is weaker than level 2.
fn security_level(command: &str) -> Result<u16, String> {
    match command.strip_prefix("SECLEVEL=") {
        Some("0" | "1" | "2") => Ok(0),
        Some("3") => Ok(128),
        Some("4") => Ok(192),
        Some("5") => Err("no key exchange that is offered meets @SECLEVEL=5: use 4".to_owned()),
        _ => Err(format!("'@{command}' is neither @STRENGTH nor @SECLEVEL=0 to @SECLEVEL=4")),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    /// The TLS 1.2 ciphers of a list, as `E` or `R` for the key and `1`, `2` or `C` for AES-128, AES-256 or ChaCha20.
    fn short(list: &str) -> String {
        let Ok(policy) = Policy::parse("TLSv1.2", list, "") else { return "none".to_owned() };
        let short = |name: &&str| {
            let kind = [("AES128", '1'), ("AES256", '2'), ("CHACHA", 'C')];
            let (_, kind) = kind.iter().find(|(part, _)| name.contains(part)).unwrap();
            format!("{}{kind}", &name[6..7])
        };
        policy.cipher_names().iter().map(short).collect::<Vec<_>>().join(" ")
    }

    /// The expected values are what `openssl ciphers -s` of OpenSSL 3.0 prints.
    #[test]
    fn lists_select_and_order_ciphers_as_in_openssl() {
        const ALL: &str = "E2 R2 EC RC E1 R1";
        for (list, expected) in [
            ("", ALL),
            ("DEFAULT:!MEDIUM", ALL),
            ("HIGH:!aNULL:!MD5:!RSA:!kRSA:!SHA1:!SHA256:!SHA384", ALL),
            ("DEFAULT@SECLEVEL=1", ALL),
            ("ALL:@SECLEVEL=4:@SECLEVEL=2", ALL),
            ("AES128:ALL:@STRENGTH", ALL),
            ("ALL:!UNKNOWN+AES", ALL),
            ("ECDH+AESGCM:ECDH+CHACHA20", "E2 R2 E1 R1 EC RC"),
            ("EECDH+aRSA+AESGCM", "R2 R1"),
            ("ECDHE+AESGCM:!AES128:-ECDSA", "R2"),
            ("FIPS", "E2 R2 E1 R1"),
            ("ALL:!AES256:AES256:ECDHE-RSA-AES256-GCM-SHA384", "EC RC E1 R1"),
            ("!aRSA:ALL", "E2 EC E1"),
            ("ALL:-AES256:AES256", "EC RC E1 R1 E2 R2"),
            ("ALL:+AES256", "EC RC E1 R1 E2 R2"),
            ("AES128:-ALL:ALL", "E1 R1 E2 R2 EC RC"),
            ("ALL;!AES128", "E2 R2 EC RC"),
            ("DEFAULT!AES128", "E2 R2 EC RC"),
            ("ALL:@SECLEVEL=4", "E2 R2 EC RC"),
            ("AES128:DEFAULT", "E1 R1"),
            ("RSA", "none"),
            ("high", "none"),
            ("ALL:@SECLEVEL=6", "none"),
            ("ALL:@UNKNOWN", "none"),
        ] {
            assert_eq!(short(list), expected, "{list}");
        }
    }

    #[test]
    fn every_cipher_of_the_provider_has_a_name() {
        let all = rustls::crypto::aws_lc_rs::default_provider().cipher_suites.len();
        assert_eq!(Policy::parse("", "", "").unwrap().provider().cipher_suites.len(), all);
    }

    #[test]
    fn a_list_must_leave_a_cipher_only_if_its_version_is_allowed() {
        let suites = "TLS_CHACHA20_POLY1305_SHA256:TLS_AES_128_CCM_SHA256:TLS_AES_128_GCM_SHA256";
        let policy = Policy::parse("TLSv1.3", "AES128-SHA256", suites).unwrap();
        assert_eq!(
            policy.cipher_names(),
            ["TLS_CHACHA20_POLY1305_SHA256", "TLS_AES_128_GCM_SHA256"]
        );
        let refused = Policy::parse("", "AES128-SHA256", "").unwrap_err();
        assert!(refused.starts_with("tls-ciphers: 'AES128-SHA256' allows none"), "{refused}");
        assert!(Policy::parse("", "", "nonsense").unwrap_err().contains("TLS_AES_256_GCM_SHA384"));
    }

    #[test]
    fn obsolete_versions_are_skipped_beside_newer_ones() {
        assert_eq!(versions("TLSv1 tlsv1.1 TLSv1.2").unwrap(), [&version::TLS12]);
        assert!(versions("TLSv1 TLSv1.1").unwrap_err().contains("add TLSv1.2 or TLSv1.3"));
        assert!(versions("TLSv1.2 SSLv3").unwrap_err().contains("'SSLv3' is neither"));
    }

    proptest! {
        #[test]
        fn a_banned_cipher_stays_banned(
            before in "([-+!@é]?(ALL|HIGH|DEFAULT|AES|aRSA|CHACHA20|STRENGTH|SECLEVEL=4)[:+ ]?){0,6}",
            after in "([-+!@é]?(ALL|HIGH|DEFAULT|AES|aRSA|CHACHA20|STRENGTH|SECLEVEL=1)[:+ ]?){0,6}",
            banned in 0..TLS12.len(),
        ) {
            let banned = TLS12[banned].name;
            if let Ok(policy) = Policy::parse("", &format!("{before}:!{banned}:{after}:ALL"), "") {
                prop_assert!(!policy.cipher_names().contains(&banned));
            }
        }
    }
}
