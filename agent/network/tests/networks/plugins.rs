//! CNI networks, with Debian's plugins and with faulty ones.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use proffer_network::{Network, NetworkRequest, Protocol, Request};

use crate::host::{HOST, Host, OTHER, ask, inside, ip, is_silent, nft, on_host, port, run, serve, wait_until, wanted};

const BRIDGE: &str = r#"{"cniVersion": "0.4.0", "cniVersions": ["1.0.0", "1.1.0"], "name": "web", "plugins": [
    {"type": "bridge", "bridge": "cni0", "isGateway": true, "ipMasq": true, "ipam": {"type": "host-local", "dataDir": "DATA",
        "ranges": [[{"subnet": "10.88.0.0/24"}], [{"subnet": "fd00:88::/64"}]],
        "routes": [{"dst": "0.0.0.0/0"}]}},
    {"type": "portmap", "capabilities": {"portMappings": true}, "snat": true},
    {"type": "firewall"}]}"#;
const PTP: &str = r#"{"cniVersion": "0.3.1", "name": "second", "type": "ptp", "ipam": {"type": "host-local", "dataDir": "DATA",
    "subnet": "10.89.0.0/24"}}"#;
const MACVLAN: &str = r#"{"cniVersion": "1.0.0", "name": "flat", "type": "macvlan", "master": "wide", "ipam": {"type": "host-local",
    "dataDir": "DATA", "subnet": "198.51.100.0/24", "rangeStart": "198.51.100.100"}}"#;

/// A shell plugin that logs each call.
const OWN: &str = r#"#!/bin/sh
input=$(cat)
case $CNI_COMMAND in
VERSION) echo '{"cniVersion": "1.0.0", "supportedVersions": ["0.4.0", "1.0.0"]}'; exit;;
esac
echo "$CNI_COMMAND $(basename $0) $CNI_IFNAME netns=${CNI_NETNS:+there} $input" >>DIRECTORY/calls
"#;

fn network(name: &str) -> NetworkRequest {
    NetworkRequest {
        name: name.into(),
        ..NetworkRequest::default()
    }
}

fn request(networks: Vec<NetworkRequest>) -> Request {
    Request {
        networks,
        hostname: "box".into(),
        is_pinned: false,
    }
}

fn configure(host: &Host, name: &str, text: &str) {
    let directory = host.settings().cni_configurations;
    std::fs::create_dir_all(&directory).unwrap();
    let data = host.directory.path().join("data").display().to_string();
    std::fs::write(directory.join(format!("{name}.conflist")), text.replace("DATA", &data)).unwrap();
}

/// Adds a plugin that logs its call and then runs `act`.
fn plugin(host: &Host, name: &str, act: &str) {
    let directory = host.directory.path();
    std::fs::create_dir_all(directory.join("bin")).unwrap();
    let text = OWN.replace("DIRECTORY", &directory.display().to_string());
    let path = directory.join("bin").join(name);
    std::fs::write(&path, format!("{text}{act}\n")).unwrap();
    std::fs::set_permissions(path, PermissionsExt::from_mode(0o755)).unwrap();
}

fn calls(host: &Host) -> Vec<String> {
    let calls = std::fs::read_to_string(host.directory.path().join("calls")).unwrap_or_default();
    calls.lines().map(str::to_owned).collect()
}

fn wait_for_records(host: &Host, count: usize) {
    wait_until(
        || match std::fs::read_dir(host.settings().records).map_or(0, Iterator::count) {
            found if found == count => Ok(()),
            found => Err(format!("{found} records")),
        },
    );
}

