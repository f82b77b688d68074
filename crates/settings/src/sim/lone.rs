//! A primary and its replicas outside a cluster, with failovers and with old and empty folders. No running node may ever lose an
//! entry unless an operator restores another map.

use larder_base::Rng;
use larder_base::time::Millis;

use super::seeds;
use super::world::SECRET;
use crate::exchange::{Message, PIECE_BYTES};
use crate::{
    ChangeError, Edit, Host, Kind, Machine, Map, Peer, Place, Policy, Secret, Standing, Stored,
    Subject, Summary,
};

#[derive(Default)]
struct LoneHost {
    disk: Stored,
    applied: Map,
    sent: Option<Vec<u8>>,
    to_former: Vec<(u64, Vec<u8>)>,
    fetches: bool,
    returned: Option<Secret>,
    edit: Option<Edit>,
    result: Option<Result<(), ChangeError>>,
    now: i64,
}

impl Host for LoneHost {
    fn store(&mut self, stored: &Stored) -> Result<(), String> {
        self.disk = Stored::decode(&stored.encode()).unwrap();
        Ok(())
    }

    fn apply(&mut self, map: &Map, _: bool) {
        assert!(map.includes(&self.applied), "the settings go back");
        self.applied = map.clone();
    }

    fn announce(&mut self, _: Summary, _: bool) {}

    fn send(&mut self, to: Peer, message: Vec<u8>) {
        assert!(
            to == Peer::Client || Message::decode(&message).unwrap().content.len() <= PIECE_BYTES
        );
        if let Peer::Former(number) = to {
            self.to_former.push((number, message));
        } else {
            self.sent = Some(message);
        }
    }

    fn fetch_secret(&mut self, _: Peer) {
        self.fetches = true;
    }

    fn return_secret(&mut self, secret: &Secret) {
        self.returned = Some(secret.clone());
    }

    fn prepare(&mut self, _: &Map) -> Option<Vec<Edit>> {
        Some(Vec::from_iter(self.edit.take()))
    }

    fn finish(&mut self, result: Result<(), ChangeError>) {
        self.result = Some(result);
    }

    fn warn(&mut self, _: &str) {}

    fn wall_clock(&self) -> i64 {
        self.now
    }
}

struct Server {
    machine: Machine,
    host: LoneHost,
    is_cut_off: bool,
}

struct Group {
    servers: Vec<Server>,
    primary: usize,
    rng: Rng,
    now: i64,
}

impl Group {
    fn new(seed: u64) -> Group {
        let mut group = Group { servers: Vec::new(), primary: 0, rng: Rng::new(seed), now: 0 };
        let file = Stored { secret: Secret::new(SECRET), ..Stored::default() };
        group.servers = (0..3).map(|at| group.start(at, file.clone())).collect();
        group.change(b"first", 1).unwrap();
        group.run(1000);
        group
    }

    fn place(&self, at: usize) -> Place {
        match at == self.primary {
            true => Place::Primary([u8::try_from(at).unwrap(); 40]),
            false => Place::Replica(self.primary.to_string()),
        }
    }

    fn start(&mut self, at: usize, disk: Stored) -> Server {
        let key = std::array::from_fn(|_| self.rng.next_u64().to_le_bytes()[0]);
        let machine =
            Machine::new(disk.clone(), self.place(at), Policy::Compare, key, Millis(self.now));
        let host = LoneHost { applied: disk.map.clone(), disk, ..LoneHost::default() };
        Server { machine, host, is_cut_off: false }
    }

    fn change(&mut self, user: &[u8], bytes: usize) -> Result<(), ChangeError> {
        let server = &mut self.servers[self.primary];
        server.host.edit = Some(Edit { key: Kind::USER.key(user), value: Some(vec![0; bytes]) });
        server.machine.request_change(Subject::Administration, Millis(self.now));
        self.run(100);
        self.servers[self.primary].host.result.take().unwrap()
    }

    fn run(&mut self, millis: i64) {
        for _ in 0..millis / 100 {
            self.now += 100;
            for at in 0..3 {
                let (place, server) = (self.place(at), &mut self.servers[at]);
                server.host.now = self.now;
                server.machine.observe(place, Millis(self.now));
                server.machine.advance(&mut server.host, Millis(self.now));
            }
            for at in 0..3 {
                if let Ok([replica, primary]) = self.servers.get_disjoint_mut([at, self.primary]) {
                    replica.talk_to(primary);
                }
            }
            for at in 0..3 {
                while let Some(&(number, _)) = self.servers[at].host.to_former.last() {
                    let address = self.servers[at].machine.former_primary(number);
                    let Some(former) = address.map(|it| it.parse::<usize>().unwrap()) else {
                        self.servers[at].host.to_former.pop();
                        continue;
                    };
                    let [server, former] = self.servers.get_disjoint_mut([at, former]).unwrap();
                    server.tell_former(former);
                }
            }
        }
    }

    /// `larder cluster settings keep`.
    fn keep(&mut self, chosen: usize) {
        let map = self.servers[chosen].host.applied.clone();
        for Server { machine, host, .. } in &mut self.servers {
            host.applied = Map::default();
            machine.restore(host, map.clone(), Secret::new(SECRET)).unwrap();
            host.applied = map.clone();
        }
    }

