//! The bootstrap state machine, without I/O: it checks that all initial masters are present and agree, and picks the
//! founder.
//!
//! An introduction is the message in which a master reports its member id, address, version and cluster to another
//! master. The founder is the master that creates the cluster, and a `Founding` is the initial configuration that it
//! announces: the cluster id and the members. The founder is the master with the lowest address. A blocker is a reason
//! why the group cannot form yet.

use std::collections::{BTreeMap, BTreeSet};

use proffer_proto::raft::{Founding, Introduction};
use proffer_proto::registry::Member;

use super::{Blocker, founding};
use crate::peers::PROTOCOL;

/// The maximum number of entries in `misconfigured`. It bounds the memory that masters outside the peer list can
/// consume.
const MISCONFIGURED_MAX: usize = 64;

/// An input of the state machine.
#[derive(Debug, Clone)]
pub enum Input {
    /// A master introduced itself.
    Introduced {
        /// The address that this master dialled, or `None` if the other master made the call.
        dialed: Option<String>,
        introduction: Introduction,
    },
    /// A peer is unreachable.
    Unreachable { peer: String },
    /// A peer belongs to a different cluster.
    Foreign {
        peer: String,
        /// Its error message.
        answer: String,
    },
    /// A master announced that the group is founded.
    Founding {
        founding: Founding,
        /// A request id, which the matching [`Effect::Reply`] repeats.
        ticket: u64,
    },
    /// The requested write is durable.
    Written,
    /// It is time to report the blockers again.
    Remind,
}

/// An effect of the state machine. Effects are executed in order.
#[derive(Debug, Clone, PartialEq)]
pub enum Effect {
    /// Write the initial configuration durably, then feed back [`Input::Written`].
    Write(Founding),
    /// Reply to an announcement.
    Reply {
        /// The announcement's ticket.
        ticket: u64,
        /// The reason, if it is rejected.
        rejection: Option<String>,
    },
    /// Log a blocker.
    Report(Blocker),
    /// The group is formed, and the state machine is done. The founder must notify the others.
    Formed {
        founding: Founding,
        /// True if this master founded the group.
        founder: bool,
    },
}

#[derive(Debug)]
enum State {
    Waiting,
    Writing {
        founding: Founding,
        founder: bool,
        tickets: Vec<u64>,
    },
    Formed(Founding),
}

/// The bootstrap state of one master.
#[derive(Debug)]
pub struct Formation {
    me: Member,
    cluster: String,
    /// The cluster id to use if this master is the founder.
    cluster_id: String,
    /// The sorted addresses of all initial members.
    peers: Vec<String>,
    /// The pin (fingerprint) of `cluster.key`, if this master has a key.
    pin: Option<String>,
    /// The latest introduction of each reachable peer.
    introductions: BTreeMap<String, Introduction>,
    /// The misconfigurations found, by address.
    misconfigured: BTreeMap<String, Blocker>,
    reported: BTreeSet<Blocker>,
    state: State,
}

impl Formation {
    /// Creates the initial state. `cluster_id` must be random.
    pub fn new(me: Member, cluster: String, cluster_id: String, mut peers: Vec<String>) -> Self {
        peers.sort();
        Self {
            me,
            cluster,
            cluster_id,
            peers,
            pin: None,
            introductions: BTreeMap::new(),
            misconfigured: BTreeMap::new(),
            reported: BTreeSet::new(),
            state: State::Waiting,
        }
    }

    /// Sets the cluster key's pin. Only masters with the same key form a group.
    pub fn with_key(self, pin: Option<String>) -> Self {
        Self { pin, ..self }
    }

    /// Returns this master's introduction.
    pub fn introduction(&self) -> Introduction {
        Introduction {
            cluster: Some(self.cluster.clone()),
            peers: self.peers.clone(),
            pin: self.pin.clone(),
            ..super::introduction(&self.me)
        }
    }

    /// Returns the addresses of the other initial members.
    pub fn others(&self) -> impl Iterator<Item = &String> {
        self.peers.iter().filter(|peer| **peer != self.me.address)
    }

    /// Returns everything that blocks formation.
    pub fn blockers(&self) -> BTreeSet<Blocker> {
        let mut blockers: BTreeSet<Blocker> = self.misconfigured.values().cloned().collect();
        for peer in self.others() {
            match self.introductions.get(peer) {
                Some(info) => blockers.extend(self.disagreement(peer, info)),
                None if self.misconfigured.contains_key(peer) => {}
                None => drop(blockers.insert(Blocker::Missing { peer: peer.clone() })),
            }
        }
        blockers
    }

    /// Applies one input.
    pub fn step(&mut self, input: Input, effects: &mut Vec<Effect>) {
        match input {
            Input::Introduced { dialed, introduction } => self.handle_introduction(dialed, introduction),
            Input::Unreachable { peer } => {
                self.introductions.remove(&peer);
                self.misconfigured.remove(&peer);
            }
            Input::Foreign { peer, answer } => {
                self.introductions.remove(&peer);
                self.misconfigured
                    .insert(peer.clone(), Blocker::Foreign { peer, answer });
            }
            Input::Founding { founding, ticket } => self.handle_founding(founding, ticket, effects),
            Input::Written => self.written(effects),
            Input::Remind => {
                self.misconfigured.retain(|peer, _| self.peers.contains(peer));
                self.reported.clear();
            }
        }
        if matches!(self.state, State::Waiting) {
            self.decide(effects);
        }
    }

