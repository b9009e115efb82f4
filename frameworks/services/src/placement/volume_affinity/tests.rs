//! Tests of volumes and reservations, against a model of an agent that applies operations as the master does.

use std::collections::BTreeSet;

use proffer_proto::resources::Resources;
use proffer_sdk::offers::Matcher;
use proffer_sdk::testing;
use proptest::prelude::*;

use super::*;
use crate::plan::InstanceId;

const ROLE: &str = "db";

/// The resources of an agent without tasks.
struct Agent {
    total: Resources,
    held_ports: BTreeSet<u16>,
}

fn parse(resources: &[Resource]) -> Resources {
    Resources::from_wire(resources).unwrap().unallocate()
}

impl Agent {
    /// An agent with 2 CPUs, 1024 MiB each of memory and disk, and ten ports.
    fn new() -> Self {
        Self {
            total: parse(&testing::offer("o", "a1", 2.0, 1024.0, 31_000..=31_009).resources),
            held_ports: BTreeSet::new(),
        }
    }

    fn offer(&self, in_use: &[Resource]) -> Offer {
        Offer {
            resources: self.total.checked_sub(&parse(in_use)).unwrap().to_wire(),
            ..testing::offer("o", "a1", 0.0, 0.0, 1..=1)
        }
    }

    fn with_offer<T>(&self, in_use: &[Resource], decide: impl FnOnce(AgentOffers<'_>) -> T) -> T {
        decide(AgentOffers {
            offers: &[&self.offer(in_use)],
            role: ROLE,
            framework_id: "f1",
            held_ports: &self.held_ports,
        })
    }

    fn apply(&mut self, operations: &[Operation]) {
        for operation in operations {
            let (consumed, produced) = if let Some(reserve) = &operation.reserve {
                (parse(&reserve.resources).unreserve(), parse(&reserve.resources))
            } else if let Some(unreserve) = &operation.unreserve {
                (parse(&unreserve.resources), parse(&unreserve.resources).unreserve())
            } else if let Some(create) = &operation.create {
                (parse(&create.volumes).to_plain_disk(), parse(&create.volumes))
            } else if let Some(destroy) = &operation.destroy {
                (parse(&destroy.volumes), parse(&destroy.volumes).to_plain_disk())
            } else {
                let grow = operation.grow_volume.as_ref().unwrap();
                assert_eq!(grow.volume.reservations, grow.addition.reservations);
                let both = [grow.volume.clone(), grow.addition.clone()];
                (parse(&both), parse(&[with_size(&grow.volume, total_mib(&both))]))
            };
            self.total = self.total.checked_sub(&consumed).expect("it is offered") + produced;
        }
    }

    /// Places an instance, applies the operations and updates its record.
    fn launch(&mut self, spec: &ServiceSpec, set: &mut VolumeSet) -> Option<Placement> {
        let total = spec.total();
        let shape = TaskShape::default().cpus(total.cpus).mem(total.mem);
        let (change, placement) = self.with_offer(&[], |agent| place(agent, spec, &shape, set))?;
        self.apply(&change.operations);
        assert!(self.total.contains(&parse(&placement.resources)));
        self.held_ports.retain(|port| !set.has_port_number(*port));
        self.held_ports.extend(&placement.ports);
        *set = VolumeSet {
            exists: true,
            ..change.volume_set
        };
        Some(placement)
    }

    fn destroy(&mut self, set: &VolumeSet) {
        let operations = self.with_offer(&[], |agent| destroy_operations(agent, set));
        self.apply(&operations);
    }

    fn reservation(&self, set: &VolumeSet) -> Resources {
        parse(&self.with_offer(&[], |agent| agent.reservations(|id| id == set.reservation_id())))
    }
}

fn spec(size: f64, fields: &str) -> ServiceSpec {
    let volumes = format!("volumes: [{{persistent: {{size: {size}}}, path: data}}]");
    ServiceSpec::from_yaml(&format!("{{id: db, command: x, {volumes}, {fields}}}")).unwrap()
}

fn new_set(index: u32) -> VolumeSet {
    VolumeSet::new("s", InstanceId::new("db", index), AgentMetadata::default())
}

fn volume_mib(placement: &Placement) -> f64 {
    mebibytes(placement.resources.last().unwrap())
}

#[test]
fn nobody_else_gets_the_resources_of_a_stopped_instance() {
    let spec = spec(
        64.0,
        "cpus: 1, mem: 100, ports: [{name: a}], sidecars: [{name: s, command: x, cpus: 0.5}]",
    );
    let (mut agent, mut set) = (Agent::new(), new_set(0));
    let first = agent.launch(&spec, &mut set).unwrap();
    let unreserved = agent.total.unreserved();
    assert_eq!(unreserved.cpus().thousandths(), 500, "what other roles get");
    assert!(!unreserved.ports().contains_value(31_000));
    assert!(agent.launch(&spec, &mut new_set(1)).is_none());
    let shared = reservation::without_dedicated(&agent.offer(&[]), &BTreeSet::new());
    assert!(Matcher::new([&shared]).place(&TaskShape::default().cpus(0.6)).is_none());

    // Others fill the agent.
    agent.total = agent.total.reserved();
    let again = agent.launch(&spec, &mut set).unwrap();
    assert_eq!(
        (parse(&again.resources), again.ports),
        (parse(&first.resources), first.ports)
    );
}

#[test]
fn an_update_adjusts_the_reservation_and_keeps_ports_by_name() {
    let (mut agent, mut set) = (Agent::new(), new_set(0));
    for (fields, millicores, ports) in [
        ("cpus: 1, ports: [{name: a}, {name: b}]", 1_000, [31_000, 31_001]),
        ("cpus: 1.5, ports: [{name: c}, {name: b}]", 1_500, [31_002, 31_001]),
        (
            "cpus: 0.5, ports: [{name: c}, {name: b, port: 31007}]",
            500,
            [31_002, 31_007],
        ),
    ] {
        assert_eq!(agent.launch(&spec(64.0, fields), &mut set).unwrap().ports, ports);
        let reserved = agent.reservation(&set);
        assert_eq!(reserved.cpus().thousandths(), millicores);
        assert!(reserved.ports().values().eq(BTreeSet::from(ports.map(u64::from))));
    }
    assert!(agent.launch(&spec(64.0, "cpus: 3"), &mut set).is_none());
    agent.destroy(&set);
    assert_eq!(agent.total, Agent::new().total);
}

#[test]
fn an_instance_of_an_older_release_reserves_the_ports_that_it_had() {
    let spec = spec(64.0, "ports: [{name: a}]");
    let (mut agent, mut set) = (Agent::new(), new_set(0));
    agent.launch(&spec, &mut set).unwrap();
    agent.apply(&[operations::unreserve(agent.reservation(&set).to_wire())]);
    assert_eq!(agent.launch(&spec, &mut new_set(1)).unwrap().ports, [31_001]);
    let shared = reservation::without_dedicated(&agent.offer(&[]), &agent.held_ports);
    assert!(
        Matcher::new([&shared])
            .place(&TaskShape::default().fixed_port(31_000))
            .is_none()
    );
    assert_eq!(agent.launch(&spec, &mut set).unwrap().ports, [31_000]);
    assert!(agent.reservation(&set).ports().contains_value(31_000));
}

#[test]
fn reservations_of_an_operator_are_used_last_and_never_released() {
    let (mut agent, mut set) = (Agent::new(), new_set(0));
    let for_role = operations::reserved(operations::scalar("cpus", 1.0), ROLE);
    agent.apply(&[operations::reserve(vec![for_role])]);
    let before = agent.total.clone();
    let placement = agent.launch(&spec(64.0, "cpus: 1.5"), &mut set).unwrap();
    assert_eq!(parse(&placement.resources).cpus().thousandths(), 1_500);
    assert_eq!(agent.reservation(&set).cpus().thousandths(), 1_000);
    agent.destroy(&set);
    assert_eq!(agent.total, before);
}

#[test]
fn a_running_member_reserves_the_ports_that_an_update_adds() {
    let (mut agent, mut set) = (Agent::new(), new_set(0));
    let running = agent.launch(&spec(64.0, "ports: [{name: a}]"), &mut set).unwrap();
    let updated = spec(64.0, "ports: [{name: a}, {name: b}]");
    let change = agent.with_offer(&running.resources, |agent| add_ports(agent, &updated, &set));
    let VolumeChange {
        mut volume_set,
        operations,
    } = change.unwrap();
    agent.apply(&operations);
    assert_eq!(volume_set.missing_ports(&updated).count(), 0);
    agent.total = agent.total.reserved();
    assert_eq!(agent.launch(&updated, &mut volume_set).unwrap().ports, [31_000, 31_001]);
}

#[test]
fn volumes_grow_at_a_launch_if_there_is_capacity_and_never_shrink() {
    let (mut agent, mut set) = (Agent::new(), new_set(0));
    for (specified, actual) in [(64.0, 64.0), (32.0, 64.0), (80.5, 80.5), (2_000.0, 80.5)] {
        let placement = agent.launch(&spec(specified, ""), &mut set).unwrap();
        assert_eq!((volume_mib(&placement), set.volumes[0].size), (actual, actual));
    }
}

#[test]
fn a_volume_in_use_grows_by_a_reservation_that_the_next_launch_merges() {
    let (mut agent, mut set) = (Agent::new(), new_set(0));
    let running = agent.launch(&spec(64.0, ""), &mut set).unwrap().resources;
    let mut grow = |size: f64| {
        let change = agent.with_offer(&running, |agent| grow_in_use(agent, &spec(size, ""), &set))?;
        agent.apply(&change.operations);
        set = change.volume_set;
        Some(set.volumes[0].size)
    };
    let steps = [100.0, 100.0, 100.0, 2_000.0, 150.0, 150.0].map(&mut grow);
    assert_eq!(steps, [Some(64.0), Some(100.0), None, None, Some(100.0), Some(150.0)]);
    assert_eq!(volume_mib(&agent.launch(&spec(64.0, ""), &mut set).unwrap()), 150.0);
    assert_eq!(agent.total.reserved().disk().thousandths(), 150_000);
    agent.destroy(&set);
    assert_eq!(agent.total, Agent::new().total);
}

proptest! {
    #![proptest_config(ProptestConfig {
        cases: 64,
        rng_seed: proptest::test_runner::RngSeed::Fixed(38),
        failure_persistence: None,
        ..ProptestConfig::default()
    })]

    /// Three instances on one agent get random updates.
    #[test]
    fn reservations_equal_the_last_launch_and_nothing_leaks(
        updates in prop::collection::vec((0..3_usize, 1..12_u32, 1..500_u32, 0..16_u8), 1..16),
    ) {
        let (mut agent, mut sets) = (Agent::new(), [0, 1, 2].map(new_set));
        for (index, tenths, size, port_mask) in updates {
            let ports = (0..4).filter(|bit| port_mask >> bit & 1 == 1).map(|bit| format!("{{name: p{bit}}}"));
            let ports = ports.collect::<Vec<_>>().join(",");
            let spec = spec(size.into(), &format!("cpus: {}, ports: [{ports}]", f64::from(tenths) / 10.0));
            let before = sets[index].clone();
            let Some(placement) = agent.launch(&spec, &mut sets[index]) else { continue };
            let used = parse(&placement.resources).filter(|entry| entry.key().volume_id().is_none());
            prop_assert_eq!(agent.reservation(&sets[index]), used);
            for port in &sets[index].ports {
                prop_assert_eq!(before.port(&port.name).unwrap_or(port.port), port.port);
            }
        }
        sets.iter().for_each(|set| agent.destroy(set));
        prop_assert_eq!(&agent.total, &Agent::new().total);
    }
}
