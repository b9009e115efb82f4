//! A fake master's record of tasks and offers, from which it derives the events of faults.
//!
//! The scenario `local_cluster::fake_master` compares these events with those of real masters.

use std::collections::{BTreeMap, BTreeSet};
use std::time::UNIX_EPOCH;

use proffer_proto::v1::framework_info::capability;
use proffer_proto::v1::scheduler::{Call, Event, call};
use proffer_proto::v1::task_status::{Reason, Source};
use proffer_proto::v1::{AgentId, OfferId, TaskId, TaskState, TaskStatus, TimeInfo};

#[derive(Debug, Default)]
pub(super) struct FakeTasks {
    /// The latest status of each task, apart from the unreachability of its agent.
    tasks: BTreeMap<TaskId, TaskStatus>,
    unacknowledged: Vec<TaskStatus>,
    offers: BTreeMap<OfferId, AgentId>,
    agents: BTreeSet<AgentId>,
    unreachable_since: BTreeMap<AgentId, TimeInfo>,
    capabilities: Vec<capability::Type>,
}

impl FakeTasks {
    pub(super) fn record_event(&mut self, event: &Event) {
        for offer in event.offers.iter().flat_map(|offers| &offers.offers) {
            self.offers.insert(offer.id.clone(), offer.agent_id.clone());
            self.agents.insert(offer.agent_id.clone());
        }
        if let Some(rescind) = &event.rescind {
            self.offers.remove(&rescind.offer_id);
        }
        if let Some(update) = &event.update {
            self.record_status(&update.status);
        }
    }

    pub(super) fn record_call(&mut self, call: &Call) {
        if let Some(subscribe) = &call.subscribe {
            self.capabilities = subscribe
                .framework_info
                .capabilities
                .iter()
                .map(|capability| capability.r#type())
                .collect();
            self.offers.clear();
        }
        if let Some(accept) = &call.accept {
            self.record_accept(accept);
        }
        if let Some(decline) = &call.decline {
            self.offers.retain(|id, _| !decline.offer_ids.contains(id));
        }
        if let Some(acknowledge) = &call.acknowledge {
            self.unacknowledged.retain(|status| status.uuid() != acknowledge.uuid);
        }
    }

    pub(super) fn unacknowledged(&self) -> Vec<TaskStatus> {
        self.unacknowledged.clone()
    }

    /// Removes and returns the outstanding offers of an agent.
    pub(super) fn take_offers(&mut self, agent: &AgentId) -> Vec<OfferId> {
        self.offers
            .extract_if(.., |_, offered| offered == agent)
            .map(|(id, _)| id)
            .collect()
    }

    pub(super) fn lose_agent(&mut self, agent: &AgentId) -> Vec<TaskStatus> {
        let nanoseconds = UNIX_EPOCH.elapsed().unwrap_or_default().as_nanos() as i64;
        self.unreachable_since.insert(agent.clone(), TimeInfo { nanoseconds });
        self.active_on(agent)
            .map(|task| self.master_status(task, Reason::AgentRemoved))
            .collect()
    }

    pub(super) fn return_agent(&mut self, agent: &AgentId) -> Vec<TaskStatus> {
        if self.unreachable_since.remove(agent).is_none() {
            return Vec::new();
        }
        self.active_on(agent)
            .map(|task| self.master_status(task, Reason::AgentReregistered))
            .collect()
    }

    pub(super) fn drain(&mut self, agent: &AgentId) -> Vec<TaskStatus> {
        let mut updates = Vec::new();
        for task in self.active_on(agent) {
            let drained = |state| TaskStatus {
                reason: Some(Reason::AgentDraining.into()),
                source: Some(Source::Executor.into()),
                ..super::status(&task.task_id, &agent.value, state)
            };
            if self.capabilities.contains(&capability::Type::TaskKillingState) {
                updates.push(drained(TaskState::TaskKilling));
            }
            updates.push(drained(TaskState::TaskKilled));
        }
        for status in &updates {
            self.record_status(status);
        }
        updates
    }

    pub(super) fn reconcile(&self, call: &call::Reconcile) -> Vec<TaskStatus> {
        if call.tasks.is_empty() {
            let all = self
                .tasks
                .values()
                .map(|task| self.master_status(task, Reason::Reconciliation));
            return all.filter(|status| !status.state().is_terminal()).collect();
        }
        call.tasks.iter().map(|task| self.reconcile_task(task)).collect()
    }

    fn reconcile_task(&self, task: &call::reconcile::Task) -> TaskStatus {
        if let Some(known) = self.tasks.get(&task.task_id) {
            // No reconciliation overtakes an unacknowledged terminal update.
            if known.state().is_terminal() && self.unacknowledged.contains(known) {
                return known.clone();
            }
            return self.master_status(known, Reason::Reconciliation);
        }
        let state = match &task.agent_id {
            Some(agent) if self.unreachable_since.contains_key(agent) => TaskState::TaskUnreachable,
            Some(agent) if self.agents.contains(agent) => TaskState::TaskGone,
            _ => TaskState::TaskUnknown,
        };
        let unknown = TaskStatus {
            task_id: task.task_id.clone(),
            agent_id: task.agent_id.clone(),
            state: self.or_lost(state).into(),
            ..TaskStatus::default()
        };
        self.master_status(&unknown, Reason::Reconciliation)
    }

    /// Builds the master's own report of a task, which needs no acknowledgement.
    fn master_status(&self, latest: &TaskStatus, reason: Reason) -> TaskStatus {
        let mut status = TaskStatus {
            reason: Some(reason.into()),
            source: Some(Source::Master.into()),
            uuid: None,
            ..latest.clone()
        };
        let since = latest
            .agent_id
            .as_ref()
            .and_then(|agent| self.unreachable_since.get(agent));
        if since.is_some() && !latest.state().is_terminal() {
            status.set_state(self.or_lost(TaskState::TaskUnreachable));
            status.unreachable_time = since.copied();
        }
        status
    }

    /// Replaces a state that only a partition-aware framework knows.
    fn or_lost(&self, state: TaskState) -> TaskState {
        if self.capabilities.contains(&capability::Type::PartitionAware) {
            state
        } else {
            TaskState::TaskLost
        }
    }

    fn active_on(&self, agent: &AgentId) -> impl Iterator<Item = &TaskStatus> {
        self.tasks
            .values()
            .filter(move |task| task.agent_id.as_ref() == Some(agent) && !task.state().is_terminal())
    }

    fn record_accept(&mut self, accept: &call::Accept) {
        self.offers.retain(|id, _| !accept.offer_ids.contains(id));
        for operation in &accept.operations {
            let single = operation.launch.iter().flat_map(|launch| &launch.task_infos);
            let grouped = operation
                .launch_group
                .iter()
                .flat_map(|launch| &launch.task_group.tasks);
            for task in single.chain(grouped) {
                let staging = super::status(&task.task_id, &task.agent_id.value, TaskState::TaskStaging);
                self.tasks.insert(task.task_id.clone(), staging);
            }
        }
    }

    fn record_status(&mut self, status: &TaskStatus) {
        self.tasks.insert(status.task_id.clone(), status.clone());
        if status.uuid.is_some() {
            self.unacknowledged.push(status.clone());
        }
    }
}
