//! Random query strings. Operators are mixed without parentheses, so that their precedence is compared too.

use super::dice::Dice;
use super::scene::{self, OPENERS, OTHER_WORDS, PLAIN_WORDS, TAGS, number, place};

#[derive(Clone, Copy)]
pub struct Queries<'a> {
    pub dice: &'a Dice,
    pub dialect: usize,
    /// It stands within the parentheses of a TEXT field.
    pub is_in_field: bool,
    pub negates: bool,
    /// It has words that match by their stems. The reference stems none under a `-` or in the filter of KNN.
    pub inflects: bool,
}

impl Queries<'_> {
    /// Within a union, the reference loses keys of an optional clause, and of a negation in a field's parentheses. So those stand alone.
    pub fn query(self) -> String {
        match self.dice.below(25) {
            0 => format!("{} ~{}", self.clause(0), self.term()),
            1 => format!("@t:({})", Queries { is_in_field: true, ..self }.expression(0)),
            _ => self.expression(2),
        }
    }

    pub fn word(self) -> &'static str {
        if self.inflects {
            scene::word(self.dice)
        } else {
            self.dice.word(self.dice.pick(&[PLAIN_WORDS, PLAIN_WORDS, OTHER_WORDS]))
        }
    }

    fn expression(self, depth: usize) -> String {
        let (mut text, mut follows_sign, mut bars) = (String::new(), false, 0);
        for left in (0..=self.dice.pick(&[0, 0, 1, 1, 2, 3])).rev() {
            let sign = if self.negates { self.dice.maybe(4, "-") } else { "" };
            let mut clause = self.clause(depth);
            // After two alternatives without a field, the reference refuses a field, unless that follows a third.
            let is_plain_filter =
                sign.is_empty() && clause.starts_with('@') && !text.trim_end().ends_with('|');
            if self.dialect > 1
                && bars >= 2
                && !text.contains('@')
                && clause.contains('@')
                && !is_plain_filter
            {
                clause = self.term();
            }
            // It loses the third alternative if an earlier one is a stop word.
            let has_stop_word =
                ["the", "IT"].iter().any(|word| text.contains(word) || clause.contains(word));
            let glue = match left {
                0 => "",
                _ if bars > 0 && has_stop_word => " ",
                _ => self.dice.pick(&[" ", " ", "|", " | "]),
            };
            bars += usize::from(glue.contains('|'));
            // In dialect 1, the reference reads a `|` behind a tag list as a part of that list.
            let extends_tags = self.dialect == 1 && clause.ends_with('}') && glue.contains('|');
            // In later dialects, it extends a `-` over the patterns, numbers and parameters that follow.
            let is_pattern =
                !clause.starts_with(['@', '(']) && clause.contains(['*', '%', '$', '\'', '4', '7']);
            let extends_sign = self.dialect > 1 && follows_sign && is_pattern;
            text += &if extends_tags || extends_sign {
                format!("{sign}({clause}){glue}")
            } else {
                format!("{sign}{clause}{glue}")
            };
            follows_sign = !sign.is_empty();
        }
        text
    }

    fn clause(self, depth: usize) -> String {
        let Queries { dice, dialect, .. } = self;
        match dice.below(if self.is_in_field { 5 } else { 15 }) {
            0 if depth > 0 => {
                format!("({}){}", self.expression(depth - 1), dice.maybe(6, "=>{$weight:2}"))
            }
            0..=4 => self.term(),
            5 if depth > 0 => format!(
                "@{}:({})",
                dice.word("t u t|u"),
                Queries { is_in_field: true, negates: false, ..self }.expression(depth - 1)
            ),
            5 | 6 => format!("@{}:{}", dice.word("t u t|u"), self.term()),
            7..=9 => format!(
                "@{}:{{{}}}",
                dice.word("g h"),
                dice.several(3, || self.tag()).join(dice.pick(&["|", " | "]))
            ),
            10 => format!("@p:[{}]", circle(dice)),
            11 if dialect > 1 => {
                format!("@{}{}{}", dice.word("n m"), dice.word("== != < <= > >="), number(dice))
            }
            12 if dialect > 1 => dice
                .pick(&[
                    "ismissing(@u)",
                    "ismissing(@h)",
                    "ismissing(@m)",
                    "@h:{\"\"}",
                    "@n:[$number]",
                    "@m:[($number +inf]",
                ])
                .to_owned(),
            _ => format!("@{}:[{}]", dice.word("n m id"), range(dice)),
        }
    }

    fn term(self) -> String {
        let Queries { dice, dialect, .. } = self;
        let letters: Vec<char> = dice.word(PLAIN_WORDS).chars().collect();
        let (head, tail) = letters.split_at(2 + dice.below(2));
        let (head, shorter, tail) =
            (String::from_iter(head), String::from_iter(&tail[1..]), String::from_iter(tail));
        // From dialect 2 on, the reference finds no quoted word that has a backslash.
        let quotable = || {
            Some(self.word()).filter(|word| dialect == 1 || !word.contains('\\')).unwrap_or("end")
        };
        match dice.below(18) {
            0 => format!("{head}*"),
            1 => format!("*{tail}"),
            2 => format!("*{}*", dice.pick(&[&head, &tail])),
            3 => format!("\"{}\"", quotable()),
            4 => format!("\"{} {}\"", dice.pick(&OPENERS), quotable()),
            5 => format!("%{head}{}{shorter}%", dice.pick(&["", "k"])),
            6 => format!("{0}k{head}k{tail}{0}", dice.word("% %%")),
            7 if dialect > 1 => format!("w'{head}{}{shorter}'", dice.word("? * ??")),
            8 if dialect > 1 => "$word".to_owned(),
            _ => self.word().to_owned(),
        }
    }

    fn tag(self) -> String {
        let tag = self.dice.pick(TAGS);
        match self.dice.below(10) {
            0 => self.dice.word("bet* Ac* b* *me *et*").to_owned(),
            1 if self.dialect > 1 => format!("\"{tag}\""),
            2 if self.dialect > 1 => self.dice.pick(&["$tag", "w'b?t*'", "new york"]).to_owned(),
            _ => tag.replace(' ', "\\ ").replace('-', "\\-"),
        }
    }
}

pub fn range(dice: &Dice) -> String {
    let bound = |end: &str| {
        if dice.one_in(3) {
            end.to_owned()
        } else {
            format!("{}{}", dice.maybe(3, "("), number(dice))
        }
    };
    format!("{} {}", bound("-inf"), bound("+inf"))
}

pub fn circle(dice: &Dice) -> String {
    let (lon, lat) = place(dice);
    format!("{lon} {lat} {}", dice.pick(&["10 m", "40 km", "45 mi", "300000 ft", "3000 KM"]))
}
