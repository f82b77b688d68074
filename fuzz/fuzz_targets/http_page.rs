//! Any text as the query of the status page's key browser, and as a node's lines of chart samples and events.

#![no_main]

use larder_admin::keys::{name_of, pattern_of, readings};
use larder_cluster::NodeId;
use larder_diagnostics::history::{History, Sample};
use larder_diagnostics::timeline::{Sight, Timeline};
use larder_http::query;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    let text = String::from_utf8_lossy(bytes);
    let _ = query::parameter(&text, "name");
    assert!(name_of(&text).len() <= pattern_of(&text).len());
    assert_eq!(readings(bytes)[0], bytes);
    if let Some(sample) = Sample::parse(&text) {
        assert_eq!(Sample::parse(&sample.to_string()), Some(sample));
    }
    let mut timeline = Timeline::default();
    timeline.restore(&text, 1);
    assert!(!timeline.text(Sight::ALL).is_empty());
    let node = NodeId::parse(&[b'a'; NodeId::LEN]).unwrap();
    if timeline.keep_copy(node, bytes) {
        assert!(timeline.copies_text(Sight::ALL).contains(node.as_str()));
    }
    let mut history = History::default();
    history.restore(&text);
    assert!(history.text().lines().all(|line| Sample::parse(line).is_some()));
});
