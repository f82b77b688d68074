//! A random index with its documents.
//!
//! | Type | In every document | In some, and in JSON with several values |
//! |---|---|---|
//! | TEXT | `t` | `u` |
//! | TAG | `g` | `h` |
//! | NUMERIC | `n`, the time `at`, the unique `id` | `m` |
//! | Others | the place `p`, and `x`, which is not indexed | the vector `v` |

use super::dice::Dice;

/// Words that are their own stems. The reference also matches patterns against stems, so patterns are made only of these.
pub const PLAIN_WORDS: &str = "receipt recent crimson cobalt walnut quartz zebra müsli";
const INFLECTED_WORDS: &str = "jumping jumps Jumped dogs";
/// The reference finds these in a NOSTEM field by their inflections, so such a field lacks them.
const STEMS: &str = "jump dog";
pub const OTHER_WORDS: &str = r"Cobalt the IT 42 7 x_y v\-8";
/// The first words of phrases, one for each field. The reference also finds a phrase whose words are in different fields.
pub const OPENERS: [&str; 2] = ["alpha", "omega"];
pub const TAGS: &[&str] =
    &["acme", "Acme", "ACME", "beta", "better", "new york", "a-b", "1", "10", "it"];
const DOCUMENTS: usize = 24;

pub struct Scene {
    pub definition: String,
    pub writes: Vec<Vec<Vec<u8>>>,
    pub is_json: bool,
    pub sortable: Vec<&'static str>,
    /// The fields with NOSTEM.
    unstemmed: Vec<&'static str>,
    separator: &'static str,
    vectors: Vec<[f32; 2]>,
}

pub fn keys() -> impl Iterator<Item = String> {
    (0..=DOCUMENTS).map(|id| format!("k:{id}"))
}

pub fn word(dice: &Dice) -> &'static str {
    dice.word(dice.pick(&[
        PLAIN_WORDS,
        PLAIN_WORDS,
        PLAIN_WORDS,
        INFLECTED_WORDS,
        STEMS,
        OTHER_WORDS,
    ]))
}

/// Sums of these are exact in any order.
pub fn number(dice: &Dice) -> &'static str {
    dice.word("-20 -1.5 0 1 2 2.50 3 9 10 20 100 1e3")
}

/// Near Berlin, on either side of the date line, or in the far north.
pub fn place(dice: &Dice) -> (f64, f64) {
    let (lon, lat) =
        dice.pick(&[(13.0, 52.0), (13.0, 52.0), (179.0, -17.0), (-179.875, -17.0), (0.0, 70.0)]);
    (lon + dice.below(4) as f64 / 4.0, lat + dice.below(4) as f64 / 4.0)
}

/// Its distances are exact in single precision.
fn vector(dice: &Dice) -> [f32; 2] {
    [0; 2].map(|_| (1000 + dice.below(1000)) as f32)
}

fn blob(vector: [f32; 2]) -> Vec<u8> {
    vector.into_iter().flat_map(f32::to_le_bytes).collect()
}

impl Scene {
    pub fn new(dice: &Dice) -> Scene {
        let is_json = dice.one_in(2);
        let stop_words = dice.pick(&["", "", "", "STOPWORDS 0", "STOPWORDS 1 the"]);
        let mut scene = Scene {
            definition: format!(
                "FT.CREATE i ON {} PREFIX 1 k: {stop_words} SCHEMA",
                if is_json { "JSON" } else { "HASH" }
            ),
            writes: Vec::new(),
            is_json,
            sortable: Vec::new(),
            unstemmed: Vec::new(),
            separator: dice.word(", ;"),
            vectors: Vec::new(),
        };
        // If only some fields have it, the reference refuses to search the suffixes of the others.
        let suffixes = dice.maybe(3, " WITHSUFFIXTRIE");
        for name in ["t", "u", "g", "h", "n", "m", "id", "at", "p", "v"] {
            scene.add_field(dice, name, suffixes);
        }
        for id in (0..DOCUMENTS).chain(dice.several(6, || dice.below(DOCUMENTS))).chain([DOCUMENTS])
        {
            scene.write(dice, id);
        }
        scene.writes.push(vec![b"DEL".to_vec(), format!("k:{}", dice.below(DOCUMENTS)).into()]);
        scene
    }

