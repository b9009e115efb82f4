//! Hosts where the default network cannot be set up, and the errors that they report.

use crate::host::{ip, on_host, wanted};
use crate::log;

#[test]
fn a_route_within_the_subnet_is_in_the_way() {
    on_host(|host| {
        let networks = host.networks();
        assert_eq!(networks.availability().unavailability, None);
        assert_eq!(networks.availability().names, ["default"]);
        ip("route add 10.0.0.0/8 dev wide");
        assert_eq!(networks.availability().unavailability, None, "a wider one is not");
        ip("route add 10.77.0.64/26 dev wide");
        let unavailability = networks.availability().unavailability.unwrap();
        assert!(
            unavailability.contains("10.77.0.64/26 on wide; start the agent with another"),
            "{unavailability}"
        );
        assert!(networks.availability().names.is_empty());
        let error = networks.connect("web", &wanted(&[])).unwrap_err();
        assert_eq!(
            error.to_string(),
            format!("network default: unavailable on this agent: {unavailability}")
        );
        assert!(!error.is_invalid_request());
        assert_eq!(crate::host::run("nft", &["list", "ruleset"]), "", "nothing was changed");
    });
}

#[test]
fn a_route_that_appears_later_is_reported_until_it_is_removed() {
    on_host(|host| {
        log::capture();
        let networks = host.networks();
        networks.connect("first", &wanted(&[])).unwrap();
        ip("route add blackhole 10.77.0.128/25");
        for _ in 0..2 {
            let found = networks.availability();
            assert!(found.is_default_in_use && found.unavailability.unwrap().contains("10.77.0.128/25"));
        }
        assert_eq!(log::count("the default network is unavailable"), 1);
        networks.connect("second", &wanted(&[])).unwrap_err();
        ip("route delete blackhole 10.77.0.128/25");
        networks.connect("second", &wanted(&[])).unwrap();
        assert_eq!(log::count("available again"), 1);
    });
}

#[test]
fn with_other_networks_the_operator_decides_about_forwarding() {
    on_host(|host| {
        let settings = host.settings();
        std::fs::create_dir(&settings.cni_configurations).unwrap();
        let file = settings.cni_configurations.join("web.conf");
        std::fs::write(file, r#"{"name": "web", "type": "ptp"}"#).unwrap();
        let networks = host.networks();
        assert!(
            networks
                .availability()
                .unavailability
                .unwrap()
                .ends_with("sysctl -w net.ipv4.ip_forward=1")
        );
        assert_eq!(networks.availability().names, ["web"]);
        std::fs::write("/proc/sys/net/ipv4/ip_forward", "1").unwrap();
        assert_eq!(networks.availability().names, ["default", "web"]);
    });
}
