//! Tests of cluster formation: scripted cases for one master, and randomized simulations of groups with crashes and
//! wiped disks.

use std::collections::BTreeSet;

use proffer_proto::internal::raft::{Founding as InitialConfig, Introduction as Handshake};
use proffer_proto::internal::registry::Member;

use super::{Effect, Formation, Input, founding};
use crate::work_directory::first_registry as registry;

fn member(id: u64, address: &str) -> Member {
    Member {
        id,
        address: address.to_owned(),
        level: 2,
        version: "test".to_owned(),
    }
}

fn list(names: &[&str]) -> Vec<String> {
    names.iter().map(|name| (*name).to_owned()).collect()
}

fn exchange(id: u64, address: &str, peers: &[&str]) -> Formation {
    Formation::new(
        member(id, address),
        "blue".to_owned(),
        format!("made-by-{id}"),
        list(peers),
    )
}

fn heard(handshake: Handshake) -> Input {
    Input::Handshake {
        dialed: Some(handshake.address.clone()),
        handshake,
    }
}

/// Feeds inputs to a master, and compares its effects, one per line, with `expected`.
fn check(mut exchange: Formation, inputs: Vec<Input>, expected: &[&str]) {
    let mut lines = Vec::new();
    for input in inputs {
        let mut effects = Vec::new();
        exchange.step(input, &mut effects);
        lines.extend(effects.iter().map(line));
    }
    assert_eq!(lines, expected, "{lines:#?}");
}

fn line(effect: &Effect) -> String {
    let ids = |config: &InitialConfig| {
        let ids: Vec<u64> = config.members.iter().map(|member| member.id).collect();
        format!("{} {ids:?}", config.cluster_id)
    };
    match effect {
        Effect::Persist(config) => format!("write {}", ids(config)),
        Effect::Reply { request_id, rejection } => {
            format!("answer {request_id} {}", rejection.as_deref().unwrap_or("yes"))
        }
        Effect::Report(blocker) => format!("tell {blocker}"),
        Effect::Formed { config, is_coordinator } => {
            format!(
                "formed {} {}",
                ids(config),
                if *is_coordinator { "founder" } else { "follower" }
            )
        }
    }
}

#[test]
fn masters_with_different_keys_form_no_group() {
    let others_key = |pin: Option<&str>| {
        let other = exchange(2, "b:1", &["a:1", "b:1"]).with_key(pin.map(str::to_owned));
        heard(other.handshake())
    };
    let mine = exchange(1, "a:1", &["a:1", "b:1"]).with_key(Some("one".to_owned()));
    check(
        mine,
        vec![others_key(None), others_key(Some("other")), others_key(Some("one"))],
        &[
            "tell the master at b:1 has no `cluster.key`, but this master has one: copy the same key file to each master's work directory",
            "tell the master at b:1 has a different `cluster.key` from this one: copy the same key file to each master's work directory",
            "write made-by-1 [1, 2]",
        ],
    );
}

const ABC: &[&str] = &["a:1", "b:1", "c:1"];

fn made_by_1(ids: &[u64]) -> InitialConfig {
    InitialConfig {
        protocol: 1,
        cluster_id: "made-by-1".to_owned(),
        cluster: "blue".to_owned(),
        members: ids.iter().map(|&id| member(id, "somewhere:1")).collect(),
    }
}

#[test]
fn the_first_founds_once_all_are_there_and_others_wait_to_be_told() {
    let (b, c) = (exchange(2, "b:1", ABC), exchange(3, "c:1", &["c:1", "b:1", "a:1"]));
    let inputs = vec![
        heard(b.handshake()),
        heard(c.handshake()),
        Input::Unreachable { peer: "b:1".to_owned() },
        Input::Persisted,
    ];
    check(
        exchange(1, "a:1", ABC),
        inputs,
        &[
            "tell waiting for the master at c:1, which is not reachable yet",
            "write made-by-1 [1, 2, 3]",
            "formed made-by-1 [1, 2, 3] founder",
        ],
    );
    let a = exchange(1, "a:1", ABC);
    let inputs = vec![
        heard(a.handshake()),
        heard(c.handshake()),
        Input::Announcement {
            config: made_by_1(&[1, 2, 3]),
            request_id: 7,
        },
        Input::Announcement {
            config: made_by_1(&[1, 2, 3]),
            request_id: 8,
        },
        Input::Persisted,
        Input::Announcement {
            config: made_by_1(&[1, 2, 3]),
            request_id: 9,
        },
    ];
    check(
        b,
        inputs,
        &[
            "tell waiting for the master at c:1, which is not reachable yet",
            "write made-by-1 [1, 2, 3]",
            "answer 7 yes",
            "answer 8 yes",
            "formed made-by-1 [1, 2, 3] follower",
            "answer 9 yes",
        ],
    );
}

