//! Random steps of FT.AGGREGATE. Expressions use only fields that every row has, because the reference ends its reply at the first
//! row that lacks one.

use super::cases::counted;
use super::dice::Dice;
use super::outcome::Strictness;
use super::scene::{Scene, number};

/// The steps so far, and the properties that their rows are sure to have.
struct Pipeline<'a> {
    dice: &'a Dice,
    steps: String,
    numbers: Vec<String>,
    texts: Vec<String>,
    /// The values of JSON paths are arrays.
    has_arrays: bool,
    /// The reference treats a SORTABLE field with several values as in dialect 3, in all dialects.
    has_sortable_lists: bool,
}

/// The steps, and how much of their result is determined.
pub fn random(dice: &Dice, scene: &Scene, dialect: usize) -> (String, Strictness) {
    let loaded = dice.different(6, "t u g h n m at p __key");
    let is_known = |name: &&str| loaded.contains(name) || scene.sortable.contains(name);
    let known = |names: &[&str]| {
        names.iter().copied().filter(is_known).map(str::to_owned).collect::<Vec<_>>()
    };
    let extra = if scene.is_json { "$.x" } else { "x" };
    let mut pipeline = Pipeline {
        dice,
        steps: counted("LOAD", &format!("@{} @id {extra} AS cost", loaded.join(" @"))),
        numbers: [known(&["n"]), vec!["id".to_owned()]].concat(),
        texts: known(&["g"]),
        has_arrays: scene.is_json && dialect == 3,
        has_sortable_lists: scene.is_json && scene.sortable.contains(&"m"),
    };
    if is_known(&"at") && dice.one_in(3) {
        pipeline.apply_time();
    }
    if loaded.contains(&"p") && !pipeline.has_arrays && dice.one_in(2) {
        pipeline.steps +=
            &format!(" APPLY geodistance(@p,{}) AS far", dice.word("13,52 '10.5,-3'"));
    }
    if is_known(&"h") && dice.one_in(6) {
        pipeline.steps += &format!(" FILTER {}exists(@h)", dice.maybe(2, "!"));
    }
    pipeline.compute("a");
    let strictness = if dice.one_in(2) {
        pipeline.group()
    } else {
        let strictness = pipeline.arrange(&dice.different(2, "t u g h n m cost"), &["id"]);
        pipeline.steps += dice.maybe(5, " LOAD 2 @g @t");
        strictness
    };
    (pipeline.steps, strictness)
}

