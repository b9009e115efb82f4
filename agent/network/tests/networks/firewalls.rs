//! Host firewalls. The tests compare the agent's verdict with the kernel's behaviour, and run the suggested fix.

use std::net::UdpSocket;
use std::path::Path;

use proffer_network::{HOST_ADDRESS, Network, Networks, Protocol, Settings};

use crate::host::{
    HOST, Host, OTHER, Server, address, ask, ask_udp, inside, is_silent, nft, on_host, port, serve, sh, wanted,
};
use crate::log;
use crate::packages::{self, Daemon};

/// A container with a published port, and the servers that it talks to.
struct Scene<'a> {
    host: &'a Host,
    networks: Networks,
    web: Network,
    _servers: [Server; 4],
}

impl<'a> Scene<'a> {
    fn new(host: &'a Host) -> Self {
        let networks = Networks::new(Settings {
            agent: Some("0.0.0.0:5051".parse().unwrap()),
            dns_servers: vec!["127.0.0.1:8053".parse().unwrap()],
            ..host.settings()
        });
        let web = networks
            .connect("web", &wanted(&[port(Protocol::Tcp, 31000, 80)]))
            .unwrap();
        let own = Path::new("/proc/thread-self/ns/net");
        Scene {
            _servers: [
                serve(&web.namespace, 80, "web"),
                serve(own, 5051, "agent"),
                serve(own, 8053, "names"),
                host.serve_on_other(80),
            ],
            host,
            networks,
            web,
        }
    }

    /// Returns true if `holds` is true for every connection that containers need, each tried from its source.
    fn all_connections(&self, holds: fn(&str) -> bool) -> bool {
        let from = |namespace: &Path, to: String| inside(namespace, || holds(&to));
        let published = format!("{HOST}:31000");
        from(&self.web.namespace, format!("{OTHER}:80"))
            && from(&self.web.namespace, format!("{HOST_ADDRESS}:5051"))
            && from(&self.web.namespace, published.clone())
            && self.host.on_other(|| holds(&published))
            && holds(&format!("{}:80", address(&self.web)))
    }

    fn assert_works(&self, case: &str) {
        assert_eq!(self.networks.availability().unavailability, None, "{case}");
        assert!(self.all_connections(|to| !ask(to).is_empty()), "{case}");
        let socket = inside(&self.web.namespace, || UdpSocket::bind("0.0.0.0:0").unwrap());
        assert_eq!(ask_udp(&socket, &format!("{HOST_ADDRESS}:53")), "names", "{case}");
    }

    /// Asserts that the firewall is reported and that the suggested fix works. Returns the report.
    fn repair(&self, case: &str) -> String {
        let unavailability = self.networks.availability().unavailability;
        let unavailability = unavailability.unwrap_or_else(|| panic!("not noticed: {case}"));
        let error = self.networks.connect("next", &wanted(&[])).unwrap_err();
        assert!(error.to_string().ends_with(&unavailability), "{error}");
        sh(unavailability.split_once("; run: ").unwrap().1);
        self.assert_works(&unavailability);
        unavailability
    }

    fn assert_blocked(&self, case: &str) {
        assert!(
            !self.all_connections(|to| !is_silent(to)),
            "the kernel lets it pass: {case}"
        );
    }
}