#[test]
fn debians_plugins_connect_a_container_to_several_networks() {
    if !Path::new("/usr/lib/cni/bridge").exists() {
        proffer_skip::skip!("no CNI plugins here (Debian: containernetworking-plugins, iptables)");
        return;
    }
    on_host(|host| {
        std::fs::write("/proc/sys/net/ipv4/ip_forward", "1").unwrap();
        configure(host, "web", BRIDGE);
        configure(host, "second", PTP);
        configure(host, "flat", MACVLAN);
        let networks = host.networks();
        let mut web = network("web");
        web.ports = vec![port(Protocol::Tcp, 31000, 80)];
        let all = request(vec![web, network("second"), network("flat"), network("default")]);
        let joined = networks.connect("a", &all).unwrap();
        let addresses = |network: &Network| -> Vec<String> {
            let joined = network.joined.iter().flat_map(|joined| &joined.addresses);
            joined.map(|address| address.to_string()).collect()
        };
        let found = addresses(&joined);
        assert_eq!(found.len(), 5, "{found:?}");
        assert!(
            found[0].starts_with("10.88.0.") && found[1].starts_with("fd00:88::"),
            "{found:?}"
        );
        assert!(
            found[2].starts_with("10.89.0.") && found[3].starts_with("198.51.100.1"),
            "{found:?}"
        );
        let _server = serve(&joined.namespace, 80, "a");
        assert_eq!(host.on_other(|| ask(&format!("{HOST}:31000"))), "a");
        let flat = host.on_other(|| {
            ip("address add 198.51.100.2/24 dev wide");
            ask(&format!("{}:80", found[3]))
        });
        assert_eq!(flat, "a");
        assert_eq!(
            inside(&joined.namespace, || run("ip", &["-o", "-4", "address"])
                .lines()
                .count()),
            5
        );
        networks.disconnect("a");
        wait_for_records(host, 0);
        let given = run(
            "find",
            &[
                &host.directory.path().join("data").display().to_string(),
                "-name",
                "*.*.*.*",
            ],
        );
        let given: Vec<&str> = given.lines().filter(|path| !path.contains("last_reserved")).collect();
        assert!(given.is_empty(), "addresses are not given back: {given:?}");
    });
}

