//! What a write did, as requests that repeat it on any copy of the data: no clock, no randomness, absolute
//! deadlines. Most commands repeat as they were sent; those whose outcome depends on the moment or on
//! chance say here what to repeat instead. It does not know who records them.

use larder_protocol::encode::encode_command;

/// The effects of one command. They replace the request in the journal if it cannot be replayed as it was sent.
#[derive(Debug, Default)]
pub struct Effects {
    wanted: bool,
    replaced: bool,
    count: usize,
    /// Changes that were made aside of the command proper.
    aside: u64,
    /// What stands for the request if it changed something.
    spoken: Vec<Vec<u8>>,
    bytes: Vec<u8>,
}

/// The command that deletes keys: the one that frees them off the hot path, or the other.
#[must_use]
pub fn deletion(lazily: bool) -> &'static [u8] {
    if lazily { b"UNLINK" } else { b"DEL" }
}

impl Effects {
    /// Effects that are recorded only if somebody wants them.
    #[must_use]
    pub fn new(wanted: bool) -> Effects {
        Effects { wanted, ..Effects::default() }
    }

    /// Forgets what was named, and keeps the buffer.
    #[inline]
    pub fn clear(&mut self) {
        (self.replaced, self.count, self.aside) = (false, 0, 0);
        if self.wanted {
            self.spoken.clear();
            self.bytes.clear();
        }
    }

    /// Whether anybody wants them; a handler that would have to build something asks first.
    #[inline]
    #[must_use]
    pub fn are_wanted(&self) -> bool {
        self.wanted
    }

    /// Repeats this request in place of the one that was sent; several calls make several, in order.
    #[inline]
    pub fn replicate_as(&mut self, request: &[&[u8]]) {
        if self.wanted {
            self.replaced = true;
            self.push(request);
        }
    }

    /// The request that was sent is not repeated, whatever it has changed.
    pub fn replace(&mut self) {
        self.replaced = true;
    }

    /// As `replicate_as`, but only if the command turns out to have changed something.
    #[inline]
    pub fn replicate_as_if_changed(&mut self, request: &[&[u8]]) {
        if self.wanted {
            self.spoken = request.iter().map(|word| word.to_vec()).collect();
        }
    }

    /// Repeats a request beside what the command itself does, before it: something had expired on the way
    /// and made one change of its own.
    pub fn replicate_before(&mut self, request: &[&[u8]]) {
        self.aside += 1;
        if self.wanted {
            self.push(request);
        }
    }

    /// Ends the command, which made this many changes: if the handler named nothing else and it changed
    /// something, the request is repeated as it was sent. Returns how many requests there are.
    pub fn close(&mut self, changes: u64, sent: &[&[u8]]) -> usize {
        if self.wanted && !self.replaced && changes > self.aside {
            // Closing again must not repeat it twice.
            self.replaced = true;
            match std::mem::take(&mut self.spoken) {
                spoken if spoken.is_empty() => self.push(sent),
                spoken => self.push(&spoken),
            }
        }
        self.count
    }

    /// How many changes were made beside the command itself.
    pub(crate) fn aside(&self) -> u64 {
        self.aside
    }

    /// Whether nothing was named: what was sent, if it changed something, says it all.
    #[inline]
    #[must_use]
    pub fn is_plain(&self) -> bool {
        !self.replaced && self.count == 0 && self.spoken.is_empty()
    }

    fn push(&mut self, request: &[impl AsRef<[u8]>]) {
        encode_command(&mut self.bytes, request);
        self.count += 1;
    }

    /// The same, taken out.
    #[must_use]
    pub fn take(&mut self) -> Vec<u8> {
        std::mem::take(&mut self.bytes)
    }

    /// The requests in RESP, one after the other.
    #[must_use]
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }
}

#[cfg(test)]
mod tests {
    use larder_store::settings::Lazily;

    use crate::testing::CommandHarness;