/// Each case is a hook, the rules of its chain, and whether containers work.
#[test]
#[ignore = "run by .ci/run agent"]
fn rules_of_nftables_are_judged_as_the_kernel_does() {
    const CASES: [(&str, &str, bool); 21] = [
        ("forward", "policy drop;", false),
        (
            "forward",
            "ct state established,related accept; ct status dnat accept; reject;",
            false,
        ),
        ("forward", "jump refuse;", false),
        ("forward", "goto nothing; reject;", true),
        ("forward", "jump nothing; reject;", false),
        ("forward", "iifname \"proffer*\" accept; reject;", false),
        ("forward", "iifname \"proffer*\" ct state new reject;", false),
        (
            "forward",
            "policy drop; ip saddr 10.77.0.0/16 accept; ip daddr 10.77.0.0/16 accept;",
            true,
        ),
        (
            "forward",
            "policy drop; ip saddr @near accept; ip daddr @near accept;",
            true,
        ),
        ("forward", "ip saddr @near ct state new reject;", false),
        ("forward", "iifname \"proffer*\" ip saddr != @near reject;", true),
        (
            "forward",
            "ct state vmap { established : accept, * : jump refuse };",
            false,
        ),
        (
            "forward",
            "policy drop; ct state vmap { invalid : drop, * : accept };",
            true,
        ),
        ("forward", "iif wide tcp flags syn ct state new reject;", false),
        (
            "forward",
            "tcp dport 25 reject; ip daddr 203.0.113.0/24 drop; meta nfproto ipv6 drop; meta mark 7 drop;",
            true,
        ),
        (
            "input",
            "iif lo accept; ct state established accept; tcp dport { 22, 5052-6000 } accept; reject;",
            false,
        ),
        (
            "input",
            "ct state established accept; udp dport 8053 accept; tcp dport { 22, 80-5050 } accept; reject;",
            false,
        ),
        (
            "input",
            "policy drop; ct state established accept; udp dport 8053 accept; tcp dport 5000-5051 accept;",
            true,
        ),
        (
            "input",
            "policy drop; ct state established accept; meta l4proto . th dport { tcp . 5051, udp . 8053 } accept;",
            true,
        ),
        (
            "output",
            "oif { lo, wide } accept; ct state established accept; reject;",
            false,
        ),
        ("output", "policy drop; ct state new,established accept;", true),
    ];
    on_host(|host| {
        let scene = Scene::new(host);
        for (hook, rules, works) in CASES {
            nft(&format!(
                "table inet own {{
                    set near {{ type ipv4_addr; flags interval; elements = {{ 10.0.0.0/8, 172.16.0.0/12 }}; }}
                    chain refuse {{ counter reject; }}
                    chain nothing {{ tcp dport 25 drop; return; drop; }}
                    chain base {{ type filter hook {hook} priority 10; {rules} }}
                }}"
            ));
            if works {
                scene.assert_works(rules);
            } else {
                scene.assert_blocked(rules);
                let report = scene.repair(rules);
                assert!(
                    report.contains("table inet own") && report.contains("/etc/nftables.conf"),
                    "{report}"
                );
            }
            nft("delete table inet own");
        }
        nft("table ip off { flags dormant; chain base { type filter hook forward priority 0; policy drop; }; }");
        scene.assert_works("a dormant table");
    });
}

