//! Connectivity on the default network.

use std::net::UdpSocket;
use std::path::Path;

use proffer_network::{HOST_ADDRESS, Networks, Origin, Protocol, Request, Settings};

use crate::host::{
    HOST, TIMEOUT, address, ask, ask_udp, inside, ip, is_silent, on_host, port, run, serve, wait_until, wanted,
};
use crate::log;

#[test]
fn a_host_port_leads_to_the_container_from_everywhere() {
    on_host(|host| {
        let networks = host.networks();
        let ports = [port(Protocol::Tcp, 31000, 80), port(Protocol::Udp, 31000, 80)];
        let web = networks.connect("web", &wanted(&ports)).unwrap();
        let neighbour = networks.connect("neighbour", &wanted(&[])).unwrap();
        let _server = serve(&web.namespace, 80, "web");
        let udp = |to: &str| ask_udp(&UdpSocket::bind("0.0.0.0:0").unwrap(), to);
        let outside = format!("{HOST}:31000");
        assert_eq!(
            host.on_other(|| (ask(&outside), udp(&outside))),
            ("web".into(), "web".into())
        );
        for own in [outside.as_str(), "127.0.0.1:31000"] {
            assert_eq!(
                (ask(own), udp(own)),
                ("web".into(), "web".into()),
                "from the host, at {own}"
            );
        }
        for container in [&web, &neighbour] {
            for to in [outside.clone(), format!("{HOST_ADDRESS}:31000")] {
                let answers = inside(&container.namespace, || (ask(&to), udp(&to)));
                assert_eq!(answers, ("web".into(), "web".into()), "from {container:?}, at {to}");
            }
        }
        // The host reaches its containers, for health checks.
        assert_eq!(ask(&format!("{}:80", address(&web))), "web");
    });
}

/// A packet that waits for ARP may arrive a second later, when its port has become private.
#[test]
fn no_packet_waits_for_a_container_that_does_not_respond_yet() {
    on_host(|host| {
        let networks = host.networks();
        let web = networks.connect("web", &wanted(&[])).unwrap();
        let client = UdpSocket::bind("0.0.0.0:0").unwrap();
        let send = |text: &str| client.send_to(text.as_bytes(), (address(&web), 80)).unwrap();
        inside(&web.namespace, || ip("link set eth0 arp off"));
        send("early");
        inside(&web.namespace, || ip("link set eth0 arp on"));
        let server = inside(&web.namespace, || UdpSocket::bind("0.0.0.0:80").unwrap());
        server.set_nonblocking(true).unwrap();
        let mut first = [0; 4];
        wait_until(|| {
            send("late");
            server.recv(&mut first).map(drop).map_err(|error| error.to_string())
        });
        assert_eq!(str::from_utf8(&first), Ok("late"));
    });
}

#[test]
fn nothing_else_reaches_a_container() {
    on_host(|host| {
        let networks = host.networks();
        let web = networks
            .connect("web", &wanted(&[port(Protocol::Tcp, 31000, 80)]))
            .unwrap();
        let neighbour = networks.connect("neighbour", &wanted(&[])).unwrap();
        let _server2 = serve(&web.namespace, 80, "web");
        let _server3 = serve(&web.namespace, 81, "secret");
        let direct = |port: u16| format!("{}:{port}", address(&web));
        for port in [80, 81] {
            assert!(inside(&neighbour.namespace, || is_silent(&direct(port))), "a neighbour");
            let other = host.on_other(|| {
                let _ = std::process::Command::new("ip")
                    .args(["route", "add", "10.77.0.0/24", "via", HOST])
                    .output();
                is_silent(&direct(port))
            });
            assert!(other, "a host with a route");
        }
        assert!(host.on_other(|| is_silent(&format!("{HOST}:81"))));
        // A service bound to the host's loopback interface.
        let own = std::net::TcpListener::bind("127.0.0.1:7000").unwrap();
        std::thread::spawn(move || own.accept().map(drop));
        assert!(inside(&web.namespace, || is_silent("127.0.0.1:7000")));
    });
}

#[test]
fn containers_reach_others_with_the_hosts_address() {
    on_host(|host| {
        let networks = host.networks();
        let client = networks.connect("client", &wanted(&[])).unwrap();
        let listener = host.on_other(|| std::net::TcpListener::bind("0.0.0.0:7000").unwrap());
        let seen = std::thread::spawn(move || listener.accept().unwrap().1.ip().to_string());
        inside(&client.namespace, || {
            std::net::TcpStream::connect((crate::host::OTHER, 7000)).unwrap();
        });
        assert_eq!(seen.join().unwrap(), HOST);
    });
}

