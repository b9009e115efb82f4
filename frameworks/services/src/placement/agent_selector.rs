//! Agent selection for the instances of one service, by its constraints and preferences.
//!
//! Agents form a *class* if they have the same affinity score and the same values of all `GROUP_BY` and spread
//! attributes. Within a class, the agent with the fewest instances wins, then the agent with the most free capacity.
//! Instances are only added, so an agent's rank never improves. Classes and agents can therefore be kept in heaps whose
//! stale entries are updated lazily. Choosing an agent costs a few heap operations, plus one for each class whose rank
//! the previous choice made worse.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap};

use proffer_task_spec::patterns;

use crate::spec::constraints::agent_filter;
use crate::spec::{AffinityTo, Constraint, Operator, ServiceSpec};

use super::AgentMetadata;
use super::attribute_counts::AttributeCounts;

/// A constraint that depends on where the other instances are.
#[derive(Debug)]
enum Rule {
    /// `UNIQUE` or `MAX_PER`: a limit for each attribute value.
    MaxPer(AttributeCounts, u32),
    /// `CLUSTER`: all instances share one value.
    Cluster(AttributeCounts),
}

/// `GROUP_BY`: instances are spread evenly over at least `min_values` values.
#[derive(Debug)]
struct GroupBy {
    counts: AttributeCounts,
    min_values: u32,
}

/// An agent's rank in its class: instance count, free capacity and agent index. The lowest wins.
type AgentRank = (u32, Reverse<u64>, usize);
/// A class's rank: its instance count for `GROUP_BY`, its cost from the spread and affinity preferences, and the rank
/// of its best agent. The lowest wins.
type ClassRank = (u32, i64, AgentRank);

/// Chooses agents for the instances of one service.
#[derive(Debug)]
pub struct AgentSelector {
    /// For each agent, false if it violates a constraint on its attributes or has no capacity.
    eligible: Vec<bool>,
    /// The constraints that depend on other instances. Instances are only added, so an agent that a rule excludes stays
    /// excluded.
    rules: Vec<Rule>,
    group_by: Vec<GroupBy>,
    /// For each spread preference: the instance counts by attribute value, and the cost of each instance that already
    /// has the same value.
    spread: Vec<(AttributeCounts, i64)>,
    /// The affinity score of each agent.
    affinity: Vec<i64>,
    /// The service's instance count on each agent.
    per_agent: AttributeCounts,
    /// The free capacity of each agent, as a tie-breaker.
    capacity: Vec<u64>,
    classes: Vec<BinaryHeap<Reverse<AgentRank>>>,
    class_heap: BinaryHeap<Reverse<(ClassRank, usize)>>,
}

