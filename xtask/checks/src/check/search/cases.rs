//! One random command, and how its reply is compared.

use std::fmt;

use super::dice::Dice;
use super::outcome::{Shape, Strictness};
use super::pipelines;
use super::queries::{self, Queries};
use super::scene::{self, Scene};

pub struct Case {
    pub words: Vec<Vec<u8>>,
    pub shape: Shape,
    /// How it is compared with the reference.
    pub strictness: Strictness,
    /// Each shard weighs words by its own keys, so this order may differ in a cluster.
    pub is_ranked_by_score: bool,
}

/// The arguments in a line. A `·` stands for a space within one.
pub fn words(line: &str) -> Vec<Vec<u8>> {
    line.split_whitespace().map(|word| word.replace('·', " ").into_bytes()).collect()
}

/// An option with the number of its arguments.
pub fn counted(option: &str, arguments: &str) -> String {
    format!(" {option} {} {arguments}", arguments.split_whitespace().count())
}

impl Case {
    pub fn new(dice: &Dice, scene: &Scene) -> Case {
        let (dialect, is_pipeline) = (1 + dice.below(3), dice.one_in(3));
        let (is_verbatim, negates) = (dice.one_in(8), !dice.one_in(3));
        let has_vector = dialect > 1 && dice.one_in(8);
        let queries = Queries {
            dice,
            dialect,
            is_in_field: false,
            negates,
            inflects: is_verbatim || !negates && !has_vector,
        };
        let mut query = if dice.one_in(if is_pipeline { 2 } else { 20 }) {
            "*".to_owned()
        } else {
            queries.query()
        };

        if has_vector {
            // The reference ignores a filter of stop words, and loses the distances beside an optional word or a negation.
            query = query.replace("the", "end").replace("IT", "end").replace('~', "|");
            let range = format!(
                "@v:[VECTOR_RANGE {} $vector]=>{{$YIELD_DISTANCE_AS: d}}",
                dice.below(500_000)
            );
            query = match dice.below(3) {
                0 if query == "*" => range,
                0 if !query.contains(['-', '!']) => format!("{range} ({query})"),
                _ => format!("({query})=>[KNN {} @v $vector AS d]", 1 + dice.below(8)),
            };
        }
        let mut line =
            format!("i {}{}", query.replace(' ', "·"), if is_verbatim { " VERBATIM" } else { "" });
        let mut case = if is_pipeline {
            let (steps, strictness) = pipelines::random(dice, scene, dialect);
            let (cursor, shape) = if dice.one_in(6) {
                (" WITHCURSOR COUNT 7", Shape::Cursor)
            } else {
                ("", Shape::Rows)
            };
            Case {
                words: words(&format!("FT.AGGREGATE {line}{steps}{cursor}")),
                shape,
                strictness,
                is_ranked_by_score: false,
            }
        } else {
            // With FILTER, the reference finds no phrase.
            if !has_vector && !query.contains('"') {
                line += &restriction(dice);
            }
            Case::of_search(dice, scene, line, has_vector)
        };
        if dialect > 1 {
            let (word, tag, number) =
                (queries.word().replace('\\', ""), dice.word("acme Acme a-b"), scene::number(dice));
            case.words.extend(words(&format!(
                "DIALECT {dialect} PARAMS 8 word {word} tag {tag} number {number} vector"
            )));
            case.words.push(if has_vector { scene.target(dice) } else { b"none".to_vec() });
        }
        case
    }

    fn of_search(dice: &Dice, scene: &Scene, mut line: String, has_vector: bool) -> Case {
        let page =
            format!("{} LIMIT {} {}", dice.word("ASC DESC"), dice.below(3), 1 + dice.below(12));
        let (order, shape, strictness) = match dice.below(8) {
            0 | 1 if has_vector => ("SORTBY d".to_owned(), Shape::Documents, Strictness::Order),
            0 => (format!("SORTBY id {page}"), Shape::Documents, Strictness::Order),
            1 => (
                format!("WITHSORTKEYS NOCONTENT SORTBY {} {page}", dice.word("t u g h n m")),
                Shape::SortKeys,
                Strictness::Order,
            ),
            2 => ("LIMIT 0 100".to_owned(), Shape::Documents, Strictness::Set),
            _ => ("NOCONTENT LIMIT 0 100".to_owned(), Shape::Keys, Strictness::Set),
        };
        if shape == Shape::Documents && !dice.one_in(4) {
            let fields = dice.different(
                4,
                if scene.is_json { "t u g h n m p d $.x $.h" } else { "t u g h n m p d x" },
            );
            line += &counted("RETURN", &(fields.join(" ") + dice.maybe(4, " at AS time")));
        }
        Case {
            words: words(&format!("FT.SEARCH {line} {order}")),
            shape,
            strictness,
            is_ranked_by_score: strictness == Strictness::Set,
        }
    }
}

/// Sometimes, an option of FT.SEARCH that narrows its query.
fn restriction(dice: &Dice) -> String {
    match dice.below(24) {
        0 => format!(" FILTER n {}", queries::range(dice)),
        1 => format!(" GEOFILTER p {}", queries::circle(dice)),
        2 => format!(" INFIELDS 1 {}", dice.word("t u")),
        3 => counted(
            "INKEYS",
            &dice.different(20, &scene::keys().collect::<Vec<_>>().join(" ")).join(" "),
        ),
        _ => String::new(),
    }
}

impl fmt::Display for Case {
    fn fmt(&self, out: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.words.iter().try_for_each(|word| {
            match word.iter().all(|byte| byte.is_ascii_alphanumeric() || b"@._".contains(byte)) {
                true => write!(out, "{} ", word.escape_ascii()),
                false => write!(out, "\"{}\" ", word.escape_ascii()),
            }
        })
    }
}