    fn handle_introduction(&mut self, dialed: Option<String>, introduction: Introduction) {
        let peer = introduction.address.clone();
        if introduction.member == self.me.id && peer == self.me.address {
            return;
        }
        if let Some(dialed) = dialed.filter(|dialed| *dialed != peer) {
            self.introductions.remove(&dialed);
            let misnamed = Blocker::Misnamed {
                peer: dialed.clone(),
                advertised: peer,
            };
            self.misconfigured.insert(dialed, misnamed);
            return;
        }
        if self.peers.contains(&peer) {
            self.misconfigured.remove(&peer);
            self.introductions.insert(peer, introduction);
        } else if !introduction.peers.is_empty() && self.misconfigured.len() < MISCONFIGURED_MAX {
            // A master outside the peer list names this master as a peer. That is reported, but blocks nothing.
            let list = self.list(&peer, &introduction);
            self.misconfigured.insert(peer, list);
        }
    }

    fn list(&self, peer: &str, info: &Introduction) -> Blocker {
        Blocker::List {
            peer: peer.to_owned(),
            theirs: info.peers.clone(),
            ours: self.peers.clone(),
        }
    }

    /// Checks a peer's introduction against this master's configuration.
    fn disagreement(&self, peer: &str, info: &Introduction) -> Option<Blocker> {
        let peer = peer.to_owned();
        if info.protocol != PROTOCOL {
            let theirs = info.protocol;
            return Some(Blocker::Protocol { peer, theirs });
        }
        if let Some(cluster_id) = info.cluster_id.clone() {
            return Some(Blocker::Formed { peer, cluster_id });
        }
        if info.peers != self.peers {
            return Some(self.list(&peer, info));
        }
        if info.cluster.as_ref().is_some_and(|cluster| *cluster != self.cluster) {
            return Some(Blocker::Name {
                peer,
                theirs: info.cluster.clone().unwrap_or_default(),
                ours: self.cluster.clone(),
            });
        }
        if info.pin != self.pin {
            let (theirs, ours) = (info.pin.is_some(), self.pin.is_some());
            return Some(Blocker::Key { peer, theirs, ours });
        }
        let own_address = (self.me.id == info.member).then(|| self.me.address.clone());
        let duplicate = own_address.or_else(|| {
            let earlier = self.introductions.iter().find(|(_, other)| other.member == info.member);
            earlier.map(|(address, _)| address.clone())
        });
        duplicate.filter(|other| *other != peer).map(|other| Blocker::SameId {
            peer,
            other,
            member: info.member,
        })
    }

    fn decide(&mut self, effects: &mut Vec<Effect>) {
        let blockers = self.blockers();
        for blocker in &blockers {
            if !self.reported.contains(blocker) {
                effects.push(Effect::Report(blocker.clone()));
            }
        }
        // Masters outside the peer list do not block formation.
        let is_unblocked = blockers
            .iter()
            .all(|blocker| matches!(blocker, Blocker::List { peer, .. } if !self.peers.contains(peer)));
        self.reported = blockers;
        if !is_unblocked || self.peers.first() != Some(&self.me.address) {
            return;
        }
        let founding = self.founding();
        effects.push(Effect::Write(founding.clone()));
        self.state = State::Writing {
            founding,
            founder: true,
            tickets: Vec::new(),
        };
    }

    fn founding(&self) -> Founding {
        let others = self.introductions.values().map(|info| Member {
            id: info.member,
            address: info.address.clone(),
            level: info.level,
            version: info.version.clone(),
        });
        let mut members: Vec<Member> = others.chain([self.me.clone()]).collect();
        members.sort_by_key(|member| member.id);
        Founding {
            protocol: PROTOCOL,
            cluster_id: self.cluster_id.clone(),
            cluster: self.cluster.clone(),
            members,
        }
    }

    fn handle_founding(&mut self, announced: Founding, ticket: u64, effects: &mut Vec<Effect>) {
        let reject = |rejection| Effect::Reply {
            ticket,
            rejection: Some(rejection),
        };
        if let Err(problem) = founding::check(&announced, self.me.id) {
            effects.push(reject(problem));
            return;
        }
        let reject_other_cluster = |cluster_id: &str| reject(format!("this master belongs to cluster {cluster_id}"));
        match &mut self.state {
            State::Waiting => {
                effects.push(Effect::Write(announced.clone()));
                self.state = State::Writing {
                    founding: announced,
                    founder: false,
                    tickets: vec![ticket],
                };
            }
            State::Writing { founding, tickets, .. } if *founding == announced => tickets.push(ticket),
            State::Writing { founding, .. } => effects.push(reject_other_cluster(&founding.cluster_id)),
            State::Formed(founding) if *founding == announced => effects.push(Effect::Reply {
                ticket,
                rejection: None,
            }),
            State::Formed(founding) => effects.push(reject_other_cluster(&founding.cluster_id)),
        }
    }

    fn written(&mut self, effects: &mut Vec<Effect>) {
        let State::Writing {
            founding,
            founder,
            tickets,
        } = &self.state
        else {
            return;
        };
        let (founding, founder) = (founding.clone(), *founder);
        let answers = tickets.iter().map(|&ticket| Effect::Reply {
            ticket,
            rejection: None,
        });
        effects.extend(answers);
        self.state = State::Formed(founding.clone());
        effects.push(Effect::Formed { founding, founder });
    }
}
