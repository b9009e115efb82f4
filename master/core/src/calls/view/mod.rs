//! Views: the cluster as it was at one moment, for those who only read.
//!
//! A view is made between two steps. It costs next to nothing, because it shares everything with the core. Before the
//! core changes an entry, it copies it if a view exists. So a view may be read slowly, on any thread.

mod entries;
mod lists;
mod messages;
mod rows;
mod sums;
mod tally;

use std::collections::BTreeSet;
use std::sync::OnceLock;
use std::time::Duration;

use proffer_proto::v1::master::call::{GetEvents, Type};
use proffer_proto::v1::master::{Response, response};
use proffer_proto::{Rejection, v1};

pub use entries::{Entry, List};
pub(crate) use messages::{agent_of, framework_of};
pub use rows::{Agent, AgentState, Claim, Framework, Offer, Task};
use tally::Tally;

use crate::calls::{Leading, roles};
use crate::cluster::{maintenance, operation_status};
use crate::ground::agent::Phase;
use crate::ground::config::Config;
use crate::ground::history::History;
use crate::ground::registry::{Access, Image, Registry};
use crate::ground::slots::TaskSlot;
use crate::ground::time::Timestamp;
use crate::market::{Market, revocable};

/// What a leader knows beside the cluster.
pub(crate) struct Known<'a> {
    pub(crate) config: &'a Config,
    pub(crate) registry: &'a Registry,
    pub(crate) history: &'a History,
    pub(crate) now: Timestamp,
}

/// The cluster as it was at one moment.
#[derive(Debug)]
pub struct View {
    market: Market,
    registry: Image,
    access: Access,
    version: String,
    master_info: Option<v1::MasterInfo>,
    heartbeat_interval: Duration,
    history: History,
    at: Timestamp,
    /// The tasks that are unreachable, once somebody has asked.
    unreachable: OnceLock<BTreeSet<TaskSlot>>,
    tally: OnceLock<Tally>,
}

impl View {
    pub(crate) fn new(leading: &Leading, step: &Known<'_>) -> Self {
        let config = step.config;
        View {
            market: leading.picture(),
            registry: step.registry.image(),
            access: Access::clone(&step.registry.access),
            version: config.version.clone(),
            master_info: config.master_info.clone(),
            heartbeat_interval: config.heartbeat_interval,
            history: step.history.clone(),
            at: step.now,
            unreachable: OnceLock::new(),
            tally: OnceLock::new(),
        }
    }

    fn tally(&self) -> &Tally {
        self.tally.get_or_init(|| Tally::of(&self.market))
    }

    /// When it was made.
    pub fn at(&self) -> Timestamp {
        self.at
    }

    /// When the master was elected that made it.
    pub fn elected(&self) -> Timestamp {
        self.market.elected
    }

    /// What the master says of itself.
    pub fn master_info(&self) -> Option<&v1::MasterInfo> {
        self.master_info.as_ref()
    }

    /// How often streams of events have one at least.
    pub fn heartbeat_interval(&self) -> Duration {
        self.heartbeat_interval
    }

    /// Answers a call that only reads.
    ///
    /// # Errors
    /// The call is another.
    pub fn read(&self, kind: Type) -> Result<Response, Rejection> {
        let response = self.plain(kind)?;
        Ok(Response {
            incomplete: self.incomplete(kind),
            ..response
        })
    }

    /// The events that a call asks for, as far as they are there.
    pub fn events(&self, call: &GetEvents) -> response::GetEvents {
        self.history.answer(call)
    }

    /// What is missing in the answer to a call because some agents have not come back since the election.
    pub fn incomplete(&self, kind: Type) -> Option<response::Incomplete> {
        incomplete(&self.market).filter(|_| tells_of_agents(kind))
    }

    /// The whole cluster.
    pub fn state(&self) -> response::GetState {
        response::GetState {
            get_tasks: Some(lists::tasks(&self.market)),
            get_executors: Some(lists::executors(&self.market)),
            get_frameworks: Some(lists::frameworks(self)),
            get_agents: Some(lists::agents(self)),
        }
    }