    /// What Redis writes into its AOF for the same commands (field deadlines: Valkey 9).
    #[test]
    fn a_copy_repeats_what_happened_not_what_was_asked() {
        let mut harness = CommandHarness::new();
        let at = |ms: i64| (1_700_000_000_000 + ms).to_string();
        let cases: &[(&str, String)] = &[
            ("SET a 1", "SET a 1".into()),
            ("SET a 1 EX 10", format!("SET a 1 PXAT {}", at(10_000))),
            ("SET a 2 KEEPTTL", "SET a 2 KEEPTTL".into()),
            ("SET a 3 XX GET", "SET a 3 XX".into()),
            ("SET a 3 NX", String::new()),
            ("SET a 3 NX EX 5 GET", String::new()),
            ("SETEX a 5 x", format!("SET a x PXAT {}", at(5_000))),
            ("GETSET a y", "SET a y".into()),
            ("GETEX a", String::new()),
            ("GETEX a PX 700", format!("PEXPIREAT a {}", at(700))),
            ("GETEX a PERSIST", "PERSIST a".into()),
            ("GETEX a EXAT 1", "UNLINK a".into()),
            ("SET a z", "SET a z".into()),
            ("EXPIRE a 5 NX", format!("PEXPIREAT a {}", at(5_000))),
            ("EXPIRE a 5 NX", String::new()),
            ("EXPIRE a -1", "UNLINK a".into()),
            ("GETDEL a", String::new()),
            ("SET a 1", "SET a 1".into()),
            ("GETDEL a", "DEL a".into()),
            ("INCRBYFLOAT f 1.5", "SET f 1.5 KEEPTTL".into()),
            ("INCR n", "INCR n".into()),
            ("SETNX n 5", String::new()),
            ("DEL nothing", String::new()),
            (
                "BITFIELD bits OVERFLOW FAIL INCRBY u2 100 5",
                "BITFIELD bits OVERFLOW FAIL INCRBY u2 100 5".into(),
            ),
            ("BITFIELD bits OVERFLOW FAIL INCRBY u2 100 5", String::new()),
            ("RPUSH l 1 2 3 4 5 6", "RPUSH l 1 2 3 4 5 6".into()),
            ("BLPOP l 0", "LPOP l".into()),
            ("BRPOP nothing l 0", "RPOP l".into()),
            ("LMPOP 2 x l LEFT COUNT 2", "LPOP l 2".into()),
            ("BLMOVE l m LEFT RIGHT 0", "LMOVE l m LEFT RIGHT".into()),
            ("BRPOPLPUSH l m 0", "RPOPLPUSH l m".into()),
            ("BLMOVE l m LEFT RIGHT 0", String::new()),
            ("LPUSHX l 1", String::new()),
            ("SADD s a", "SADD s a".into()),
            ("SADD s a", String::new()),
            ("SPOP s", "SREM s a".into()),
            ("SADD s a", "SADD s a".into()),
            ("SPOP s 5", "UNLINK s".into()),
            ("ZADD z 1 a 2 b 3 c", "ZADD z 1 a 2 b 3 c".into()),
            ("ZADD z 1 a", String::new()),
            ("BZPOPMIN z 0", "ZPOPMIN z".into()),
            ("ZMPOP 1 z MAX COUNT 10", "ZPOPMAX z 2".into()),
            ("GEOADD g 13.361389 38.115556 P", "ZADD g 3479099956230698 P".into()),
            ("GEOADD g XX CH 15 37 P", "ZADD g XX CH 3476504601741708 P".into()),
            ("GEOADD g NX 15 37 P", String::new()),
            ("HSET h f 1", "HSET h f 1".into()),
            ("HINCRBYFLOAT h f 0.5", "HSET h f 1.5".into()),
            ("HEXPIRE h 5 FIELDS 2 f g", format!("HPEXPIREAT h {} FIELDS 1 f", at(5_000))),
            ("HINCRBYFLOAT h f 1", format!("HSET h f 2.5; HPEXPIREAT h {} FIELDS 1 f", at(5_000))),
            ("HPERSIST h FIELDS 1 f", "HPERSIST h FIELDS 1 f".into()),
            (
                "HSETEX h EX 1 FIELDS 1 g 2",
                format!("HSET h g 2; HPEXPIREAT h {} FIELDS 1 g", at(1_000)),
            ),
            ("HGETEX h PERSIST FIELDS 1 g", "HPERSIST h FIELDS 1 g".into()),
            ("HGETDEL h FIELDS 2 g nope", "HDEL h g".into()),
            ("HEXPIREAT h 1 FIELDS 1 f", "HDEL h f".into()),
        ];
        for (command, effects) in cases {
            harness.run(command);
            assert_eq!(&harness.effects, effects, "{command}");
        }
    }

