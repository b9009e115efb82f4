//! Allocator tests: a comparison with a brute-force model, one test per rule, and unit tests of the data structures.

mod brute_force;
mod explain;
mod parts;
mod preferences;
mod quota;
mod random;

use proffer_proto::resources::{Resources, Scalar};

use super::{
    AgentDescription, AgentSlot, Decision, FrameworkRoleSlot, HierarchicalAllocator, OfferPreferences, Quantities,
    Quota, Slot,
};

fn agent(index: u32) -> AgentSlot {
    AgentSlot::from_index(index)
}

fn framework_role(index: u32) -> FrameworkRoleSlot {
    FrameworkRoleSlot::from_index(index)
}

fn resources(text: &str) -> Resources {
    Resources::parse(text).expect("resources")
}

fn description(total: &Resources) -> AgentDescription<'_> {
    AgentDescription {
        total,
        hostname: "host",
        attributes: &[],
        domain: None,
    }
}

/// Adds an active agent whose resources are all free.
fn put_agent(allocator: &mut HierarchicalAllocator, index: u32, total: &str) {
    let total = resources(total);
    allocator.put_agent(agent(index), &description(&total));
    allocator.set_free(agent(index), total);
    allocator.set_agent_active(agent(index), true);
}

fn put_preferences(allocator: &mut HierarchicalAllocator, index: u32, preferences: OfferPreferences) {
    allocator.put_framework_role(framework_role(index), preferences);
    allocator.set_framework_role_active(framework_role(index), true);
}

fn put_framework_role(allocator: &mut HierarchicalAllocator, index: u32, role: &str) {
    put_preferences(allocator, index, preferences(role));
}

fn preferences(role: &str) -> OfferPreferences {
    OfferPreferences {
        role: role.to_owned(),
        ..OfferPreferences::default()
    }
}

/// Parses `cpus:1;ports:2 | cpus:4`: guarantees, then limits.
fn quota(text: &str) -> Quota {
    let amounts = |text: &str| {
        let pairs = text.split(';').filter_map(|pair| pair.trim().split_once(':'));
        let amount = |amount: &str| Scalar::from_f64(amount.parse().expect("a number")).expect("an amount");
        pairs.map(|(name, value)| (name.to_owned(), amount(value))).collect()
    };
    let (guarantees, limits) = text.split_once('|').unwrap_or((text, ""));
    Quota {
        guarantees: amounts(guarantees),
        limits: amounts(limits),
    }
}

/// Allocates, and formats each decision as `framework_role@agent resources`.
fn decide(allocator: &mut HierarchicalAllocator) -> Vec<String> {
    let mut decisions = Vec::new();
    allocator.allocate(&mut decisions);
    allocator.check().expect("consistent");
    decisions.iter().map(written).collect()
}

fn written(decision: &Decision) -> String {
    let (framework_role, agent) = (decision.framework_role.index(), decision.agent.index());
    format!("{framework_role}@{agent} {}", decision.resources)
}

/// Frees resources, as when an offer is declined or a task terminates.
fn release(allocator: &mut HierarchicalAllocator, by: u32, on: u32, what: &str) {
    let what = resources(what);
    allocator.credit(framework_role(by), &what);
    let free = allocator.free(agent(on)).expect("it is known").clone() + &what;
    allocator.set_free(agent(on), free);
}

fn quantities(text: &str) -> Quantities {
    Quantities::from_resources(&resources(text))
}
