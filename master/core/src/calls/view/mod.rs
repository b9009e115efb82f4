//! Read-only, point-in-time views of the cluster.
//!
//! Taking a view is cheap, because the view shares its data with the master's state machine. While a view exists, the
//! state machine copies an entry before it changes it. So a view can be read slowly, on any thread.
//!
//! Every view has a [`Visibility`], which hides what the caller may not see. So privileged and unprivileged callers
//! read through the same code.

mod encoded_task;
mod entries;
mod filter;
mod holds;
mod lists;
mod messages;
mod missing_secrets;
mod role_usage;
mod rows;
mod task_search;
mod task_totals;
mod visibility;

use std::collections::BTreeSet;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use proffer_proto::internal::link;
use proffer_proto::v1::master::call::{GetEvents, Type};
use proffer_proto::v1::master::{Response, response};
use proffer_proto::{Rejection, redact, v1};

pub use entries::{Entry, List};
pub(crate) use filter::VisibilityFilter;
pub(crate) use messages::{live_agent_message, live_framework_message};
pub use rows::{Agent, AgentState, Framework, FrameworkRole, Task};
use task_totals::TaskTotals;
pub(crate) use visibility::Detail;
pub use visibility::Visibility;

use crate::allocation::waiting::Stall;
use crate::allocation::{Allocation, revocable};
use crate::calls::{LeaderState, roles};
use crate::cluster::{maintenance, operation_status};
use crate::state::agent::Phase;
use crate::state::at_share::ReachedShare;
use crate::state::config::Config;
use crate::state::event_history::{self, EventHistory};
use crate::state::registry::{Access, Registry, RegistrySnapshot};
use crate::state::slots::TaskSlot;
use crate::state::time::Timestamp;

#[derive(Debug, Clone)]
pub struct View {
    visibility: Visibility,
    allocation: Arc<Allocation>,
    registry: Arc<RegistrySnapshot>,
    access: Arc<Access>,
    version: String,
    master_info: Option<v1::MasterInfo>,
    heartbeat_interval: Duration,
    history: EventHistory,
    /// The unreachable tasks, computed on first use.
    unreachable: Arc<OnceLock<BTreeSet<TaskSlot>>>,
    task_totals: Arc<OnceLock<TaskTotals>>,
}

impl View {
    pub(crate) fn new(leader: &LeaderState, config: &Config, registry: &Registry, history: &EventHistory) -> Self {
        View {
            visibility: Visibility::everything(),
            allocation: Arc::new(leader.snapshot()),
            registry: Arc::new(registry.snapshot()),
            access: registry.access.clone(),
            version: config.version.clone(),
            master_info: config.master_info.clone(),
            heartbeat_interval: config.heartbeat_interval,
            history: history.clone(),
            unreachable: Arc::default(),
            task_totals: Arc::default(),
        }
    }

    /// Returns the same snapshot with another visibility. Both share their data.
    #[must_use]
    pub fn with_visibility(&self, visibility: Visibility) -> Self {
        Self {
            visibility,
            ..self.clone()
        }
    }

    pub fn visibility(&self) -> &Visibility {
        &self.visibility
    }