    fn standings(&self) -> Vec<Standing> {
        self.servers.iter().map(|server| server.machine.access().standing).collect()
    }

    fn agrees(&self) -> bool {
        self.servers.iter().all(|server| server.host.applied == self.servers[0].host.applied)
    }
}

impl Server {
    fn tell_former(&mut self, former: &mut Server) {
        let (number, message) = self.host.to_former.pop().unwrap();
        if self.is_cut_off || former.is_cut_off {
            return self.machine.former_primary_is_down(&mut self.host, number);
        }
        former.machine.receive(&mut former.host, Peer::Client, &message);
        if let Some(answer) = former.host.sent.take() {
            self.machine.receive(&mut self.host, Peer::Former(number), &answer);
        }
    }

    fn talk_to(&mut self, primary: &mut Server) {
        if self.is_cut_off {
            if self.host.sent.take().is_some() {
                self.machine.primary_is_down();
            }
            return;
        }
        self.machine.primary_holds_settings(&mut self.host, !primary.host.applied.is_empty());
        if let Some(secret) = self.host.returned.take() {
            primary.machine.set_secret(&mut primary.host, secret, false).unwrap();
        }
        if std::mem::take(&mut self.host.fetches)
            && let Some(secret) = primary.host.disk.secret.clone()
        {
            self.machine.take_fetched_secret(&mut self.host, secret);
        }
        while let Some(message) = self.host.sent.take() {
            primary.machine.receive(&mut primary.host, Peer::Client, &message);
            let answer = primary.host.sent.take().unwrap();
            self.machine.receive(&mut self.host, Peer::Primary, &answer);
        }
    }
}

#[test]
fn settings_never_go_back_and_one_command_ends_any_difference() {
    for seed in seeds() {
        let mut group = Group::new(seed);
        let mut folders = vec![Stored::default()];
        for step in 0..30_u8 {
            let at = group.rng.below_usize(3);
            match group.rng.below(6) {
                0 | 1 => drop(group.change(&[step % 4], 1)),
                2 => folders.push(group.servers[at].host.disk.clone()),
                3 => {
                    let folder = folders[group.rng.below_usize(folders.len())].clone();
                    group.servers[at] = group.start(at, folder);
                }
                4 if group.servers[at].machine.access().is_electable => group.primary = at,
                _ => group.servers[at].is_cut_off ^= true,
            }
            let pause = [100, 600, 3100][group.rng.below_usize(3)];
            group.run(pause);
        }
        group.run(3100);
        assert!(!group.standings().contains(&Standing::Comparing), "seed {seed}");
        group.servers.iter_mut().for_each(|server| server.is_cut_off = false);
        group.run(20_000);
        let is_blocked = group.change(b"probe", 1).is_err();
        group.run(1000);
        assert!(is_blocked || group.agrees(), "seed {seed}: a difference goes unnoticed");
        if is_blocked {
            let chosen = group.rng.below_usize(3);
            group.keep(chosen);
        }
        assert_eq!(group.change(b"last", 1), Ok(()), "seed {seed}");
        group.run(1000);
        assert!(group.agrees(), "seed {seed}");
        assert_eq!(group.standings(), [Standing::Current; 3], "seed {seed}");
    }
}

#[test]
fn a_primary_with_an_old_or_empty_folder_takes_its_settings_back() {
    let mut group = Group::new(1);
    let old = group.servers[0].host.disk.clone();
    group.change(b"large", 3 * PIECE_BYTES).unwrap();
    group.run(1000);
    for folder in [old, Stored::default()] {
        group.servers[0] = group.start(0, folder);
        group.run(2000);
        assert!(group.agrees());
        assert_eq!(group.standings(), [Standing::Current; 3]);
    }
}

#[test]
fn a_replica_from_a_copy_blocks_changes_and_rewrites_nothing() {
    let (mut production, mut staging) = (Group::new(2), Group::new(2));
    staging.change(b"tester", 1).unwrap();
    production.servers[1] = production.start(1, staging.servers[0].host.disk.clone());
    production.run(1000);
    assert_eq!(production.standings(), [Standing::Diverged, Standing::Diverged, Standing::Current]);
    assert_eq!(production.change(b"shop", 1), Err(ChangeError::Diverged));
    assert_eq!(production.servers[0].host.applied.iter().len(), 1);
}

#[test]
fn a_promoted_replica_updates_its_former_primary_only_after_a_failure() {
    for has_failed in [true, false] {
        let mut group = Group::new(3);
        let [former, heir] = group.servers.get_disjoint_mut([0, 1]).unwrap();
        heir.machine.observe(Place::Primary([1; 40]), Millis(group.now));
        heir.host.edit =
            Some(Edit { key: Kind::USER.key(b"large"), value: Some(vec![0; 3 * PIECE_BYTES]) });
        heir.machine.request_change(Subject::Administration, Millis(group.now));
        for step in 0..40 {
            former.is_cut_off = has_failed && step < 20;
            heir.machine.advance(&mut heir.host, Millis(group.now + 100 * step));
            while !heir.host.to_former.is_empty() {
                heir.tell_former(former);
            }
        }
        assert_eq!(former.host.applied == heir.host.applied, has_failed);
        assert!(heir.machine.is_idle());
    }
}