    /// The calls that change nothing.
    fn plain(&self, kind: Type) -> Result<Response, Rejection> {
        let market = &self.market;
        let of = |kind: response::Type| Response {
            r#type: Some(kind as i32),
            ..Response::default()
        };
        Ok(match kind {
            Type::GetHealth => Response {
                get_health: Some(response::GetHealth { healthy: true }),
                ..of(response::Type::GetHealth)
            },
            Type::GetVersion => Response {
                get_version: Some(response::GetVersion {
                    version_info: v1::VersionInfo {
                        version: self.version.clone(),
                        ..v1::VersionInfo::default()
                    },
                }),
                ..of(response::Type::GetVersion)
            },
            Type::GetMaster => Response {
                get_master: Some(response::GetMaster {
                    master_info: self.master_info.clone(),
                    start_time: None,
                    elected_time: Some(market.elected.as_secs_f64()),
                }),
                ..of(response::Type::GetMaster)
            },
            Type::GetState => Response {
                get_state: Some(self.state()),
                ..of(response::Type::GetState)
            },
            Type::GetAgents => Response {
                get_agents: Some(lists::agents(self)),
                ..of(response::Type::GetAgents)
            },
            Type::GetFrameworks => Response {
                get_frameworks: Some(lists::frameworks(self)),
                ..of(response::Type::GetFrameworks)
            },
            Type::GetExecutors => Response {
                get_executors: Some(lists::executors(market)),
                ..of(response::Type::GetExecutors)
            },
            Type::GetTasks => Response {
                get_tasks: Some(lists::tasks(market)),
                ..of(response::Type::GetTasks)
            },
            Type::GetOperations => Response {
                get_operations: Some(response::GetOperations {
                    operations: operation_status::list(market),
                }),
                ..of(response::Type::GetOperations)
            },
            Type::GetRoles => Response {
                get_roles: Some(response::GetRoles { roles: self.roles() }),
                ..of(response::Type::GetRoles)
            },
            Type::GetQuota => Response {
                get_quota: Some(roles::get_quota(market, self.registry.roles())),
                ..of(response::Type::GetQuota)
            },
            Type::GetWeights => Response {
                get_weights: Some(roles::get_weights(self.registry.roles())),
                ..of(response::Type::GetWeights)
            },
            Type::GetLoans => Response {
                get_loans: Some(revocable::status(market)),
                ..of(response::Type::GetLoans)
            },
            Type::GetSubjects => Response {
                get_subjects: Some(lists::subjects(market)),
                ..of(response::Type::GetSubjects)
            },
            Type::GetMaintenanceSchedule => Response {
                get_maintenance_schedule: Some(response::GetMaintenanceSchedule {
                    schedule: self.registry.maintenance().schedule.unwrap_or_default(),
                }),
                ..of(response::Type::GetMaintenanceSchedule)
            },
            Type::GetMaintenanceStatus => Response {
                get_maintenance_status: Some(response::GetMaintenanceStatus {
                    status: maintenance::status(market, &self.registry.maintenance()),
                }),
                ..of(response::Type::GetMaintenanceStatus)
            },
            Type::Unknown => {
                return Err(Rejection::new("type", "is UNKNOWN", "a type of the operator API"));
            }
            other => {
                let problem = format!("is {}, which is not there yet", other.as_str_name());
                let accepted = "GET_HEALTH, GET_VERSION, GET_MASTER, GET_STATE, GET_AGENTS, GET_FRAMEWORKS, GET_EXECUTORS, \
                                GET_TASKS, GET_ROLES, GET_OPERATIONS, GET_QUOTA, GET_WEIGHTS, UPDATE_QUOTA, SET_QUOTA, REMOVE_QUOTA, \
                                UPDATE_WEIGHTS, TEARDOWN, MARK_AGENT_GONE, DRAIN_AGENT, DEACTIVATE_AGENT, \
                                REACTIVATE_AGENT, GET_MAINTENANCE_SCHEDULE, GET_MAINTENANCE_STATUS, \
                                UPDATE_MAINTENANCE_SCHEDULE, START_MAINTENANCE, STOP_MAINTENANCE, KILL_TASK, EXPLAIN, GET_LOANS, GET_EVENTS, \
                                ASK, GET_SUBJECTS, \
                                RESERVE_RESOURCES, UNRESERVE_RESOURCES, CREATE_VOLUMES, DESTROY_VOLUMES, GROW_VOLUME or \
                                SHRINK_VOLUME";
                return Err(Rejection::new("type", problem, accepted));
            }
        })
    }
}

/// Whether [`View::read`] answers a call.
pub fn is_read(kind: Type) -> bool {
    tells_of_agents(kind)
        || matches!(
            kind,
            Type::GetHealth
                | Type::GetVersion
                | Type::GetMaster
                | Type::GetOperations
                | Type::GetWeights
                | Type::GetSubjects
                | Type::GetMaintenanceSchedule
        )
}

/// Whether the answer needs what agents say when they come back after an election.
fn tells_of_agents(kind: Type) -> bool {
    matches!(
        kind,
        Type::GetState
            | Type::GetAgents
            | Type::GetFrameworks
            | Type::GetExecutors
            | Type::GetTasks
            | Type::GetRoles
            | Type::GetQuota
            | Type::GetLoans
            | Type::GetMaintenanceStatus
    )
}

/// What is missing while some agents have not come back since the election.
pub(crate) fn incomplete(market: &Market) -> Option<response::Incomplete> {
    let (mut missing, mut all) = (0, 0);
    for (_, agent) in market.agents.iter() {
        missing += u32::from(agent.phase == Phase::Recovered);
        all += u32::from(agent.unreachable_since().is_none());
    }
    (missing > 0).then_some(response::Incomplete {
        agents_missing: missing,
        agents: all,
    })
}
