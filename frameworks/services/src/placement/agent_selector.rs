//! Agent selection for the instances of one service, by its constraints and preferences.
//!
//! Agents with equal affinity and equal values of all `GROUP_BY` and spread attributes form a class. Within a class,
//! the agent with the fewest instances wins, then the one with the most free capacity. Instances are only added, so an
//! agent's rank never improves. Classes and agents can therefore sit in heaps whose stale entries are updated lazily. A
//! decision costs a few heap operations, plus one for each class that the previous decision made worse.

use std::cmp::Reverse;
use std::collections::{BinaryHeap, HashMap};

use crate::spec::constraints::regex;
use crate::spec::{AffinityTo, Operator, ServiceSpec};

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

/// `GROUP_BY`: instances are spread evenly over at least `least` values.
#[derive(Debug)]
struct GroupBy {
    field: AttributeCounts,
    least: u32,
}

/// An agent's rank in its class: instance count, free capacity and agent index. The lowest wins.
type AgentRank = (u32, Reverse<u64>, usize);
/// A class's rank: `GROUP_BY` count, cost, and the rank of its best agent.
type ClassRank = (u32, i64, AgentRank);

/// Chooses agents for the instances of one service.
#[derive(Debug)]
pub struct AgentSelector {
    /// False for agents that violate a static constraint or have no capacity.
    eligible: Vec<bool>,
    /// Once one of these rules excludes an agent, it does so permanently.
    rules: Vec<Rule>,
    group_by: Vec<GroupBy>,
    /// The cost of each instance that has the same attribute value.
    spread: Vec<(AttributeCounts, i64)>,
    /// The affinity score of each agent.
    affinity: Vec<i64>,
    /// The service's instance count on each agent.
    on_agent: AttributeCounts,
    /// The free capacity of each agent, as a tie-breaker.
    capacity: Vec<u64>,
    classes: Vec<BinaryHeap<Reverse<AgentRank>>>,
    order: BinaryHeap<Reverse<(ClassRank, usize)>>,
}

