//! A pipeline for the only shard, whose owner refuses requests at random and may stop taking keys of several slots.

use super::*;
use crate::sequence::Sequence;

/// One stream, and its owner.
struct Owner {
    link: Link,
    sequence: Sequence,
    replies: VecDeque<Vec<u8>>,
    /// The number of the request for each key that was used, and for each request without keys.
    ran: Vec<usize>,
    has_grown: bool,
}

impl Network for Owner {
    fn choose(&mut self, _: &Part, _: Option<NodeId>) -> Choice {
        if self.link.has_room() { Choice::Link(LinkId(0), node(0)) } else { Choice::Later }
    }

    fn send(&mut self, _: LinkId, sending: Sending<'_>) -> Transport {
        self.link.send((0, sending.ticket), sending.part, false, Millis(0));
        self.link.transport()
    }

    fn unblock(&mut self, _: LinkId, _: Unblock) {
        unreachable!("no request blocks");
    }

    fn is_hopeless(&self, _: Slot) -> bool {
        false
    }
}

impl Owner {
    fn new(offers_sequence: bool) -> Owner {
        let mut link = Link::stream(node(0), &Profile::default(), Millis(0));
        link.attach();
        link.want_sequence(true);
        if offers_sequence {
            link.offer_sequence();
        }
        Owner {
            link,
            sequence: Sequence::Off,
            replies: VecDeque::new(),
            ran: Vec::new(),
            has_grown: false,
        }
    }

    /// Answers the next request, if there is one. Its last word ends with its number.
    fn serve(&mut self, refuses_keys: bool) -> bool {
        let Some((Value::Array(words), len)) = parse(self.link.unsent()).unwrap() else {
            return false;
        };
        self.link.note_sent(len);
        let words: Vec<&[u8]> = words.iter().map(|word| word.as_bytes().unwrap()).collect();
        let mut out = Vec::new();
        if !self.sequence.intercept(Args::new(&words), &mut out) {
            out = match words[..] {
                [b"del", _, _] if self.has_grown => error("CROSSSLOT Keys in request"),
                [b"del", ..] if refuses_keys => error("CLUSTERDOWN The cluster is down"),
                _ => {
                    let number = |word: &&[u8]| {
                        str::from_utf8(&word[3..]).unwrap().parse::<usize>().unwrap()
                    };
                    self.ran.extend(words[1..].iter().map(number));
                    if words[0] == b"del" {
                        format!(":{}\r\n", words.len() - 1).into()
                    } else {
                        b"*0\r\n".to_vec()
                    }
                }
            };
            self.sequence.note_output(&out);
        }
        self.replies.push_back(out);
        true
    }
}

fn topology() -> Topology {
    Topology {
        is_one_shard: true,
        shards: vec![(node(0), Slot::of_key(b""))],
        ..Topology::default()
    }
}

fn request(keys: usize, number: usize) -> Plan {
    let line = ["keys {a}#", "del {c}#", "del {a}# {b}#"][keys];
    plan_of(&line.replace('#', &number.to_string()), &topology())
}

#[test]
fn a_pipeline_leaves_at_once_only_if_the_owner_can_halt() {
    for (offers_sequence, sent) in [(true, 12), (false, 1)] {
        let (mut owner, mut queue) = (Owner::new(offers_sequence), Queue::default());
        for number in 0..12 {
            queue.push(request(2 - number % 3, number), true, &mut Vec::new(), Millis(PATIENCE_MS));
        }
        queue.advance(&mut owner, Millis(0));
        while owner.serve(false) {}
        assert_eq!(owner.ran.last(), Some(&(sent - 1)));
    }
}

#[test]
fn a_crowd_outlasts_its_deadline_while_its_line_advances_and_no_longer() {
    let (line, deadline) = (Arc::new(Line::default()), Millis(5000));
    let answer = |(owner, queue): &mut (Owner, Queue), refuses, now| {
        while owner.serve(refuses) {}
        let report = &mut |event: Event<'_>| {
            let Event::Reply(_, ticket, reply) = event else { unreachable!() };
            queue.answer(ticket, reply, &Ports, (now, 5000));
        };
        owner.replies.drain(..).for_each(|it| owner.link.receive(&it, now, report).unwrap());
    };
    let mut crowd: Vec<_> = (0..30).map(|_| (Owner::new(true), Queue::default())).collect();
    for ((owner, queue), token) in crowd.iter_mut().zip(0..) {
        queue.share_line(&line, Caller { worker: 0, token, reads_pass: false });
        queue.push(request(1, 0), true, &mut Vec::new(), deadline);
        queue.advance(owner, Millis(0));
    }
    crowd.iter_mut().for_each(|client| answer(client, true, Millis(0)));
    for now in (0..20).map(|step| Millis(step * 500)) {
        for (at, (owner, queue)) in crowd.iter_mut().enumerate() {
            assert_eq!(queue.advance(owner, now), 0);
            assert_eq!([owner.link.is_busy(), queue.is_timed()], [at == 0; 2]);
        }
        answer(&mut crowd.remove(0), false, now);
        assert_eq!(line.take_due().len(), 1);
    }
    assert!(crowd.iter_mut().all(|(owner, queue)| queue.advance(owner, Millis(12_000)) == 1));
}

proptest! {
    #[test]
    fn all_requests_run_once_and_in_order(seed: u64, offers_sequence: bool, keys in proptest::collection::vec(0..3usize, 1..60)) {
        let (mut owner, mut queue, mut rng) = (Owner::new(offers_sequence), Queue::default(), Rng::new(seed));
        let (line, deadline) = (Arc::new(Line::default()), Millis(PATIENCE_MS));
        queue.share_line(&line, Caller { worker: 0, token: 0, reads_pass: false });
        let (mut out, mut next, mut now, mut is_down) = (Vec::new(), 0, Millis(0), false);
        while next < keys.len() || !queue.is_empty() {
            now = now.saturating_add(5);
            prop_assert!(now < deadline, "the queue is stuck");
            owner.has_grown |= rng.below(500) == 0;
            // An older owner keeps the order only if its refusals last until the stream is idle.
            is_down = is_down && !offers_sequence && owner.link.is_busy() || rng.below(12) == 0;
            match rng.below(4) {
                0 if next < keys.len() && !queue.is_full() => {
                    queue.push(request(keys[next], next), true, &mut out, deadline);
                    next += 1;
                }
                1 => _ = queue.advance(&mut owner, now),
                2 => _ = owner.serve(is_down),
                _ => {
                    let report = &mut |event: Event<'_>| {
                        let Event::Reply(_, ticket, reply) = event else { unreachable!() };
                        queue.answer(ticket, reply, &Ports, (now, PATIENCE_MS));
                    };
                    owner.link.receive(&owner.replies.pop_front().unwrap_or_default(), now, report).unwrap();
                }
            }
            queue.release(&mut out, &topology(), deadline, &mut |reply, out| out.extend(reply));
        }
        let numbers = keys.iter().enumerate().flat_map(|(number, keys)| vec![number; 1.max(*keys)]);
        prop_assert_eq!(owner.ran, numbers.collect::<Vec<_>>());
        let replies: String = keys.iter().map(|keys| ["*0\r\n", ":1\r\n", ":2\r\n"][*keys]).collect();
        prop_assert_eq!(String::from_utf8(out).unwrap(), replies);
        prop_assert!(line.is_empty() && queue.backlog() == 0);
    }
}
