//! Parsing of CNI results, in all protocol versions.

use std::net::IpAddr;

use serde_json::Value;

/// The addresses and DNS settings that the plugins assigned.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct CniResult {
    pub(crate) addresses: Vec<IpAddr>,
    pub(crate) dns_config: DnsConfig,
}

/// The contents of a `resolv.conf`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct DnsConfig {
    pub(crate) servers: Vec<IpAddr>,
    pub(crate) search: Vec<String>,
    pub(crate) options: Vec<String>,
}

impl CniResult {
    pub(crate) fn read(result: &Value) -> Self {
        let list = |value: &Value| value.as_array().cloned().unwrap_or_default();
        let interfaces = list(&result["interfaces"]);
        // In a CNI result, `sandbox` is the path of the container's namespace. Interfaces on the host have none.
        let is_in_container = |address: &Value| {
            let interface = address["interface"]
                .as_u64()
                .and_then(|index| interfaces.get(index as usize));
            interface.is_none_or(|interface| interface["sandbox"].as_str().is_some_and(|path| !path.is_empty()))
        };
        let addresses = list(&result["ips"]);
        let addresses = addresses.iter().filter(|address| is_in_container(address));
        let current = addresses.map(|address| address["address"].clone());
        // Version 0.2 and before.
        let legacy = ["ip4", "ip6"].map(|family| result[family]["ip"].clone());
        let dns = &result["dns"];
        let strings = |value: &Value| Vec::from_iter(list(value).iter().filter_map(Value::as_str).map(str::to_owned));
        let mut search = strings(&dns["search"]);
        search.extend(dns["domain"].as_str().filter(|_| search.is_empty()).map(str::to_owned));
        CniResult {
            addresses: current
                .chain(legacy)
                .filter_map(|address| ip(address.as_str()?))
                .collect(),
            dns_config: DnsConfig {
                servers: strings(&dns["nameservers"])
                    .iter()
                    .filter_map(|server| server.parse().ok())
                    .collect(),
                search,
                options: strings(&dns["options"]),
            },
        }
    }
}

/// Parses an address, ignoring its prefix length.
fn ip(text: &str) -> Option<IpAddr> {
    text.split('/').next()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn results_of_all_versions_are_read() {
        let addresses = |result: Value| -> Vec<String> {
            let outcome = CniResult::read(&result);
            outcome.addresses.iter().map(IpAddr::to_string).collect()
        };
        let current = json!({
            "cniVersion": "1.0.0",
            "interfaces": [{"name": "cni0"}, {"name": "eth0", "sandbox": "/run/netns/a"}],
            "ips": [
                {"interface": 1, "address": "10.1.0.5/16", "gateway": "10.1.0.1"},
                {"address": "3ffe:ffff:0:1ff::1/64"},
                {"interface": 0, "address": "10.1.0.1/16"}
            ]
        });
        assert_eq!(addresses(current), ["10.1.0.5", "3ffe:ffff:0:1ff::1"]);
        let middle = json!({"cniVersion": "0.3.1", "ips": [{"version": "4", "address": "10.1.0.6/16"}]});
        assert_eq!(addresses(middle), ["10.1.0.6"]);
        let legacy = json!({"ip4": {"ip": "10.1.0.7/24"}, "ip6": {"ip": "fd00::7/64"}});
        assert_eq!(addresses(legacy), ["10.1.0.7", "fd00::7"]);
        assert!(addresses(json!(null)).is_empty());
    }

    #[test]
    fn results_include_dns_settings() {
        let result = json!({"dns": {"nameservers": ["10.1.0.1"], "domain": "example.org", "options": ["ndots:2"]}});
        let dns_config = CniResult::read(&result).dns_config;
        assert_eq!(dns_config.search, ["example.org"]);
        assert_eq!(
            (dns_config.servers.len(), dns_config.options),
            (1, vec!["ndots:2".to_owned()])
        );
    }
}
