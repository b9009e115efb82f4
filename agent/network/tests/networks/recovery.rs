//! Recovery after an agent restart, a rule flush and a reboot.

use std::collections::HashSet;
use std::net::UdpSocket;

use proffer_network::{Origin, Protocol, Request};

use crate::host::{
    HOST, OTHER, address, ask, ask_udp, inside, ip, is_silent, nft, on_host, port, run, serve, wait_until, wanted,
};
use crate::log;

#[test]
fn the_next_process_takes_containers_over() {
    on_host(|host| {
        let networks = host.networks();
        networks.connect("first", &wanted(&[])).unwrap();
        networks.disconnect("first");
        let before = host.traces_at_rest();
        let web = networks
            .connect("web", &wanted(&[port(Protocol::Tcp, 31000, 80)]))
            .unwrap();
        networks
            .connect("gone", &wanted(&[port(Protocol::Tcp, 31001, 80)]))
            .unwrap();
        let server = serve(&web.namespace, 80, "web");
        // This connection must survive the restart.
        let mut open = host.on_other(|| std::net::TcpStream::connect((HOST, 31000)).unwrap());
        drop(networks);
        let next = host.networks();
        let found = next.recover(|container| container == "web").unwrap();
        assert_eq!(found, [("web".to_owned(), web.clone())]);
        let mut answer = String::new();
        std::io::Read::read_to_string(&mut open, &mut answer).unwrap();
        assert_eq!(
            (
                answer.as_str(),
                host.on_other(|| ask(&format!("{HOST}:31000"))).as_str()
            ),
            ("web", "web")
        );
        assert_eq!(next.origin(address(&web)), Origin::Container("web".into()));
        let rules = run("nft", &["list", "ruleset"]);
        assert!(rules.contains("31000") && !rules.contains("31001"), "{rules}");
        let other = next.connect("other", &wanted(&[])).unwrap();
        assert_ne!(address(&other), address(&web));
        ["web", "other"].iter().for_each(|container| next.disconnect(container));
        // Open sockets keep their namespace alive.
        drop((open, server));
        // So does a closed socket whose peer has become unreachable. The second reconciliation removes its link.
        next.reconcile();
        next.reconcile();
        host.wait_for_traces(&before);
    });
}

#[test]
fn an_externally_flushed_table_is_repaired() {
    on_host(|host| {
        let networks = host.networks();
        let ports: Vec<_> = (31000..31700).map(|number| port(Protocol::Tcp, number, 80)).collect();
        let web = networks.connect("web", &wanted(&ports)).unwrap();
        let _server2 = serve(&web.namespace, 80, "web");
        let whole = run("nft", &["list", "ruleset"]);
        for harm in [
            "flush ruleset",
            "flush chain ip proffer-test between",
            "flush map ip proffer-test ports",
            "add rule ip proffer-test between accept",
            "delete element ip proffer-test ports { tcp . 31000 }",
        ] {
            nft(harm);
            assert_ne!(run("nft", &["list", "ruleset"]), whole, "{harm}");
            networks.reconcile();
            assert_eq!(run("nft", &["list", "ruleset"]).len(), whole.len(), "{harm}");
            assert_eq!(host.on_other(|| ask(&format!("{HOST}:31000"))), "web", "{harm}");
        }
        std::fs::write("/proc/sys/net/ipv4/ip_forward", "0").unwrap();
        networks.reconcile();
        assert_eq!(host.on_other(|| ask(&format!("{HOST}:31699"))), "web");
        // A removed link is reported once, and does not block the container's cleanup.
        log::capture();
        let links = run("ip", &["-o", "link"]);
        let link = links
            .split_whitespace()
            .find(|word| word.starts_with("proffer"))
            .unwrap();
        ip(&format!("link delete {}", link.split('@').next().unwrap()));
        for warnings in [0, 1, 1] {
            networks.reconcile();
            assert_eq!(log::count("veth link was removed"), warnings);
        }
        networks.disconnect("web");
        assert!(!run("nft", &["list", "ruleset"]).contains("31000"));
    });
}

