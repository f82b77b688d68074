//! What was probably meant by a word that means nothing here: misspelt names, and the ways in which other programs take
//! their options. It must never show a value: that may be a password.

use super::lacking;
use super::options::{self, Kind};

/// Longer names are not compared.
const NAME_MAX: usize = 64;

/// The name that is nearest to a misspelt one, if it is near at all.
pub fn nearest<'n>(typed: &str, names: impl Iterator<Item = &'n str>) -> Option<&'n str> {
    let typed = typed.to_ascii_lowercase();
    if typed.len() > NAME_MAX {
        return None;
    }
    let (steps, best) = names.map(|name| (strsim::osa_distance(&typed, name), name)).min()?;
    // Of a name as short as that, everything would be near.
    (steps <= 1 + typed.len() / 5 && steps < best.len()).then_some(best)
}

/// The option whose name is nearest to a misspelt one.
pub fn option(typed: &str) -> Option<&'static str> {
    let names = options::all().flat_map(|(_, row)| [Some(row.name), row.alias]).flatten();
    nearest(typed, names)
}

/// Whether a line of a configuration may begin with this word.
pub fn is_directive(word: &str) -> bool {
    /// Lines that are no options.
    const OTHERS: [&str; 4] = ["include", "loadmodule", "rename-command", "user"];
    options::find(word).is_some()
        || lacking::directive(word).is_some()
        || OTHERS.iter().any(|known| known.eq_ignore_ascii_case(word))
}

/// Whether a name, or the one that was probably meant, is that of an option with a secret.
pub fn is_secret(typed: &str) -> bool {
    /// No options of ours, but Redis has passwords there.
    const WITH_SECRETS: [&str; 2] = ["user", "sentinel"];
    let name = typed.split(['=', ':']).next().unwrap_or_default();
    let holds = |name: &str| {
        options::find(name).is_some_and(|(_, row, _)| row.kind == Kind::Secret)
            || WITH_SECRETS.iter().any(|known| known.eq_ignore_ascii_case(name))
    };
    holds(name) || options::find(name).is_none() && option(name).is_some_and(holds)
}

/// What is to be said besides the reason why a line was refused. `typed_here`: it comes from the command line.
pub fn advice(words: &[String], typed_here: bool) -> Option<String> {
    let (name, rest) = words.split_first()?;
    let dashes = if typed_here { "--" } else { "" };
    match name.as_str() {
        "help" if typed_here => return Some("'larder --help' explains the options".to_owned()),
        "config" | "conf" | "file" if typed_here => {
            return Some(
                "The configuration file is given without an option, before all others".into(),
            );
        }
        _ => {}
    }
    if let Some(odd) = name.chars().find(|c| !c.is_ascii() && !c.is_alphanumeric()) {
        // Copied from a web page or a word processor, where it looks like a space, a dash or nothing.
        return Some(format!("The name contains U+{:04X}: type the line again", u32::from(odd)));
    }
    let known = |name: &str| options::find(name).map(|(.., name)| name);
    if let Some((before, _)) = name.split_once(['=', ':'])
        && let Some(name) = known(before).or_else(|| option(before))
    {
        return Some(format!("Write '{dashes}{name}', a blank, and the value"));
    }
    let is_assigned = rest.first().is_some_and(|word| word.starts_with(['=', ':']));
    if let Some(name) = known(name) {
        if is_assigned {
            return Some(format!("Write '{dashes}{name}', a blank, and the value"));
        }
        if let Some(reason) = lacking::value(name, rest) {
            return Some(reason.to_owned());
        }
        let is_short = |word: &String| {
            word.strip_prefix('-').is_some_and(|word| word.starts_with(|c: char| c.is_alphabetic()))
        };
        let short = rest.iter().find(|word| typed_here && is_short(word))?;
        return Some(match short_option(short) {
            Some(name) => format!("Did you mean '--{name}' by '{short}'?"),
            None => "Options begin with two dashes".to_owned(),
        });
    }
    option(name).map(|name| format!("Did you mean '{dashes}{name}'?"))
}

/// The option that is meant by `-p`, or by a name with one dash.
pub fn short_option(word: &str) -> Option<&'static str> {
    match word.trim_start_matches('-') {
        "p" => Some("port"),
        "a" => Some("requirepass"),
        "s" => Some("unixsocket"),
        "n" | "h" | "c" | "d" => None,
        name => options::find(name).map(|(.., name)| name).or_else(|| option(name)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_near_is_found_and_nothing_else() {
        let meant = [
            ("prot", Some("port")),
            ("maxmemry", Some("maxmemory")),
            ("requirepas", Some("requirepass")),
            ("no-such-option", None),
            ("x", None),
            ("", None),
        ];
        for (typed, name) in meant {
            assert_eq!(option(typed), name, "{typed}");
        }
    }

    #[test]
    fn a_secret_is_one_however_it_is_misspelt() {
        for name in ["requirepass", "requirepass=x", "requirepas", "masterauth:x", "MASTERAUHT"] {
            assert!(is_secret(name), "{name}");
        }
        assert!(!is_secret("port") && !is_secret("port=1") && !is_secret("maxmemry"));
    }
}