    fn filter(&self) -> VisibilityFilter<'_> {
        VisibilityFilter {
            visibility: &self.visibility,
            allocation: &self.allocation,
            registry: &self.registry,
            access: &self.access,
        }
    }

    fn task_totals(&self) -> &TaskTotals {
        self.task_totals.get_or_init(|| TaskTotals::compute(&self.allocation))
    }

    /// Returns the time at which this master was elected.
    pub fn elected(&self) -> Timestamp {
        self.allocation.elected
    }

    /// Returns the visible framework roles whose waiting work should have started.
    pub fn stalls(&self) -> Vec<Stall> {
        let stalls = self.allocation.waiting.stalls.reported.iter();
        stalls
            .filter(|stall| self.filter().is_role_visible(&stall.framework_id, &stall.role))
            .cloned()
            .collect()
    }

    /// Returns the visible tenants that have recently reached their share of a limit.
    pub fn reached_shares(&self, now: Timestamp) -> impl Iterator<Item = &ReachedShare> {
        let recent = self.allocation.at_share.recent(now);
        recent.filter(|reached| self.visibility.knows_tenant(&reached.tenant))
    }

    pub fn master_info(&self) -> Option<&v1::MasterInfo> {
        self.master_info.as_ref()
    }

    pub fn heartbeat_interval(&self) -> Duration {
        self.heartbeat_interval
    }

    /// Returns the problems of agents, with their ids. Those of a volume need the permission to list its role.
    pub fn agent_problems(&self, now: Timestamp) -> Vec<(String, link::Problem)> {
        let is_visible = |problem: &link::Problem| {
            let reservation = problem.volume.as_ref().and_then(|volume| volume.reservations.last());
            reservation.is_none_or(|reservation| self.visibility.may_list(reservation.role()))
        };
        let agents = self.allocation.agents.values();
        let problems = agents.flat_map(|agent| {
            let visible = agent.problems(now).filter(is_visible);
            visible.map(|problem| (agent.id.value.clone(), problem))
        });
        problems.collect()
    }

    /// Returns the recorded events that match the call.
    pub fn events(&self, call: &GetEvents) -> response::GetEvents {
        let filter = self.filter();
        self.history.answer(call, |number, event| {
            let detail = filter.event(event);
            let mut event = (detail != Detail::Hidden).then(|| event_history::to_wire(number, event))?;
            if detail == Detail::Redacted {
                event.message = event.message.as_deref().map(redact::text);
            }
            Some(event)
        })
    }

    /// Returns the number of agents that have not reregistered since the election, if that makes the response to this
    /// call incomplete.
    pub fn incomplete(&self, kind: Type) -> Option<response::Incomplete> {
        incomplete(&self.allocation).filter(|_| depends_on_agents(kind))
    }

    pub fn state(&self) -> response::GetState {
        response::GetState {
            get_tasks: Some(lists::tasks(self)),
            get_executors: Some(lists::executors(self)),
            get_frameworks: Some(lists::frameworks(self)),
            get_agents: Some(lists::agents(self)),
        }
    }

    /// Responds to a read-only call.
    ///
    /// # Errors
    /// The call type is not a supported read.
    pub fn read(&self, kind: Type) -> Result<Response, Rejection> {
        let (allocation, filter) = (&*self.allocation, self.filter());
        // Each response type has the name of its call type.
        let mut out = Response {
            r#type: response::Type::from_str_name(kind.as_str_name()).map(i32::from),
            incomplete: self.incomplete(kind),
            ..Response::default()
        };
        match kind {
            Type::GetHealth => out.get_health = Some(response::GetHealth { healthy: true }),
            Type::GetVersion => {
                let mut parts = self.version.split('+').map(str::to_owned);
                let version_info = v1::VersionInfo {
                    version: parts.next().unwrap_or_default(),
                    git_sha: parts.next(),
                    ..v1::VersionInfo::default()
                };
                out.get_version = Some(response::GetVersion { version_info });
            }
            Type::GetMaster => {
                out.get_master = Some(response::GetMaster {
                    master_info: self.master_info.clone(),
                    start_time: None,
                    elected_time: Some(allocation.elected.as_secs_f64()),
                });
            }
            Type::GetState => out.get_state = Some(self.state()),
            Type::GetAgents => out.get_agents = Some(lists::agents(self)),
            Type::GetFrameworks => out.get_frameworks = Some(lists::frameworks(self)),
            Type::GetExecutors => out.get_executors = Some(lists::executors(self)),
            Type::GetTasks => out.get_tasks = Some(lists::tasks(self)),
            Type::GetOperations => {
                let mut operations = operation_status::list(allocation);
                operations.retain(|operation| filter.is_operation_visible(operation));
                out.get_operations = Some(response::GetOperations { operations });
            }
            Type::GetRoles => out.get_roles = Some(response::GetRoles { roles: self.roles() }),
            Type::GetQuota => {
                let quota = roles::get_quota(allocation, self.registry.roles());
                filter.filter_quota(out.get_quota.insert(quota));
            }
            Type::GetWeights => {
                let mut weights = roles::get_weights(self.registry.roles());
                let infos = &mut weights.weight_infos;
                infos.retain(|weight| self.visibility.may_list(weight.role()));
                out.get_weights = Some(weights);
            }
            Type::GetLoans => filter.filter_loans(out.get_loans.insert(revocable::status(allocation))),
            Type::GetSubjects => out.get_subjects = Some(lists::subjects(self)),
            Type::GetMaintenanceSchedule => {
                let schedule = self.registry.maintenance().schedule.unwrap_or_default();
                out.get_maintenance_schedule = Some(response::GetMaintenanceSchedule { schedule });
            }
            Type::GetMaintenanceStatus => {
                let mut status = maintenance::status(allocation, &self.registry.maintenance());
                for machine in &mut status.draining_machines {
                    machine
                        .statuses
                        .retain(|status| filter.is_id_visible(&status.framework_id));
                }
                out.get_maintenance_status = Some(response::GetMaintenanceStatus { status });
            }
            Type::Unknown => {
                return Err(Rejection::new("type", "is UNKNOWN", "a type of the operator API"));
            }
            other => {
                let problem = format!("is {}, which is not supported", other.as_str_name());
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
        }
        Ok(out)
    }
}

/// Returns true if [`View::read`] handles this call type.
pub fn is_read(kind: Type) -> bool {
    depends_on_agents(kind)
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

/// Returns true if the response depends on what agents report when they reregister.
fn depends_on_agents(kind: Type) -> bool {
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

/// Counts the agents that have not reregistered since the election, if any.
pub(crate) fn incomplete(allocation: &Allocation) -> Option<response::Incomplete> {
    let (mut missing, mut total) = (0, 0);
    for (_, agent) in allocation.agents.iter() {
        missing += u32::from(agent.phase == Phase::Recovered);
        total += u32::from(agent.unreachable_since().is_none());
    }
    (missing > 0).then_some(response::Incomplete {
        agents_missing: missing,
        agents: total,
    })
}