#[test]
fn a_master_that_stopped_answering_is_not_founded_with() {
    let (b, c) = (exchange(2, "b:1", ABC), exchange(3, "c:1", ABC));
    let inputs = vec![
        heard(b.handshake()),
        Input::Unreachable { peer: "b:1".to_owned() },
        heard(c.handshake()),
        // Its disk was wiped in the meantime.
        heard(exchange(22, "b:1", ABC).handshake()),
    ];
    check(
        exchange(1, "a:1", ABC),
        inputs,
        &[
            "tell waiting for the master at c:1, which is not reachable yet",
            "tell waiting for the master at b:1, which is not reachable yet",
            "write made-by-1 [1, 3, 22]",
        ],
    );
}

#[test]
fn a_master_that_is_not_among_the_founded_refuses() {
    let announcement = |config| Input::Announcement { config, request_id: 1 };
    let mut twice = made_by_1(&[2, 3]);
    twice.members.push(member(3, "d:1"));
    let other_protocol = InitialConfig {
        protocol: 2,
        ..made_by_1(&[2])
    };
    let waits = "tell waiting for the master at a:1, which is not reachable yet";
    let waits_too = "tell waiting for the master at c:1, which is not reachable yet";
    check(
        exchange(2, "b:1", ABC),
        vec![
            announcement(made_by_1(&[1, 20, 3])),
            announcement(twice),
            announcement(other_protocol),
            announcement(made_by_1(&[1, 2, 3])),
            Input::Persisted,
            announcement(InitialConfig {
                cluster_id: "another".to_owned(),
                ..made_by_1(&[1, 2, 3])
            }),
        ],
        &[
            "answer 1 this master's id 2 is not among the initial members of cluster made-by-1: its work directory was \
             created after the group formed",
            waits,
            waits_too,
            "answer 1 the member ids of the initial group must be unique and not 0",
            "answer 1 the sender's peer protocol version is 2, but this master uses 1",
            "write made-by-1 [1, 2, 3]",
            "answer 1 yes",
            "formed made-by-1 [1, 2, 3] follower",
            "answer 1 this master belongs to cluster made-by-1",
        ],
    );
}

#[test]
fn differing_lists_are_told_with_both() {
    let b = exchange(2, "b:1", &["a:1", "b:1", "d:1"]);
    let d = exchange(4, "d:1", &["a:1", "b:1", "d:1"]);
    let asked_us = Input::Handshake {
        dialed: None,
        handshake: d.handshake(),
    };
    check(
        exchange(1, "a:1", &["a:1", "b:1"]),
        vec![
            heard(b.handshake()),
            heard(b.handshake()),
            asked_us,
            heard(exchange(2, "b:1", &["b:1", "a:1"]).handshake()),
        ],
        &[
            "tell the master at b:1 was started with --peers a:1,b:1,d:1, but this master with --peers a:1,b:1: all masters need the same list",
            "tell the master at d:1 was started with --peers a:1,b:1,d:1, but this master with --peers a:1,b:1: all masters need the same list",
            "write made-by-1 [1, 2]",
        ],
    );
}

#[test]
fn a_wrong_name_a_copied_directory_and_another_protocol_are_told() {
    let pair = &["a:1", "b:1"];
    let mut other_name = exchange(2, "b:1", pair).handshake();
    other_name.cluster = Some("red".to_owned());
    let mut other_protocol = exchange(2, "b:1", pair).handshake();
    other_protocol.protocol = 9;
    let alias = Input::Handshake {
        dialed: Some("b:1".to_owned()),
        handshake: exchange(2, "10.0.0.1:1", pair).handshake(),
    };
    check(
        exchange(1, "a:1", pair),
        vec![
            heard(other_name),
            heard(exchange(1, "b:1", pair).handshake()),
            heard(other_protocol),
            alias,
        ],
        &[
            "tell the master at b:1 was started with --cluster red, but this master with --cluster blue: all masters need the same name",
            "tell the masters at b:1 and a:1 have the same id 1, so one has a copy of the other's work directory: empty one of the two",
            "tell the master at b:1 uses peer protocol version 9, but this master uses version 1: run the same release on both",
            "tell the master at b:1 advertises the address 10.0.0.1:1: --peers must list each master by its --advertise address",
        ],
    );
}