impl Pipeline<'_> {
    fn apply_time(&mut self) {
        let function = self
            .dice
            .word("minute hour day month year monthofyear dayofyear dayofmonth dayofweek timefmt");
        let format = self.dice.word("%Y-%m-%d %d.%m.%y·%H:%M %a,·%e·%b·%Y·%T");
        self.steps += &match self.dice.below(4) {
            0 => format!(
                " APPLY timefmt(@at,'{format}') AS date APPLY parsetime(@date,'{format}') AS time"
            ),
            _ => format!(" APPLY {function}(@at) AS time"),
        };
    }

    /// Sometimes adds an APPLY with this name, and sometimes a FILTER.
    fn compute(&mut self, name: &str) {
        if self.dice.one_in(3) {
            self.steps += &format!(" APPLY {} AS {name}", self.arithmetic(1));
            self.numbers.push(name.to_owned());
        }
        if self.dice.one_in(3) {
            let mut condition = self.comparison();
            for _ in 0..self.dice.below(3) {
                condition += &format!("·{}·{}", self.dice.word("&& ||"), self.comparison());
            }
            self.steps += &format!(" FILTER {condition}");
        }
    }

    fn property(&self, names: &[String]) -> String {
        format!("@{}", names[self.dice.below(names.len())])
    }

    fn arithmetic(&self, depth: usize) -> String {
        let dice = self.dice;
        let operand = || match dice.below(6) {
            0 if depth > 0 => format!(
                "{}({})",
                dice.pick(&["", "abs", "floor", "ceil"]),
                self.arithmetic(depth - 1)
            ),
            1 => dice.word("-1.5 0 2 10").to_owned(),
            _ => self.property(&self.numbers),
        };
        let mut text = operand();
        for _ in 0..dice.below(3) {
            text += &match dice.below(3) {
                0 => dice.word("·/·4 ·%·3 ·*·2").to_owned(),
                _ => format!("·{}·{}", dice.word("+ -"), operand()),
            };
        }
        if depth > 0 { text + dice.maybe(8, "·^·2") } else { text }
    }

    fn comparison(&self) -> String {
        let dice = self.dice;
        let (not, operator) = (dice.maybe(6, "!"), dice.word("== != < <= > >="));
        // The reference finds no string equal to the first match of a path in dialect 3.
        if self.texts.is_empty() || self.has_arrays || dice.one_in(2) {
            return format!("{not}{}·{operator}·{}", self.arithmetic(0), number(dice));
        }
        let (text, other) = (self.property(&self.texts), dice.word("acme ACME bet 10"));
        match dice.below(5) {
            0 => format!("{not}startswith({text},'{other}')"),
            1 => format!("strlen({text}){operator}4"),
            2 => format!("{}({text}){operator}'{other}'", dice.word("upper lower")),
            _ => format!("{not}{text}{operator}'{other}'"),
        }
    }

    fn group(&mut self) -> Strictness {
        let dice = self.dice;
        // In dialect 3 the reference groups by a path's first match, and shows the matches of any one row.
        let fields = if self.has_arrays || self.has_sortable_lists {
            "t g n cost"
        } else {
            "t g h n m cost"
        };
        let mut keys = if dice.one_in(6) { Vec::new() } else { dice.different(2, fields) };
        // The reference makes one group of (0, null) and (null, "").
        if keys.contains(&"h") {
            keys.retain(|key| *key != "m");
        }
        self.steps +=
            &counted("GROUPBY", &keys.iter().map(|key| format!("@{key} ")).collect::<String>());
        for function in
            dice.different(3, "SUM MIN MAX AVG STDDEV COUNT_DISTINCT TOLIST QUANTILE FIRST_VALUE")
        {
            let input = self.property(&self.numbers);
            let arguments = match function {
                "QUANTILE" => format!("{input} {}", dice.word("0 0.25 0.5 0.9 1")),
                "FIRST_VALUE" => {
                    format!("@{} BY @id {}", dice.word("t g n"), dice.pick(&["", "ASC", "DESC"]))
                }
                "COUNT_DISTINCT" | "TOLIST" => format!("@{}", dice.word(fields)),
                // The reference counts an absent value as 0 here.
                "AVG" => input,
                _ if dice.one_in(3) => dice.word("@m @cost").to_owned(),
                _ => input,
            };
            self.steps += &counted(&format!("REDUCE {function}"), &arguments);
            self.steps += dice.maybe(2, &format!(" AS of_{function}"));
        }
        self.steps += " REDUCE COUNT 0 AS count REDUCE SUM 1 @id AS sum REDUCE TOLIST 1 @g AS tags";
        self.numbers = vec!["count".to_owned(), "sum".to_owned()];
        self.texts = keys.iter().filter(|key| **key == "g").map(ToString::to_string).collect();
        self.compute("b");
        if dice.one_in(6) {
            let key = dice.word("count tags");
            self.steps += &format!(" GROUPBY 1 @{key} REDUCE MAX 1 @sum AS most");
            return self.arrange(&["most"], &[key]);
        }
        self.arrange(&[dice.word("count sum")], &keys)
    }

    /// Sometimes sorts and limits. Together, the properties in `unique` tell all rows apart.
    fn arrange(&mut self, keys: &[&str], unique: &[&str]) -> Strictness {
        let dice = self.dice;
        let sort = |keys: &[&str]| {
            counted(
                "SORTBY",
                &keys
                    .iter()
                    .map(|key| format!("@{key} {} ", dice.pick(&["", "ASC", "DESC"])))
                    .collect::<String>(),
            )
        };
        let limit = format!(" LIMIT {} {}", dice.below(5), 1 + dice.below(9));
        let (steps, strictness) = match dice.below(8) {
            0..=2 => (String::new(), Strictness::Set),
            3 => (dice.maybe(2, &sort(keys)).to_owned() + &limit, Strictness::Count),
            4 if !unique.is_empty() => (sort(unique) + &limit, Strictness::Order),
            _ => (
                sort(&[keys, unique].concat()) + dice.pick(&["", " MAX 4", " MAX 100", &limit]),
                Strictness::Order,
            ),
        };
        self.steps += &steps;
        strictness
    }
}
