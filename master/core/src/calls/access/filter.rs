//! Takes out of answers what the caller may not see. What is hidden is missing, or has no name where its amount counts.

use std::mem;

use proffer_proto::access::Right;
use proffer_proto::v1::master::response::{explain, get_agents, get_frameworks};
use proffer_proto::v1::master::{Event, Response, response};
use proffer_proto::v1::{FrameworkId, FrameworkInfo, Resource, Role, Task};

use super::grants::{Powers, covers};
use crate::ground::registry::Access;
use crate::market::wishes;

/// What `why` calls a role that the caller may not see.
const ANOTHER_ROLE: &str = "another role";
const ANOTHER_FRAMEWORK: &str = "another framework";

/// What a caller sees of the cluster.
pub struct Sight<'a> {
    powers: Powers<'a>,
    /// The description of a framework that is not removed.
    framework: &'a dyn Fn(&FrameworkId) -> Option<&'a FrameworkInfo>,
}

impl<'a> Sight<'a> {
    /// Of a caller with these powers.
    pub fn new(powers: Powers<'a>, framework: &'a dyn Fn(&FrameworkId) -> Option<&'a FrameworkInfo>) -> Self {
        Sight { powers, framework }
    }

    /// The roles that a shared scheduler serves; none for another framework.
    pub(crate) fn served_roles(access: &Access, info: &FrameworkInfo) -> Vec<String> {
        let served = super::asking::served_roles(access, info).into_iter();
        let is_shared = proffer_proto::permissions::is_shared(info);
        served.filter(|_| is_shared).map(str::to_owned).collect()
    }

    /// Whether it sees a role, and what others run there.
    pub fn sees_role(&self, role: &str) -> bool {
        self.powers.may(Right::List, role)
    }

    /// Whether it sees a framework: its own, or one with a role that it sees.
    pub fn sees_framework(&self, info: &FrameworkInfo) -> bool {
        self.powers.owns(info.principal()) || wishes::roles_of(info).iter().any(|role| self.sees_role(role))
    }

    /// Whether it sees a task or an executor that has these resources.
    pub fn sees_work(&self, framework: &FrameworkId, resources: &[Resource]) -> bool {
        let role = resources.iter().find_map(allocated_to);
        role.is_some_and(|role| self.sees_role(role)) || self.owns(framework)
    }

    fn sees_id(&self, framework: &FrameworkId) -> bool {
        match (self.framework)(framework) {
            Some(info) => self.sees_framework(info),
            None => self.powers.may_all(Right::List),
        }
    }

    fn owns(&self, framework: &FrameworkId) -> bool {
        let info = (self.framework)(framework);
        info.is_some_and(|info| self.powers.owns(info.principal()))
    }

    /// Takes out of an answer what is hidden.
    pub fn response(&self, response: &mut Response) {
        if !self.powers.is_limited() {
            return;
        }
        if let Some(state) = &mut response.get_state {
            self.state(state);
        }
        if let Some(agents) = &mut response.get_agents {
            self.agents(agents);
        }
        if let Some(frameworks) = &mut response.get_frameworks {
            self.frameworks(frameworks);
        }
        if let Some(executors) = &mut response.get_executors {
            self.executors(executors);
        }
        if let Some(tasks) = &mut response.get_tasks {
            self.tasks(tasks);
        }
        if let Some(operations) = &mut response.get_operations {
            let role = |resources: &[Resource]| resources.iter().find_map(reserved_for).map(str::to_owned);
            operations.operations.retain(|operation| match &operation.framework_id {
                Some(framework) => self.sees_id(framework),
                None => role(&operation.latest_status.converted_resources)
                    .map_or_else(|| self.powers.may_all(Right::List), |role| self.sees_role(&role)),
            });
        }
        if let Some(roles) = &mut response.get_roles {
            roles.roles.retain_mut(|role| self.role(role));
        }
        if let Some(weights) = &mut response.get_weights {
            weights.weight_infos.retain(|weight| self.sees_role(weight.role()));
        }
        if let Some(quota) = &mut response.get_quota {
            self.quota(quota);
        }
        if let Some(maintenance) = &mut response.get_maintenance_status {
            for machine in &mut maintenance.status.draining_machines {
                machine.statuses.retain(|status| self.sees_id(&status.framework_id));
            }
        }
        if let Some(loans) = &mut response.get_loans {
            self.loans(loans);
        }
        if let Some(explain) = &mut response.explain {
            self.explain(explain);
        }
        if let Some(subjects) = &mut response.get_subjects {
            subjects.subjects.retain(|published| {
                let sees = |role: &str| self.sees_role(role);
                published.subject.role.as_deref().is_some_and(sees) || self.owns(&published.framework_id)
            });
        }
        if let Some(events) = &mut response.get_events {
            events.events.retain(|event| match &event.framework_id {
                Some(framework) => self.sees_id(framework),
                None => self.powers.may_all(Right::List) || is_of_machines(&event.kind),
            });
        }
    }

