//! The data from which the web UI and `/status` build their model of the cluster.

use std::borrow::Cow;
use std::sync::Arc;

use proffer_http::HttpError;
use proffer_identity::{Machine, Pin};
use proffer_master_core::Timestamp;
use proffer_master_core::view::{View, Visibility};
use proffer_pages::Model;
use proffer_pages::model::{Amounts, Millis, ReachedShare, SchedulerProcess, Stall, StallKind};
use proffer_pages::model_builder::Responses;
use proffer_pages::task_source::{ActiveTaskCount, TaskSource};
use proffer_proto::masters::MastersList;
use proffer_proto::resources::Resources;
use proffer_proto::v1::master::call::Type;
use proffer_proto::v1::master::response::{GetState, get_events};
use proffer_proto::v1::{Metric, Task};
use proffer_units::unix_time;

use super::{Context, metrics};
use crate::driver::MastersCall;
use crate::transport::masters;

/// A snapshot of the cluster (`View`), plus the metrics and the list of masters, which the snapshot lacks.
pub(in crate::transport) struct ModelSource {
    pub(in crate::transport) view: Arc<View>,
    metrics: Vec<Metric>,
    masters: MastersList,
    schedulers: Vec<SchedulerProcess>,
    rotated_pin: Option<Pin>,
}

struct ViewTasks(Arc<View>);

impl ModelSource {
    pub(in crate::transport) async fn fetch(context: &Context, visibility: Visibility) -> Result<Self, HttpError> {
        let (metrics, masters) = tokio::join!(
            metrics::list(context),
            masters::list(&context.handle, MastersCall::List)
        );
        Ok(Self {
            metrics: metrics?,
            schedulers: context.membership.scheduler_processes(),
            rotated_pin: context.rotation.as_ref().and_then(|rotation| rotation.rotated_pin()),
            masters: masters.unwrap_or_default(),
            view: context.readers.view(visibility).await?,
        })
    }

    /// Builds the model. For a large cluster this is too slow for a thread of the runtime.
    pub(in crate::transport) fn build(self, events: Vec<get_events::Event>) -> Model {
        let Self {
            schedulers,
            rotated_pin,
            view,
            metrics,
            masters,
        } = self;
        let read = |kind| view.read(kind).unwrap_or_default();
        let held = |(role, held): (Option<&str>, Resources)| (role.map(str::to_owned), Amounts::of(&held.to_wire()));
        let responses = Responses {
            masters,
            master: read(Type::GetMaster).get_master.unwrap_or_default(),
            roles: read(Type::GetRoles).get_roles.unwrap_or_default(),
            quota: read(Type::GetQuota).get_quota.unwrap_or_default().status,
            schedule: read(Type::GetMaintenanceSchedule)
                .get_maintenance_schedule
                .unwrap_or_default()
                .schedule,
            maintenance: read(Type::GetMaintenanceStatus)
                .get_maintenance_status
                .unwrap_or_default()
                .status,
            workloads: read(Type::GetSubjects).get_subjects.unwrap_or_default().subjects,
            events,
            metrics,
            agent_problems: view.agent_problems(Timestamp::from_millis_i64(now())),
            stalls: view.stalls().iter().map(stall).collect(),
            reached_shares: view
                .reached_shares(Timestamp::from_millis_i64(now()))
                .map(reached_share)
                .collect(),
            held: view.held_resources().into_iter().map(held).collect(),
            schedulers,
            has_rotated_key: rotated_pin.is_some(),
            outdated_agents: rotated_pin.map_or_else(Vec::new, |pin| outdated_agents(&view, pin)),
            hides_roles: !view.visibility().lists_all(),
        };
        let state = GetState {
            get_agents: read(Type::GetAgents).get_agents,
            get_frameworks: read(Type::GetFrameworks).get_frameworks,
            ..GetState::default()
        };
        Model::read(now(), &state, ViewTasks(view), &responses)
    }
}

/// Returns the ids of the agents whose certificates were signed by an earlier cluster key.
fn outdated_agents(view: &View, pin: Pin) -> Vec<String> {
    let is_outdated = |credential: &str| !Machine::is_issued_under(credential, pin);
    let agents = view
        .agents()
        .filter(|agent| agent.credential().is_some_and(is_outdated));
    agents.map(|agent| agent.id().value.clone()).collect()
}

pub(super) fn stall(stall: &proffer_master_core::Stall) -> Stall {
    Stall {
        kind: match stall.kind {
            proffer_master_core::StallKind::Idle => StallKind::Idle,
            proffer_master_core::StallKind::Starved => StallKind::Starved,
        },
        role: stall.role.clone(),
        framework_name: stall.framework_name.clone(),
        since: stall.since.as_millis_i64(),
    }
}

fn reached_share(reached: &proffer_master_core::ReachedShare) -> ReachedShare {
    ReachedShare {
        tenant: reached.tenant.clone(),
        limit: reached.limit.clone(),
        refusal: reached.refusal.clone(),
        since: reached.since.as_millis_i64(),
    }
}

/// Returns the time in milliseconds since the Unix epoch.
pub(in crate::transport) fn now() -> Millis {
    unix_time::now().as_millis().try_into().unwrap_or(Millis::MAX)
}

impl TaskSource for ViewTasks {
    fn active(&self) -> impl Iterator<Item = ActiveTaskCount<'_>> {
        let on_agents = self.0.agents().map(|agent| ActiveTaskCount::OnAgent {
            agent_id: &agent.id().value,
            tasks: agent.active_tasks(),
        });
        on_agents.chain(self.0.frameworks().flat_map(|framework| {
            framework
                .framework_roles()
                .map(move |role| ActiveTaskCount::OfFramework {
                    framework_id: &framework.id().value,
                    role: role.role(),
                    tasks: role.active_tasks(),
                    running: role.running_tasks(),
                })
        }))
    }

    fn all(&self) -> impl Iterator<Item = Cow<'_, Task>> {
        let active = self.0.frameworks().flat_map(|framework| framework.tasks());
        let completed = self.0.frameworks().flat_map(|framework| framework.ended_tasks());
        active.map(|task| task.message()).chain(completed).map(Cow::Owned)
    }
}
