use super::*;
use crate::catalogue::{SchedulerStats, Update, UpdateState};
use crate::plan::PortAssignment;
use crate::spec::{PortSpec, ServiceSpec};

/// A catalogue with one service, whose instances have the given readiness.
pub(crate) fn web(ready: &[bool]) -> Catalogue {
    let instances = ready.iter().enumerate().map(|(index, ready)| Instance {
        index: u32::try_from(index).unwrap(),
        state: State::Running,
        loopback_only: false,
        task_id: Some(format!("web.{index}.x")),
        agent_id: Some(format!("a{index}")),
        host: format!("10.0.0.{}", index + 1),
        ready: *ready,
        silent: false,
        assignment: None,
        ports: vec![PortAssignment {
            name: "http".to_owned(),
            port: 31_000,
        }],
        version: Some(1),
        running_since_ms: None,
        failures: 0,
        crash_looping: false,
        recent_restarts: 0,
        due_ms: None,
        last_exit: None,
        last_exit_ms: None,
        check_output: None,
        check_error: None,
        warning: None,
        refused_binds: None,
        progress: None,
        image: None,
        addresses: Vec::new(),
        pending_reason: None,
        sidecars: Vec::new(),
        volumes: None,
        held: None,
        old_address: None,
        moving: None,
    });
    let instances: Vec<_> = instances.collect();
    let mut spec = ServiceSpec::command("web", "true");
    spec.ports = vec![PortSpec::any("http")];
    spec.labels = [("team".to_owned(), "red".to_owned())].into();
    let status = ServiceStatus {
        spec,
        role: "*".to_owned(),
        outdated_secrets: false,
        blocked_reason: None,
        hold_reason: None,
        version: 1,
        instance_version: 1,
        created: 1,
        claimed: ClaimSequences::new(),
        ignored_labels: Vec::new(),
        update: Update {
            state: UpdateState::Done,
            outdated: 0,
            min_ready_ms: None,
            observed_until_ms: None,
            reason: None,
            rollback_reason: None,
            rollback_version: None,
        },
        removed: false,
        wanted: 1,
        no_agent_reason: None,
        autoscale: None,
        running: 0,
        ready: 0,
        restarts: 0,
        recent_failures: Vec::new(),
        instances,
        outage: None,
        retained_volumes: Vec::new(),
        pending: Vec::new(),
        initializing: false,
        primary: None,
        live_state: Default::default(),
        verdicts: Default::default(),
    };
    Catalogue {
        services: [("web".to_owned(), status)].into(),
        connected: true,
        counts: SchedulerStats::default(),
        ..Catalogue::default()
    }
}

pub(crate) fn addresses() -> Addresses {
    let address = |number: u8| {
        (
            format!("10.0.0.{number}"),
            Arc::from([IpAddr::from([10, 0, 0, number])]),
        )
    };
    (1..=9).map(address).collect()
}

fn tasks(view: &View) -> Vec<&str> {
    let entries = view.services.values().flat_map(|entry| &entry.instances);
    entries.map(|discovered| discovered.task_id.as_str()).collect()
}