    /// Takes out of an event what is hidden; false where nothing is left.
    pub fn event(&self, event: &mut Event) -> bool {
        if !self.powers.is_limited() {
            return true;
        }
        if let Some(subscribed) = &mut event.subscribed
            && let Some(state) = &mut subscribed.get_state
        {
            self.state(state);
        }
        if let Some(added) = &event.task_added {
            return self.sees_work(&added.task.framework_id, &added.task.resources);
        }
        if let Some(updated) = &event.task_updated {
            // The role of a single task is not known here.
            let info = (self.framework)(&updated.framework_id);
            let all = |info: &FrameworkInfo| wishes::roles_of(info).iter().all(|role| self.sees_role(role));
            return self.owns(&updated.framework_id) || info.is_some_and(all);
        }
        if let Some(added) = &mut event.agent_added {
            self.agent(&mut added.agent);
        }
        if let Some(added) = &mut event.framework_added {
            return self.framework(&mut added.framework);
        }
        if let Some(updated) = &mut event.framework_updated {
            return self.framework(&mut updated.framework);
        }
        if let Some(removed) = &mut event.framework_removed {
            let is_seen = self.sees_framework(&removed.framework_info);
            self.info(&mut removed.framework_info);
            return is_seen;
        }
        true
    }

    fn state(&self, state: &mut response::GetState) {
        if let Some(agents) = &mut state.get_agents {
            self.agents(agents);
        }
        if let Some(frameworks) = &mut state.get_frameworks {
            self.frameworks(frameworks);
        }
        if let Some(executors) = &mut state.get_executors {
            self.executors(executors);
        }
        if let Some(tasks) = &mut state.get_tasks {
            self.tasks(tasks);
        }
    }

    fn agents(&self, agents: &mut response::GetAgents) {
        let listed = agents.agents.iter_mut().chain(&mut agents.unreachable_agents);
        listed.for_each(|agent| self.agent(agent));
        for info in &mut agents.recovered_agents {
            self.unname(&mut info.resources);
        }
    }

    fn agent(&self, agent: &mut get_agents::Agent) {
        self.unname(&mut agent.agent_info.resources);
        self.unname(&mut agent.total_resources);
        self.unname(&mut agent.allocated_resources);
        self.unname(&mut agent.offered_resources);
    }

    #[allow(deprecated)]
    fn frameworks(&self, frameworks: &mut response::GetFrameworks) {
        frameworks.frameworks.retain_mut(|framework| self.framework(framework));
        let completed = &mut frameworks.completed_frameworks;
        completed.retain_mut(|framework| self.framework(framework));
        frameworks.recovered_frameworks.retain(|info| self.sees_framework(info));
    }

    fn framework(&self, framework: &mut get_frameworks::Framework) -> bool {
        if let Powers::Of(principal) = self.powers {
            let own = || {
                principal
                    .grants
                    .roles(Right::List)
                    .chain(principal.grants.roles(Right::Run))
            };
            let narrower = |served: &String| -> Vec<String> {
                match own().any(|own| covers(own, served)) {
                    true => vec![served.clone()],
                    false => own().filter(|own| covers(served, own)).map(str::to_owned).collect(),
                }
            };
            framework.served_roles = framework.served_roles.iter().flat_map(narrower).collect();
            framework.served_roles.sort();
            framework.served_roles.dedup();
        } else {
            framework.served_roles.clear();
        }
        if !self.sees_framework(&framework.framework_info) && framework.served_roles.is_empty() {
            return false;
        }
        if self.powers.owns(framework.framework_info.principal()) {
            return true;
        }
        self.info(&mut framework.framework_info);
        let sees = |role: Option<&str>| role.is_none_or(|role| self.sees_role(role));
        let offers = &mut framework.offers;
        offers.retain(|offer| sees(offer.allocation_info.as_ref().and_then(|own| own.role.as_deref())));
        framework.allocated_resources.retain(|own| sees(allocated_to(own)));
        framework.offered_resources.retain(|own| sees(allocated_to(own)));
        if let Some(constraints) = &mut framework.offer_constraints {
            constraints.role_constraints.retain(|role, _| self.sees_role(role));
        }
        true
    }

    /// Leaves out the other roles of a framework of which one is seen.
    fn info(&self, info: &mut FrameworkInfo) {
        if !self.powers.owns(info.principal()) {
            info.roles.retain(|role| self.sees_role(role));
            info.offer_filters.retain(|role, _| self.sees_role(role));
        }
    }

