//! Tests of each constraint, and of placement against a brute-force model.

use proptest::prelude::*;

use super::*;
use crate::spec::{Affinity, AffinityTo, Constraint, Operator, ServiceSpec, Spread};

fn machine(number: usize, rack: Option<u8>, disk: Option<u8>) -> AgentMetadata {
    let attributes = [("rack", rack), ("disk", disk)].into_iter();
    let attributes = attributes.filter_map(|(name, value)| Some((name.to_owned(), format!("{name}{}", value?))));
    AgentMetadata {
        agent_id: format!("a{number}"),
        hostname: format!("host{}", number / 2),
        attributes: attributes.collect(),
    }
}

fn machines() -> impl Strategy<Value = Vec<AgentMetadata>> {
    let values = (proptest::option::weighted(0.8, 0..3_u8), proptest::option::of(0..2_u8));
    proptest::collection::vec(values, 1..8).prop_map(|values| {
        let numbered = values.into_iter().enumerate();
        numbered
            .map(|(number, (rack, disk))| machine(number, rack, disk))
            .collect()
    })
}

fn attribute() -> impl Strategy<Value = String> {
    prop_oneof![Just("rack"), Just("disk"), Just("hostname"), Just("@agent")].prop_map(str::to_owned)
}

fn constraint() -> impl Strategy<Value = Constraint> {
    let operator = prop_oneof![
        Just(Operator::Unique),
        proptest::option::of(Just("rack1".to_owned())).prop_map(Operator::Cluster),
        proptest::option::of(1..4_u32).prop_map(Operator::GroupBy),
        Just(Operator::Like("rack[01]|host.*".to_owned())),
        Just(Operator::Unlike("rack0|disk1".to_owned())),
        (1..3_u32).prop_map(Operator::MaxPer),
    ];
    (attribute(), operator).prop_map(|(attribute, operator)| Constraint { attribute, operator })
}

fn spec() -> impl Strategy<Value = ServiceSpec> {
    let spread = (attribute(), 1..100_u32).prop_map(|(attribute, weight)| Spread { attribute, weight });
    let to = prop_oneof![
        Just(AffinityTo::Attribute {
            attribute: "disk".to_owned(),
            like: "disk1".to_owned()
        }),
        Just(AffinityTo::Service {
            service: "cache".to_owned()
        }),
    ];
    let affinity = (to, prop_oneof![-100..0, 1..100]).prop_map(|(to, weight)| Affinity { to, weight });
    let constraints = proptest::collection::vec(constraint(), 0..3);
    let spread = proptest::collection::vec(spread, 0..2);
    let affinity = proptest::collection::vec(affinity, 0..2);
    (constraints, spread, affinity).prop_map(|(constraints, spread, affinity)| ServiceSpec {
        constraints,
        spread,
        affinity,
        ..ServiceSpec::command("web", "true")
    })
}

/// Counts the placed instances that share the machine's attribute value.
fn alike(attribute: &str, machine: &AgentMetadata, placed: &[&AgentMetadata]) -> usize {
    let same = |other: &&&AgentMetadata| other.value(attribute) == machine.value(attribute);
    placed.iter().filter(same).count()
}

/// Evaluates a constraint by brute force, as documented.
fn allowed(constraint: &Constraint, machine: &AgentMetadata, placed: &[&AgentMetadata]) -> bool {
    let name = constraint.attribute.as_str();
    let matches = |pattern: &str| {
        let pattern = regex::Regex::new(&format!("^(?:{pattern})$")).unwrap();
        machine.value(name).is_some_and(|value| pattern.is_match(value))
    };
    let has_value = machine.value(name).is_some();
    let counted = placed.iter().copied().filter(|other| other.value(name).is_some());
    let placed = &counted.collect::<Vec<_>>();
    match &constraint.operator {
        Operator::Unique => has_value && alike(name, machine, placed) == 0,
        Operator::MaxPer(most) => has_value && alike(name, machine, placed) < *most as usize,
        Operator::Cluster(Some(value)) => machine.value(name) == Some(value),
        Operator::Cluster(None) => has_value && (placed.is_empty() || alike(name, machine, placed) > 0),
        Operator::Like(pattern) => matches(pattern),
        Operator::Unlike(pattern) => !matches(pattern),
        Operator::GroupBy(least) => {
            let mut values: Vec<_> = placed.iter().map(|other| other.value(name)).collect();
            values.sort();
            values.dedup();
            let fewest = placed.iter().map(|other| alike(name, other, placed)).min().unwrap_or(0);
            let bound = if values.len() < least.unwrap_or(1) as usize {
                0
            } else {
                fewest
            };
            has_value && alike(name, machine, placed) <= bound
        }
    }
}

/// The documented cost of a machine.
fn cost(spec: &ServiceSpec, machine: &AgentMetadata, placed: &[&AgentMetadata]) -> (usize, i64, usize) {
    let groups = spec
        .constraints
        .iter()
        .filter(|rule| matches!(rule.operator, Operator::GroupBy(_)));
    let grouped = groups.map(|rule| alike(&rule.attribute, machine, placed)).sum();
    let spread = spec
        .spread
        .iter()
        .map(|wish| i64::from(wish.weight) * alike(&wish.attribute, machine, placed) as i64);
    let affinity = spec.affinity.iter().filter(|wish| match &wish.to {
        AffinityTo::Attribute { attribute, like } => machine.value(attribute) == Some(like),
        AffinityTo::Service { .. } => cached(machine),
    });
    let affinity: i64 = affinity.map(|wish| i64::from(wish.weight)).sum();
    (
        grouped,
        spread.sum::<i64>() - affinity,
        alike("@agent", machine, placed),
    )
}

