//! The reasons why jobs wait. A waiting gang gets no offers, so they are computed from snapshots of the cluster.

use std::time::Duration;

use proffer_errors::with_causes;
use proffer_sdk::offers::Placement;
use proffer_sdk::operator::OperatorClient;
use proffer_sdk::proto::resources::Resources;
use proffer_sdk::proto::roles;
use proffer_sdk::proto::v1::FrameworkId;
use proffer_sdk::proto::v1::master::response::get_agents::Agent;
use proffer_sdk::unschedulable::Obstacle;
use proffer_sdk::wait_reason::{ClusterSnapshot, WaitCause, WaitReason, WaitingTasks};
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
        let placed = self
            .jobs
            .iter_mut()
            .filter(|(name, job)| job.shortfall.is_some() && !waiting.contains(name));
        let placed = Vec::from_iter(placed.map(|(name, job)| {
            job.shortfall = None;
            name.clone()
        }));
        placed.iter().for_each(|name| self.publish(name));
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
        self.releases
            .update(now, cluster.as_ref().ok().map(|cluster| &cluster.agents[..]));
        for name in &Vec::from_iter(self.jobs.keys().cloned()) {
            let Some(request) = self.worker_request(&self.jobs[name], now) else {
                continue;
            };
            let reason = self.roles.missing_permission(&request.role);
            let mut reason = reason.unwrap_or_else(|| match cluster {
                Ok(cluster) => cluster
                    .explain(&waiting_workers(&request, self.searches.get(&request.id)))
                    .describe(),
                Err(error) => format!("failed to ask the masters for the reason: {}", with_causes(error)),
            });
            let Some(job) = self.jobs.get_mut(name) else { continue };
            if job.attempt().is_some() {
                let mut workers = WorkerRequest::smallest(&job.stored(), &self.config.role);
                workers.constraints.clone_from(&request.constraints);
                workers.incompatible.clone_from(&request.incompatible);
                job.set_has_room(match cluster {
                    Ok(cluster) => explain_in_place(cluster, &workers, job.placements()).cause == WaitCause::Offer,
                    // A scheduler that may not list agents can only try.
                    Err(error) => error.is_rejection(),
                });
            }
            if let Some(host) = job.required_host(now) {
                reason = format!("the job stays on {host}, which has its state; {reason}");
            }
            if job.awaits_room() {
                reason.push_str("; the old workers keep running until there is room, or the job needs less");
            }
            let (count, plural) = (request.least, if request.least == 1 { "" } else { "s" });
            job.shortfall = Some(format!("{count} worker{plural}: {reason}"));
            self.publish(name);
        }
    }
}

/// Explains whether workers would fit once the `freed` placements are released.
pub(super) fn explain_in_place(cluster: &ClusterSnapshot, workers: &WorkerRequest, freed: &[Placement]) -> WaitReason {
    let mut cluster = cluster.clone();
    // These describe a request beside the running workers.
    cluster.claims.clear();
    for placement in freed {
        // The placements of a previous scheduler lack their reservations, so they could not be subtracted.
        let mut agents = cluster.agents.iter_mut();
        if let Some(agent) = agents.find(|agent| agent.agent_info.id.as_ref() == Some(&placement.agent_id)) {
            let lists = [&agent.total_resources, &placement.resources]
                .into_iter()
                .flat_map(|list| Resources::from_wire(list));
            agent.total_resources = lists.map(Resources::unallocate).sum::<Resources>().to_wire();
        }
        for resource in &placement.resources {
            let role = resource
                .allocation_info
                .as_ref()
                .map_or(&*workers.role, |info| info.role());
            let usages = cluster
                .quota
                .usage
                .iter_mut()
                .filter(|usage| roles::is_within(role, &usage.role));
            for used in usages.filter_map(|usage| usage.allocated.get_mut(&resource.name)) {
                used.value -= resource.scalar.map_or(0.0, |scalar| scalar.value);
            }
        }
    }
    // The freed ports were not added.
    let mut workers = workers.clone();
    workers.shape.ports.clear();
    cluster.explain(&waiting_workers(&workers, None))
}

pub(super) fn waiting_workers<'a>(request: &'a WorkerRequest, search: Option<&'a Search>) -> WaitingTasks<'a> {
    let violated = first_violated(&request.constraints);
    let rule = move |agent: &Agent| {
        let agent = AgentMetadata::from_agent_info(&agent.agent_info);
        match violated(&agent) {
            Some(constraint) => Some(Obstacle::Rule {
                singular: format!("does not satisfy {constraint}"),
                plural: format!("do not satisfy {constraint}"),
            }),
            None if request.incompatible.contains(&agent.agent_id) => Some(Obstacle::Unavailable(
                "on another release than the job's other workers or its snapshot",
            )),
            None if request.avoided.contains(&agent.agent_id) => {
                Some(Obstacle::Unavailable("avoided after failures or for maintenance"))
            }
            None => search?.skip_reason(&agent.agent_id).map(Obstacle::Unavailable),
        }
    };
    WaitingTasks::new(&request.role, &request.shape)
        .request(request.least as u32, &Search::default().options(request))
        .noun("worker")
        .rule(rule)
        // A caller who may list the job may not see the quota of its role's ancestors.
        .hide_quota(|role| role != request.role)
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
