//! A node that sends anything on a forwarding link: no panic, the same events for any split of its bytes, and replies end where
//! the reply parser says.
#![no_main]

use larder_base::rng::Rng;
use larder_base::time::Millis;
use larder_cluster::NodeId;
use larder_forward::link::{Event, Link, Login, Profile};
use larder_forward::subscriptions::Push;
use larder_protocol::token::Framer;
use libfuzzer_sys::fuzz_target;

fuzz_target!(|bytes: &[u8]| {
    let Some((step, bytes)) = bytes.split_first() else { return };
    let outcome = |step: usize| {
        let profile = Profile { user: Some(b"app".to_vec()), ..Profile::default() };
        let node = NodeId::random(&mut Rng::new(1));
        let mut link = Link::new(node, &Login::default(), &profile, Millis(0));
        (0..3).for_each(|_| link.tell(&[b"UNWATCH"], Millis(0)));
        let mut pushes = Vec::new();
        let report = &mut |event: Event<'_>| {
            if let Event::Push(push) = event {
                pushes.push(Push::of(push));
            }
        };
        (bytes.chunks(step).try_for_each(|piece| link.receive(piece, Millis(0), report)), pushes)
    };
    assert_eq!(outcome(usize::from(*step) + 1), outcome(usize::MAX));
    if let (Ok(Some(len)), Ok(Some((_, parsed)))) =
        (Framer::default().next(bytes), larder_protocol::parse(bytes))
    {
        assert_eq!(len, parsed);
    }
    let _ = larder_forward::scan::bounded(bytes, b"0", &|slot| slot.get() < 100);
    let _ = larder_forward::gather::Answer::read(bytes);
});