#[test]
fn after_a_boot_nothing_is_left_of_former_containers() {
    on_host(|host| {
        let networks = host.networks();
        networks
            .connect("web", &wanted(&[port(Protocol::Tcp, 31000, 80)]))
            .unwrap();
        drop(networks);
        // Simulate a reboot.
        nft("flush ruleset");
        let runtime = host.settings().runtime;
        let _ = rustix::mount::unmount(runtime.join("web/net"), rustix::mount::UnmountFlags::DETACH);
        rustix::mount::unmount(&runtime, rustix::mount::UnmountFlags::DETACH).unwrap();
        std::fs::remove_dir_all(&runtime).unwrap();
        let none = HashSet::<String>::new();
        let next = host.networks();
        assert!(next.recover(|container| none.contains(container)).unwrap().is_empty());
        wait_until(|| match std::fs::read_dir(host.settings().records).unwrap().count() {
            0 => Ok(()),
            left => Err(format!("{left} records are left")),
        });
        next.connect("web", &wanted(&[port(Protocol::Tcp, 31000, 80)])).unwrap();
    });
}

#[test]
fn a_container_that_has_just_exited_is_no_lost_link() {
    on_host(|host| {
        log::capture();
        let networks = host.networks();
        let request = Request {
            is_pinned: false,
            ..wanted(&[])
        };
        networks.connect("short", &request).unwrap();
        // No process is in the namespace, so the link disappears.
        networks.started("short");
        host.traces_at_rest();
        networks.reconcile();
        networks.disconnect("short");
        networks.reconcile();
        assert_eq!(log::count("veth link was removed"), 0);
    });
}

#[test]
fn a_launch_repairs_the_table() {
    on_host(|host| {
        let networks = host.networks();
        let _other = host.serve_on_other(80);
        let web = networks
            .connect("web", &wanted(&[port(Protocol::Tcp, 31000, 80)]))
            .unwrap();
        let _server = serve(&web.namespace, 80, "web");
        nft("flush ruleset");
        let client = networks.connect("client", &wanted(&[])).unwrap();
        assert_eq!(inside(&client.namespace, || ask(&format!("{OTHER}:80"))), "other");
        nft("flush ruleset");
        networks
            .forward_ports("web", &[port(Protocol::Tcp, 31001, 80)])
            .unwrap();
        for port in [31000, 31001] {
            assert_eq!(host.on_other(|| ask(&format!("{HOST}:{port}"))), "web");
        }
    });
}

#[test]
fn udp_that_began_while_the_table_was_missing_works_after_the_repair() {
    on_host(|host| {
        let networks = host.networks();
        let web = networks
            .connect("web", &wanted(&[port(Protocol::Udp, 31000, 80)]))
            .unwrap();
        let _servers = (serve(&web.namespace, 80, "web"), host.serve_on_other(80));
        // The new firewall tracks connections, and has NAT of its own.
        nft(
            "flush ruleset; table ip own { chain c { type nat hook postrouting priority 0; oifname none masquerade; }; }",
        );
        let bind = || UdpSocket::bind("0.0.0.0:4000").unwrap();
        let flows = [
            (host.on_other(bind), format!("{HOST}:31000"), "web"),
            (inside(&web.namespace, bind), format!("{OTHER}:80"), "other"),
        ];
        for (socket, to, _) in &flows {
            socket.send_to(b"lost", to).unwrap();
        }
        let tracked = || std::fs::read_to_string("/proc/sys/net/netfilter/nf_conntrack_count").unwrap();
        wait_until(|| (tracked().trim() == "2").then_some(()).ok_or_else(tracked));
        networks.reconcile();
        for (socket, to, name) in &flows {
            assert_eq!(ask_udp(socket, to), *name);
        }
    });
}

#[test]
fn a_table_that_was_flushed_while_the_agent_was_down_is_restored_whole() {
    on_host(|host| {
        let networks = host.networks();
        let _servers = (serve(&host.guest(&networks), 80, "guest"), host.serve_on_other(80));
        let client = networks.connect("client", &wanted(&[])).unwrap();
        nft("flush ruleset");
        host.networks().recover(|_| true).unwrap();
        assert_eq!(inside(&client.namespace, || ask(&format!("{OTHER}:80"))), "other");
        assert!(
            host.on_other(|| is_silent("198.51.100.2:80")),
            "the host is still no router"
        );
    });
}