#[test]
fn a_new_master_among_those_who_have_a_cluster_founds_nothing_and_says_so_again_and_again() {
    let rejection = "this master belongs to cluster x, and you are not; use --join".to_owned();
    let foreign = Input::OtherCluster {
        peer: "b:1".to_owned(),
        rejection,
    };
    let mut formed = exchange(3, "c:1", ABC).handshake();
    formed.cluster_id = Some("x".to_owned());
    let told_b =
        "tell the master at b:1 rejected the handshake: this master belongs to cluster x, and you are not; use --join";
    let told_c = "tell the master at c:1 belongs to cluster x, and has not yet confirmed that this master is a member";
    check(
        exchange(1, "a:1", ABC),
        vec![heard(formed), foreign.clone(), foreign, Input::ReportTimer],
        &[
            "tell waiting for the master at b:1, which is not reachable yet",
            told_c,
            told_b,
            told_c,
            told_b,
        ],
    );
}

#[test]
fn a_group_of_one_founds_itself() {
    check(
        exchange(1, "a:1", &["a:1"]),
        vec![Input::ReportTimer, Input::Persisted],
        &["write made-by-1 [1]", "formed made-by-1 [1] founder"],
    );
}

#[test]
fn every_founder_writes_the_same_registry() {
    let mut old = member(3, "c:1");
    old.level = 1;
    let members = [member(2, "b:1"), old, member(1, "a:1")];
    let mut sorted = members.to_vec();
    sorted.reverse();
    sorted.swap(1, 2);
    assert_eq!(registry(&members), registry(&sorted));
    assert_eq!(registry(&members).level, Some(1));
    let ids: Vec<u64> = registry(&members).members.iter().map(|member| member.id).collect();
    assert_eq!(ids, [1, 2, 3]);
}

/// A simulated master, with its durable and its volatile state.
struct Place {
    address: String,
    /// Durable.
    id: u64,
    formed: Option<InitialConfig>,
    /// `None` while the master is down.
    running: Option<Formation>,
    /// A write that has not been synced.
    unsynced: Option<InitialConfig>,
}

struct Group {
    places: Vec<Place>,
    random: u64,
    next_id: u64,
    /// Announcements in flight, with the index of their recipient.
    on_the_way: Vec<(usize, InitialConfig)>,
    /// Every configuration that became durable on any master, with that master's id.
    ever: BTreeSet<(String, u64)>,
}

impl Group {
    fn new(size: usize, seed: u64) -> Self {
        let mut group = Self {
            places: Vec::new(),
            random: seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1,
            next_id: 1,
            on_the_way: Vec::new(),
            ever: BTreeSet::new(),
        };
        for index in 0..size {
            group.places.push(Place {
                address: format!("{index}:1"),
                id: 0,
                formed: None,
                running: None,
                unsynced: None,
            });
            group.wipe(index);
        }
        group
    }

    fn below(&mut self, bound: usize) -> usize {
        self.random ^= self.random << 13;
        self.random ^= self.random >> 7;
        self.random ^= self.random << 17;
        (self.random % bound as u64) as usize
    }

    fn wipe(&mut self, index: usize) {
        self.places[index].id = self.next_id;
        self.next_id += 1;
        self.places[index].formed = None;
        self.stop(index);
    }

    fn stop(&mut self, index: usize) {
        self.places[index].running = None;
        self.places[index].unsynced = None;
    }

    fn start(&mut self, index: usize) {
        let peers: Vec<String> = self.places.iter().map(|place| place.address.clone()).collect();
        let cluster_id = format!("x{}", self.next_id);
        self.next_id += 1;
        let place = &mut self.places[index];
        let me = member(place.id, &place.address);
        place.running = Some(Formation::new(me, "blue".to_owned(), cluster_id, peers));
        self.give(index, Input::ReportTimer);
    }

    fn give(&mut self, index: usize, input: Input) {
        let place = &mut self.places[index];
        let Some(running) = &mut place.running else { return };
        if place.formed.is_some() {
            return;
        }
        let mut effects = Vec::new();
        running.step(input, &mut effects);
        for effect in effects {
            match effect {
                Effect::Persist(config) => place.unsynced = Some(config),
                Effect::Formed { config, .. } => {
                    assert_eq!(place.formed.as_ref(), Some(&config), "formed before it is durable");
                }
                Effect::Reply { request_id, rejection } => {
                    let durable = place.formed.is_some();
                    assert_eq!(rejection.is_none(), durable, "answered {request_id} with {rejection:?}");
                }
                Effect::Report(_) => {}
            }
        }
    }

    fn sync(&mut self, index: usize) {
        let place = &mut self.places[index];
        let Some(config) = place.unsynced.take() else { return };
        assert!(founding::check(&config, place.id).is_ok());
        self.ever.insert((config.cluster_id.clone(), place.id));
        let formed = config.clone();
        // Deliver the input after the write, so that its effects see the write.
        if let Some(running) = &mut place.running {
            place.formed = Some(formed);
            let mut effects = Vec::new();
            running.step(Input::Persisted, &mut effects);
            assert!(matches!(effects.last(), Some(Effect::Formed { .. })), "{effects:?}");
        }
    }