impl AgentSelector {
    /// Prepares a choice among `agents`, whose free capacities are `capacity`. `placed` has the agents of the service's
    /// live instances. `has_instance_on` returns true if the named service has an instance on an agent.
    pub fn new<'a>(
        spec: &ServiceSpec,
        agents: &[AgentMetadata],
        capacity: Vec<u64>,
        placed: impl IntoIterator<Item = &'a AgentMetadata>,
        has_instance_on: impl Fn(&str, &AgentMetadata) -> bool,
    ) -> Self {
        let placed: Vec<&AgentMetadata> = placed.into_iter().collect();
        let mut selector = Self {
            eligible: vec![true; agents.len()],
            rules: Vec::new(),
            group_by: Vec::new(),
            spread: Vec::new(),
            affinity: vec![0; agents.len()],
            per_agent: AttributeCounts::new("@agent", agents, &placed),
            capacity,
            classes: Vec::new(),
            class_heap: BinaryHeap::new(),
        };
        for constraint in &spec.constraints {
            selector.add_constraint(constraint, agents, &placed);
        }
        for preference in &spec.spread {
            let counts = AttributeCounts::new(&preference.attribute, agents, &placed);
            selector.spread.push((counts, preference.weight.into()));
        }
        for preference in &spec.affinity {
            let predicate: Box<dyn Fn(&AgentMetadata) -> bool + '_> = match &preference.to {
                AffinityTo::Attribute { attribute, like } => Box::new(matches(attribute, like)),
                AffinityTo::Service { service } => Box::new(|agent| has_instance_on(service, agent)),
            };
            for (affinity, agent) in selector.affinity.iter_mut().zip(agents) {
                *affinity += if predicate(agent) {
                    i64::from(preference.weight)
                } else {
                    0
                };
            }
        }
        selector.build_classes();
        selector
    }

    fn add_constraint(&mut self, constraint: &Constraint, agents: &[AgentMetadata], placed: &[&AgentMetadata]) {
        let counts = || {
            // Instances from before the constraint may be on agents without the attribute. As a group of their own,
            // which can never grow, they would block `CLUSTER` and `GROUP_BY`.
            let mut placed = placed.to_vec();
            placed.retain(|agent| agent.value(&constraint.attribute).is_some());
            AttributeCounts::new(&constraint.attribute, agents, &placed)
        };
        match &constraint.operator {
            Operator::Unique => self.rules.push(Rule::MaxPer(counts(), 1)),
            Operator::MaxPer(limit) => self.rules.push(Rule::MaxPer(counts(), *limit)),
            Operator::Cluster(None) => self.rules.push(Rule::Cluster(counts())),
            Operator::GroupBy(min_values) => self.group_by.push(GroupBy {
                counts: counts(),
                min_values: min_values.unwrap_or(1),
            }),
            Operator::Cluster(Some(_)) | Operator::Like(_) | Operator::Unlike(_) => {}
        }
        self.retain_eligible(agents, agent_filter(constraint));
    }

    fn retain_eligible(&mut self, agents: &[AgentMetadata], predicate: impl Fn(&AgentMetadata) -> bool) {
        for (eligible, agent) in self.eligible.iter_mut().zip(agents) {
            *eligible = *eligible && predicate(agent);
        }
    }

    /// Groups the eligible agents into classes and ranks those.
    fn build_classes(&mut self) {
        let mut class_ids: HashMap<(Vec<u32>, i64), usize> = HashMap::new();
        let mut classes: Vec<Vec<Reverse<AgentRank>>> = Vec::new();
        for agent in (0..self.eligible.len()).filter(|agent| self.eligible[*agent]) {
            let attributes = self.group_by.iter().map(|rule| &rule.counts);
            let attributes = attributes.chain(self.spread.iter().map(|(counts, _)| counts));
            let values = attributes.map(|counts| counts.value(agent)).collect();
            let class = *class_ids.entry((values, self.affinity[agent])).or_insert_with(|| {
                classes.push(Vec::new());
                classes.len() - 1
            });
            classes[class].push(Reverse(self.agent_rank(agent)));
        }
        self.classes = classes.into_iter().map(BinaryHeap::from).collect();
        for class in 0..self.classes.len() {
            if let Some(rank) = self.class_rank(class) {
                self.class_heap.push(Reverse((rank, class)));
            }
        }
    }

    /// Returns the index of the best agent for the next instance.
    pub fn best(&mut self) -> Option<usize> {
        let max_counts: Vec<u32> = self.group_by.iter().map(GroupBy::max_allowed_count).collect();
        let mut deferred = Vec::new();
        let mut chosen = None;
        while let Some(Reverse((cached_rank, class))) = self.class_heap.pop() {
            // Drop a class without eligible agents.
            let Some(rank) = self.class_rank(class) else { continue };
            let (.., (.., agent)) = rank;
            if rank != cached_rank {
                self.class_heap.push(Reverse((rank, class)));
                continue;
            }
            // A class that violates `GROUP_BY` now becomes eligible when the others catch up.
            deferred.push(Reverse((rank, class)));
            let mut rules = self.group_by.iter().zip(&max_counts);
            if rules.all(|(rule, floor)| rule.counts.count(agent) <= *floor) {
                chosen = Some(agent);
                break;
            }
        }
        self.class_heap.extend(deferred);
        chosen
    }

    /// The current rank of a class, or `None` if it has no eligible agent.
    fn class_rank(&mut self, class: usize) -> Option<ClassRank> {
        let first = loop {
            let Reverse(cached_rank) = *self.classes[class].peek()?;
            let (.., agent) = cached_rank;
            let is_forbidden = self.rules.iter().any(|rule| rule.forbids(agent));
            let current_rank = self.agent_rank(agent);
            if self.eligible[agent] && !is_forbidden && current_rank == cached_rank {
                break current_rank;
            }
            self.classes[class].pop();
            if self.eligible[agent] && !is_forbidden {
                self.classes[class].push(Reverse(current_rank));
            }
        };
        let (.., agent) = first;
        let grouped = self.group_by.iter().map(|rule| rule.counts.count(agent));
        let spread = self.spread.iter();
        let spread = spread.map(|(counts, weight)| weight * i64::from(counts.count(agent)));
        Some((grouped.sum(), spread.sum::<i64>() - self.affinity[agent], first))
    }

    fn agent_rank(&self, agent: usize) -> AgentRank {
        (self.per_agent.count(agent), Reverse(self.capacity[agent]), agent)
    }

    /// Records an instance on an agent, which then has `capacity` free capacity.
    pub fn place(&mut self, agent: usize, capacity: u64) {
        for rule in &mut self.rules {
            match rule {
                Rule::MaxPer(counts, _) | Rule::Cluster(counts) => counts.add(agent),
            }
        }
        for rule in &mut self.group_by {
            rule.counts.add(agent);
        }
        for (counts, _) in &mut self.spread {
            counts.add(agent);
        }
        self.per_agent.add(agent);
        self.capacity[agent] = capacity.min(self.capacity[agent]);
    }

    /// Excludes an agent, for example because it has no room.
    pub fn exclude(&mut self, agent: usize) {
        self.eligible[agent] = false;
    }
}

impl Rule {
    fn forbids(&self, agent: usize) -> bool {
        match self {
            Rule::MaxPer(counts, limit) => counts.count(agent) >= *limit,
            Rule::Cluster(counts) => !counts.is_unused() && counts.count(agent) == 0,
        }
    }
}

impl GroupBy {
    /// The highest count that a value may have and still receive an instance.
    fn max_allowed_count(&self) -> u32 {
        self.counts.min_count(self.min_values as usize)
    }
}

/// Matches the whole attribute value. Validation has already rejected invalid patterns.
fn matches(attribute: &str, pattern: &str) -> impl Fn(&AgentMetadata) -> bool + use<> {
    let (attribute, pattern) = (attribute.to_owned(), pattern.to_owned());
    move |agent| {
        let value = agent.value(&attribute);
        value.is_some_and(|value| patterns::matches(&pattern, value))
    }
}
