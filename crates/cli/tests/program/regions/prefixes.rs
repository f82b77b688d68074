//! `local` prefixes, and changes of the prefixes while a group runs.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::{Site, cut, geo, pair, set_cut, settle};
use crate::harness::run;

fn change(seed: &Site, flags: &str) -> (i32, String) {
    geo(format!("change-prefixes {} --yes {flags}", seed.address()).trim_end())
}

#[test]
#[ignore = "needs several servers"]
fn a_local_prefix_keeps_its_keys_out_of_every_kind_of_exchange() {
    let (a, b) = pair("--invalidate c: --local c:lock: --shared s: --local s:jobs");
    assert!(geo(&format!("status {}", a.address())).1.contains("Local: c:lock:* s:jobs*"));
    for line in ["DEL c:lock:1 c:page", "CACHE.INVALIDATE MATCH c:*", "FLUSHALL"] {
        b.ask("MSET c:lock:1 held c:page old");
        a.ask("RPUSH s:jobs 1");
        a.ask(line);
        b.until("MGET c:lock:1 c:page", "held nil");
        assert_eq!(b.ask("EXISTS s:jobs"), "0");
    }
}

#[test]
#[ignore = "needs several servers"]
fn a_change_of_the_shared_keys_is_refused_by_the_tool_and_by_the_server() {
    let (a, _b) = pair("--invalidate c: --shared s:");
    for flags in ["--shared c:x", "--local s:x", "--invalidate s:", "--remove s:"] {
        let (status, text) = change(&a, flags);
        assert!(status == 1 && text.contains("become or cease to be shared"), "{flags}: {text}");
    }
    let newer = a.ask("REGION SETTINGS").text().replace("epoch ", "epoch 1");
    for (line, reason) in [("local s:x*", "cease to be shared"), ("local c:x*", "change-prefixes")]
    {
        let error = a.ask_error(format!("REGION CONFIGURE {:?}", format!("{newer}{line}")));
        assert!(error.contains(reason), "{error}");
    }
    assert_eq!(change(&a, "--invalidate c:"), (0, "Nothing to do.\n".to_owned()));
}

#[test]
#[ignore = "needs several servers"]
fn no_deletion_is_lost_while_the_prefixes_change() {
    const KEYS: usize = 20_000;
    let (a, b) = pair("--invalidate c:");
    let names = |at| format!("c:{at} new:{at}");
    b.connect().pipeline((0..KEYS).map(|at| format!("MSET c:{at} old new:{at} old")));
    b.ask("MSET c:stays x c:lock:1 held");
    assert!(change(&a, "--invalidate new:").1.contains("20000 keys without a TTL in r1"));
    let is_done = AtomicBool::new(false);
    let deleted = std::thread::scope(|scope| {
        let deleter = scope.spawn(|| {
            let (mut client, mut count) = (a.connect(), 0);
            while count < KEYS && !is_done.load(Ordering::Relaxed) {
                client.ask(format!("DEL {}", names(count)));
                count += 1;
                std::thread::sleep(Duration::from_millis(1));
            }
            count
        });
        let result = change(&a, "--invalidate new: --local c:lock: --accept-loss");
        is_done.store(true, Ordering::Relaxed);
        assert!(result.0 == 0 && result.1.contains("(20000 now)"), "{result:?}");
        deleter.join().unwrap()
    });
    a.ask("DEL c:lock:1");
    settle(&[&a, &b]);
    let left = b.connect().pipeline((0..deleted).map(|at| format!("EXISTS {}", names(at))));
    assert!(left.iter().all(|count| *count == "0"));
    assert_eq!(b.ask("MGET c:stays c:lock:1"), "x held");
}

#[test]
#[ignore = "needs several servers"]
fn invalidations_on_their_way_outlast_their_prefix_and_an_interrupted_change() {
    let (a, b) = pair("--invalidate c: --invalidate d:");
    b.ask("MSET d:key old d:match old d:stays x");
    cut(&[&a, &b]);
    a.ask("DEL d:key");
    a.ask("CACHE.INVALIDATE MATCH d:m*");
    // The command got only as far as the first region.
    let begun = a.ask("REGION SETTINGS").text().replace("epoch ", "epoch 1");
    let begun = begun.replace("invalidate d:*", "former invalidate c:*\nformer invalidate d:*");
    assert_eq!(a.ask(format!("REGION CONFIGURE {begun:?}")), "OK");
    set_cut(&[&a, &b], false);
    b.until_link("change-prefixes");
    let status = run(&["cluster", "status", &a.address()]);
    assert!(String::from_utf8_lossy(&status.stdout).contains("prefixes is unfinished"));
    assert!(change(&b, "--local c:x").1.contains("Complete it first"));

    let (status, text) = change(&b, "--remove d:");
    assert_eq!(status, 0, "{text}");
    assert_eq!(b.ask("MGET d:key d:match d:stays"), "nil nil x");
    a.ask("DEL d:stays");
    settle(&[&a, &b]);
    assert_eq!(b.ask("GET d:stays"), "x");
    // The line that precedes local and former prefixes has left with them.
    assert!(!b.ask("REGION SETTINGS").contains("needs Larder"));
}
