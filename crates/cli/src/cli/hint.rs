//! The hint at the prompt: what remains of a command's usage after the arguments that were typed. It must never know a terminal.

/// The rest of a usage such as `key value [NX|XX] [EX seconds|KEEPTTL]`.
pub fn rest(usage: &str, typed: &[&str]) -> String {
    let mut items = split(usage, ' ');
    for word in typed {
        let is_keyword = |item: &str| item.starts_with(|it: char| it.is_ascii_uppercase());
        // Optional groups come in any order, up to the next required item.
        let open =
            items.iter().position(|item| !item.starts_with('[')).map_or(items.len(), |at| at + 1);
        let expects_value = items.first().is_some_and(|it| inner(it).is_none() && !is_keyword(it));
        let chosen = items.iter().take(open).enumerate().filter(|_| !expects_value).find_map(
            |(at, item)| {
                let mut choices =
                    split(inner(item).unwrap_or(item), '|').into_iter().map(|it| split(it, ' '));
                let begins = |parts: &Vec<&str>| {
                    parts.first().is_some_and(|it| is_keyword(it) && it.eq_ignore_ascii_case(word))
                };
                Some((at, choices.find(begins)?))
            },
        );
        if let Some((at, parts)) = chosen {
            items.remove(at);
            items.splice(0..0, parts.into_iter().skip(1));
        } else if let Some(at) = items.iter().position(|item| !inner(item).is_some_and(is_keyword))
        {
            // A required value ends the options before it. A list may go on.
            let item = items.get(at).copied().unwrap_or_default();
            if !item.contains("...") && (at == 0 || !item.starts_with('[')) {
                items.splice(..=at, split(inner(item).unwrap_or(item), ' ').into_iter().skip(1));
            }
        }
    }
    items.join(" ")
}

/// The contents of a group in brackets.
fn inner(item: &str) -> Option<&str> {
    item.strip_prefix(['[', '<', '('])?.strip_suffix([']', '>', ')'])
}

/// Splits at each separator outside brackets.
fn split(text: &str, separator: char) -> Vec<&str> {
    let mut depth = 0;
    let parts = text.split(|letter| {
        depth += i32::from("[<(".contains(letter)) - i32::from("]>)".contains(letter));
        letter == separator && depth == 0
    });
    parts.map(str::trim).filter(|part| !part.is_empty()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hint_follows_the_arguments() {
        let set = "key value [NX|XX] [GET] [EX seconds|KEEPTTL]";
        let zadd = "key [NX|XX] [CH] score member [score member ...]";
        for (usage, typed, expected) in [
            (set, "", set),
            (set, "get", "value [NX|XX] [GET] [EX seconds|KEEPTTL]"),
            (set, "k v ex", "seconds [NX|XX] [GET]"),
            (set, "k v ex 5 NX", "[GET]"),
            (set, "k v e", "[NX|XX] [GET] [EX seconds|KEEPTTL]"),
            (zadd, "k ch 1", "member [score member ...]"),
            ("key [key ...]", "a b c", "[key ...]"),
            ("key [count]", "a 1", ""),
        ] {
            assert_eq!(
                rest(usage, &typed.split_whitespace().collect::<Vec<_>>()),
                expected,
                "{typed}"
            );
        }
    }
}
