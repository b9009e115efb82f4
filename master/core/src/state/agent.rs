//! The leader's record of an agent.

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::time::Duration;

use proffer_proto::internal::link::problem::Kind;
use proffer_proto::internal::{link, registry as wire};
use proffer_proto::resources::Resources;
use proffer_proto::v1;

use crate::state::agent_info::SharedAgentInfo;
use crate::state::executor::Executors;
use crate::state::input::ConnectionId;
use crate::state::slots::TaskSlot;
use crate::state::task::Orphans;
use crate::state::time::Timestamp;

/// The time for which a refusal is reported. A refused agent tries again every few seconds.
const REFUSAL_REPORTED_FOR: Duration = Duration::from_secs(20);

#[derive(Debug, Clone, Default)]
pub(crate) struct Agent {
    pub(crate) id: v1::AgentId,
    pub(crate) info: SharedAgentInfo,
    pub(crate) phase: Phase,
    /// True if the agent was unreachable before its current reregistration.
    pub(crate) was_unreachable: bool,
    /// True once the agent has registered with this leader, which therefore knows all its tasks.
    pub(crate) has_reported_tasks: bool,
    /// The time at which the agent disconnected, possibly under an earlier leader. Meaningless while it is attached.
    pub(crate) disconnected_since: Timestamp,
    /// True if the current disconnection needs no further entry (`agent-away`) in the event history.
    pub(crate) disconnection_recorded: bool,
    /// The problems that the agent reported on its current connection.
    pub(crate) reported_problems: Vec<link::Problem>,
    /// The latest refused registration under this agent's id, and its time.
    pub(crate) refusal: Option<Box<(link::Problem, Timestamp)>>,
    /// The volumes that the agent has, and that do not fit into its layout. Each includes the reservations that grow it.
    pub(crate) stranded_volumes: Vec<Resources>,
    /// True while a registry change for this agent is pending. Further changes wait for it.
    pub(crate) change_pending: bool,
    pub(crate) total: Resources,
    pub(crate) tasks: BTreeSet<TaskSlot>,
    pub(crate) orphans: Orphans,
    pub(crate) executors: Executors,
    pub(crate) version: String,
    pub(crate) address: String,
    /// The agent process that registered last with this master.
    pub(crate) process: Process,
    /// The IP part of `address`, cached for offers.
    ip: Option<String>,
    pub(crate) capabilities: Vec<v1::agent_info::Capability>,
    pub(crate) registered: Timestamp,
    pub(crate) reregistered: Option<Timestamp>,
    /// The deactivation and drain state that operators have set, as in the registry.
    pub(crate) drain_state: wire::Standing,
    /// The time at which the agent was admitted. It distinguishes `layout` from the layout of an earlier agent with the
    /// same id.
    pub(crate) layout_epoch: i64,
    /// The agent's *layout*: its dynamic reservations and persistent volumes, as stored in the registry.
    pub(crate) layout: wire::Layout,
    /// The resources that `layout` describes.
    pub(crate) layout_resources: Resources,
    /// The layout version that the agent has applied. `failures` lists the volumes that failed.
    pub(crate) applied_layout_version: u64,
    pub(crate) failures: Vec<link::VolumeFailure>,
    /// The resource usage of the agent's containers, from the agent's last reply to a ping.
    pub(crate) usage: Option<link::Usage>,
}

#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) enum Phase {
    /// Loaded from the registry, and not reregistered since the election.
    #[default]
    Recovered,
    Attached(Link),
    Disconnected,
    Unreachable {
        since: Timestamp,
    },
}

/// The open connection (link stream) of an agent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Link {
    pub(crate) connection: ConnectionId,
    /// The sequence number of the last ping.
    pub(crate) sequence: u64,
    /// Pings sent since the agent's last message.
    pub(crate) unanswered: u32,
    /// The sequence number of the last ping that the agent has responded to.
    pub(crate) answered: u64,
    /// Newest first.
    pub(crate) rivals: Vec<Rival>,
}