    #[allow(deprecated)]
    fn executors(&self, executors: &mut response::GetExecutors) {
        let own = |info: &proffer_proto::v1::ExecutorInfo| info.framework_id.clone().unwrap_or_default();
        for list in [&mut executors.executors, &mut executors.orphan_executors] {
            list.retain(|executor| {
                let info = &executor.executor_info;
                match info.resources.is_empty() {
                    true => self.sees_id(&own(info)),
                    false => self.sees_work(&own(info), &info.resources),
                }
            });
            for executor in list {
                if !self.owns(&own(&executor.executor_info))
                    && let Some(command) = &mut executor.executor_info.command
                {
                    command.environment = None;
                }
            }
        }
    }

    #[allow(deprecated)]
    fn tasks(&self, tasks: &mut response::GetTasks) {
        let lists = [
            &mut tasks.pending_tasks,
            &mut tasks.tasks,
            &mut tasks.completed_tasks,
            &mut tasks.orphan_tasks,
            &mut tasks.unreachable_tasks,
        ];
        for list in lists {
            list.retain(|task: &Task| self.sees_work(&task.framework_id, &task.resources));
        }
    }

    /// Of a role in which it only runs frameworks, a caller sees its own.
    fn role(&self, role: &mut Role) -> bool {
        if self.sees_role(&role.name) {
            return true;
        }
        role.frameworks.retain(|framework| self.owns(framework));
        self.powers.may(Right::Run, &role.name)
    }

    #[allow(deprecated)]
    fn quota(&self, quota: &mut response::GetQuota) {
        quota.status.infos.retain(|info| self.sees_role(info.role()));
        quota.status.configs.retain(|config| self.sees_role(&config.role));
        quota.status.usage.retain(|usage| self.sees_role(&usage.role));
    }

    fn loans(&self, loans: &mut response::GetLoans) {
        for agent in &mut loans.agents {
            self.unname(&mut agent.backing);
            agent.loans.retain(|loan| self.sees_role(&loan.role));
            if let Some(recall) = &mut agent.recall {
                recall.wanted.retain(|wanted| self.sees_role(&wanted.role));
            }
        }
    }

    fn explain(&self, explain: &mut response::Explain) {
        let is_seen = |claim: &explain::Claim| self.sees_role(&claim.role) || self.owns(&claim.framework_id);
        explain.claims.retain(is_seen);
        for claim in &mut explain.claims {
            for reason in &mut claim.reasons {
                self.unname(&mut reason.largest);
                let is_own = reason.role.as_deref() == Some(&*claim.role);
                if reason
                    .role
                    .as_ref()
                    .is_some_and(|role| !is_own && !self.sees_role(role))
                {
                    reason.role = Some(ANOTHER_ROLE.to_owned());
                }
                for holder in &mut reason.holders {
                    if !self.sees_role(&holder.role) && !self.owns(&holder.framework_id) {
                        holder.role = ANOTHER_ROLE.to_owned();
                        holder.framework_name = ANOTHER_FRAMEWORK.to_owned();
                        holder.framework_id = FrameworkId::default();
                        self.unname(&mut holder.resources);
                    }
                }
            }
        }
    }

    /// Takes the names of roles off resources whose amounts count.
    #[allow(deprecated)]
    fn unname(&self, resources: &mut [Resource]) {
        for resource in resources {
            if allocated_to(resource).is_some_and(|role| !self.knows(role)) {
                resource.allocation_info = None;
            }
            if reserved_for(resource).is_some_and(|role| !self.knows(role)) {
                mem::take(&mut resource.reservations);
                resource.reservation = None;
                resource.role = None;
                if let Some(disk) = &mut resource.disk {
                    disk.persistence = None;
                    disk.volume = None;
                }
            }
        }
    }

    /// Whether the caller may hear the name of a role.
    fn knows(&self, role: &str) -> bool {
        self.sees_role(role) || self.powers.may(Right::Run, role)
    }
}

fn allocated_to(resource: &Resource) -> Option<&str> {
    resource.allocation_info.as_ref()?.role.as_deref()
}

#[allow(deprecated)]
fn reserved_for(resource: &Resource) -> Option<&str> {
    let layer = resource.reservations.last().and_then(|layer| layer.role.as_deref());
    layer.or_else(|| {
        resource
            .role
            .as_deref()
            .filter(|role| *role != proffer_proto::roles::ANY)
    })
}

/// Whether an event without a framework tells of machines alone. Others may name roles.
fn is_of_machines(kind: &str) -> bool {
    ["agent-", "machine-", "maintenance-"]
        .iter()
        .any(|of| kind.starts_with(of))
}