#[test]
fn only_changes_advance_the_index() {
    let mut directory = Directory::new(100);
    assert!(directory.update(&web(&[true, false]), &addresses()));
    assert_eq!((directory.ready.index, directory.all.index), (101, 101));
    assert!(!directory.update(&web(&[true, false]), &addresses()));
    assert_eq!(tasks(&directory.ready), ["web.0.x"]);
    assert_eq!(tasks(&directory.all), ["web.0.x", "web.1.x"]);

    let mut more = web(&[true, false]);
    more.counts.launched = 9;
    let instance = &mut more.services.get_mut("web").unwrap().instances[1];
    instance.state = State::Ending;
    assert!(directory.update(&more, &addresses()));
    assert_eq!(
        (directory.ready.index, directory.all.index),
        (101, 102),
        "it took no requests"
    );

    assert!(directory.update(&web(&[true, true]), &addresses()));
    assert_eq!((directory.ready.index, directory.all.index), (103, 103));
    let web = Some(["web".to_owned()]);
    let none = Some(["none".to_owned()]);
    assert_eq!(directory.ready.index_of(web.as_ref().map(|ids| &ids[..])), 103);
    assert_eq!(directory.ready.index_of(none.as_ref().map(|ids| &ids[..])), 100);

    assert!(directory.update(&Catalogue::default(), &addresses()));
    assert_eq!(
        directory.ready.index_of(web.as_ref().map(|ids| &ids[..])),
        104,
        "it went"
    );
    assert_eq!(directory.ready.json(None), r#"{"index":104,"services":{}}"#);
}

#[test]
fn an_instance_is_listed_once_its_host_lookup_finishes() {
    let mut directory = Directory::new(0);
    let mut cached = Addresses::new();
    directory.update(&web(&[true]), &cached);
    assert!(tasks(&directory.ready).is_empty());
    assert!(directory.ready.services.contains_key("web"), "the service is there");
    cached.insert("10.0.0.1".to_owned(), Arc::from([]));
    assert!(directory.update(&web(&[true]), &cached));
    assert_eq!(directory.ready.services["web"].instances[0].address, "10.0.0.1");
    cached.insert("10.0.0.1".to_owned(), Arc::from([IpAddr::from([1, 2, 3, 4])]));
    assert!(directory.update(&web(&[true]), &cached));
    assert_eq!(directory.ready.services["web"].instances[0].address, "1.2.3.4");
}

#[test]
fn a_service_lists_its_labels_and_ports() {
    let mut directory = Directory::new(0);
    directory.update(&web(&[true]), &addresses());
    let json: serde_json::Value = serde_json::from_str(&directory.ready.json(None)).unwrap();
    let web = serde_json::json!({
        "index": 1, "created": 1, "role": "*", "labels": {"team": "red"}, "ports": ["http"],
        "instances": [{
            "index": 0, "task_id": "web.0.x", "agent_id": "a0", "host": "10.0.0.1", "address": "10.0.0.1", "addresses": ["10.0.0.1"],
            "ports": {"http": 31_000}, "version": 1, "state": "running", "ready": true,
        }],
    });
    assert_eq!(json, serde_json::json!({"index": 1, "services": {"web": web}}));
}

#[test]
fn a_stopping_service_is_listed_while_it_has_instances() {
    let mut directory = Directory::new(0);
    let mut ending = web(&[false]);
    ending.services.get_mut("web").unwrap().removed = true;
    directory.update(&ending, &addresses());
    assert_eq!(directory.all.services.len(), 1);
    ending.services.get_mut("web").unwrap().instances.clear();
    directory.update(&ending, &addresses());
    assert_eq!(directory.all.services.len(), 0);
}

#[test]
fn an_instance_without_host_ports_is_listed_at_its_own_address() {
    let mut catalogue = web(&[true, true]);
    let container_addresses = IpAddr::from([10, 88, 0, 5]);
    let instances = &mut catalogue.services.get_mut("web").unwrap().instances;
    instances[1].addresses = vec![container_addresses];
    assert_eq!(
        catalogue.addresses("web", "http"),
        ["10.0.0.1:31000", "10.88.0.5:31000"]
    );
    let mut directory = Directory::new(0);
    directory.update(&catalogue, &addresses());
    let entry = &directory.ready.services["web"];
    assert_eq!(entry.addresses, [IpAddr::from([10, 0, 0, 1]), container_addresses]);
    assert_eq!(entry.instances[1].address, "10.88.0.5");
}

#[test]
fn dns_names_unready_members_on_request_also_on_a_standby() {
    let mut catalogue = web(&[true, false]);
    let hosts = ["10.0.0.1", "10.0.0.2"].map(|host| (host.to_owned(), [host.parse().unwrap()].into()));
    let (mut directory, addresses) = (Directory::new(0), Addresses::from(hosts));
    for (publish_unready, named) in [(false, 1), (true, 2), (false, 1)] {
        catalogue.services.get_mut("web").unwrap().spec.members = Some(crate::spec::MembersPolicy {
            publish_unready,
            ..Default::default()
        });
        assert!(directory.update(&catalogue, &addresses));
        let mirrored = serde_json::from_str(&directory.all.services["web"].json).unwrap();
        let standby = Directory::from_response(1, [("web".to_owned(), mirrored)].into());
        for directory in [&directory, &standby] {
            assert_eq!(directory.named.services["web"].addresses.len(), named);
            assert_eq!(directory.ready.services["web"].addresses.len(), 1);
        }
    }
}

#[test]
fn incremental_updates_equal_full_ones() {
    let mut catalogue = Catalogue::default();
    let mut full = Directory::new(0);
    let mut incremental = Directory::new(0);
    let mut seen = Some(0);
    for step in 0..500 {
        let mut status = web(&[step % 2 == 0, step % 3 == 0]).services["web"].clone();
        status.role = format!("role-{}", step / 40);
        catalogue.set(format!("web-{}", step % 7), (step % 5 > 0).then_some(status));
        if step % 4 == 0 {
            let ids = catalogue.changes_since(&mut seen).unwrap();
            incremental.update_services(&catalogue, &addresses(), &ids);
            full.update(&catalogue, &addresses());
            assert_eq!(format!("{incremental:?}"), format!("{full:?}"));
        }
    }
    (0..2000).for_each(|_| catalogue.set("web".to_owned(), None));
    assert_eq!(catalogue.changes_since(&mut seen), None);
}