    /// Simulates one master requesting another's handshake.
    fn ask(&mut self, from: usize, to: usize) {
        let peer = self.places[to].address.clone();
        let waits = |place: &Place| place.formed.is_none();
        if from == to || !waits(&self.places[from]) {
            return;
        }
        let Some(asker) = self.places[from].running.as_ref().map(Formation::handshake) else {
            return;
        };
        let Some(mut answer) = self.places[to].running.as_ref().map(Formation::handshake) else {
            self.give(from, Input::Unreachable { peer });
            return;
        };
        let Some(config) = self.places[to].formed.clone() else {
            let handshake = asker;
            self.give(
                to,
                Input::Handshake {
                    dialed: None,
                    handshake,
                },
            );
            self.give(from, heard(answer));
            return;
        };
        if config.members.iter().any(|member| member.id == asker.member) {
            answer.cluster_id = Some(config.cluster_id.clone());
            self.on_the_way.push((from, config));
            self.give(from, heard(answer));
        } else {
            let rejection = "not of mine".to_owned();
            self.give(from, Input::OtherCluster { peer, rejection });
        }
    }

    fn arrive(&mut self) {
        if self.on_the_way.is_empty() {
            return;
        }
        let chosen = self.below(self.on_the_way.len());
        let (to, config) = self.on_the_way.swap_remove(chosen);
        self.give(to, Input::Announcement { config, request_id: 1 });
    }

    fn check_safety(&self) {
        for place in &self.places {
            let Some(config) = &place.formed else { continue };
            assert!(config.members.iter().any(|member| member.id == place.id));
        }
        let mut by_id = std::collections::BTreeMap::new();
        for (cluster, id) in &self.ever {
            let earlier = by_id.insert(id, cluster);
            assert!(
                earlier.is_none_or(|earlier| earlier == cluster),
                "member {id} is of two clusters"
            );
        }
    }

    /// Repeats all requests without faults until nothing changes.
    fn settle(&mut self) {
        for index in 0..self.places.len() {
            if self.places[index].running.is_none() {
                self.start(index);
            }
        }
        for _ in 0..8 {
            for from in 0..self.places.len() {
                for to in 0..self.places.len() {
                    self.ask(from, to);
                    self.sync(from);
                    self.sync(to);
                }
            }
            while !self.on_the_way.is_empty() {
                self.arrive();
            }
            for index in 0..self.places.len() {
                self.sync(index);
            }
        }
    }

    fn clusters(&self) -> BTreeSet<&str> {
        let formed = self.places.iter().filter_map(|place| place.formed.as_ref());
        formed.map(|config| config.cluster_id.as_str()).collect()
    }
}

#[test]
fn groups_form_whole_wherever_their_masters_stop() {
    for seed in 0..2000 {
        let mut group = Group::new(1 + seed as usize % 5, seed);
        let size = group.places.len();
        for _ in 0..group.below(200) {
            let (index, other) = (group.below(size), group.below(size));
            match group.below(10) {
                0 => group.stop(index),
                1 | 2 if group.places[index].running.is_none() => group.start(index),
                3 => group.sync(index),
                4 => group.arrive(),
                _ => group.ask(index, other),
            }
            group.check_safety();
        }
        group.settle();
        group.check_safety();
        assert_eq!(group.clusters().len(), 1, "seed {seed}");
        assert!(group.places.iter().all(|place| place.formed.is_some()), "seed {seed}");
    }
}

#[test]
fn no_wiped_disk_gives_a_cluster_two_groups_that_could_act() {
    for seed in 0..2000 {
        let mut group = Group::new(3, seed);
        for _ in 0..group.below(200) {
            let (index, other) = (group.below(3), group.below(3));
            match group.below(12) {
                0 => group.stop(index),
                1 | 2 if group.places[index].running.is_none() => group.start(index),
                3 => group.sync(index),
                4 => group.arrive(),
                5 if group.below(6) == 0 => group.wipe(index),
                _ => group.ask(index, other),
            }
            group.check_safety();
        }
        group.settle();
        group.check_safety();
        let majorities = group.clusters().into_iter().filter(|cluster| {
            let of_it = |place: &&Place| {
                place
                    .formed
                    .as_ref()
                    .is_some_and(|config| config.cluster_id == **cluster)
            };
            group.places.iter().filter(of_it).count() >= 2
        });
        assert!(majorities.count() <= 1, "seed {seed}");
    }
}