#[test]
fn the_host_is_no_router_for_others() {
    on_host(|host| {
        log::capture();
        let networks = host.networks();
        let _server = serve(&host.guest(&networks), 80, "guest");
        networks.connect("web", &wanted(&[])).unwrap();
        assert_eq!(
            std::fs::read_to_string("/proc/sys/net/ipv4/ip_forward").unwrap().trim(),
            "1"
        );
        assert_eq!(ask("198.51.100.2:80"), "guest");
        assert!(host.on_other(|| is_silent("198.51.100.2:80")));
        networks.reconcile();
        networks.reconcile();
        assert_eq!(log::count("start the agent with --host-forwarding all"), 1);
        for container in ["guest", "web"] {
            networks.disconnect(container);
        }
        networks.tear_down().unwrap();
        assert_eq!(
            std::fs::read_to_string("/proc/sys/net/ipv4/ip_forward").unwrap().trim(),
            "0"
        );
        assert!(!run("nft", &["list", "ruleset"]).contains("proffer"));
    });
}

#[test]
fn the_host_forwards_for_others_when_the_agent_is_restarted_with_that_setting() {
    on_host(|host| {
        let networks = host.networks();
        let _server = serve(&host.guest(&networks), 80, "guest");
        networks.connect("web", &wanted(&[])).unwrap();
        let mut settings = host.settings();
        settings.forwards_for_others = true;
        let next = proffer_network::Networks::new(settings);
        next.recover(|_| true).unwrap();
        next.reconcile();
        assert_eq!(host.on_other(|| ask("198.51.100.2:80")), "guest");
    });
}

#[test]
#[ignore = "run by .ci/run agent"]
fn a_port_changes_hands_at_once() {
    on_host(|host| {
        let networks = host.networks();
        let ports = [port(Protocol::Tcp, 31000, 80), port(Protocol::Udp, 31000, 80)];
        // The client keeps its source port, and keeps sending while the host port is unassigned.
        let client = host.on_other(|| UdpSocket::bind("0.0.0.0:4000").unwrap());
        let to = format!("{HOST}:31000");
        let mut former: Option<String> = None;
        for round in 0..60 {
            let name = format!("c{round}");
            let container = if round % 2 == 0 {
                former.take().inspect(|former| networks.disconnect(former));
                let _ = client.send_to(b"who", &to);
                networks.connect(&name, &wanted(&ports)).unwrap()
            } else {
                // The agent has not released the previous container yet.
                networks.connect(&name, &wanted(&ports)).unwrap()
            };
            let _server5 = serve(&container.namespace, 80, &name);
            assert_eq!(ask_udp(&client, &to), name);
            assert_eq!(host.on_other(|| ask(&to)), name);
            if let Some(former) = former.replace(name.clone()) {
                networks.disconnect(&former);
                assert_eq!(host.on_other(|| ask(&to)), name, "the former one is gone");
            }
        }
    });
}

#[test]
fn containers_that_end_together_leave_no_connections_and_their_addresses_to_others() {
    on_host(|host| {
        let mut settings = host.settings();
        settings.subnet = "10.77.0.0/29".parse().unwrap();
        let networks = proffer_network::Networks::new(settings);
        // The client keeps its source port, so a stale conntrack entry would route it to the address's next owner.
        let client = host.on_other(|| UdpSocket::bind("0.0.0.0:4000").unwrap());
        let mut names = Vec::new();
        for number in 31000.. {
            let name = format!("c{number}");
            let Ok(container) = networks.connect(&name, &wanted(&[port(Protocol::Udp, number, 80)])) else {
                break;
            };
            let _server = serve(&container.namespace, 80, &name);
            assert_eq!(ask_udp(&client, &format!("{HOST}:{number}")), name);
            names.push(name);
        }
        assert!(names.len() > 4, "{names:?}");
        let tracked = || {
            let count = std::fs::read_to_string("/proc/sys/net/netfilter/nf_conntrack_count");
            count.unwrap().trim().parse::<usize>().unwrap()
        };
        let before = tracked();
        let (stays, ending) = names.split_first().unwrap();
        ending.iter().for_each(|name| networks.disconnect_soon(name));
        assert!(
            !run("nft", &["list", "ruleset"]).contains("31001"),
            "its port is free at once"
        );
        wait_until(|| match ending.iter().find(|name| networks.get(name).is_some()) {
            Some(name) => Err(format!("{name} has not left")),
            None => Ok(()),
        });
        assert!(
            (1..=before - ending.len()).contains(&tracked()),
            "{} of {before} are left",
            tracked()
        );

        // When addresses run out, those of terminated containers are reclaimed immediately.
        networks.disconnect_soon(stays);
        networks.reconcile();
        networks.reconcile();
        for name in &names {
            networks.connect(&format!("next-{name}"), &wanted(&[])).unwrap();
        }
    });
}

