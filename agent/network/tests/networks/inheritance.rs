//! Settings that containers inherit from the host: the MTU and the name servers.

use std::io::{Read, Write};
use std::net::{TcpListener, TcpStream, UdpSocket};
use std::path::Path;
use std::time::Duration;

use proffer_network::{Network, Networks, Settings};

use crate::host::{HOST, OTHER, ask_udp, inside, ip, on_host, run, serve, sh, wanted};
use crate::log;
use crate::packages::{self, Daemon};

#[test]
fn containers_have_the_mtu_of_the_default_route() {
    on_host(|host| {
        let mut count = 0;
        let mut assert_mtu = |mtu: Option<u16>, expected: u16| {
            count += 1;
            let networks = Networks::new(Settings { mtu, ..host.settings() });
            let web = networks.connect(&format!("c{count}"), &wanted(&[])).unwrap();
            let link = inside(&web.namespace, || run("ip", &["link", "show", "eth0"]));
            assert!(link.contains(&format!(" mtu {expected} ")), "{link}");
        };
        ip("link set wide mtu 1450");
        assert_mtu(None, 1450);
        sh("ip link add narrow mtu 1300 up type veth peer name end; ip address add 198.51.100.1/24 dev narrow");
        ip(&format!("route add default via {OTHER}"));
        assert_mtu(None, 1450);
        ip(&format!("route replace default via {OTHER} mtu 1400"));
        assert_mtu(None, 1400);
        ip(&format!(
            "route replace default nexthop via {OTHER} nexthop via 198.51.100.2"
        ));
        assert_mtu(None, 1300);
        assert_mtu(Some(1280), 1280);
    });
}

#[test]
fn a_download_works_after_the_hosts_mtu_was_lowered() {
    on_host(|host| {
        let networks = host.networks();
        let client = networks.connect("client", &wanted(&[])).unwrap();
        // Larger packets are dropped silently.
        ip("link set wide mtu 1400");
        let listener = host.on_other(|| {
            ip("link set wide gso_max_segs 1");
            TcpListener::bind("0.0.0.0:80").unwrap()
        });
        std::thread::spawn(move || listener.accept().unwrap().0.write_all(&vec![7; 200_000]));
        let mut stream = inside(&client.namespace, || TcpStream::connect((OTHER, 80)).unwrap());
        stream.set_read_timeout(Some(Duration::from_secs(20))).unwrap();
        assert_eq!(stream.read_to_end(&mut Vec::new()).unwrap(), 200_000);
    });
}

fn servers(network: &Network) -> Vec<String> {
    let file = std::fs::read_to_string(network.files.join("resolv.conf")).unwrap();
    let servers = file.lines().filter_map(|line| line.strip_prefix("nameserver "));
    servers.map(str::to_owned).collect()
}

fn assert_resolves(network: &Network) {
    for transport in ["+notcp", "+tcp"] {
        let server = format!("@{}", servers(network)[0]);
        let answer = inside(&network.namespace, || {
            run("dig", &["+short", transport, &server, "web.example.org"])
        });
        assert_eq!(answer, "192.0.2.7\n", "{server} {transport}");
    }
}

#[test]
fn resolvers_that_serve_only_the_host_answer_its_containers() {
    on_host(|host| {
        if !packages::install(host) {
            return;
        }
        let networks = host.networks();
        let start = |command| Daemon::start(command, "dig +time=1 +tries=1 web.example.org | grep 192.0.2.7");
        let first = networks.connect("first", &wanted(&[])).unwrap();
        let dnsmasq = start("dnsmasq -d -C /dev/null --no-resolv --local-service --address=/web.example.org/192.0.2.7");
        assert_resolves(&first);

        // The host switches to its own public address, and both old and new containers follow.
        sh(&format!("echo nameserver {HOST} >/etc/resolv.conf"));
        let second = networks.connect("second", &wanted(&[])).unwrap();
        assert_eq!(servers(&second), [HOST]);
        assert_resolves(&first);
        assert_resolves(&second);
        drop(dnsmasq);

        // As NetworkManager starts it, on a host with strict reverse path filtering.
        sh("echo nameserver 127.0.0.1 >/etc/resolv.conf; echo 1 >/proc/sys/net/ipv4/conf/all/rp_filter");
        let dnsmasq =
            start("dnsmasq -d -C /dev/null -R --bind-interfaces -a 127.0.0.1 --address=/web.example.org/192.0.2.7");
        networks.reconcile();
        assert_resolves(&first);
        drop(dnsmasq);

        let configuration = "server:\n username: \"\"\n chroot: \"\"\n directory: /run\n use-syslog: no\n \
                             local-data: \"web.example.org. A 192.0.2.7\"\n";
        std::fs::write("/run/unbound.conf", configuration).unwrap();
        let _unbound = start("unbound -d -p -c /run/unbound.conf");
        assert_resolves(&first);
    });
}

#[test]
fn containers_ask_the_name_servers_that_the_host_asks() {
    on_host(|host| {
        log::capture();
        packages::isolate_files(host);
        sh("mkdir -p /run/systemd/resolve; echo nameserver 192.0.2.53 >/run/systemd/resolve/resolv.conf");
        let networks = host.networks();
        for (index, (of_host, expected)) in [
            ("192.0.2.2 127.0.0.1", "192.0.2.2"),
            ("127.0.0.1 192.0.2.2", "169.254.1.1 192.0.2.2"),
            ("127.0.0.53", "192.0.2.53"),
            ("::1", "169.254.1.1"),
            ("", "169.254.1.1"),
            ("2001:db8::53", ""),
        ]
        .into_iter()
        .enumerate()
        {
            sh(&format!(
                "for server in {of_host}; do echo nameserver $server; done >/etc/resolv.conf"
            ));
            let network = networks.connect(&format!("c{index}"), &wanted(&[])).unwrap();
            assert_eq!(servers(&network).join(" "), expected, "{of_host}");
        }
        networks.availability();
        assert_eq!(log::count("no IPv4 DNS server"), 1);
    });
}

#[test]
fn another_agent_of_the_host_does_not_override_a_named_server() {
    on_host(|host| {
        packages::isolate_files(host);
        let _server = serve(Path::new("/proc/thread-self/ns/net"), 8053, "named");
        let named = Networks::new(Settings {
            dns_servers: vec!["127.0.0.1:8053".parse().unwrap()],
            table: "proffer-named".into(),
            ..host.settings()
        });
        let web = named.connect("web", &wanted(&[])).unwrap();
        host.networks().connect("other", &wanted(&[])).unwrap();
        let socket = inside(&web.namespace, || UdpSocket::bind("0.0.0.0:0").unwrap());
        assert_eq!(ask_udp(&socket, "169.254.1.1:53"), "named");
    });
}