fn cached(machine: &AgentMetadata) -> bool {
    machine.agent_id.ends_with(['1', '4'])
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 400, ..ProptestConfig::default() })]

    #[test]
    #[ignore = "run by .ci/run services"]
    fn every_choice_is_the_best_of_those_that_are_allowed(
        (machines, spec, here, full, count) in (machines(), spec()).prop_flat_map(|(machines, spec)| {
            let any = 0..machines.len();
            let some = proptest::collection::vec(any.clone(), 0..4);
            (Just(machines), Just(spec), some, any, 1..8_usize)
        })
    ) {
        let mut placed: Vec<&AgentMetadata> = here.iter().map(|index| &machines[*index]).collect();
        let room = vec![7; machines.len()];
        let mut chooser = AgentSelector::new(&spec, &machines, room, placed.clone(), |_, machine| cached(machine));
        chooser.exclude(full);
        for _ in 0..count {
            let possible: Vec<_> = (0..machines.len()).filter(|index| {
                *index != full && spec.constraints.iter().all(|rule| allowed(rule, &machines[*index], &placed))
            }).collect();
            let others: Vec<AgentMetadata> = placed.iter().copied().cloned().collect();
            for rule in &spec.constraints {
                let check = ConstraintCheck::new(rule, &others);
                for machine in &machines {
                    prop_assert_eq!(check.violation(machine).is_none(), allowed(rule, machine, &placed));
                }
            }
            let least = possible.iter().map(|index| cost(&spec, &machines[*index], &placed)).min();
            let chosen = chooser.best();
            prop_assert_eq!(chosen.is_some(), !possible.is_empty());
            let Some(chosen) = chosen else { break };
            prop_assert!(possible.contains(&chosen), "{chosen} is not allowed");
            prop_assert_eq!(Some(cost(&spec, &machines[chosen], &placed)), least);
            chooser.place(chosen, 7);
            placed.push(&machines[chosen]);
        }
    }
}

/// Places six instances in turn on five machines in racks 0, 0, 1, 2 and none, of which those in `occupied` have one
/// already. Returns their agents.
fn six(constraints: &[(&str, Operator)], occupied: &[usize]) -> Vec<String> {
    let racks = [Some(0), Some(0), Some(1), Some(2), None];
    let machines: Vec<_> = (0..5).map(|number| machine(number, racks[number], None)).collect();
    let rules = constraints.iter().cloned();
    let spec = ServiceSpec {
        constraints: rules
            .map(|(attribute, operator)| Constraint::new(attribute, operator))
            .collect(),
        ..ServiceSpec::command("web", "true")
    };
    let placed = occupied.iter().map(|index| &machines[*index]);
    let mut chooser = AgentSelector::new(&spec, &machines, vec![0; 5], placed, |_, _| false);
    let mut agents = Vec::new();
    while agents.len() < 6
        && let Some(index) = chooser.best()
    {
        chooser.place(index, 0);
        agents.push(machines[index].agent_id.clone());
    }
    agents
}

#[test]
fn each_operator_places_as_documented() {
    let like = |pattern: &str| Operator::Like(pattern.to_owned());
    for (constraints, expected) in [
        (vec![], "a0 a1 a2 a3 a4 a0"),
        (vec![("rack", Operator::Unique)], "a0 a2 a3"),
        (vec![("hostname", Operator::Unique)], "a0 a2 a4"),
        (vec![("@agent", Operator::MaxPer(1))], "a0 a1 a2 a3 a4"),
        (vec![("rack", Operator::MaxPer(2))], "a0 a1 a2 a3 a2 a3"),
        (vec![("rack", Operator::Cluster(None))], "a0 a1 a0 a1 a0 a1"),
        (
            vec![("rack", Operator::Cluster(Some("rack2".to_owned())))],
            "a3 a3 a3 a3 a3 a3",
        ),
        (vec![("rack", Operator::GroupBy(None))], "a0 a2 a3 a1 a2 a3"),
        // With only three of four expected values, a second instance on any of them would leave a permanent skew.
        (vec![("rack", Operator::GroupBy(Some(4)))], "a0 a2 a3"),
        (vec![("rack", like("rack[12]"))], "a2 a3 a2 a3 a2 a3"),
        (
            vec![("rack", Operator::Unlike("rack[12]".to_owned()))],
            "a0 a1 a4 a0 a1 a4",
        ),
        (vec![("rack", like("rack")), ("hostname", Operator::Unique)], ""),
        (vec![("zone", like(".*"))], ""),
    ] {
        assert_eq!(six(&constraints, &[]).join(" "), expected, "{constraints:?}");
    }
}

#[test]
fn an_instance_on_an_agent_without_the_attribute_does_not_block_a_new_constraint() {
    for (operator, expected) in [
        (Operator::Cluster(None), "a0 a1 a0 a1 a0 a1"),
        (Operator::GroupBy(Some(3)), "a0 a2 a3 a1 a2 a3"),
        (Operator::GroupBy(Some(4)), "a0 a2 a3"),
    ] {
        assert_eq!(six(&[("rack", operator)], &[4]).join(" "), expected);
    }
}