impl AgentSelector {
    /// Prepares a choice among `machines`, whose free capacities are `capacity`. `here` has the agents of the service's
    /// live instances. `neighbours` returns true if the named service has an instance on an agent.
    pub fn new<'a>(
        spec: &ServiceSpec,
        machines: &[AgentMetadata],
        capacity: Vec<u64>,
        here: impl IntoIterator<Item = &'a AgentMetadata>,
        neighbours: impl Fn(&str, &AgentMetadata) -> bool,
    ) -> Self {
        let here: Vec<&AgentMetadata> = here.into_iter().collect();
        let mut chooser = Self {
            eligible: vec![true; machines.len()],
            rules: Vec::new(),
            group_by: Vec::new(),
            spread: Vec::new(),
            affinity: vec![0; machines.len()],
            on_agent: AttributeCounts::new("@agent", machines, &here),
            capacity,
            classes: Vec::new(),
            order: BinaryHeap::new(),
        };
        for constraint in &spec.constraints {
            chooser.rule(&constraint.attribute, &constraint.operator, machines, &here);
        }
        for wish in &spec.spread {
            let field = AttributeCounts::new(&wish.attribute, machines, &here);
            chooser.spread.push((field, wish.weight.into()));
        }
        for wish in &spec.affinity {
            let holds: Box<dyn Fn(&AgentMetadata) -> bool + '_> = match &wish.to {
                AffinityTo::Attribute { attribute, like } => Box::new(matches(attribute, like)),
                AffinityTo::Service { service } => Box::new(|machine| neighbours(service, machine)),
            };
            for (affinity, machine) in chooser.affinity.iter_mut().zip(machines) {
                *affinity += if holds(machine) { i64::from(wish.weight) } else { 0 };
            }
        }
        chooser.classify();
        chooser
    }

    fn rule(&mut self, attribute: &str, operator: &Operator, machines: &[AgentMetadata], here: &[&AgentMetadata]) {
        let field = || AttributeCounts::new(attribute, machines, here);
        match operator {
            Operator::Unique => self.rules.push(Rule::MaxPer(field(), 1)),
            Operator::MaxPer(most) => self.rules.push(Rule::MaxPer(field(), *most)),
            Operator::Cluster(None) => self.rules.push(Rule::Cluster(field())),
            Operator::GroupBy(least) => self.group_by.push(GroupBy {
                field: field(),
                least: least.unwrap_or(1),
            }),
            Operator::Cluster(Some(value)) => {
                return self.keep(machines, |machine| machine.value(attribute) == Some(value));
            }
            Operator::Like(pattern) => return self.keep(machines, matches(attribute, pattern)),
            Operator::Unlike(pattern) => {
                let matching = matches(attribute, pattern);
                return self.keep(machines, |machine| !matching(machine));
            }
        }
        // An agent without the attribute cannot be counted, so it is excluded.
        self.keep(machines, |machine| machine.value(attribute).is_some());
    }

    fn keep(&mut self, machines: &[AgentMetadata], holds: impl Fn(&AgentMetadata) -> bool) {
        for (eligible, machine) in self.eligible.iter_mut().zip(machines) {
            *eligible = *eligible && holds(machine);
        }
    }

    /// Groups the eligible agents into classes and ranks those.
    fn classify(&mut self) {
        let mut numbers: HashMap<(Vec<u32>, i64), usize> = HashMap::new();
        let mut classes: Vec<Vec<Reverse<AgentRank>>> = Vec::new();
        for machine in (0..self.eligible.len()).filter(|machine| self.eligible[*machine]) {
            let counted = self.group_by.iter().map(|rule| &rule.field);
            let counted = counted.chain(self.spread.iter().map(|(field, _)| field));
            let values = counted.map(|field| field.value(machine)).collect();
            let class = *numbers.entry((values, self.affinity[machine])).or_insert_with(|| {
                classes.push(Vec::new());
                classes.len() - 1
            });
            classes[class].push(Reverse(self.agent_rank(machine)));
        }
        self.classes = classes.into_iter().map(BinaryHeap::from).collect();
        for class in 0..self.classes.len() {
            if let Some(rank) = self.rank(class) {
                self.order.push(Reverse((rank, class)));
            }
        }
    }

    /// Returns the index of the best agent for the next instance.
    pub fn best(&mut self) -> Option<usize> {
        let floors: Vec<u32> = self.group_by.iter().map(GroupBy::floor).collect();
        let mut uneven = Vec::new();
        let mut chosen = None;
        while let Some(Reverse((known, class))) = self.order.pop() {
            // Drop a class without eligible agents.
            let Some(rank) = self.rank(class) else { continue };
            let (.., (.., machine)) = rank;
            if rank != known {
                self.order.push(Reverse((rank, class)));
                continue;
            }
            // A class that violates `GROUP_BY` now becomes eligible when the others catch up.
            uneven.push(Reverse((rank, class)));
            let mut rules = self.group_by.iter().zip(&floors);
            if rules.all(|(rule, floor)| rule.field.count(machine) <= *floor) {
                chosen = Some(machine);
                break;
            }
        }
        self.order.extend(uneven);
        chosen
    }

    /// The current rank of a class, or `None` if it has no eligible agent.
    fn rank(&mut self, class: usize) -> Option<ClassRank> {
        let first = loop {
            let Reverse(known) = *self.classes[class].peek()?;
            let (.., machine) = known;
            let is_forbidden = self.rules.iter().any(|rule| rule.forbids(machine));
            let now = self.agent_rank(machine);
            if self.eligible[machine] && !is_forbidden && now == known {
                break now;
            }
            self.classes[class].pop();
            if self.eligible[machine] && !is_forbidden {
                self.classes[class].push(Reverse(now));
            }
        };
        let (.., machine) = first;
        let grouped = self.group_by.iter().map(|rule| rule.field.count(machine));
        let spread = self.spread.iter();
        let spread = spread.map(|(field, weight)| weight * i64::from(field.count(machine)));
        Some((grouped.sum(), spread.sum::<i64>() - self.affinity[machine], first))
    }

    fn agent_rank(&self, machine: usize) -> AgentRank {
        (self.on_agent.count(machine), Reverse(self.capacity[machine]), machine)
    }

    /// Records an instance on an agent, which then has `capacity` free capacity.
    pub fn place(&mut self, machine: usize, capacity: u64) {
        for rule in &mut self.rules {
            match rule {
                Rule::MaxPer(field, _) | Rule::Cluster(field) => field.add(machine),
            }
        }
        for rule in &mut self.group_by {
            rule.field.add(machine);
        }
        for (field, _) in &mut self.spread {
            field.add(machine);
        }
        self.on_agent.add(machine);
        self.capacity[machine] = capacity.min(self.capacity[machine]);
    }

    /// Excludes an agent, for example because it has no room.
    pub fn exclude(&mut self, machine: usize) {
        self.eligible[machine] = false;
    }
}

impl Rule {
    fn forbids(&self, machine: usize) -> bool {
        match self {
            Rule::MaxPer(field, most) => field.count(machine) >= *most,
            Rule::Cluster(field) => !field.is_unused() && field.count(machine) == 0,
        }
    }
}

impl GroupBy {
    /// The highest count that a value may have and still receive an instance.
    fn floor(&self) -> u32 {
        self.field.fewest(self.least as usize)
    }
}

/// Matches the whole attribute value. Validation has already rejected invalid patterns.
fn matches(attribute: &str, pattern: &str) -> impl Fn(&AgentMetadata) -> bool + use<> {
    let (attribute, pattern) = (attribute.to_owned(), regex("", pattern));
    move |machine| {
        let value = machine.value(&attribute);
        value.is_some_and(|value| pattern.as_ref().is_ok_and(|pattern| pattern.is_match(value)))
    }
}
