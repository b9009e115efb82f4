//! Applies a caller's [`Visibility`] (which roles and frameworks it may see) to API responses. Hidden objects are
//! omitted. Resources of hidden roles are included without the role's name.

use proffer_proto::access::Right;
use proffer_proto::internal::registry as wire;
use proffer_proto::permissions::is_shared;
use proffer_proto::resources::Resources;
use proffer_proto::v1::master::response::{self, explain, get_agents, get_frameworks, get_subjects};
use proffer_proto::v1::{self, FrameworkId, FrameworkInfo, Resource};
use proffer_proto::{redact, roles};

use super::visibility::{Detail, Visibility};
use crate::allocation::{Allocation, offer_preferences};
use crate::calls::authorization::served_roles;
use crate::state::registry::{Access, RegistrySnapshot};

/// The placeholders that replace hidden names in the response to EXPLAIN.
const ANOTHER_ROLE: &str = "another role";
const ANOTHER_FRAMEWORK: &str = "another framework";

/// A caller's visibility, together with the cluster state that is needed to look up a framework's owner and roles.
#[derive(Clone, Copy)]
pub(crate) struct VisibilityFilter<'a> {
    pub(crate) visibility: &'a Visibility,
    pub(crate) allocation: &'a Allocation,
    pub(crate) registry: &'a RegistrySnapshot,
    pub(crate) access: &'a Access,
}