#[test]
#[ignore = "run by .ci/run agent"]
fn rules_of_both_kinds_of_iptables_are_judged_as_the_kernel_does() {
    /// The arguments of several calls, and a substring of the expected report.
    const CASES: [(&str, Option<&str>); 7] = [
        (
            "-P FORWARD DROP; -P INPUT DROP",
            Some("forwarded packets of containers and packets from containers"),
        ),
        (
            "-N DOCKER-USER; -A DOCKER-USER -j RETURN; -A FORWARD -j DOCKER-USER; -A FORWARD -i docker0 ! -o docker0 -j ACCEPT; \
             -A FORWARD -j REJECT",
            Some("(Docker) drops forwarded"),
        ),
        (
            "-A FORWARD -m state --state ESTABLISHED -j ACCEPT; -A FORWARD -m conntrack --ctstate DNAT -j ACCEPT; \
             -A FORWARD -m comment --comment 'no -j ACCEPT for proffer' -j REJECT",
            Some("/etc/iptables/rules.v4"),
        ),
        (
            "-P FORWARD DROP; -A FORWARD -s 10.77.0.0/16 -j ACCEPT; -A FORWARD -m conntrack ! --ctstate NEW -j ACCEPT; \
          -A FORWARD -m conntrack --ctstate DNAT -j ACCEPT",
            None,
        ),
        (
            "-A INPUT -p tcp -m multiport --dports 22,5000:5100 -j REJECT",
            Some("to the host"),
        ),
        (
            "-A INPUT -p tcp -m multiport --dports 22,5052:5100 -j REJECT; -A INPUT -p tcp --dport 25 -j DROP",
            None,
        ),
        (
            "-A FORWARD -m limit --limit 1000/s --limit-burst 1000 -j ACCEPT; -A FORWARD -j LOG; -P FORWARD DROP",
            None,
        ),
    ];
    if !Path::new("/usr/sbin/iptables-legacy").exists() {
        proffer_skip::skip!("no iptables here (Debian: iptables)");
        return;
    }
    on_host(|host| {
        packages::isolate_files(host);
        let scene = Scene::new(host);
        for program in ["iptables", "iptables-legacy"] {
            let apply = |calls: &str| sh(&format!("{program} {}", calls.replace("; ", &format!("; {program} "))));
            for (calls, expected) in CASES {
                let case = format!("{program} {calls}");
                apply(calls);
                if let Some(expected) = expected {
                    scene.assert_blocked(&case);
                    let report = scene.repair(&case);
                    assert!(report.contains(expected), "{report}");
                } else {
                    scene.assert_works(&case);
                }
                apply("-P FORWARD ACCEPT; -P INPUT ACCEPT; -F; -X");
            }
        }
    });
}

#[test]
fn a_firewall_that_drops_only_queries_for_names_is_reported() {
    on_host(|host| {
        let scene = Scene::new(host);
        nft("table ip own { chain base { type filter hook input priority 0; udp dport 8053 iif != lo drop; }; }");
        assert!(scene.repair("names").contains("from containers to the host"));
    });
}

#[test]
fn the_check_can_be_reduced_to_a_warning() {
    on_host(|host| {
        log::capture();
        nft("table ip own { chain base { type filter hook forward priority 0; policy drop; }; }");
        let networks = Networks::new(Settings {
            enforces_firewall_check: false,
            ..host.settings()
        });
        networks.connect("web", &wanted(&[])).unwrap();
        assert_eq!(networks.availability().names, ["default"]);
        assert_eq!(log::count("drops forwarded packets"), 1);
    });
}

#[test]
#[ignore = "run by .ci/run agent"]
fn the_remedy_for_ufw_outlasts_a_reboot() {
    on_host(|host| {
        if !packages::install(host) {
            return;
        }
        let scene = Scene::new(host);
        sh("ufw limit 22/tcp; ufw allow 80,443/tcp; ufw --force enable");
        scene.assert_blocked("ufw");
        assert!(scene.repair("ufw").starts_with("the firewall (ufw) drops forwarded"));
        sh("nft flush ruleset; /lib/ufw/ufw-init start; iptables -S FORWARD | grep DROP");
        scene.networks.reconcile();
        scene.assert_works("after a reboot");
    });
}

#[test]
#[ignore = "run by .ci/run agent"]
fn the_remedy_for_firewalld_outlasts_a_reboot() {
    on_host(|host| {
        if !packages::install(host) {
            return;
        }
        let scene = Scene::new(host);
        // The bus starts none of this machine's services.
        sh("mkdir /run/dbus; rm -rf /usr/share/dbus-1/system-services");
        let _bus = Daemon::start(
            "dbus-daemon --system --nofork --nopidfile --nosyslog",
            "test -S /run/dbus/system_bus_socket",
        );
        let start = || {
            Daemon::start(
                "firewalld --nofork --nopid --log-target console",
                "firewall-cmd --state",
            )
        };
        let firewalld = start();
        scene.assert_blocked("firewalld");
        assert!(
            scene
                .repair("firewalld")
                .starts_with("the firewall (firewalld) drops forwarded")
        );
        drop(firewalld);
        nft("flush ruleset");
        let _firewalld = start();
        scene.networks.reconcile();
        scene.assert_works("after a reboot");
    });
}
