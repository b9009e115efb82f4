//! The requirements of a `proffer run` task on its agent: its demand, its placement, and the reason why it waits.

use std::time::Duration;

use proffer_proto::v1::master::response::get_agents::Agent;
use proffer_proto::v1::{Attribute, Offer};
use proffer_sdk::agent_avoidance::is_maintenance_due;
use proffer_sdk::offers::{Matcher, Placement, TaskShape};
use proffer_sdk::unschedulable::Obstacle;
use proffer_sdk::wait_reason::{ClusterSnapshot, WaitingTasks};
use proffer_sdk::{Demand, RequestOptions};
use proffer_task_spec::agent_metadata::AgentMetadata;
use proffer_task_spec::constraints::{Constraint, first_violated};
use proffer_task_spec::container_options::ContainerOptions;
use proffer_task_spec::offer_constraints::role_constraints_with;
use proffer_units::unix_time;

use super::network::has_network;

/// The id of the task's request.
const REQUEST: &str = "command";

#[derive(Debug, Clone)]
pub(super) struct Requirements {
    pub(super) role: String,
    pub(super) shape: TaskShape,
    pub(super) constraints: Vec<Constraint>,
    pub(super) container: ContainerOptions,
    /// The network that the agent must have.
    pub(super) network: Option<String>,
    pub(super) time_limit: Option<Duration>,
}

impl Requirements {
    pub(super) fn demand(&self) -> Demand {
        let mut demand = Demand::new();
        demand.add_with(&self.role, &self.shape, 1, self.options());
        demand
    }

    /// A task with a time limit may also use resources that are held for a later start.
    fn options(&self) -> RequestOptions {
        let mut options = RequestOptions::default();
        options.id = self.time_limit.map(|_| REQUEST.to_owned());
        options.time_limit = self.time_limit;
        options.constraints = role_constraints_with(&self.constraints, [&self.container]);
        options
    }

    pub(super) fn place(&self, offers: &[Offer]) -> Option<Placement> {
        let obstacle = self.obstacle();
        let is_eligible = |offer: &&Offer| obstacle(&AgentMetadata::from_offer(offer), &offer.attributes).is_none();
        // If possible, avoid maintenance, and leave the CPUs and memory next to free GPUs to the tasks that need those.
        let drawbacks = |offer: &Offer| {
            let has_gpus = offer.resources.iter().any(|resource| resource.name == "gpus");
            2 * u8::from(self.meets_maintenance(offer)) + u8::from(has_gpus)
        };
        (0..4).find_map(|allowed| {
            let offers = offers
                .iter()
                .filter(is_eligible)
                .filter(|offer| drawbacks(offer) <= allowed);
            Matcher::new(offers).place_for(REQUEST, &self.shape)
        })
    }

    /// Returns true if the agent's maintenance window has begun, or begins within the time limit.
    pub(super) fn meets_maintenance(&self, offer: &Offer) -> bool {
        let now = u64::try_from(unix_time::milliseconds(unix_time::now())).unwrap_or_default();
        let is_due = |window| is_maintenance_due(window, now, self.time_limit.unwrap_or_default());
        offer.unavailability.as_ref().is_some_and(is_due)
    }

    /// Returns a line that begins with "waiting for".
    pub(super) fn explain(&self, cluster: &ClusterSnapshot) -> String {
        let obstacle = self.obstacle();
        let rule = |agent: &Agent| {
            let info = &agent.agent_info;
            obstacle(&AgentMetadata::from_agent_info(info), &info.attributes)
        };
        let task = WaitingTasks::new(&self.role, &self.shape).request(1, &self.options());
        cluster.explain(&task.noun("command").rule(rule)).to_message()
    }

    fn obstacle(&self) -> impl Fn(&AgentMetadata, &[Attribute]) -> Option<Obstacle> {
        let violated = first_violated(&self.constraints);
        move |agent, attributes| {
            let missing = self.network.as_ref().filter(|name| !has_network(attributes, name));
            let missing = missing.cloned().map(Obstacle::MissingNetwork);
            violated(agent)
                .map(Obstacle::unmet)
                .or(missing)
                .or_else(|| self.container.obstacle(Some(&self.role), attributes))
        }
    }
}

#[cfg(test)]
mod tests {
    use proffer_proto::v1::Unavailability;
    use proffer_sdk::testing::offer;

    use super::*;

    #[test]
    fn an_agent_in_maintenance_is_the_last_resort() {
        let requirements = Requirements {
            role: "*".to_owned(),
            shape: TaskShape {
                scalars: [("cpus".to_owned(), 1.0)].into(),
                ..TaskShape::default()
            },
            constraints: Vec::new(),
            container: ContainerOptions::default(),
            network: None,
            time_limit: None,
        };
        let mut offers = ["a1", "a2"].map(|agent| offer(agent, agent, 4.0, 1024.0, 31000..=31000));
        offers[0].unavailability = Some(Unavailability::default());
        let agent = |offers| requirements.place(offers).expect("it fits").agent_id.value;
        assert_eq!([agent(&offers), agent(&offers[..1])], ["a2", "a1"]);
    }
}