#[test]
fn generated_files_have_the_containers_name() {
    on_host(|host| {
        let mut settings = host.settings();
        settings.dns_servers = vec!["127.0.0.1:8053".parse().unwrap()];
        settings.search = vec!["example.org".into()];
        let networks = proffer_network::Networks::new(settings);
        let web = networks.connect("web", &wanted(&[])).unwrap();
        let file = |name: &str| std::fs::read_to_string(web.files.join(name)).unwrap();
        assert_eq!(file("hostname"), "box\n");
        assert!(file("hosts").contains(&format!("{} box\n", address(&web))));
        let resolver = file("resolv.conf");
        assert!(
            resolver.starts_with(&format!("nameserver {HOST_ADDRESS}\nsearch example.org\n")),
            "{resolver}"
        );
        let server = UdpSocket::bind("127.0.0.1:8053").unwrap();
        server.set_read_timeout(Some(TIMEOUT)).unwrap();
        std::thread::spawn(move || {
            let mut question = [0; 64];
            // The kernel activates a new link asynchronously, and drops the answers until then.
            while let Ok((length, from)) = server.recv_from(&mut question) {
                let _ = server.send_to(&[&question[..length], b"an answer"].concat(), from);
            }
        });
        let asked = inside(&web.namespace, || {
            ask_udp(&UdpSocket::bind("0.0.0.0:0").unwrap(), &format!("{HOST_ADDRESS}:53"))
        });
        assert_eq!(asked, "an answer");
    });
}

#[test]
fn a_caller_is_known_by_its_address() {
    on_host(|host| {
        let mut settings = host.settings();
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let port = listener.local_addr().unwrap().port();
        settings.agent = Some(format!("127.0.0.1:{port}").parse().unwrap());
        let networks = proffer_network::Networks::new(settings);
        let web = networks.connect("web", &wanted(&[])).unwrap();
        inside(&web.namespace, || {
            drop(std::net::TcpStream::connect((HOST_ADDRESS, port)).unwrap())
        });
        let (_, caller) = listener.accept().unwrap();
        assert_eq!(networks.origin(caller.ip()), Origin::Container("web".into()));
        assert_eq!(
            networks.origin("10.77.0.250".parse().unwrap()),
            Origin::UnknownContainer
        );
        assert_eq!(networks.origin(HOST.parse().unwrap()), Origin::External);
    });
}

#[test]
#[ignore = "run by .ci/run agent"]
fn many_containers_leave_nothing() {
    on_host(|host| {
        let networks = host.networks();
        networks.connect("first", &wanted(&[])).unwrap();
        networks.disconnect("first");
        let before = host.traces_at_rest();
        for round in 0..4 {
            let names: Vec<String> = (0..50).map(|number| format!("c{round}-{number}")).collect();
            for (number, name) in names.iter().enumerate() {
                let request = Request {
                    is_pinned: number % 2 == 0,
                    ..wanted(&[port(Protocol::Tcp, 31000 + number as u16, 80)])
                };
                networks.connect(name, &request).unwrap();
            }
            names.iter().for_each(|name| networks.disconnect(name));
        }
        host.wait_for_traces(&before);
    });
}

#[test]
fn a_link_goes_though_a_socket_keeps_the_network_of_its_container() {
    on_host(|host| {
        let networks = host.networks();
        let links = || run("ip", &["-o", "link"]).matches(": proffer").count();
        let sockets = ["first", "second"].map(|container| {
            let network = networks.connect(container, &wanted(&[])).unwrap();
            inside(&network.namespace, || UdpSocket::bind("0.0.0.0:0").unwrap())
        });
        networks.disconnect("first");
        networks.reconcile();
        assert_eq!(links(), 2);
        networks.reconcile();
        assert_eq!(links(), 1);
        networks.disconnect("second");
        networks.tear_down().unwrap();
        assert_eq!(links(), 0);
        drop(sockets);
    });
}

#[test]
fn agents_with_their_own_loopback_addresses_map_the_same_port() {
    on_host(|host| {
        let agent = |number: u8| {
            let settings = host.settings();
            Networks::new(Settings {
                table: format!("proffer-{number}"),
                task_address: Some([127, 0, 0, number].into()),
                ..settings
            })
        };
        let request = wanted(&[port(Protocol::Tcp, 2181, 80)]);
        let agents = [agent(2), agent(3)];
        let first = agents[0].connect("first", &request).unwrap();
        let second = agents[1].connect("second", &request).unwrap();
        let _servers = [
            serve(&first.namespace, 80, "first"),
            serve(&second.namespace, 80, "second"),
            serve(Path::new("/proc/thread-self/ns/net"), 7000, "host"),
        ];
        let answers = || ["127.0.0.2:2181", "127.0.0.3:2181", "127.0.0.4:7000"].map(ask);
        assert_eq!(answers(), ["first", "second", "host"]);
        assert_eq!(inside(&first.namespace, answers), ["first", "second", "host"]);
        assert_eq!(inside(&first.namespace, || ask("127.0.0.1:80")), "first");
        assert!(inside(&first.namespace, || is_silent("127.0.0.1:7000")));
    });
}
