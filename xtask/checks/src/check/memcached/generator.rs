//! Random requests of the three protocols. It leaves out what memcached 1.6.18 lacks or is known to get wrong: the flags E and x,
//! `mg C`, `ms s`, `ms N`, `ma T`, and a `get` with too long a key, which makes it drop the replies before.

use larder_base::rng::Rng;

/// Keys below this number hold text, and the others hold counters. memcached pads counters, so nothing is appended to them.
const TEXTS: usize = 12;
/// The number of keys.
pub const KEYS: usize = 18;
/// Far longer than a run, so that replies can be compared after rounding.
const TIMES: &[&str] = &["0", "0", "100000", "200000", "2592000"];

/// Makes requests for one server. Two generators with one seed differ only in the CAS values that they send.
pub struct Generator {
    rng: Rng,
    /// The CAS value that this server last showed for each key.
    pub cas: [u64; KEYS],
}

impl Generator {
    /// A generator that has seen no CAS value.
    pub fn new(seed: u64) -> Generator {
        Generator { rng: Rng::new(seed), cas: [1; KEYS] }
    }

    /// True once in so many times.
    pub fn one_in(&mut self, times: u64) -> bool {
        self.rng.below(times) == 0
    }

    fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        all[self.rng.below_usize(all.len())]
    }

    fn token(&mut self, key: usize) -> u64 {
        let seen = self.cas[key];
        self.pick(&[seen, seen, seen, seen, 1, 1 << 61])
    }

    fn value(&mut self, key: usize) -> String {
        if key >= TEXTS {
            return self
                .pick(&["0", "7", "99", "007", "4611686018427387904", "4294967296", "x", "", "-1"])
                .to_owned();
        }
        let len = self.pick(&[0, 1, 2, 9, 40, 300, 1500]);
        self.pick(&["a", "b\r\n", "c d", "END\r\n"])
            .repeat(len)
            .chars()
            .take(len)
            .collect::<String>()
            .trim_end()
            .to_owned()
    }

    fn flags(&mut self) -> u32 {
        self.pick(&[0, 0, 1, 16, u32::MAX])
    }

    /// Counters stay below 2^63: memcached refuses a larger one now and then, depending on what lay in its memory before.
    fn delta(&mut self) -> u64 {
        self.pick(&[0, 1, 1, 9, 1000, 1 << 40])
    }

    /// An expiration time, which may be over.
    fn time(&mut self) -> &'static str {
        if self.one_in(12) { self.pick(&["-1", "4294967295", "2592001"]) } else { self.pick(TIMES) }
    }

    /// A request of the text or the meta protocol.
    pub fn line(&mut self) -> String {
        let key = self.rng.below_usize(KEYS);
        let line = match self.rng.below(41) {
            0 => self.broken(key),
            1..=20 => self.text(key),
            _ => self.meta(key),
        };
        line + "\r\n"
    }

    fn text(&mut self, key: usize) -> String {
        let noreply = if self.one_in(8) { " noreply" } else { "" };
        let (time, flags, value) = (self.time(), self.flags(), self.value(key));
        let head = format!("k{key} {flags} {time} {}", value.len());
        let keys: String =
            (0..=self.rng.below(4)).map(|_| format!(" k{}", self.rng.below_usize(KEYS))).collect();
        match self.rng.below(12) {
            0..=2 => format!(
                "{} {head}{noreply}\r\n{value}",
                self.pick(&["set", "set", "add", "replace"])
            ),
            3 if key < TEXTS => {
                format!("{} {head}{noreply}\r\n{value}", self.pick(&["append", "prepend"]))
            }
            4 => format!("cas {head} {}{noreply}\r\n{value}", self.token(key)),
            3 | 5 => format!("{} k{key} {}{noreply}", self.pick(&["incr", "decr"]), self.delta()),
            6 => format!("delete k{key}{}{noreply}", self.pick(&["", " 0"])),
            7 => format!("touch k{key} {time}{noreply}"),
            8 => format!("{} {time}{keys}", self.pick(&["gat", "gats"])),
            _ if self.one_in(500) => format!("flush_all{noreply}"),
            _ => format!("{}{keys}", self.pick(&["get", "gets", "gets"])),
        }
    }

    fn meta(&mut self, key: usize) -> String {
        let (token, value, is_text) = (self.token(key), self.value(key), key < TEXTS);
        let [touch, create] = [self.pick(TIMES), self.pick(TIMES)];
        let (head, offered) = match self.rng.below(8) {
            0..=2 if is_text => {
                (format!("mg k{key}"), format!("v v f s t h l u c T{touch} N{create} R150000"))
            }
            0..=2 => (format!("mg k{key}"), format!("v v f t c T{touch}")),
            3 | 4 => {
                let modes: &[&str] =
                    if is_text { &["S", "E", "R", "A", "P"] } else { &["S", "E", "R"] };
                let (mode, stale) = (self.pick(modes), if is_text { "I" } else { "" });
                let offered =
                    format!("c C{token} F{} T{} M{mode} {stale}", self.flags(), self.time());
                (format!("ms k{key} {}", value.len()), offered)
            }
            5 if is_text => (format!("md k{key}"), format!("C{token} I I T{touch}")),
            5 => (format!("md k{key}"), format!("C{token}")),
            _ => {
                let (mode, create) = (
                    self.pick(&["I", "+", "D", "-"]),
                    if is_text { String::new() } else { format!("N{create}") },
                );
                (
                    format!("ma k{key}"),
                    format!("v t c C{token} J5 D{} M{mode} {create}", self.delta()),
                )
            }
        };
        let mut offered: Vec<&str> =
            offered.split_whitespace().chain(["q", "k", "k", "Oab", "Ppath"]).collect();
        let mut line = head;
        for _ in 0..self.rng.below(8) {
            if !offered.is_empty() {
                let flag = self.pick(&offered);
                offered.retain(|other| *other != flag);
                line = format!("{line} {flag}");
            }
        }
        if line.starts_with("ms") { format!("{line}\r\n{value}") } else { line }
    }

    fn broken(&mut self, key: usize) -> String {
        let template = self.pick(&[
            "",
            "bogus",
            "get",
            "GET #",
            "gat x #",
            "gat 1",
            "set # 0 0",
            "set # x 0 1\r\nz",
            "set # 0 0 -1",
            "set # 0 0 1\r\nzz",
            "set LONG 0 0 1\r\nz",
            "cas # 0 0 1 x\r\nz",
            "incr # x",
            "incr # -1",
            "decr #",
            "touch # x",
            "delete # 5",
            "delete # 5 noreply",
            "flush_all x",
            "verbosity",
            "verbosity 0",
            "stats nonsense",
            "mg",
            "mg LONG",
            "mg # z",
            "mg # v v",
            "mg # Tx",
            "mg # b",
            "ms #",
            "ms # 1 MZ\r\nz",
            "ms # 1 Fx\r\nz",
            "md # z",
            "ma # MZ",
            "ma # Dx",
            "ms /w== 1 b k\r\nz",
            "mg /w== b k v",
            "md /w== k b",
            "me nothing",
        ]);
        template.replace('#', &format!("k{key}")).replace("LONG", &"k".repeat(251))
    }

    /// A request of the binary protocol. Its opaque value is the number of its key.
    pub fn packet(&mut self) -> Vec<u8> {
        let key = self.rng.below_usize(KEYS);
        let mut cas = if self.one_in(4) { self.token(key) } else { 0 };
        let time =
            self.pick(&[0u32, 0, 0, 100_000, 100_000, 200_000, 200_000, 2_592_001]).to_be_bytes();
        let (mut name, mut value) = (format!("k{key}"), self.value(key));
        let (opcode, extras) = match self.rng.below(12) {
            0..=2 => (
                self.pick(&[0x01, 0x11, 0x02, 0x12, 0x03, 0x13]),
                [self.flags().to_be_bytes(), time].concat(),
            ),
            3 if key < TEXTS => (self.pick(&[0x0e, 0x0f, 0x19, 0x1a]), Vec::new()),
            3 | 4 => {
                let time = if key < TEXTS || self.one_in(3) { [0xff; 4] } else { time };
                (
                    self.pick(&[0x05, 0x06, 0x15, 0x16]),
                    [&self.delta().to_be_bytes()[..], &5u64.to_be_bytes(), &time].concat(),
                )
            }
            5 => (self.pick(&[0x04, 0x14]), Vec::new()),
            6 => (self.pick(&[0x1c, 0x1d, 0x1e, 0x23, 0x24]), time.to_vec()),
            7 if self.one_in(20) => {
                (name, cas) = (String::new(), 0);
                (
                    if self.one_in(20) {
                        self.pick(&[0x08, 0x18])
                    } else {
                        self.pick(&[0x0a, 0x50])
                    },
                    Vec::new(),
                )
            }
            _ => (self.pick(&[0x00, 0x09, 0x0c, 0x0d]), Vec::new()),
        };
        if !matches!(opcode, 0x01..=0x03 | 0x11..=0x13 | 0x0e | 0x0f | 0x19 | 0x1a) {
            value.clear();
        }
        packet(opcode, key as u32, cas, [&extras, name.as_bytes(), value.as_bytes()])
    }
}

/// A binary request with these extras, key and value.
pub fn packet(opcode: u8, opaque: u32, cas: u64, parts: [&[u8]; 3]) -> Vec<u8> {
    let body = parts.concat();
    let start = [0x80, opcode, 0, parts[1].len() as u8, parts[0].len() as u8, 0, 0, 0];
    [
        &start[..],
        &(body.len() as u32).to_be_bytes(),
        &opaque.to_be_bytes(),
        &cas.to_be_bytes(),
        &body,
    ]
    .concat()
}
