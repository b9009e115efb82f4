//! What is known of an agent.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use proffer_proto::resources::Resources;
use proffer_proto::{link, registry as wire, v1};

use crate::state::agent_info::Known;
use crate::state::executor::Executors;
use crate::state::input::ConnectionId;
use crate::state::slots::TaskSlot;
use crate::state::task::Orphans;
use crate::state::time::Timestamp;

/// An agent of the registry.
#[derive(Debug, Clone)]
pub(crate) struct Agent {
    pub(crate) id: v1::AgentId,
    pub(crate) info: Known,
    pub(crate) phase: Phase,
    /// It was unreachable until it began to come back.
    pub(crate) was_unreachable: bool,
    /// Since when it has no stream, also under earlier leaders; of no meaning while it is attached.
    pub(crate) away_since: Timestamp,
    /// Its present absence needs no event `agent-away` any more.
    pub(crate) is_missed: bool,
    /// It reported on its present stream that its disk is full.
    pub(crate) disk_full: bool,
    /// A change of it is proposed; what comes meanwhile waits.
    pub(crate) in_flight: bool,
    pub(crate) total: Resources,
    pub(crate) tasks: BTreeSet<TaskSlot>,
    pub(crate) orphans: Orphans,
    pub(crate) executors: Executors,
    pub(crate) version: String,
    pub(crate) address: String,
    /// The boot of its machine, as it last said.
    pub(crate) boot_id: Option<String>,
    /// The IP address in it, ready for offers.
    ip: Option<String>,
    pub(crate) capabilities: Vec<v1::agent_info::Capability>,
    pub(crate) registered: Timestamp,
    pub(crate) reregistered: Option<Timestamp>,
    /// What operators want of it, as the registry has it.
    pub(crate) standing: wire::Standing,
    /// When it was admitted, which tells its layouts from those of another agent of the same id.
    pub(crate) lineage: i64,
    /// What operations made of it, as the registry has it.
    pub(crate) layout: wire::Layout,
    /// The resources of the layout.
    pub(crate) converted: Resources,
    /// The layout that it has applied, and what it could not do of it.
    pub(crate) applied: u64,
    pub(crate) failures: Vec<link::VolumeFailure>,
    /// What its containers used when it last answered a ping.
    pub(crate) usage: Option<link::Usage>,
}

/// Where an agent stands.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Phase {
    /// Known from the registry; not heard of since the election.
    Recovered,
    Attached(Link),
    Disconnected,
    Unreachable {
        since: Timestamp,
    },
}

/// The link stream of an attached agent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Link {
    pub(crate) connection: ConnectionId,
    pub(crate) sequence: u64,
    /// Pings since the agent was last heard.
    pub(crate) unanswered: u32,
}

impl Agent {
    /// The executors that a framework has here. Most agents have none, and this is asked for every offer.
    pub(crate) fn executors_of(&self, framework: &v1::FrameworkId) -> Vec<v1::ExecutorId> {
        let own = self.executors.keys().filter(|(of, _)| of == framework);
        own.map(|(_, executor)| executor.clone()).collect()
    }

    pub(crate) fn new(id: v1::AgentId, info: Known, phase: Phase, registered: Timestamp) -> Self {
        let total = Resources::from_wire(&info.resources).unwrap_or_default();
        Agent {
            id,
            info,
            phase,
            was_unreachable: false,
            away_since: registered,
            is_missed: false,
            disk_full: false,
            in_flight: false,
            total,
            tasks: BTreeSet::new(),
            orphans: Orphans::new(),
            executors: Executors::new(),
            version: String::new(),
            address: String::new(),
            boot_id: None,
            ip: None,
            capabilities: Vec::new(),
            registered,
            reregistered: None,
            standing: wire::Standing::default(),
            lineage: registered.as_millis_i64(),
            layout: wire::Layout::default(),
            converted: Resources::new(),
            applied: 0,
            failures: Vec::new(),
            usage: None,
        }
    }

    /// Its stream, while it has one.
    pub(crate) fn connection(&self) -> Option<ConnectionId> {
        match &self.phase {
            Phase::Attached(link) => Some(link.connection),
            _ => None,
        }
    }

    /// Since when it is unreachable, if it is.
    pub(crate) fn unreachable_since(&self) -> Option<Timestamp> {
        match self.phase {
            Phase::Unreachable { since } => Some(since),
            _ => None,
        }
    }

    /// Whether its operators let it be offered.
    pub(crate) fn is_offered(&self) -> bool {
        !self.standing.deactivated()
    }

    /// Whether it can start tasks, and its operators let it.
    pub(crate) fn takes_tasks(&self) -> bool {
        self.is_offered() && !self.disk_full
    }

    /// Its stream comes from there.
    pub(crate) fn set_address(&mut self, address: String) {
        let parsed: Option<SocketAddr> = address.parse().ok();
        self.ip = parsed.map(|address| address.ip().to_canonical().to_string());
        self.address = address;
    }

    /// Where it serves.
    pub(crate) fn url(&self) -> v1::Url {
        v1::Url {
            scheme: "http".to_owned(),
            address: v1::Address {
                hostname: Some(self.info.hostname.clone()),
                ip: self.ip.clone(),
                port: self.info.port(),
            },
            ..v1::Url::default()
        }
    }
}
