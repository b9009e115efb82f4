//! The state machine that bootstraps a new raft group of masters. It does no I/O.
//!
//! The masters exchange handshakes with their ids, addresses and settings. An unreachable peer or a mismatched setting
//! is a *blocker*. Once no blocker is left, the master with the lowest address (the *coordinator*) persists the initial
//! configuration, which has the cluster id and the members, and announces it to the others.

use std::collections::{BTreeMap, BTreeSet};

use proffer_proto::internal::raft::{Founding as InitialConfig, Introduction as Handshake};
use proffer_proto::internal::registry::Member;

use super::{Blocker, founding};
use crate::peers::PROTOCOL;

/// The maximum number of entries in `misconfigured`. It bounds the memory that masters outside the peer list can
/// consume.
const MISCONFIGURED_MAX: usize = 64;

/// An input of the state machine.
#[derive(Debug, Clone)]
pub enum Input {
    /// A handshake from another master.
    Handshake {
        /// The address that this master dialled, or `None` if the other master made the call.
        dialed: Option<String>,
        handshake: Handshake,
    },
    /// A peer is unreachable.
    Unreachable { peer: String },
    /// A peer belongs to a different cluster.
    OtherCluster {
        peer: String,
        /// Its error message.
        rejection: String,
    },
    /// A master announced the initial configuration.
    Announcement {
        config: InitialConfig,
        /// Repeated in the matching [`Effect::Reply`].
        request_id: u64,
    },
    /// The requested write is durable.
    Persisted,
    /// It is time to report the blockers again.
    ReportTimer,
}

/// An effect of the state machine. Effects are executed in order.
#[derive(Debug, Clone, PartialEq)]
pub enum Effect {
    /// Write the initial configuration durably, then feed back [`Input::Persisted`].
    Persist(InitialConfig),
    /// Reply to an announcement.
    Reply {
        request_id: u64,
        /// The reason, if it is rejected.
        rejection: Option<String>,
    },
    /// Log a blocker.
    Report(Blocker),
    /// The group is formed, and the state machine is done. The coordinator must notify the others.
    Formed {
        config: InitialConfig,
        /// True if this master is the coordinator.
        is_coordinator: bool,
    },
}

#[derive(Debug)]
enum State {
    Waiting,
    Persisting {
        config: InitialConfig,
        is_coordinator: bool,
        pending_requests: Vec<u64>,
    },
    Formed(InitialConfig),
}