/// The identity of an agent process. Older agents report only the boot id.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct Process {
    pub(crate) boot_id: Option<String>,
    pub(crate) start: Option<u64>,
}

/// Another process that has tried to register under the id of a connected agent.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Rival {
    pub(crate) process: Process,
    /// The first ping after the attempt. A response to it proves that both processes run.
    pub(crate) ping: u64,
}

impl Agent {
    /// Returns a framework's executors on this agent. Called for every offer, but most agents have none.
    pub(crate) fn executors_of(&self, framework: &v1::FrameworkId) -> Vec<v1::ExecutorId> {
        let keys = self.executors.keys().filter(|(owner, _)| owner == framework);
        keys.map(|(_, executor)| executor.clone()).collect()
    }

    pub(crate) fn new(id: v1::AgentId, info: SharedAgentInfo, phase: Phase, registered: Timestamp) -> Self {
        let total = Resources::from_wire(&info.resources).unwrap_or_default();
        Agent {
            id,
            info,
            phase,
            disconnected_since: registered,
            total,
            registered,
            layout_epoch: registered.as_millis_i64(),
            ..Agent::default()
        }
    }

    pub(crate) fn connection(&self) -> Option<ConnectionId> {
        match &self.phase {
            Phase::Attached(link) => Some(link.connection),
            _ => None,
        }
    }

    /// Returns the time at which the agent was marked unreachable, if it is.
    pub(crate) fn unreachable_since(&self) -> Option<Timestamp> {
        match self.phase {
            Phase::Unreachable { since } => Some(since),
            _ => None,
        }
    }

    /// Returns true unless an operator has deactivated the agent.
    pub(crate) fn is_offered(&self) -> bool {
        !self.drain_state.deactivated()
    }

    /// Returns true if the agent is active and can write to its disk.
    pub(crate) fn accepts_tasks(&self) -> bool {
        self.is_offered() && self.is_disk_writable()
    }

    pub(crate) fn is_disk_writable(&self) -> bool {
        !self.has_reported(Kind::DiskFull) && !self.has_reported(Kind::DiskStalled)
    }

    pub(crate) fn has_reported(&self, kind: Kind) -> bool {
        self.reported_problems.iter().any(|problem| problem.kind() == kind)
    }

    /// Returns the problems that need an operator.
    pub(crate) fn problems(&self, now: Timestamp) -> impl Iterator<Item = link::Problem> {
        let is_remote = || {
            let address: Option<SocketAddr> = self.address.parse().ok();
            address.is_some_and(|address| !address.ip().to_canonical().is_loopback())
        };
        let reported = self.reported_problems.iter();
        let reported = reported.filter(move |problem| problem.kind() != Kind::Loopback || is_remote());
        let refusal = self.refusal.iter();
        let refusal = refusal.filter(move |refusal| now.since(refusal.1) < REFUSAL_REPORTED_FOR);
        // A volume of the layout is unavailable while the agent declares too little disk.
        let unavailable = self.layout_resources.filter(|entry| {
            entry.key().volume_id().is_some() && self.total.iter().all(|other| other.key() != entry.key())
        });
        let stranded = self.stranded_volumes.iter().flat_map(Resources::to_wire);
        let stranded = stranded.filter(|resource| resource.disk.is_some());
        let stranded = stranded.chain(unavailable.to_wire()).map(|volume| link::Problem {
            kind: Some(Kind::VolumeStranded.into()),
            detail: None,
            volume: Some(volume),
        });
        let problems = reported.chain(refusal.map(|refusal| &refusal.0));
        problems.cloned().chain(stranded)
    }

    pub(crate) fn set_address(&mut self, address: String) {
        let parsed: Option<SocketAddr> = address.parse().ok();
        self.ip = parsed.map(|address| address.ip().to_canonical().to_string());
        self.address = address;
    }

    /// Returns the URL of the agent's API.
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
