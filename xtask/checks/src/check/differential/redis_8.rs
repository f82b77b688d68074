//! Templates for the commands and options that Larder has from Redis 8, with the older commands that set up their data and show
//! their results. `templates` says what the signs mean.

use super::event::Kind;
use super::templates::{Group, plain};

#[rustfmt::skip]
pub const GROUPS: &[Group] = &[
    // Conditions on strings. The two digests are those of `hello` and `12345`. For a digest of the wrong length together with
    // GET, Redis 8.8 sends two replies, so that is left out.
    plain(20, &[
        "SET $s <hello|12345|$v>", "SET $s <hello|12345> EX $S", "GET $s", "TTL $s", "DIGEST $s", "DIGEST $s", "RPUSH $l a", "DELEX $k", "SETRANGE $s $o $v", "APPEND $s $v",
        "SET $s <hello|12345> <IFEQ|IFNE> <hello|12345|$v> [GET] [EX_$S|PXAT_$M|KEEPTTL]",
        "SET $s <hello|12345> [GET] <IFDEQ|IFDNE> <9555e8555c62dcfd|F34099EDE96B5581|zzzzzzzzzzzzzzzz> [PX_$P|KEEPTTL] ; GET $s",
        "SET $s hello [nx|xx|IFEQ_hello|IFNE_hello] <IFEQ|IFNE|IFDEQ|IFDNE> <12345|9555e8555c62dcfd>",
        "DELEX $s <IFEQ|IFNE|what> <hello|12345|$v>", "DELEX $s <IFDEQ|IFDNE> <9555e8555c62dcfd|F34099EDE96B5581|short>",
    ]),
    // Streams with groups that have read and acknowledged different parts of them.
    plain(40, &[
        "XADD $K $H f $v", "XADD $K $H f $v", "XADD $K $H f $v", "XADD $K $H f $v", "XADD $K $H f $v", "XADD $K $H f $v", "XDEL $K $I",
        "XGROUP CREATE $K <g1|g2> <0|$> MKSTREAM", "XREADGROUP GROUP <g1|g2> <c1|c2> [COUNT_$n] [NOACK] STREAMS $K >", "XREADGROUP GROUP <g1|g2> c1 STREAMS $K >", "XACK $K <g1|g2> ($I) ($I)",
        "XRANGE $K - +", "XLEN $K", "XPENDING $K <g1|g2>", "XPENDING $K <g1|g2> - + 1000",
        "XDELEX $K [KEEPREF|DELREF|ACKED] IDS 3 $I $I $I", "XACKDEL $K <g1|g2> [KEEPREF|DELREF|ACKED] IDS 4 $I $I $I $I", "XACKDEL $K <g1|g2> IDS 2 $I $I [KEEPREF|DELREF|ACKED]",
        "XADD $K [NOMKSTREAM] [KEEPREF|DELREF|ACKED] [MAXLEN_$n|MAXLEN_~_$n|MINID_$I] $H f $v",
    ]),
    plain(4, &[
        "XTRIM $K <MAXLEN_$n|MAXLEN_~_$n|MINID_$I|MINID_~_$I> <KEEPREF|DELREF|ACKED>", "XTRIM $K <DELREF|ACKED> <MAXLEN|MINID> ~ $n LIMIT $n [ACKED]",
        "XDELEX $K [DELREF] [ACKED] IDS $x ($I)", "XACKDEL $K g1 [KEEPREF] [ACKED] IDS $x ($I)", "XGROUP SETID $K <g1|g2> <$I|$>", "XGROUP DESTROY $K g2",
    ]),
    // Counters with bounds, BITOP's further operators, and AGGREGATE COUNT.
    plain(15, &[
        "INCREX $s [BYINT_$i|BYINT_$n] [SATURATE] [LBOUND_$i] [UBOUND_$i] [EX_$S|PX_$P|EXAT_$T|PXAT_$M|PERSIST] [ENX] ; TTL $s",
        "INCREX $s BYFLOAT <1.5|-0.25|1e3|inf|$i> [SATURATE] [LBOUND_<-2.5|$i>] [UBOUND_<7.25|$i>] [EX_$S|PERSIST]", "SET $s $i", "DEL $s",
        "BITOP <DIFF|DIFF1|ANDOR|ONE> s0 ($s) ; GET s0", "ZADD $z ($n_$e)",
        "ZUNION 2 $z $z [WEIGHTS_$n_$n] AGGREGATE COUNT [WITHSCORES]", "ZUNIONSTORE z0 2 $z $z [WEIGHTS_$n_$n] AGGREGATE COUNT ; ZRANGE z0 0 -1 WITHSCORES",
        "ZINTER 2 $z $z [WEIGHTS_$n_$n] AGGREGATE COUNT [WITHSCORES]", "ZINTERSTORE z0 2 $z $z [WEIGHTS_$n_$n] AGGREGATE COUNT ; ZRANGE z0 0 -1 WITHSCORES",
    ]),
    // Released entries, and idempotent producers. The last id of `idmp` lies in the future, so `*` does not depend on the clock.
    plain(10, &[
        "XNACK $K <g1|g2> <SILENT|FAIL|FATAL> IDS 3 $I $I $I [RETRYCOUNT_$n] [FORCE]", "XAUTOCLAIM $K <g1|g2> c2 99999999999999 0 [JUSTID]",
        "XADD idmp 99999999999999-1 f v ; XADD idmp <IDMP_<p|q>_<1|2|3|4>|IDMPAUTO_<p|q>> [MAXLEN_$n] * <f_1|f_2|f_1_g_2|g_2_f_1>",
        "XADD idmp 99999999999999-1 f v ; XADD idmp IDMP <p|q> <1|2|3|4> * f v ; XLEN idmp", "XCFGSET idmp [IDMP-DURATION_<500|600>] [IDMP-MAXSIZE_<2|3|0>]",
        "XIDMPRECORD recorded r <1|2> 99999999999999-<1|2|3> ; XADD recorded 99999999999999-<1|2> f v",
    ]),
    // Hash fields that are read, written or deleted together with their deadlines.
    plain(12, &[
        "HGETEX $h [EX_$S|PX_$P|EXAT_$U|PXAT_$V|PERSIST] FIELDS 1 $e", "HGETEX $h [EX_$S|PX_$P|EXAT_$T|PXAT_$M|PERSIST] FIELDS 3 $e $e $e", "HGETEX $h EX $D FIELDS $n $e $e",
        "HSETEX $h [FNX|FXX] [EX_$S|PX_$P|EXAT_$U|PXAT_$V|KEEPTTL] FIELDS 1 $e $v", "HSETEX $h [FNX|FXX] [EX_$S|PX_$P|EXAT_$T|PXAT_$M|KEEPTTL] FIELDS 3 $e $v $e $i $e $v",
        "HSETEX $h PX $D FIELDS $n $e $v", "HGETDEL $h FIELDS 1 $e", "HGETDEL $h FIELDS 2 $e $e", "HGETDEL $h FIELDS $x $e $e", "HSET $h ($e_$v)", "HGETALL $h", "HPTTL $h FIELDS 3 $e $e $e",
        "WATCH $h ; HGETEX $h PERSIST FIELDS 1 $e ; MULTI ; HGET $h $e ; EXEC", "WATCH $h ; HSETEX $h FNX FIELDS 1 $e $v ; MULTI ; HGET $h $e ; EXEC", "WATCH $h ; HGETDEL $h FIELDS 1 $e ; MULTI ; HGET $h $e ; EXEC",
    ]),
    Group { weight: 3, kind: Kind::Pause, crowd: false, templates: &[
        "DEL h9 ; HSETEX h9 PX 1 FIELDS 2 a 1 b 2 ; @pause ; HGETALL h9 ; HGETEX h9 PERSIST FIELDS 2 a b",
        "DEL h9 ; HSET h9 b 1 ; HSETEX h9 PX 1 FIELDS 1 a 1 ; @pause ; HSETEX h9 FNX KEEPTTL FIELDS 1 a 7 ; HPTTL h9 FIELDS 2 a b ; HGETALL h9",
        "DEL h9 ; HSET h9 a 1 b 2 ; HGETEX h9 PX 1 FIELDS 1 a ; @pause ; HSETEX h9 FXX EX 100000 FIELDS 2 a 5 b 5 ; HGETALL h9",
        "DEL h9 ; HSET h9 a 1 b 2 ; HPEXPIRE h9 1 FIELDS 1 a ; @pause ; HGETDEL h9 FIELDS 2 a b ; EXISTS h9",
    ] },
];