impl<'a> VisibilityFilter<'a> {
    /// Returns the `FrameworkInfo` of an active or removed framework.
    fn info(&self, id: &FrameworkId) -> Option<&'a FrameworkInfo> {
        let active = self.allocation.framework_ids.get(id);
        active.map(|slot| &self.allocation.frameworks[*slot].info).or_else(|| {
            let mut removed = self.registry.completed().map(|completed| &completed.info);
            removed.find(|info| info.id.as_ref() == Some(id))
        })
    }

    fn owns(&self, id: &FrameworkId, role: &str) -> bool {
        let info = self.info(id);
        info.is_some_and(|info| self.visibility.owns(info.principal(), role))
    }

    /// For a *shared scheduler*, which runs the workloads of several teams, returns the roles in which it may run them.
    /// Empty for other frameworks.
    fn served_roles(&self, info: &FrameworkInfo) -> Vec<&'a str> {
        match is_shared(info) {
            true => served_roles(self.access, info),
            false => Vec::new(),
        }
    }

    /// Returns true if the caller may see the framework. It is visible to its owner, and to callers that may list one
    /// of its roles. Its roles include former roles that still have tasks, and the roles in which a shared scheduler
    /// runs workloads.
    pub(crate) fn is_visible(&self, info: &FrameworkInfo) -> bool {
        let visibility = self.visibility;
        let slot = info.id.as_ref().and_then(|id| self.allocation.framework_ids.get(id));
        let mut used_roles = slot
            .into_iter()
            .flat_map(|slot| self.allocation.frameworks[*slot].framework_roles.keys());
        let is_visible = |role: &String| visibility.may_list(role) || visibility.owns(info.principal(), role);
        visibility.lists_all()
            || visibility.owns_framework(info)
            || used_roles.any(is_visible)
            || offer_preferences::roles_of(info).iter().any(is_visible)
            || visibility.grants().overlaps(&self.served_roles(info))
    }

    pub(crate) fn is_id_visible(&self, id: &FrameworkId) -> bool {
        self.visibility.lists_all() || self.info(id).is_some_and(|info| self.is_visible(info))
    }

    /// Returns true if a framework's offers, tasks and executors in a role are visible.
    pub(crate) fn is_role_visible(&self, id: &FrameworkId, role: &str) -> bool {
        self.visibility.may_list(role) || self.owns(id, role)
    }

    /// Returns how much of a framework's tasks and executors in a role is visible.
    pub(crate) fn detail(&self, id: &FrameworkId, role: &str) -> Detail {
        match self.visibility.detail(role) {
            Detail::Full => Detail::Full,
            _ if self.owns(id, role) => Detail::Full,
            detail => detail,
        }
    }

    /// Returns true if the caller has a permission for a framework's services and jobs in a role.
    fn may_on_workload(&self, right: Right, id: &FrameworkId, role: &str) -> bool {
        let grants = self.visibility.grants();
        grants.may(right, role) || grants.may_on_workload(right, role) && self.is_id_visible(id)
    }

    pub(crate) fn filter_agent(&self, agent: &mut get_agents::Agent) {
        self.anonymize(&mut agent.agent_info.resources);
        self.anonymize(&mut agent.total_resources);
        self.anonymize(&mut agent.allocated_resources);
        self.anonymize(&mut agent.offered_resources);
        self.anonymize(&mut agent.resources_in_use);
    }

    /// Fills in the `served_roles` of a visible framework, and removes the roles that are hidden from the caller.
    pub(crate) fn filter_framework(&self, framework: &mut get_frameworks::Framework) {
        let visibility = self.visibility;
        framework.served_roles = visibility.within(&self.served_roles(&framework.framework_info));
        self.filter_framework_info(&mut framework.framework_info);
        if visibility.lists_all() {
            return;
        }
        let principal = framework.framework_info.principal();
        let is_visible = |role: &str| visibility.may_list(role) || visibility.owns(principal, role);
        let is_allocation_visible = |allocation: &Option<v1::resource::AllocationInfo>| {
            is_visible(allocation.as_ref().map_or(roles::ANY, |allocation| allocation.role()))
        };
        framework
            .offers
            .retain(|offer| is_allocation_visible(&offer.allocation_info));
        for resources in [&mut framework.allocated_resources, &mut framework.offered_resources] {
            resources.retain(|resource| is_allocation_visible(&resource.allocation_info));
        }
        if let Some(constraints) = &mut framework.offer_constraints {
            constraints.role_constraints.retain(|role, _| is_visible(role));
        }
    }

    #[allow(deprecated)]
    pub(crate) fn filter_framework_info(&self, info: &mut FrameworkInfo) {
        let visibility = self.visibility;
        if visibility.is_everything() || visibility.owns_framework(info) {
            return;
        }
        let may_read = |role: &String| visibility.detail(role) == Detail::Full;
        if !offer_preferences::roles_of(info).iter().all(may_read) {
            info.webui_url = info.webui_url.as_deref().map(redact::uri);
        }
        let principal = info.principal().to_owned();
        let is_visible = |role: &str| visibility.may_list(role) || visibility.owns(&principal, role);
        info.role.take_if(|role| !is_visible(role));
        info.roles.retain(|role| is_visible(role));
        info.offer_filters.retain(|role, _| is_visible(role));
    }

    /// Redacts a published workload. Returns false if it is hidden.
    pub(super) fn filter_workload(&self, published: &mut get_subjects::Published) -> bool {
        let (id, workload) = (&published.framework_id, &mut published.subject);
        let may = |right| self.may_on_workload(right, id, workload.role.as_deref().unwrap_or(roles::ANY));
        let (may_list, may_read) = (may(Right::List), may(Right::Read));
        if may_list && !may_read {
            workload.details = None;
            let part_texts = workload.parts.iter_mut().map(|part| &mut part.text);
            for text in part_texts.chain([&mut workload.text, &mut workload.reason]).flatten() {
                *text = redact::text(text);
            }
        }
        may_list
    }

    /// Returns how much of a history event is visible.
    pub(super) fn event(&self, event: &wire::Event) -> Detail {
        let Some(id) = &event.framework_id else {
            let is_machine_event = ["agent-", "machine-", "maintenance-"]
                .iter()
                .any(|prefix| event.kind.starts_with(prefix));
            return match is_machine_event || self.visibility.lists_all() {
                true => Detail::Full,
                false => Detail::Hidden,
            };
        };
        let may = |right| match (event.role.as_deref(), self.info(id)) {
            _ if self.visibility.grants().may_all(right) => true,
            (Some(role), _) => self.may_on_workload(right, id, role),
            // `framework_name` is missing only in events about the framework itself.
            (None, _) if event.framework_name.is_none() => self.is_id_visible(id),
            (None, Some(info)) if right == Right::List && !is_shared(info) => self.is_visible(info),
            // The event may concern any role of the framework.
            (None, Some(info)) => {
                let own_roles = offer_preferences::roles_of(info);
                let mut roles = own_roles
                    .iter()
                    .map(String::as_str)
                    .chain(self.served_roles(info))
                    .peekable();
                roles.peek().is_some() && roles.all(|role| self.may_on_workload(right, id, role))
            }
            (None, None) => false,
        };
        match (may(Right::List), may(Right::Read)) {
            (false, _) => Detail::Hidden,
            (true, false) => Detail::Redacted,
            (true, true) => Detail::Full,
        }
    }

    /// An operation belongs to the role that its resources are allocated to, or else reserved for.
    pub(super) fn is_operation_visible(&self, operation: &v1::Operation) -> bool {
        let info = &operation.info;
        let resources = || {
            let reserved = info.reserve.iter().flat_map(|reserve| &reserve.resources);
            reserved
                .chain(info.unreserve.iter().flat_map(|unreserve| &unreserve.resources))
                .chain(info.create.iter().flat_map(|create| &create.volumes))
                .chain(info.destroy.iter().flat_map(|destroy| &destroy.volumes))
                .chain(info.grow_volume.iter().map(|grow| &grow.volume))
                .chain(info.shrink_volume.iter().map(|shrink| &shrink.volume))
        };
        let role = resources().find_map(allocated_to);
        let role = role.or_else(|| resources().find_map(reserved_for));
        let role = role.unwrap_or(roles::ANY);
        self.visibility.may_list(role) || operation.framework_id.as_ref().is_some_and(|id| self.owns(id, role))
    }

    /// Filters a role, and returns false if it is hidden. With only `run` for the role, a caller sees just its own
    /// frameworks.
    pub(super) fn filter_role(&self, role: &mut v1::Role) -> bool {
        if !self.visibility.may_list(&role.name) {
            role.frameworks.retain(|framework| self.owns(framework, &role.name));
        }
        self.visibility.knows(&role.name)
    }

    #[allow(deprecated)]
    pub(super) fn filter_quota(&self, quota: &mut response::GetQuota) {
        let is_visible = |role: &str| self.visibility.may_list(role) || self.visibility.may_run(role);
        quota.status.infos.retain(|info| is_visible(info.role()));
        quota.status.configs.retain(|config| is_visible(&config.role));
        quota.status.usage.retain(|usage| is_visible(&usage.role));
    }

    pub(super) fn filter_loans(&self, loans: &mut response::GetLoans) {
        for agent in &mut loans.agents {
            self.anonymize(&mut agent.backing);
            agent
                .loans
                .retain(|loan| self.is_role_visible(&loan.framework_id, &loan.role));
            if let Some(recall) = &mut agent.recall {
                let wanted = &mut recall.wanted;
                wanted.retain(|wanted| self.is_role_visible(&wanted.framework_id, &wanted.role));
            }
        }
    }

    /// Removes hidden roles and frameworks from an explanation.
    pub(crate) fn filter_explanation(&self, explanation: &mut explain::Claim) {
        for reason in &mut explanation.reasons {
            self.anonymize(&mut reason.largest);
            if let Some(role) = reason.role.as_mut().filter(|role| !self.visibility.knows(role)) {
                ANOTHER_ROLE.clone_into(role);
            }
            for holder in &mut reason.holders {
                if !self.is_role_visible(&holder.framework_id, &holder.role) {
                    ANOTHER_ROLE.clone_into(&mut holder.role);
                    ANOTHER_FRAMEWORK.clone_into(&mut holder.framework_name);
                    holder.framework_id = FrameworkId::default();
                    self.anonymize(&mut holder.resources);
                }
            }
        }
    }

    /// Removes the names of hidden roles from resources, and merges their amounts so that no single role's usage shows.
    #[allow(deprecated)]
    pub(super) fn anonymize(&self, resources: &mut Vec<Resource>) {
        if self.visibility.lists_all() {
            return;
        }
        let is_hidden = |role: Option<&str>| role.is_some_and(|role| !self.visibility.knows(role));
        let has_hidden_role =
            |resource: &mut Resource| is_hidden(allocated_to(resource)) || is_hidden(reserved_for(resource));
        let mut hidden: Vec<Resource> = resources.extract_if(.., has_hidden_role).collect();
        for resource in &mut hidden {
            if is_hidden(allocated_to(resource)) {
                resource.allocation_info = None;
            }
            if is_hidden(reserved_for(resource)) {
                resource.reservations.clear();
                (resource.reservation, resource.role, resource.shared) = (None, None, None);
                resource.disk = resource.disk.take().filter(|disk| disk.source.is_some());
                if let Some(disk) = &mut resource.disk {
                    (disk.persistence, disk.volume) = (None, None);
                }
            }
        }
        resources.extend(Resources::from_wire(&hidden).map_or(hidden, |merged| merged.to_wire()));
    }
}

pub(super) fn allocated_to(resource: &Resource) -> Option<&str> {
    resource.allocation_info.as_ref()?.role.as_deref()
}

#[allow(deprecated)]
fn reserved_for(resource: &Resource) -> Option<&str> {
    let layer = resource.reservations.last().and_then(|layer| layer.role.as_deref());
    layer.or_else(|| resource.role.as_deref().filter(|role| *role != roles::ANY))
}
