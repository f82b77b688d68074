//! Requests for the commands whose valid or harmless arguments cannot be guessed from their usage. A command that is
//! listed here gets no derived requests.

use anyhow::{Context, Result};

use super::case::Check::{self, Answered, Disrupts, Exact, InCluster, Success};
use super::case::{Batch, Case, MISSING, Request, STRING, Words, count_keys};
use super::table::Row;
use crate::check::conformance::split;

/// The commands that are meant to stop a server.
pub const EXEMPT: &[&str] = &["shutdown"];

/// The source of `$SCRIPT`, and its digest.
pub const SCRIPT: &str = "return redis.call('GET', KEYS[1])";
pub const SCRIPT_DIGEST: &str = "d3c21d0c2b9ca22f82737626a27bcaf5d288f99f";
/// The source of `$LIBRARY`.
pub const LIBRARY: &str = "#!lua name=sweep\nredis.register_function{function_name = 'read', flags = {'no-writes'}, \
                           callback = function(keys) return redis.call('GET', keys[1]) end}";

/// The command, the check, and the commands that are sent, separated by ` ; `. At most one of them changes a key.
/// The disrupting requests come in the order of the harm that they do.
#[rustfmt::skip]
const LINES: &[(&str, Check, &str)] = &[
    ("acl|cat", Success, "ACL CAT ; ACL CAT string"),
    ("acl|deluser", Success, "ACL SETUSER deleted ; ACL DELUSER deleted"),
    ("acl|dryrun", Success, "ACL DRYRUN limited GET 1"),
    ("acl|load", Answered, "ACL LOAD"),
    ("acl|save", Answered, "ACL SAVE"),
    ("acl|setuser", Success, "ACL SETUSER other on ~other:* +get"),
    ("auth", Success, "AUTH default $PASSWORD"),
    ("backup.record", Success, "BACKUP.RECORD 0"),
    ("bf.load", Answered, "BF.LOAD $K0 damaged"),
    ("bgrewriteaof", Answered, "BGREWRITEAOF"),
    ("bgsave", Answered, "BGSAVE ; BGSAVE SCHEDULE ; BGSAVE CANCEL"),
    ("client|caching", Exact, "CLIENT TRACKING ON OPTIN ; CLIENT CACHING YES ; GET $K0"),
    ("client|forwarding", Answered, "CLIENT FORWARDING limited ; GET $K0"),
    ("client|import-guard", Answered, "CLIENT IMPORT-GUARD JOIN sweep"),
    ("client|kill", Success, "CLIENT KILL ID 999999999"),
    ("client|pause", Success, "CLIENT PAUSE 0 WRITE"),
    ("client|proxy", Answered, "MULTI ; CLIENT PROXY sweep ; EXEC"),
    ("client|reply", Success, "CLIENT REPLY ON"),
    ("client|subscribers", Answered, "CLIENT SUBSCRIBERS none 0"),
    ("cluster|slot-stats", InCluster, "CLUSTER SLOT-STATS SLOTSRANGE 0 1 ; CLUSTER SLOT-STATS ORDERBY key-count"),
    ("command|getkeys", Success, "COMMAND GETKEYS GET 1"),
    ("command|getkeysandflags", Success, "COMMAND GETKEYSANDFLAGS GET 1"),
    ("config|rewrite", Answered, "CONFIG REWRITE"),
    ("config|set", Success, "CONFIG SET slowlog-max-len 100"),
    ("debug", Answered, "DEBUG OBJECT $K0 ; DEBUG DIGEST"),
    ("discard", Exact, "MULTI ; SET $K0 2 ; DISCARD"),
    ("eval", Exact, "EVAL \"return redis.call('INCR', KEYS[1])\" 1 $K0"),
    ("eval", Exact, "EVAL \"#!lua\\nreturn redis.call('RENAME', KEYS[1], KEYS[2])\" 2 $K0 $K1"),
    ("eval", Exact, "EVAL \"return 1\" 0"),
    ("eval_ro", Exact, "EVAL_RO $SCRIPT 1 $K0"),
    ("evalsha", Exact, "SCRIPT LOAD $SCRIPT ; EVALSHA $SHA 1 $K0"),
    ("evalsha", Exact, "SCRIPT LOAD $SCRIPT ; MULTI ; EVALSHA $SHA 1 $K0 ; EXEC"),
    ("evalsha_ro", Exact, "SCRIPT LOAD $SCRIPT ; EVALSHA_RO $SHA 1 $K0"),
    ("exec", Exact, "MULTI ; GET $K0 ; INCR $K0 ; EXEC"),
    ("exec", Exact, "MULTI ; GET $K0 ; PING ; GET $K1 ; EXEC"),
    ("exec", Exact, "MULTI ; EXEC"),
    ("fcall", Exact, "FUNCTION LOAD REPLACE $LIBRARY ; FCALL read 1 $K0"),
    ("fcall_ro", Exact, "FUNCTION LOAD REPLACE $LIBRARY ; FCALL_RO read 1 $K0"),
    ("keyhistory", Answered, "KEYHISTORY 0 none"),
    // Definitions belong to the whole server, so these leave none behind for other cases.
    ("cache.invalidate", Exact, "CACHE.INVALIDATE MATCH {none}*"),
    ("cache.invalidate", Answered, "CACHE.INVALIDATE TAGS none"),
    ("cache.changed", Exact, "CACHE.CHANGED $K0"),
    ("cache.mark", Answered, "CACHE.MARK pg/none REPORT ; CACHE.MARK pg/none FORGET"),
    ("cache._mark", Answered, "CACHE._MARK OWNED slots pg/none REPORT"),
    ("cache.ticket", Answered, "CACHE.TICKET $K0"),
    ("cache._part", Answered, "CACHE._PART OWNED slots CHECK"),
    ("ft.create", Answered, "FT.CREATE sweep PREFIX 1 sweep: SCHEMA g TAG ; FT.DROPINDEX sweep DD"),
    ("ft._createifnx", Answered, "FT._CREATEIFNX sweep PREFIX 1 sweep: SCHEMA g TAG ; FT._DROPINDEXIFX sweep"),
    ("ft.search", Answered, "FT.CREATE sweep PREFIX 1 sweep: SCHEMA g TAG ; FT.SEARCH sweep * ; FT.DROPINDEX sweep"),
    ("ft.aggregate", Answered, "FT.AGGREGATE none * GROUPBY 0 REDUCE COUNT 0"),
    ("ft.cursor", Answered, "FT.CURSOR READ none 1"),
    ("ft.tagvals", Answered, "FT.TAGVALS none g"),
    ("ft.info", Answered, "FT.INFO none"),
    ("ft._list", Answered, "FT._LIST"),
    ("ft._definitions", Answered, "FT._DEFINITIONS"),
    ("ft._part", Answered, "FT._PART OWNED slots INFO none 0 none"),
    ("ft._purge", Answered, "FT._PURGE OWNED slots PURGE none 0 none"),
    ("ft.alter", Answered, "FT.ALTER none SCHEMA ADD n NUMERIC"),
    ("ft._alterifnx", Answered, "FT._ALTERIFNX none SCHEMA ADD n NUMERIC"),
    ("ft.dropindex", Answered, "FT.DROPINDEX none"),
    ("ft._dropindexifx", Answered, "FT._DROPINDEXIFX none"),
    ("ft.drop", Answered, "FT.DROP none"),
    ("ft._dropifx", Answered, "FT._DROPIFX none"),
    ("ft.aliasadd", Answered, "FT.ALIASADD alias none"),
    ("ft._aliasaddifnx", Answered, "FT._ALIASADDIFNX alias none"),
    ("ft.aliasupdate", Answered, "FT.ALIASUPDATE alias none"),
    ("ft.aliasdel", Answered, "FT.ALIASDEL none"),
    ("ft._aliasdelifx", Answered, "FT._ALIASDELIFX none"),
    ("function|delete", Exact, "FUNCTION LOAD REPLACE $LIBRARY ; FUNCTION DELETE sweep"),
    ("function|kill", Answered, "FUNCTION KILL"),
    ("function|load", Exact, "FUNCTION LOAD REPLACE $LIBRARY"),
    ("function|restore", Exact, "FUNCTION RESTORE $FUNCTIONS REPLACE"),
    ("latency|graph", Answered, "LATENCY GRAPH command"),
    ("mc.list", Answered, "MC.LIST metadump 0 1 ; MC.STATS items ; MC.NODES ; MC.PORTS ; MC.GET $K0 v"),
    ("migrate", Exact, "MIGRATE 127.0.0.1 $SINK_PORT $K0 0 60000 REPLACE AUTH $PASSWORD"),
    ("multi.inspect", Exact, "MULTI.INSPECT ; GET $K0 ; EXEC"),
    ("object|freq", Answered, "OBJECT FREQ $K0"),
    // It is only admitted, because running it in every role would take a quarter of the sweep's time.
    ("pfselftest", Success, "MULTI ; PFSELFTEST ; DISCARD"),
    ("replconf", Success, "REPLCONF capa eof"),
    ("save", Answered, "SAVE"),
    ("script|debug", Success, "SCRIPT DEBUG NO"),
    ("script|kill", Answered, "SCRIPT KILL"),
    ("script|load", Exact, "SCRIPT LOAD $SCRIPT"),
    ("script|show", Exact, "SCRIPT LOAD $SCRIPT ; SCRIPT SHOW $SHA"),
    ("sentinel|ckquorum", InCluster, "SENTINEL CKQUORUM mymaster"),
    ("sentinel|get-master-addr-by-name", InCluster, "SENTINEL GET-MASTER-ADDR-BY-NAME mymaster"),
    ("sentinel|get-primary-addr-by-name", InCluster, "SENTINEL GET-PRIMARY-ADDR-BY-NAME mymaster"),
    ("sentinel|master", InCluster, "SENTINEL MASTER mymaster"),
    ("sentinel|masters", InCluster, "SENTINEL MASTERS"),
    ("sentinel|myid", InCluster, "SENTINEL MYID"),
    ("sentinel|primaries", InCluster, "SENTINEL PRIMARIES"),
    ("sentinel|primary", InCluster, "SENTINEL PRIMARY mymaster"),
    ("sentinel|replicas", InCluster, "SENTINEL REPLICAS mymaster"),
    ("sentinel|sentinels", InCluster, "SENTINEL SENTINELS mymaster"),
    ("sentinel|slaves", InCluster, "SENTINEL SLAVES mymaster"),
    ("settings|change", Answered, "SETTINGS CHANGE UNSET hz"),
    ("settings|check", Success, "SETTINGS CHECK UNSET hz"),
    ("settings|exchange", Answered, "SETTINGS EXCHANGE nonsense"),
    ("settings|fileget", Success, "SETTINGS FILEGET maxmemory"),
    ("settings|filepass", Success, "SETTINGS FILEPASS"),
    ("settings|restore", Answered, "SETTINGS RESTORE nonsense"),
    ("settings|unsaved", Success, "SETTINGS UNSAVED"),
    ("settings|secret", Answered, "SETTINGS SECRET ; SETTINGS SECRET short"),
    ("wait", Success, "WAIT 0 1"),
    ("waitaof", Success, "WAITAOF 0 0 1"),
    ("watch", Exact, "WATCH $K0 ; MULTI ; INCR $K0 ; EXEC"),

    ("cluster|meet", Disrupts, "CLUSTER MEET 127.0.0.1 $PEER_PORT"),
    ("cluster|addslots", Disrupts, "CLUSTER ADDSLOTS $SLOT"),
    ("cluster|addslotsrange", Disrupts, "CLUSTER ADDSLOTSRANGE $SLOT $SLOT"),
    ("cluster|set-config-epoch", Disrupts, "CLUSTER SET-CONFIG-EPOCH 9"),
    ("cluster|syncslots", Disrupts, "CLUSTER SYNCSLOTS ACK"),
    ("cluster|bumpepoch", Disrupts, "CLUSTER BUMPEPOCH"),
    ("cluster|flushslot", Disrupts, "CLUSTER FLUSHSLOT $SLOT"),
    ("region|link", Disrupts, "REGION LINK 1"),
    ("psync", Disrupts, "PSYNC ? -1"),
    ("sync", Disrupts, "SYNC"),
    ("debug", Disrupts, "DEBUG RELOAD"),
    ("cluster|setslot", Disrupts, "CLUSTER SETSLOT $SLOT STABLE"),
    ("cluster|migrateslots", Disrupts, "CLUSTER MIGRATESLOTS SLOTSRANGE 1 1 NODE $PEER_ID"),
    ("cluster|cancelslotmigrations", Disrupts, "CLUSTER CANCELSLOTMIGRATIONS"),
    ("region|configure", Disrupts, "REGION CONFIGURE $SETTINGS"),
    ("cluster|delslots", Disrupts, "CLUSTER DELSLOTS 2"),
    ("cluster|delslotsrange", Disrupts, "CLUSTER DELSLOTSRANGE 3 4"),
    ("failover", Disrupts, "FAILOVER"),
    ("failover", Disrupts, "FAILOVER ABORT"),
    ("sentinel|failover", Disrupts, "SENTINEL FAILOVER mymaster"),
    ("cluster|failover", Disrupts, "CLUSTER FAILOVER"),
    ("cluster|keepers", Disrupts, "CLUSTER KEEPERS ON"),
    ("cluster|no-loss", Disrupts, "CLUSTER NO-LOSS ON"),
    ("cluster|flushslots", Disrupts, "CLUSTER FLUSHSLOTS"),
    ("cluster|replicate", Disrupts, "CLUSTER REPLICATE $PEER_ID"),
    ("cluster|forget", Disrupts, "CLUSTER FORGET $PEER_ID"),
    ("cluster|reset", Disrupts, "CLUSTER RESET"),
    ("slaveof", Disrupts, "SLAVEOF NO ONE"),
    ("replicaof", Disrupts, "REPLICAOF 127.0.0.1 $SOURCE_PORT"),
];

/// The cases of all lines.
pub fn cases(rows: &[Row]) -> Result<Vec<Case>> {
    let may_write = |words: &Words| {
        let names = [1, 2].map(|count| words[..count.min(words.len())].join(&b'|'));
        let is_named =
            |row: &&Row| names.iter().any(|it| it.eq_ignore_ascii_case(row.name.as_bytes()));
        rows.iter().filter(is_named).any(|row| row.has("write") || row.has("no_mandatory_keys"))
    };
    let case = |(command, check, line): &(&str, Check, &str)| {
        let commands: Option<Vec<Words>> = line.split(" ; ").map(split).collect();
        let commands = commands.with_context(|| format!("the quotes of `{line}`"))?;
        let keys = count_keys(line);
        Ok(Case {
            command: (*command).to_owned(),
            keys,
            fixture: if keys == 0 { MISSING } else { STRING },
            check: *check,
            writes: commands.iter().any(may_write),
            batch: match keys {
                0 if *check == Disrupts || line.contains('$') => Batch::Alone,
                0 => Batch::Keyless,
                _ => Batch::Stateful,
            },
            request: Request::Resp(commands),
        })
    };
    LINES.iter().map(case).collect()
}