    fn add_field(&mut self, dice: &Dice, name: &'static str, suffixes: &str) {
        let is_sparse = ["u", "h", "m"].contains(&name);
        let mut kind = match name {
            "t" | "u" => format!("TEXT{}{}", dice.maybe(3, " NOSTEM"), dice.maybe(3, " WEIGHT 2")),
            "g" => format!("TAG{}", dice.maybe(3, " CASESENSITIVE")),
            "h" => format!("TAG SEPARATOR {} INDEXEMPTY", self.separator),
            "p" => "GEO".to_owned(),
            "v" => format!(
                "VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC {}",
                dice.word("L2 L2 IP")
            ),
            _ => "NUMERIC".to_owned(),
        };
        if kind.starts_with('T') {
            kind += suffixes;
        }
        if is_sparse {
            kind += " INDEXMISSING";
        }
        // The reference sorts a SORTABLE field with several strings wrongly.
        let has_several_strings = self.is_json && ["u", "h"].contains(&name);
        if name != "v" && !has_several_strings && dice.one_in(2) {
            kind += dice.pick(&[" SORTABLE", " SORTABLE", " SORTABLE UNF"]);
            self.sortable.push(name);
        }
        self.unstemmed.extend(kind.contains("NOSTEM").then_some(name));
        self.definition += &match (self.is_json, is_sparse) {
            (false, _) => format!(" {name} {kind}"),
            (true, false) => format!(" $.{name} AS {name} {kind}"),
            (true, true) => format!(" $.{name}[*] AS {name} {kind}"),
        };
    }

    fn text(&self, dice: &Dice, field: &str, is_last: bool) -> String {
        let is_unfit = |word: &str| {
            self.unstemmed.contains(&field) && STEMS.split(' ').any(|stem| stem == word)
        };
        // In the reference, `-@t:word` excludes the last document with that word even if only `u` has it. So the last has all words.
        if is_last {
            let all = [PLAIN_WORDS, INFLECTED_WORDS, STEMS, OTHER_WORDS, "end"]
                .into_iter()
                .flat_map(str::split_whitespace);
            return all.filter(|word| !is_unfit(word)).collect::<Vec<_>>().join(" ");
        }
        let mut words =
            dice.several(5, || Some(word(dice)).filter(|word| !is_unfit(word)).unwrap_or("dogs"));
        if dice.one_in(2) {
            words.insert(dice.below(words.len()), OPENERS[usize::from(field == "u")]);
            words.push("end");
        }
        words.join(dice.pick(&[" ", " ", ", ", "-", ". "]))
    }

    fn write(&mut self, dice: &Dice, id: usize) {
        let string = |text: &str| if self.is_json { format!("{text:?}") } else { text.to_owned() };
        let list = |items: Vec<String>, glue| {
            if self.is_json { format!("[{}]", items.join(",")) } else { items.join(glue) }
        };
        let is_last = id == DOCUMENTS;
        let (lon, lat) = place(dice);
        let mut fields = vec![
            ("t", string(&self.text(dice, "t", is_last))),
            ("g", string(dice.pick(TAGS))),
            ("n", number(dice).to_owned()),
            ("id", id.to_string()),
            ("at", (1_690_000_000 + dice.below(50_000_000)).to_string()),
            ("p", string(&format!("{lon},{lat}"))),
            ("x", dice.word("9 10 100 0.5").to_owned()),
        ];
        let tags = if dice.one_in(8) {
            vec![string("")]
        } else {
            dice.several(3, || string(dice.pick(TAGS)))
        };
        let sparse = [
            ("u", list(dice.several(2, || string(&self.text(dice, "u", is_last))), " ")),
            ("h", list(tags, self.separator)),
            (
                "m",
                list(
                    dice.several(if self.is_json { 3 } else { 1 }, || number(dice).to_owned()),
                    "",
                ),
            ),
        ];
        fields.extend(sparse.into_iter().filter(|_| is_last || !dice.one_in(4)));
        let vector = Some(vector(dice)).filter(|it| !dice.one_in(6) && !self.vectors.contains(it));
        let key = format!("k:{id}").into_bytes();
        self.vectors.extend(vector);
        self.writes.push(if self.is_json {
            fields.extend(vector.map(|[a, b]| ("v", format!("[{a},{b}]"))));
            let members: Vec<String> =
                fields.iter().map(|(name, value)| format!("\"{name}\":{value}")).collect();
            vec![
                b"JSON.SET".to_vec(),
                key,
                b"$".to_vec(),
                format!("{{{}}}", members.join(",")).into(),
            ]
        } else {
            let pairs = fields
                .into_iter()
                .map(|(name, value)| (name, value.into_bytes()))
                .chain(vector.map(|it| ("v", blob(it))));
            [b"HSET".to_vec(), key]
                .into_iter()
                .chain(pairs.flat_map(|(name, value)| [name.into(), value]))
                .collect()
        });
    }

    /// A vector to which no two documents are equally near, by either metric.
    pub fn target(&self, dice: &Dice) -> Vec<u8> {
        let are_distinct = |distance: &dyn Fn(&[f32; 2]) -> f32| {
            let all: std::collections::BTreeSet<u32> =
                self.vectors.iter().map(|it| distance(it).to_bits()).collect();
            all.len() == self.vectors.len()
        };
        loop {
            let [x, y] = vector(dice);
            if are_distinct(&|[a, b]| a * x + b * y)
                && are_distinct(&|[a, b]| (a - x).powi(2) + (b - y).powi(2))
            {
                return blob([x, y]);
            }
        }
    }
}
