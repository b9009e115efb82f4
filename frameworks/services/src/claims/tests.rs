use std::collections::BTreeMap;

use super::ledger::{KEPT_BYTES_MAX, NAMES_MAX, PORTS_MAX};
use super::*;
use crate::spec::PortSpec;
use crate::versions::Versions;

fn claim(text: &str) -> Claim {
    Claim::try_from(text.to_owned()).unwrap()
}

type Labels<'a> = &'a [(&'a str, &'a str)];

/// Indexes services, oldest first. Each has an id, a role and labels.
fn index(services: &[(&str, &str, Labels<'_>)], ledger: &Ledger) -> ClaimIndex {
    let services = services.iter().zip(1..).map(|((id, role, labels), created)| {
        let spec = ServiceSpec {
            ports: vec![PortSpec::any("http")],
            labels: labels
                .iter()
                .map(|(name, value)| ((*name).into(), (*value).into()))
                .collect(),
            ..ServiceSpec::command(*id, "x")
        };
        let claims = ServiceClaims::of(&Versions::first(spec, 1, created, 0), role);
        ((*id).to_owned(), Arc::new(claims))
    });
    ClaimIndex::build(services.collect::<BTreeMap<_, _>>(), ledger)
}

#[test]
fn a_stored_ledger_is_read_whole() {
    let stored = include_str!("../../tests/scheduler/claims.json");
    let ledger: Ledger = serde_json::from_str(stored).unwrap();
    let expected: serde_json::Value = serde_json::from_str(stored).unwrap();
    assert_eq!(serde_json::to_value(&ledger).unwrap(), expected);
    assert_eq!(ledger.foreign_ports("b", Some("a1")), [8080, 31980].into());
}

#[test]
fn the_grant_of_the_longest_domain_decides() {
    let mut ledger = Ledger::default();
    for (text, role) in [
        ("host example.org", "a"),
        ("host b.example.org", "b"),
        ("listen 443", "a"),
    ] {
        ledger.grant(claim(text), role).unwrap();
    }
    for (text, permitted) in [
        ("host Example.org", [true, false]),
        ("host x.y.example.org", [true, false]),
        ("host x.b.example.org", [false, true]),
        ("host bad-example.org", [true, true]),
        ("listen 10.0.0.1:443", [true, false]),
        ("listen [::]:443", [true, false]),
    ] {
        assert_eq!(
            ["a/web", "b"].map(|role| ledger.permits(&claim(text), role)),
            permitted,
            "{text}"
        );
    }
}

#[test]
fn listeners_conflict_if_they_overlap() {
    let index = index(
        &[("one", "a", &[("proxy.http.listen", "10.0.0.1:80")])],
        &Ledger::default(),
    );
    for (value, is_held) in [
        ("80", true),
        ("[::]:80", true),
        ("10.0.0.1:80", true),
        ("10.0.0.2:80", false),
    ] {
        let claim = Claim::parse("listen", value).unwrap();
        assert_eq!(index.rival(&claim, "b", |_| false).is_some(), is_held, "{value}");
    }
}

#[test]
fn a_stored_conflict_keeps_its_routes_and_never_passes_to_the_loser() {
    let shop = ("shop", "a", &[("proxy.http.host", "shop.org")][..]);
    let other = ("other", "b", &[("proxy.http.host", "own.org SHOP.org")][..]);
    let mut ledger = Ledger::default();
    let both = index(&[shop, other], &ledger);
    assert!(both.filtered("other").is_none() && both.notes("shop").is_empty());
    assert!(both.notes("other")[0].ends_with("it belongs to another role"));

    ledger.keep(&[claim("host shop.org")].into(), "a", "shop");
    for services in [&[other][..], &[other, shop]] {
        let index = index(services, &ledger);
        let filtered = index.filtered("other").unwrap();
        assert_eq!(filtered.labels["proxy.http.host"], "own.org");
        assert_eq!(filtered.keepers, Some(["a".to_owned()].into()));
        assert!(index.notes("shop").is_empty());
        assert!(index.rival(&claim("host shop.org"), "a", |_| false).is_none());
    }
}

#[test]
fn stored_labels_of_one_team_cannot_make_discovery_too_large() {
    let large = "x".repeat(900_000);
    let labels = [("note", large.as_str()), ("proxy.http.host", "b.org")];
    let ids: Vec<String> = (0..12).map(|number| format!("b{number}")).collect();
    let mut services: Vec<_> = ids.iter().map(|id| (id.as_str(), "b", &labels[..])).collect();
    services.push(("shop", "a", &labels[..1]));
    let index = index(&services, &Ledger::default());
    let filtered: Vec<_> = ids.iter().filter_map(|id| index.filtered(id)).collect();
    assert_eq!(filtered.len(), 4);
    assert!(
        filtered
            .iter()
            .all(|filtered| filtered.labels.keys().eq(["proxy.http.host"]))
    );
    assert!(index.filtered("shop").is_none());
}

#[test]
fn a_port_is_kept_where_its_service_has_run() {
    let mut ledger = Ledger::default();
    ledger.keep_port(80, ("a", "web"), &["a1", "a2"].into(), Some(2));
    ledger.keep_port(80, ("a", "web"), &["a2"].into(), Some(2));
    let is_kept = |ledger: &Ledger, role, agent| ledger.foreign_ports(role, Some(agent)).contains(&80);
    assert!(is_kept(&ledger, "b", "a1") && !is_kept(&ledger, "a", "a1") && !is_kept(&ledger, "b", "a3"));
    ledger.keep_port(80, ("a", "web"), &["a2", "a3"].into(), Some(2));
    assert!(!is_kept(&ledger, "b", "a1"));

    // A per-agent service that comes second gets only the agents on which it runs.
    ledger.keep_port(80, ("b", "proxy"), &["a1"].into(), None);
    assert!(is_kept(&ledger, "a", "a1") && !is_kept(&ledger, "a", "a2") && !is_kept(&ledger, "a", "a4"));
    ledger.keep_port(81, ("b", "proxy"), &["a1"].into(), None);
    assert_eq!(ledger.foreign_ports("a", None), [81].into());
}

#[test]
fn a_team_evicts_only_its_own_kept_claims() {
    let mut ledger = Ledger::default();
    ledger.keep(&[claim("host shop.org")].into(), "a", "shop");
    ledger.keep(&[claim("host used.org")].into(), "b", "used");
    let hosts = |team: usize| {
        (0..NAMES_MAX + 5)
            .map(|host| claim(&format!("host {host}.{team}.org")))
            .collect()
    };
    ledger.keep(&hosts(0), "b/x", "many");
    (1..=200).for_each(|port| ledger.keep_port(port, ("b", "many"), &["a1"].into(), None));
    ledger.evict(|kept| kept.service == "used");
    assert_eq!(ledger.kept.len() as u64, 1 + NAMES_MAX + PORTS_MAX);

    (1..12).for_each(|team| ledger.keep(&hosts(team), &format!("team{team}"), "many"));
    ledger.evict(|kept| kept.service == "used");
    assert!(serde_json::to_vec(&ledger).unwrap().len() as u64 <= KEPT_BYTES_MAX);
    assert_eq!([&ledger.kept[0].service, &ledger.kept[1].service], ["shop", "used"]);
}
