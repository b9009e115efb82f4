//! The reasons why jobs wait. A waiting gang gets no offers, so they are computed from snapshots of the cluster.

use std::time::Duration;

use proffer_errors::with_causes;
use proffer_sdk::offers::{Matcher, Placement, TaskShape};
use proffer_sdk::operator::OperatorClient;
use proffer_sdk::proto::resources::Resources;
use proffer_sdk::proto::v1::FrameworkId;
use proffer_sdk::proto::v1::master::response::get_agents::Agent;
use proffer_sdk::unschedulable::Obstacle;
use proffer_sdk::wait_reason::{ClusterSnapshot, WaitingTasks, free_offer};
use proffer_sdk::{CallError, Context, Masters, Sender};
use proffer_task_spec::agent_metadata::AgentMetadata;
use proffer_task_spec::constraints::first_violated;

use super::event_loop::{Message, Streaming};
use super::monitors::Monitor;
use super::placement::{Search, WorkerRequest};

/// Most jobs are placed sooner than this, and need no reason.
const FIRST_POLL_DELAY: Duration = Duration::from_millis(500);
const POLL_INTERVAL: Duration = Duration::from_secs(2);

impl Streaming {
    /// Polls the cluster while jobs wait, and clears the reasons of the other jobs.
    pub(super) fn track_waiting(&mut self, context: &mut Context<Message>, waiting: &[String]) {
        let over = self.shortfalls.extract_if(|name, _| !waiting.contains(name));
        for (name, _) in over.collect::<Vec<_>>() {
            self.publish(&name);
        }
        if waiting.is_empty() {
            self.cluster_poll = None;
        } else if self.cluster_poll.is_none() {
            let (masters, framework_id) = (self.config.masters.clone(), context.framework_id().cloned());
            self.cluster_poll = Some(Monitor::from_iter([poll(masters, framework_id, context.sender())]));
        }
    }

    /// Publishes the reason of each waiting job.
    pub(super) fn explain_waiting(&mut self, cluster: &Result<ClusterSnapshot, CallError>) {
        let now = self.now();
        for name in &Vec::from_iter(self.jobs.keys().cloned()) {
            let Some(request) = self.worker_request(&self.jobs[name], now) else {
                continue;
            };
            let reason = self.roles.missing_permission(&request.role);
            let mut reason = reason.unwrap_or_else(|| match cluster {
                Ok(cluster) => explain(cluster, &request, self.searches.get(&request.id)),
                Err(error) => format!("failed to ask the masters for the reason: {}", with_causes(error)),
            });
            if let (Ok(cluster), Some(job)) = (cluster, self.jobs.get_mut(name))
                && job.check_room(|freed, count| fits_in_place(cluster, &request, freed, count))
            {
                reason.push_str("; the old workers keep running until there is room, or the job needs less");
            }
            let (count, plural) = (request.least, if request.least == 1 { "" } else { "s" });
            self.shortfalls
                .insert(name.clone(), format!("{count} worker{plural}: {reason}"));
            self.publish(name);
        }
    }
}

/// Returns true if `count` workers fit into the free resources and those of the `freed` placements.
fn fits_in_place(cluster: &ClusterSnapshot, request: &WorkerRequest, freed: &[Placement], count: usize) -> bool {
    let violated = first_violated(&request.constraints);
    let mut offers = Vec::from_iter(
        cluster
            .agents
            .iter()
            .filter_map(|agent| free_offer(agent, &request.role)),
    );
    offers.retain(|offer| violated(&AgentMetadata::from_offer(offer)).is_none());
    for offer in &mut offers {
        let own = freed.iter().filter(|placement| placement.agent_id == offer.agent_id);
        let lists = own.map(|placement| &placement.resources).chain([&offer.resources]);
        let sum: Resources = lists
            .flat_map(|list| Resources::from_wire(list))
            .map(Resources::unallocate)
            .sum();
        offer.resources = sum.to_wire();
    }

    let mut matcher = Matcher::new(&offers);
    let shape = TaskShape {
        role: None,
        ..request.shape.clone()
    };
    (0..count).all(|_| matcher.place(&shape).is_some())
}

fn explain(cluster: &ClusterSnapshot, request: &WorkerRequest, search: Option<&Search>) -> String {
    let violated = first_violated(&request.constraints);
    let rule = |agent: &Agent| {
        let agent = AgentMetadata::from_agent_info(&agent.agent_info);
        match violated(&agent) {
            Some(constraint) => Some(Obstacle::Rule {
                singular: format!("does not satisfy {constraint}"),
                plural: format!("do not satisfy {constraint}"),
            }),
            None if request.avoided.contains(&agent.agent_id) => {
                Some(Obstacle::Unavailable("avoided after failures or for maintenance"))
            }
            None => search?.skip_reason(&agent.agent_id).map(Obstacle::Unavailable),
        }
    };
    let workers = WaitingTasks::new(&request.role, &request.shape)
        .request(request.least as u32, &Search::default().options(request))
        .noun("worker")
        .rule(rule)
        // A caller who may list the job may not see the quota of its role's ancestors.
        .hide_quota(|role| role != request.role);
    cluster.explain(&workers).describe()
}

async fn poll(masters: Masters, framework_id: Option<FrameworkId>, sender: Sender<Message>) {
    let mut operator = OperatorClient::new(masters);
    tokio::time::sleep(FIRST_POLL_DELAY).await;
    loop {
        let cluster = ClusterSnapshot::fetch(&mut operator, framework_id.as_ref()).await;
        if sender.send_bounded(Message::Cluster(Box::new(cluster))).await.is_err() {
            return;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