/// The bootstrap state of one master.
#[derive(Debug)]
pub struct Formation {
    me: Member,
    cluster: String,
    /// The cluster id to use if this master is the coordinator.
    cluster_id: String,
    /// The sorted addresses of all initial members.
    peers: Vec<String>,
    /// The pin (fingerprint) of `cluster.key`, if this master has a key.
    pin: Option<String>,
    /// The latest handshake of each reachable peer.
    handshakes: BTreeMap<String, Handshake>,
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
            handshakes: BTreeMap::new(),
            misconfigured: BTreeMap::new(),
            reported: BTreeSet::new(),
            state: State::Waiting,
        }
    }

    /// Sets the cluster key's pin. Only masters with the same key form a group.
    pub fn with_key(self, pin: Option<String>) -> Self {
        Self { pin, ..self }
    }

    /// Returns this master's handshake.
    pub fn handshake(&self) -> Handshake {
        Handshake {
            cluster: Some(self.cluster.clone()),
            peers: self.peers.clone(),
            pin: self.pin.clone(),
            ..super::handshake(&self.me)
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
            match self.handshakes.get(peer) {
                Some(info) => blockers.extend(self.find_mismatch(peer, info)),
                None if self.misconfigured.contains_key(peer) => {}
                None => drop(blockers.insert(Blocker::Unreachable { peer: peer.clone() })),
            }
        }
        blockers
    }

    /// Applies one input.
    pub fn step(&mut self, input: Input, effects: &mut Vec<Effect>) {
        match input {
            Input::Handshake { dialed, handshake } => self.handle_handshake(dialed, handshake),
            Input::Unreachable { peer } => {
                self.handshakes.remove(&peer);
                self.misconfigured.remove(&peer);
            }
            Input::OtherCluster { peer, rejection } => {
                self.handshakes.remove(&peer);
                self.misconfigured
                    .insert(peer.clone(), Blocker::OtherCluster { peer, rejection });
            }
            Input::Announcement { config, request_id } => self.handle_announcement(config, request_id, effects),
            Input::Persisted => self.handle_persisted(effects),
            Input::ReportTimer => {
                self.misconfigured.retain(|peer, _| self.peers.contains(peer));
                self.reported.clear();
            }
        }
        if matches!(self.state, State::Waiting) {
            self.try_bootstrap(effects);
        }
    }

    fn handle_handshake(&mut self, dialed: Option<String>, handshake: Handshake) {
        let peer = handshake.address.clone();
        if handshake.member == self.me.id && peer == self.me.address {
            return;
        }
        if let Some(dialed) = dialed.filter(|dialed| *dialed != peer) {
            self.handshakes.remove(&dialed);
            let mismatch = Blocker::AddressMismatch {
                peer: dialed.clone(),
                advertised: peer,
            };
            self.misconfigured.insert(dialed, mismatch);
            return;
        }
        if self.peers.contains(&peer) {
            self.misconfigured.remove(&peer);
            self.handshakes.insert(peer, handshake);
        } else if !handshake.peers.is_empty() && self.misconfigured.len() < MISCONFIGURED_MAX {
            // A master outside the peer list names this master as a peer. That is reported, but blocks nothing.
            let list = self.peer_list_mismatch(&peer, &handshake);
            self.misconfigured.insert(peer, list);
        }
    }

    fn peer_list_mismatch(&self, peer: &str, info: &Handshake) -> Blocker {
        Blocker::PeerListMismatch {
            peer: peer.to_owned(),
            theirs: info.peers.clone(),
            ours: self.peers.clone(),
        }
    }

    /// Checks a peer's handshake against this master's configuration.
    fn find_mismatch(&self, peer: &str, info: &Handshake) -> Option<Blocker> {
        let peer = peer.to_owned();
        if info.protocol != PROTOCOL {
            let theirs = info.protocol;
            return Some(Blocker::ProtocolMismatch { peer, theirs });
        }
        if let Some(cluster_id) = info.cluster_id.clone() {
            return Some(Blocker::AwaitingAnnouncement { peer, cluster_id });
        }
        if info.peers != self.peers {
            return Some(self.peer_list_mismatch(&peer, info));
        }
        if info.cluster.as_ref().is_some_and(|cluster| *cluster != self.cluster) {
            return Some(Blocker::ClusterNameMismatch {
                peer,
                theirs: info.cluster.clone().unwrap_or_default(),
                ours: self.cluster.clone(),
            });
        }
        if info.pin != self.pin {
            let (theirs, ours) = (info.pin.is_some(), self.pin.is_some());
            return Some(Blocker::KeyMismatch { peer, theirs, ours });
        }
        let own_address = (self.me.id == info.member).then(|| self.me.address.clone());
        let duplicate = own_address.or_else(|| {
            let earlier = self.handshakes.iter().find(|(_, other)| other.member == info.member);
            earlier.map(|(address, _)| address.clone())
        });
        duplicate
            .filter(|other| *other != peer)
            .map(|other| Blocker::DuplicateId {
                peer,
                other,
                member: info.member,
            })
    }

    fn try_bootstrap(&mut self, effects: &mut Vec<Effect>) {
        let blockers = self.blockers();
        for blocker in &blockers {
            if !self.reported.contains(blocker) {
                effects.push(Effect::Report(blocker.clone()));
            }
        }
        // Masters outside the peer list do not block formation.
        let is_unblocked = blockers
            .iter()
            .all(|blocker| matches!(blocker, Blocker::PeerListMismatch { peer, .. } if !self.peers.contains(peer)));
        self.reported = blockers;
        if !is_unblocked || self.peers.first() != Some(&self.me.address) {
            return;
        }
        let config = self.initial_config();
        effects.push(Effect::Persist(config.clone()));
        self.state = State::Persisting {
            config,
            is_coordinator: true,
            pending_requests: Vec::new(),
        };
    }

    fn initial_config(&self) -> InitialConfig {
        let others = self.handshakes.values().map(|info| Member {
            id: info.member,
            address: info.address.clone(),
            level: info.level,
            version: info.version.clone(),
        });
        let mut members: Vec<Member> = others.chain([self.me.clone()]).collect();
        members.sort_by_key(|member| member.id);
        InitialConfig {
            protocol: PROTOCOL,
            cluster_id: self.cluster_id.clone(),
            cluster: self.cluster.clone(),
            members,
        }
    }

    fn handle_announcement(&mut self, announced: InitialConfig, request_id: u64, effects: &mut Vec<Effect>) {
        let reject = |rejection| Effect::Reply {
            request_id,
            rejection: Some(rejection),
        };
        if let Err(problem) = founding::check(&announced, self.me.id) {
            effects.push(reject(problem));
            return;
        }
        let reject_other_cluster = |cluster_id: &str| reject(format!("this master belongs to cluster {cluster_id}"));
        match &mut self.state {
            State::Waiting => {
                effects.push(Effect::Persist(announced.clone()));
                self.state = State::Persisting {
                    config: announced,
                    is_coordinator: false,
                    pending_requests: vec![request_id],
                };
            }
            State::Persisting {
                config,
                pending_requests,
                ..
            } if *config == announced => pending_requests.push(request_id),
            State::Persisting { config, .. } => effects.push(reject_other_cluster(&config.cluster_id)),
            State::Formed(config) if *config == announced => effects.push(Effect::Reply {
                request_id,
                rejection: None,
            }),
            State::Formed(config) => effects.push(reject_other_cluster(&config.cluster_id)),
        }
    }

    fn handle_persisted(&mut self, effects: &mut Vec<Effect>) {
        let State::Persisting {
            config,
            is_coordinator,
            pending_requests,
        } = &self.state
        else {
            return;
        };
        let (config, is_coordinator) = (config.clone(), *is_coordinator);
        let answers = pending_requests.iter().map(|&request_id| Effect::Reply {
            request_id,
            rejection: None,
        });
        effects.extend(answers);
        self.state = State::Formed(config.clone());
        effects.push(Effect::Formed { config, is_coordinator });
    }
}
