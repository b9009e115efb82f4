use super::*;
use crate::discovery::directory::tests::{addresses, web};
use crate::discovery::{Directory, directory::Addresses};

fn view(ready: &[bool]) -> View {
    let mut directory = Directory::new(6);
    let resolved: Addresses = addresses();
    directory.update(&web(ready), &resolved);
    directory.ready
}

fn zone(role: &str) -> Zone {
    Zone::new("proffer.", role, 5, vec![IpAddr::from([127, 0, 0, 9])]).unwrap()
}

/// Formats the answer for a name.
fn said(zone: &Zone, view: &View, name: &str, kind: QueryType) -> String {
    let labels: Vec<_> = name.split('.').collect();
    let record = |record: &Record<'_>| match record {
        Record::Soa => "SOA".to_owned(),
        Record::Ns => "NS".to_owned(),
        Record::Address(address) => address.to_string(),
        Record::Srv(service, instance, port) => format!("{service}.{}:{port}", instance.index),
    };
    match zone.answer(view, &labels, kind) {
        Lookup::OutsideZone => "outside".to_owned(),
        Lookup::NoSuchName => "no name".to_owned(),
        Lookup::Records(records) => records.iter().map(record).collect::<Vec<_>>().join(" "),
    }
}

#[test]
fn records_match_the_directory() {
    let (zone, view) = (zone("*"), view(&[true, false, true]));
    for (name, kind, answer) in [
        ("web.default.proffer", QueryType::A, "10.0.0.1 10.0.0.3"),
        ("web.default.proffer", QueryType::Aaaa, ""),
        ("web.default.proffer", QueryType::Other, ""),
        ("0.web.default.proffer", QueryType::A, "10.0.0.1"),
        ("2.web.default.proffer", QueryType::Any, "10.0.0.3"),
        ("1.web.default.proffer", QueryType::A, "no name"),
        ("00.web.default.proffer", QueryType::A, "no name"),
        ("x.web.default.proffer", QueryType::A, "no name"),
        (
            "_http._tcp.web.default.proffer",
            QueryType::Srv,
            "web.0:31000 web.2:31000",
        ),
        (
            "_http._udp.web.default.proffer",
            QueryType::Srv,
            "web.0:31000 web.2:31000",
        ),
        ("_http._tcp.2.web.default.proffer", QueryType::Srv, "web.2:31000"),
        ("_http._tcp.web.default.proffer", QueryType::A, ""),
        ("_tcp.web.default.proffer", QueryType::Srv, ""),
        ("_http._sctp.web.default.proffer", QueryType::Srv, "no name"),
        ("_admin._tcp.web.default.proffer", QueryType::Srv, "no name"),
        ("http._tcp.web.default.proffer", QueryType::Srv, "no name"),
        ("a._http._tcp.web.default.proffer", QueryType::Srv, "no name"),
        ("db.default.proffer", QueryType::A, "no name"),
        ("default.proffer", QueryType::A, ""),
        ("other.proffer", QueryType::A, "no name"),
        ("web.other.proffer", QueryType::A, "no name"),
        ("proffer", QueryType::Any, "SOA NS"),
        ("proffer", QueryType::Ns, "NS"),
        ("proffer", QueryType::A, ""),
        ("ns.proffer", QueryType::A, "127.0.0.9"),
        ("example", QueryType::A, "outside"),
        ("proffer.example", QueryType::A, "outside"),
        ("xproffer", QueryType::A, "outside"),
    ] {
        assert_eq!(said(&zone, &view, name, kind), answer, "{name} {kind:?}");
    }
}

#[test]
fn the_group_is_the_reversed_role() {
    let mut catalogue = web(&[true]);
    catalogue.services.get_mut("web").unwrap().role = "eng/Web_front".to_owned();
    let mut directory = Directory::new(6);
    directory.update(&catalogue, &addresses());
    let (zone, view) = (zone("*"), directory.ready);
    assert_eq!(
        said(&zone, &view, "web.web-front.eng.proffer", QueryType::A),
        "10.0.0.1"
    );
    assert_eq!(said(&zone, &view, "eng.proffer", QueryType::A), "");
    assert_eq!(said(&zone, &view, "web.eng.proffer", QueryType::A), "no name");
    assert_eq!(said(&zone, &view, "web.default.proffer", QueryType::A), "no name");
    assert_eq!(zone.instance_name(&view, "web", 3), "3.web.web-front.eng.proffer");
}

#[test]
fn an_invalid_domain_error_names_the_flag() {
    let long = format!("{}.{}", "a".repeat(63), "b".repeat(63));
    for domain in ["", ".", "a..b", "a b", "é", &"a".repeat(64), &long] {
        let rejection = Zone::new(domain, "*", 5, Vec::new()).unwrap_err();
        assert_eq!(rejection.field, "dns-domain", "{domain}");
    }
    assert_eq!(Zone::new("a", "*", u32::MAX, Vec::new()).unwrap_err().field, "dns-ttl");
    assert_eq!(
        Zone::new("A.Example.", "*", 5, Vec::new()).unwrap().domain(),
        "a.example"
    );
}

#[test]
fn one_name_follows_the_ready_primary() {
    let mut catalogue = web(&[true, true, false]);
    let mut directory = Directory::new(6);
    for (primary, answer) in [
        (None, "no name"),
        (Some(0), "10.0.0.1"),
        (Some(1), "10.0.0.2"),
        (Some(2), "no name"),
    ] {
        catalogue.services.get_mut("web").unwrap().primary = primary;
        directory.update(&catalogue, &addresses());
        assert_eq!(
            said(
                &zone("*"),
                &directory.named,
                "primary.web.default.proffer",
                QueryType::A
            ),
            answer
        );
    }
}
