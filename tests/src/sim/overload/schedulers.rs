//! The schedulers of the overload. They fill every offer with tasks, and acknowledge every update.

use std::collections::BTreeSet;

use proffer_master_core::{Caller, Dialect, Input, RequestId, StreamId};
use proffer_proto::v1::scheduler::{Call, Event, call};
use proffer_proto::v1::{FrameworkId, Offer, TaskId, TaskInfo, TaskState, TaskStatus};

use super::World;
use crate::sim::framework::launch;
use crate::sim::wire;

#[derive(Debug, Default)]
pub(super) struct Scheduler {
    id: Option<FrameworkId>,
    launched: u64,
    /// The tasks that have not finished.
    open: BTreeSet<TaskId>,
}

impl Scheduler {
    fn fill(&mut self, offer: Offer) -> Call {
        let new_task = |_| {
            self.launched += 1;
            let task_id = TaskId::from(format!("t{}", self.launched));
            self.open.insert(task_id.clone());
            TaskInfo {
                name: "task".to_owned(),
                task_id,
                agent_id: offer.agent_id.clone(),
                resources: vec![wire::scalar("cpus", 1.0)],
                command: Some(wire::shell("true")),
                ..TaskInfo::default()
            }
        };
        let tasks = (0..wire::amount(&offer.resources, "cpus") as usize).map(new_task);
        let accept = call::Accept {
            operations: vec![launch(tasks.collect())],
            offer_ids: vec![offer.id],
            ..call::Accept::default()
        };
        Call {
            r#type: Some(call::Type::Accept.into()),
            accept: Some(accept),
            ..Call::default()
        }
    }
}

impl World {
    /// Opens the framework's only stream, which has the framework's number.
    pub(super) fn subscribe(&mut self, framework: usize) {
        let subscribe = call::Subscribe {
            // An even index selects a framework without revocable resources.
            framework_info: wire::framework_info(2 * framework, 0.0),
            ..call::Subscribe::default()
        };
        let call = Call {
            r#type: Some(call::Type::Subscribe.into()),
            subscribe: Some(Box::new(subscribe)),
            ..Call::default()
        };
        let request = self.request();
        self.send_to_master(Input::Subscribe {
            request,
            stream: StreamId(framework as u64),
            dialect: Dialect::Proffer,
            caller: Caller::default(),
            call: Box::new(call),
        });
    }

    pub(super) fn step_scheduler(&mut self, framework: usize, event: Event) {
        if let Some(subscribed) = event.subscribed {
            self.schedulers[framework].id = Some(subscribed.framework_id);
        }
        for offer in event.offers.into_iter().flat_map(|offers| offers.offers) {
            let call = self.schedulers[framework].fill(offer);
            self.call(framework, call);
        }
        if let Some(update) = event.update {
            self.update(framework, update.status);
        }
    }

    fn update(&mut self, framework: usize, status: TaskStatus) {
        let open = &mut self.schedulers[framework].open;
        match status.state() {
            TaskState::TaskRunning => {}
            TaskState::TaskFinished if open.remove(&status.task_id) => self.report.record_finished(self.now),
            TaskState::TaskFinished => {}
            _ => self.report.dropped += 1,
        }
        if let (Some(uuid), Some(agent_id)) = (status.uuid, status.agent_id) {
            let acknowledge = call::Acknowledge {
                agent_id,
                task_id: status.task_id,
                uuid,
            };
            let call = Call {
                r#type: Some(call::Type::Acknowledge.into()),
                acknowledge: Some(acknowledge),
                ..Call::default()
            };
            self.call(framework, call);
        }
    }

    fn call(&mut self, framework: usize, call: Call) {
        let (request, framework_id) = (self.request(), self.schedulers[framework].id.clone());
        self.send_to_master(Input::SchedulerCall {
            request,
            stream: Some(StreamId(framework as u64)),
            call: Box::new(Call { framework_id, ..call }),
        });
    }

    fn request(&mut self) -> RequestId {
        self.requests += 1;
        RequestId(self.requests)
    }
}
