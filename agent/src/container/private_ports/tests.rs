use proffer_proto::internal::link::{AgentPortTable, PeerHost, PortTable, PrivatePort, peer_host};
use proffer_proto::internal::private_ports::PortPolicy;

use super::entries::{Key, Kind};
use super::*;

const CGROUP: u64 = 7;

fn server(role: &str, ports: RangeInclusive<u16>) -> Tenancy {
    let policy = |port| PortPolicy::new(port, &["analytics"], &["10.0.0.0/8"]).unwrap();
    Tenancy {
        role: role.to_owned(),
        network: None,
        policies: ports.clone().map(policy).collect(),
        ports: vec![ports],
    }
}

fn run_only(policy: &mut Policy, id: &str, tenancy: Tenancy) {
    policy.containers = [(ContainerId(id.to_owned()), (CGROUP, tenancy))].into();
    policy.update_table(vec!["10.0.0.1".to_owned()]);
}

fn announce(policy: &mut Policy, state: peer_host::State) {
    policy.stored.apply(PrivatePortsUpdate {
        version: Some(policy.stored.table.version),
        peers: vec![PeerHost {
            host: "other".to_owned(),
            state: Some(state.into()),
            addresses: vec!["10.0.0.2".to_owned()],
        }],
        has_all_peers: Some(true),
        ..PrivatePortsUpdate::default()
    });
}

fn entry(policy: &Policy, kind: Kind, (port, id): (u16, u64), address: &str) -> Option<u64> {
    let key = Key::new(kind, port, id).at(address.parse().unwrap());
    policy.entries().get(&key).copied()
}

fn admits_peer(policy: &Policy, destination: &str) -> bool {
    let needed = entry(policy, Kind::Server, (80, CGROUP), destination).unwrap();
    entry(policy, Kind::Peer, (0, 0), "10.0.0.2").is_some_and(|confirmed| confirmed >= needed)
}

#[test]
fn a_confirmation_does_not_cover_the_next_owner_of_a_port_or_a_new_address() {
    let mut policy = Policy::default();
    run_only(&mut policy, "first", server("a", 80..=80));
    let is_open_to_networks = |policy: &Policy| entry(policy, Kind::Network, (80, CGROUP), "10.0.0.0/8").is_some();
    assert!(!admits_peer(&policy, "10.0.0.1") && !is_open_to_networks(&policy));
    announce(&mut policy, peer_host::State::Listed);
    assert!(!admits_peer(&policy, "10.0.0.1") && is_open_to_networks(&policy));
    announce(&mut policy, peer_host::State::Confirmed);
    assert!(admits_peer(&policy, "10.0.0.1"));

    policy.update_table(vec!["10.0.0.1".to_owned(), "10.1.0.1".to_owned()]);
    announce(&mut policy, peer_host::State::Listed);
    assert!(admits_peer(&policy, "10.0.0.1") && !admits_peer(&policy, "10.1.0.1"));

    run_only(&mut policy, "second", server("b", 80..=80));
    assert!(!admits_peer(&policy, "10.0.0.1") && !is_open_to_networks(&policy));
    announce(&mut policy, peer_host::State::Confirmed);
    announce(&mut policy, peer_host::State::Revoked);
    assert!(!admits_peer(&policy, "10.0.0.1"));
}

#[test]
fn a_pod_that_gives_up_a_port_keeps_it_closed_and_does_not_block_its_next_owner() {
    let mut policy = Policy::default();
    let tenancy = Tenancy {
        ports: Vec::new(),
        ..server("a", 80..=80)
    };
    run_only(&mut policy, "pod", tenancy);
    assert_eq!(entry(&policy, Kind::Server, (80, CGROUP), "10.0.0.1"), Some(u64::MAX));
    assert!(policy.stored.table.ports.is_empty() && policy.allows_locally("b", 80));
}

#[test]
fn a_reboot_keeps_the_tables_of_others_and_voids_confirmations() {
    let mut policy = Policy::default();
    run_only(&mut policy, "first", server("a", 80..=80));
    announce(&mut policy, peer_host::State::Confirmed);
    let table = PortTable {
        version: 1,
        addresses: vec!["10.0.0.2".to_owned()],
        ports: vec![PrivatePort {
            port: 81,
            ..PrivatePort::default()
        }],
    };
    policy.stored.apply(PrivatePortsUpdate {
        tables: vec![AgentPortTable {
            agent_id: "A2".to_owned(),
            host: "other".to_owned(),
            table,
        }],
        ..PrivatePortsUpdate::default()
    });
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("private-ports");
    checked_file::write(&file, &policy.stored).unwrap();
    let rebooted = Policy {
        stored: checked_file::read::<Stored>(&file)
            .unwrap()
            .unwrap()
            .on_host("next boot"),
        ..Policy::default()
    };
    assert!(rebooted.stored.peers.is_empty() && rebooted.stored.table.ports.is_empty());
    assert!(entry(&rebooted, Kind::Endpoint, (81, 0), "10.0.0.2").is_some());
    assert_eq!(entry(&rebooted, Kind::Endpoint, (81, 0), "127.0.0.0/8"), None);
}

#[test]
fn the_first_stored_format_is_read() {
    let bytes = b"\x0a\x01h\x12\x02\x08\x03\x1a\x08\x0a\x04c:80\x10\x02\
        \x22\x0f\x0a\x01A\x12\x0a\x0a\x01A\x12\x01p\x1a\x02\x08\x01\
        \x2a\x0c\x0a\x01p\x12\x07\x0a\x03::2\x10\x03\x30\x03\x38\x01";
    let stored = <Stored as prost::Message>::decode(&bytes[..]).unwrap();
    assert_eq!((&*stored.host, &*stored.tables["A"].host), ("h", "p"));
    assert_eq!((stored.table.version, stored.since["c:80"], stored.listed), (3, 2, 3));
    assert_eq!(
        (&*stored.peers["p"].addresses[0], stored.peers["p"].confirmed),
        ("::2", 3)
    );
    assert!(stored.is_alone);
}

#[test]
fn a_team_at_its_share_of_private_ports_leaves_room_for_another() {
    let mut policy = Policy::default();
    assert_eq!(check_share(&policy, &server("b", 1..=512)), Ok(()));
    run_only(&mut policy, "full", server("b", 1..=512));
    let refusal = check_share(&policy, &server("b/x", 600..=600)).unwrap_err();
    assert_eq!(refusal.to_string(), "the team b uses 512 of its share of 512");
    assert_eq!(check_share(&policy, &server("a", 600..=700)), Ok(()));
}

#[test]
fn a_task_cannot_make_the_port_of_another_private() {
    let tenancy = Tenancy {
        ports: vec![81..=81],
        ..server("b", 80..=80)
    };
    assert_eq!(
        tenancy.check().unwrap_err(),
        "the private port 80 is not among the task's ports"
    );
}
