//! Any nodes.conf: no panic; what is read is written and read as the same, and a core starts with it and writes one that the
//! next core reads.
#![no_main]

use larder_base::time::Millis;
use larder_cluster::layout::Work;
use larder_cluster::membership::{Action, Core, Settings, Start};
use larder_cluster::nodes_conf::NodesConf;
use libfuzzer_sys::fuzz_target;

/// No fuzzer guesses an id, so most inputs are changes to this.
const VALID: &str = "\
07c37dfeb235213a872192d90877d0cd55635b91 127.0.0.1:1@2,,shard-id=07c37dfeb235213a872192d90877d0cd55635b91 myself,master - 0 0 1 connected 0-9 12 [13->-67ed2db8d677e59ec4a4cefb06858cf2a1a89fa1]
67ed2db8d677e59ec4a4cefb06858cf2a1a89fa1 ::1:3@4,one.example,nodename=a,tls-port=5,availability-zone=z master,fail - 1 2 2 connected 10-11
c7d5b1a8a3a7a1a3c9a6b2f2bb4d1b1f0a1c2d3e 127.0.0.3:5@6 slave,noaddr 67ed2db8d677e59ec4a4cefb06858cf2a1a89fa1 0 0 2 disconnected
vars currentEpoch 2 lastVoteEpoch 1
";

/// Puts pieces of the input, which end at a carriage return, over the text: a place, how much goes, and what comes instead.
fn changed(input: &str) -> String {
    let mut text = VALID.as_bytes().to_vec();
    for change in input.as_bytes().split(|byte| *byte == b'\r') {
        let [high, low, len, new @ ..] = change else { continue };
        let at = (usize::from(*high) * 8 + usize::from(*low)) % text.len().max(1);
        let end = (at + usize::from(*len) % 32).min(text.len());
        text.splice(at..end, new.iter().copied());
    }
    String::from_utf8_lossy(&text).into_owned()
}

fuzz_target!(|input: &str| {
    let text = input.strip_prefix('=').map_or_else(|| changed(input), str::to_owned);
    let text = &*text;
    // The tools read this field of INFO from the same nodes.
    let work = Work::decode(text);
    assert_eq!(Work::decode(&Work::encode(&work)), work);
    assert!(work.iter().all(|it| !it.to_string().is_empty()));
    let Ok(Some(mut conf)) = NodesConf::parse(text) else { return };
    conf.skipped.clear();
    assert_eq!(NodesConf::parse(&conf.render()), Ok(Some(conf)));
    let start = Start { nodes_conf: Some(text.to_owned()), seed: 1, ..Start::default() };
    let mut core = Core::new(Settings::default(), start, Millis(0)).expect("it was read before");
    while let Some(action) = core.poll() {
        if let Action::Persist { text, .. } = action {
            assert!(matches!(NodesConf::parse(&text), Ok(Some(_))), "{text}");
        }
    }
});