#[test]
fn plugins_get_their_capabilities_and_del_uses_the_recorded_configuration() {
    on_host(|host| {
        plugin(
            host,
            "one",
            r#"echo '{"cniVersion": "1.0.0", "ips": [{"address": "10.1.0.5/16"}], "dns": {"nameservers": ["10.1.0.1"]}}'"#,
        );
        plugin(host, "two", "");
        let text = r#"{"cniVersion": "1.0.0", "name": "web", "plugins": [{"type": "one", "capabilities": {"portMappings": true}}, {"type": "two"}]}"#;
        configure(host, "web", text);
        let networks = host.networks();
        let mut web = network("web");
        web.ports = vec![port(Protocol::Udp, 31000, 53)];
        web.arguments = serde_json::json!({"cni": {"labels": [{"key": "a", "value": "b"}]}});
        let joined = networks.connect("a", &request(vec![web.clone()])).unwrap();
        assert_eq!(
            joined.joined[0].addresses,
            ["10.1.0.5".parse::<std::net::IpAddr>().unwrap()]
        );
        let resolver = std::fs::read_to_string(joined.files.join("resolv.conf")).unwrap();
        assert!(resolver.starts_with("nameserver 10.1.0.1\n"), "{resolver}");
        // Delete the configuration while the container runs, and restart the agent.
        std::fs::remove_dir_all(host.settings().cni_configurations).unwrap();
        drop(networks);
        let next = host.networks();
        assert_eq!(next.recover(|_| true).unwrap().len(), 1);
        next.disconnect("a");
        wait_for_records(host, 0);
        let calls = calls(host);
        let starts: Vec<String> = calls
            .iter()
            .map(|call| call.split(' ').take(4).collect::<Vec<_>>().join(" "))
            .collect();
        let expected = [
            "ADD one eth0 netns=there",
            "ADD two eth0 netns=there",
            "DEL two eth0 netns=there",
            "DEL one eth0 netns=there",
        ];
        assert_eq!(starts, expected);
        let has_ports =
            |call: &String| call.contains(r#""portMappings":[{"containerPort":53,"hostPort":31000,"protocol":"udp"}]"#);
        assert_eq!(
            calls.iter().map(has_ports).collect::<Vec<_>>(),
            [true, false, false, true]
        );
        assert!(
            calls
                .iter()
                .all(|call| call.contains(r#""labels":[{"key":"a","value":"b"}]"#))
        );
        let has_result = |call: &String| call.contains("prevResult");
        assert_eq!(
            calls.iter().map(has_result).collect::<Vec<_>>(),
            [false, true, true, true]
        );
    });
}

#[test]
fn a_plugin_that_fails_is_named_and_the_others_are_undone() {
    on_host(|host| {
        let good = r#"echo '{"cniVersion": "1.0.0"}'"#;
        plugin(host, "good", good);
        let networks = host.networks();
        for (name, act, said) in [
            (
                "bad",
                r#"[ $CNI_COMMAND = DEL ] || { echo '{"code": 7, "msg": "Invalid Configuration", "details": "no bridge"}'; exit 1; }"#,
                "network web: bad: 7 Invalid Configuration: no bridge",
            ),
            (
                "rubbish",
                "[ $CNI_COMMAND = DEL ] || echo rubbish",
                "network web: rubbish: the plugin's output is not a JSON object: rubbish",
            ),
            (
                "loud",
                "[ $CNI_COMMAND = DEL ] || exec yes",
                "network web: loud: the plugin's output is larger than 1 MiB",
            ),
            (
                "silent",
                "[ $CNI_COMMAND = DEL ] || { echo no bridge >&2; exit 3; }",
                "network web: silent: failed with exit status: 3: no bridge",
            ),
        ] {
            plugin(host, name, act);
            configure(
                host,
                "web",
                &format!(
                    r#"{{"cniVersion": "1.0.0", "name": "web", "plugins": [{{"type": "good"}}, {{"type": "{name}"}}]}}"#
                ),
            );
            let _ = std::fs::remove_file(host.directory.path().join("calls"));
            let error = networks.connect(name, &request(vec![network("web")])).unwrap_err();
            assert_eq!(error.to_string(), said);
            wait_for_records(host, 0);
            let calls = calls(host);
            let deleted = |name: &str| calls.iter().any(|call| call.starts_with(&format!("DEL {name} ")));
            assert!(deleted("good") && deleted(name), "{calls:?}");
        }
    });
}

#[test]
fn a_failed_connect_reports_its_reason() {
    on_host(|host| {
        plugin(host, "good", "");
        plugin(host, "old", "");
        let old = host.directory.path().join("bin/old");
        let text = std::fs::read_to_string(&old)
            .unwrap()
            .replace(r#"["0.4.0", "1.0.0"]"#, r#"["0.1.0", "0.2.0"]"#);
        std::fs::write(old, text).unwrap();
        let networks = host.networks();
        let said = |name: &str| networks.connect(name, &request(vec![network(name)])).unwrap_err();
        let unknown = said("web");
        assert_eq!(
            unknown.to_string(),
            r#"no network "web" on this agent; available networks: default"#
        );
        assert!(unknown.is_invalid_request());
        configure(
            host,
            "missing",
            r#"{"cniVersion": "1.0.0", "name": "missing", "type": "calico"}"#,
        );
        let directories = format!("{}:/usr/lib/cni", host.directory.path().join("bin").display());
        assert_eq!(
            said("missing").to_string(),
            format!(r#"network missing: plugin "calico" not found in {directories}"#)
        );
        configure(host, "old", r#"{"cniVersion": "1.0.0", "name": "old", "type": "old"}"#);
        let problem = "network old: old: supports CNI 0.1.0, 0.2.0, but the configuration requires 1.0.0";
        assert_eq!(said("old").to_string(), problem);
        wait_for_records(host, 0);
    });
}

#[test]
fn a_failed_del_is_retried() {
    on_host(|host| {
        let flag = host.directory.path().join("works");
        plugin(
            host,
            "moody",
            &format!("[ $CNI_COMMAND = ADD ] || [ -e {} ] || exit 1", flag.display()),
        );
        configure(
            host,
            "web",
            r#"{"cniVersion": "1.0.0", "name": "web", "type": "moody"}"#,
        );
        let networks = host.networks();
        networks.connect("a", &request(vec![network("web")])).unwrap();
        networks.disconnect("a");
        let deletions = || calls(host).iter().filter(|call| call.starts_with("DEL")).count();
        wait_until(|| if deletions() > 0 { Ok(()) } else { Err("no DEL".into()) });
        networks.reconcile();
        assert!(deletions() > 1);
        std::fs::write(flag, "").unwrap();
        networks.reconcile();
        wait_for_records(host, 0);
    });
}

#[test]
fn the_host_forwards_for_a_network_that_is_added_after_the_default_one() {
    if !Path::new("/usr/lib/cni/bridge").exists() {
        proffer_skip::skip!("no CNI plugins here (Debian: containernetworking-plugins, iptables)");
        return;
    }
    on_host(|host| {
        let networks = host.networks();
        let _servers = (serve(&host.guest(&networks), 80, "guest"), host.serve_on_other(80));
        networks.connect("first", &wanted(&[])).unwrap();
        configure(host, "web", BRIDGE);
        let joined = networks.connect("a", &request(vec![network("web")])).unwrap();
        let reaches_out = || assert_eq!(inside(&joined.namespace, || ask(&format!("{OTHER}:80"))), "other");
        reaches_out();
        nft("delete table ip proffer-test");
        let next = host.networks();
        next.recover(|_| true).unwrap();
        reaches_out();
        assert!(host.on_other(|| is_silent("198.51.100.2:80")), "and for nobody else");
        next.disconnect("a");
        wait_for_records(host, 1);
        assert!(!run("nft", &["list set ip proffer-test cni"]).contains("10.88."));
    });
}

#[test]
fn requests_that_no_plugin_implements_are_rejected() {
    on_host(|host| {
        plugin(
            host,
            "one",
            r#"echo '{"cniVersion": "1.0.0", "ips": [{"address": "10.1.0.5/16"}]}'"#,
        );
        configure(host, "web", r#"{"cniVersion": "1.0.0", "name": "web", "type": "one"}"#);
        let networks = host.networks();
        let connect = |container, ports, address: &str| {
            let addresses = vec![address.parse().unwrap()];
            networks.connect(
                container,
                &request(vec![NetworkRequest {
                    ports,
                    addresses,
                    ..network("web")
                }]),
            )
        };
        let error = connect("a", vec![port(Protocol::Tcp, 31000, 80)], "10.1.0.5").unwrap_err();
        assert!(
            error.is_invalid_request() && error.to_string().contains("`portMappings`"),
            "{error}"
        );
        assert!(calls(host).is_empty());
        let error = connect("b", Vec::new(), "10.1.0.6").unwrap_err();
        assert!(
            error.to_string().contains("did not assign the address 10.1.0.6"),
            "{error}"
        );
        wait_for_records(host, 0);
        assert!(calls(host)[1].starts_with("DEL"));
        connect("c", Vec::new(), "10.1.0.5").unwrap();
    });
}

#[test]
fn plugins_in_the_directory_of_a_network_follow_those_of_its_list() {
    on_host(|host| {
        plugin(host, "one", "echo '{}'");
        plugin(host, "two", "");
        let list = r#"{"cniVersion": "1.0.0", "name": "web", "plugins": [{"type": "one"}]}"#;
        configure(host, "web", list);
        let directory = host.settings().cni_configurations.join("web");
        std::fs::create_dir(&directory).unwrap();
        std::fs::write(directory.join("20-two.conf"), r#"{"type": "two"}"#).unwrap();
        let networks = host.networks();
        networks.connect("a", &request(vec![network("web")])).unwrap();
        std::fs::write(directory.join("20-two.conf"), "{").unwrap();
        networks.disconnect("a");
        wait_for_records(host, 0);
        networks.connect("b", &request(vec![network("web")])).unwrap_err();
        configure(
            host,
            "web",
            &list.replacen('{', r#"{"loadOnlyInlinedPlugins": true, "#, 1),
        );
        networks.connect("c", &request(vec![network("web")])).unwrap();
        let calls = calls(host);
        let calls: Vec<&str> = calls.iter().map(|call| &call[..7]).collect();
        assert_eq!(calls, ["ADD one", "ADD two", "DEL two", "DEL one", "ADD one"]);
    });
}