    #[test]
    fn copies_free_values_as_they_are_told_to() {
        let mut harness = CommandHarness::new();
        harness.settings.lazily = Lazily { expired: false, evicted: true, aside: true };
        for (line, effects) in [
            ("SET a 1", "SET a 1"),
            ("EXPIRE a -1", "DEL a"),
            ("SADD s a", "SADD s a"),
            ("SPOP s 5", "UNLINK s"),
        ] {
            harness.run(line);
            assert_eq!(harness.effects, effects, "{line}");
        }
        harness.settings.lazily.aside = false;
        harness.run("SADD s a");
        harness.run("SPOP s 5");
        assert_eq!(harness.effects, "DEL s");
    }

    /// Replicas may be Redis 7.0 or Valkey 8.0, or 7.4 where fields have deadlines, which do not know these commands and
    /// options.
    #[test]
    fn what_older_replicas_lack_is_said_in_their_words() {
        let mut harness = CommandHarness::new();
        let cases = [
            ("SET a 1", "SET a 1"),
            ("SET a 2 IFEQ 1", "SET a 2"),
            ("SET a 3 IFEQ 1", ""),
            ("SET a 3 IFEQ 2 GET KEEPTTL", "SET a 3 KEEPTTL"),
            ("SET a 4 IFEQ 3 PXAT 4000000000000", "SET a 4 PXAT 4000000000000"),
            ("DELIFEQ a 4", "DEL a"),
            ("SET a hello IFNE other", "SET a hello"),
            ("SET a 5 IFDNE 9555e8555c62dcfd", ""),
            ("SET a 5 IFDEQ 9555e8555c62dcfd KEEPTTL", "SET a 5 KEEPTTL"),
            ("DELEX a IFNE 5", ""),
            ("DELEX a", "DEL a"),
            ("MSETEX 2 a 1 b 2 NX", "MSET a 1 b 2"),
            ("MSETEX 2 a 1 b 2 NX", ""),
            ("MSETEX 2 a 3 b 4 XX KEEPTTL", "SET a 3 KEEPTTL; SET b 4 KEEPTTL"),
            ("MSETEX 1 a 5 PXAT 4000000000000", "SET a 5 PXAT 4000000000000"),
            ("HSETEX h NX FNX FIELDS 2 f 1 g 2", "HSET h f 1 g 2"),
            ("HSETEX h KEEPTTL FIELDS 1 f 3", "HSET h f 3"),
            (
                "HSETEX h PXAT 4000000000000 FIELDS 2 f 1 g 2",
                "HSET h f 1 g 2; HPEXPIREAT h 4000000000000 FIELDS 2 f g",
            ),
            (
                "HSETEX h KEEPTTL FIELDS 2 new 1 g 3",
                "HSET h new 1 g 3; HPEXPIREAT h 4000000000000 FIELDS 1 g",
            ),
            ("GEOADD places 1 1 a 9 9 b", "ZADD places 3377822707026402 a 3386042809045974 b"),
            (
                "GEOSEARCHSTORE near places BYPOLYGON 3 0 0 5 0 0 5",
                "DEL near; ZADD near 3377822707026402 a",
            ),
            ("GEOSEARCHSTORE near places BYPOLYGON 3 20 20 21 21 22 20", "DEL near"),
            ("GEOSEARCHSTORE near places BYPOLYGON 3 20 20 21 21 22 20", ""),
        ];
        for (command, effects) in cases {
            harness.run(command);
            assert_eq!(harness.effects, effects, "{command}");
        }
    }

    #[test]
    fn what_expired_on_the_way_is_told_first() {
        let mut harness = CommandHarness::new();
        harness.run("HSETEX h PX 10 FIELDS 1 f v");
        harness.run("HSET h g w");
        harness.now.0 += 20;
        harness.run("HGET h g");
        assert_eq!(harness.effects, "HDEL h f");
        harness.run("HSETEX h PX 10 FIELDS 1 f v");
        harness.now.0 += 20;
        harness.run("HDEL h g nope");
        assert_eq!(harness.effects, "HDEL h f; HDEL h g nope");
    }
}
