//! HTTP proxies: selection from the environment, authentication, and CONNECT tunnels (RFC 9110, section 9.3.6).

use std::net::IpAddr;
use std::{fmt, io};

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use http::{StatusCode, Uri};
use percent_encoding::percent_decode_str;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// The size limit of a proxy's response to CONNECT.
const HEAD_BYTES_MAX: usize = 16 << 10;

/// The proxy configuration. The default uses no proxy.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Proxies {
    http: Option<Proxy>,
    https: Option<Proxy>,
    no_proxy: Vec<NoProxyRule>,
}

/// An HTTP proxy, parsed from `http://[USER:PASSWORD@]HOST[:PORT]`.
#[derive(Clone, PartialEq, Eq)]
pub struct Proxy {
    /// `http://host:port`
    pub(crate) url: Uri,
    /// The value of `Proxy-Authorization`.
    pub(crate) authorization: Option<String>,
}

/// An entry of `NO_PROXY`, in the forms that Go's `httpproxy` and curl accept.
#[derive(Debug, Clone, PartialEq, Eq)]
struct NoProxyRule {
    hosts: HostPattern,
    port: Option<u16>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum HostPattern {
    All,
    /// An address, and the prefix length in bits.
    Network(IpAddr, u32),
    /// A name and its subdomains.
    Domain(String),
    Subdomains(String),
}

/// Shows `host:port`, without the credentials.
impl fmt::Display for Proxy {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(self.url.authority().map_or("", |authority| authority.as_str()))
    }
}

impl fmt::Debug for Proxy {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, formatter)
    }
}

impl std::str::FromStr for Proxy {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let invalid = || "expected http://[USER:PASSWORD@]HOST:PORT".to_owned();
        let (scheme, rest) = text.split_once("://").unwrap_or(("http", text));
        let (login, server) = match rest.rsplit_once('@') {
            Some((login, server)) => (Some(login), server),
            None => (None, rest),
        };
        let url: Uri = format!("{scheme}://{server}").parse().map_err(|_| invalid())?;
        let authority = url.authority().filter(|_| url.scheme_str() == Some("http"));
        let authority = authority.ok_or_else(invalid)?;
        let basic = |login: &str| {
            let (user, password) = login.split_once(':').unwrap_or((login, ""));
            let pair = [user, password]
                .map(|part| percent_decode_str(part).collect::<Vec<u8>>())
                .join(&b':');
            format!("Basic {}", STANDARD.encode(pair))
        };
        let url = format!("http://{}:{}", authority.host(), authority.port_u16().unwrap_or(3128));
        Ok(Proxy {
            url: url.parse().map_err(|_| invalid())?,
            authorization: login.map(basic),
        })
    }
}

impl Proxy {
    /// Sends CONNECT for `host:port`, and returns the response status.
    pub(crate) async fn open_tunnel(&self, stream: &mut TcpStream, target: &str) -> io::Result<StatusCode> {
        let login = self.authorization.as_ref();
        let login = login.map_or_else(String::new, |login| format!("Proxy-Authorization: {login}\r\n"));
        let request = format!("CONNECT {target} HTTP/1.1\r\nHost: {target}\r\n{login}\r\n");
        stream.write_all(request.as_bytes()).await?;
        let mut head = Vec::new();
        while !head.ends_with(b"\r\n\r\n") {
            if head.len() > HEAD_BYTES_MAX {
                return Err(io::Error::other("the proxy's response headers are too large"));
            }
            head.push(stream.read_u8().await?);
        }
        let status = head.split(u8::is_ascii_whitespace).nth(1).unwrap_or_default();
        StatusCode::from_bytes(status).map_err(|_| io::Error::other("the proxy's response is not HTTP"))
    }
}

impl NoProxyRule {
    fn parse(text: &str) -> Self {
        let (host, port) = match text.rsplit_once(':').map(|(host, port)| (host, port.parse())) {
            // An IPv6 address has a port only after brackets.
            Some((host, Ok(port))) if !host.contains(':') || host.ends_with(']') => (host, Some(port)),
            _ => (text, None),
        };
        let (address, bits) = match host.split_once('/') {
            Some((address, bits)) => (address, bits.parse()),
            None => (host, Ok(u32::MAX)),
        };
        let hosts = match (address.trim_matches(['[', ']']).parse(), bits, host.strip_prefix("*.")) {
            (Ok(address), Ok(bits), _) => HostPattern::Network(address, bits),
            (_, _, Some(domain)) => HostPattern::Subdomains(domain.to_owned()),
            _ if host == "*" => HostPattern::All,
            _ => HostPattern::Domain(host.trim_matches('.').to_owned()),
        };
        NoProxyRule { hosts, port }
    }

    fn matches(&self, host: &str, port: u16) -> bool {
        let is_subdomain = |domain: &str| host.strip_suffix(domain).is_some_and(|rest| rest.ends_with('.'));
        let matches_host = match (&self.hosts, host.parse()) {
            (HostPattern::All, _) => true,
            (HostPattern::Network(IpAddr::V4(network), bits), Ok(IpAddr::V4(address))) => {
                (network.to_bits() ^ address.to_bits()).leading_zeros() >= u32::BITS.min(*bits)
            }
            (HostPattern::Network(IpAddr::V6(network), bits), Ok(IpAddr::V6(address))) => {
                (network.to_bits() ^ address.to_bits()).leading_zeros() >= u128::BITS.min(*bits)
            }
            (HostPattern::Network(..), _) => false,
            (HostPattern::Domain(domain), _) => host == domain || is_subdomain(domain),
            (HostPattern::Subdomains(domain), _) => is_subdomain(domain),
        };
        matches_host && self.port.is_none_or(|rule_port| rule_port == port)
    }
}

impl Proxies {
    /// Reads `HTTPS_PROXY` and `NO_PROXY` in either case, and `http_proxy` in lower case only, as curl does.
    ///
    /// # Errors
    /// A variable is not a valid proxy URL.
    pub fn from_environment(variable: impl Fn(&str) -> Option<String>) -> Result<Self, String> {
        let read = |names: &[&str]| {
            let found = names.iter().find_map(|name| {
                let value = variable(name).filter(|value| !value.is_empty())?;
                Some((*name, value))
            });
            let parsed = found.map(|(name, value)| value.parse().map_err(|problem| format!("{name}: {problem}")));
            parsed.transpose()
        };
        let no_proxy = ["NO_PROXY", "no_proxy"].into_iter().filter_map(&variable);
        let no_proxy = no_proxy.collect::<Vec<_>>().join(",").to_ascii_lowercase();
        Ok(Proxies {
            http: read(&["http_proxy"])?,
            https: read(&["HTTPS_PROXY", "https_proxy"])?,
            no_proxy: no_proxy
                .split([',', ' ', '\t'])
                .filter(|part| !part.is_empty())
                .map(NoProxyRule::parse)
                .collect(),
        })
    }

    /// Uses one proxy for every server that is not on loopback.
    pub fn always(proxy: Proxy) -> Self {
        Proxies {
            http: Some(proxy.clone()),
            https: Some(proxy),
            no_proxy: Vec::new(),
        }
    }

    pub(crate) fn select(&self, host: &str, port: u16, is_https: bool) -> Option<&Proxy> {
        let proxy = if is_https { &self.https } else { &self.http };
        let host = host.to_ascii_lowercase();
        let is_local = host == "localhost" || host.parse().is_ok_and(|address: IpAddr| address.is_loopback());
        let is_excluded = self.no_proxy.iter().any(|exception| exception.matches(&host, port));
        proxy.as_ref().filter(|_| !is_excluded && !is_local)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_environment_says_which_servers_have_a_proxy() {
        let variables = [
            ("HTTPS_PROXY", "http://me:secret@proxy.example:8080"),
            ("NO_PROXY", "localhost, .inner.example,10.0.0.7"),
        ];
        let variable = |name: &str| {
            let found = variables.iter().find(|(rule_port, _)| *rule_port == name);
            found.map(|(_, value)| (*value).to_owned())
        };
        let proxies = Proxies::from_environment(variable).unwrap();
        let proxy = proxies.select("quay.example", 443, true).unwrap();
        assert_eq!(proxy.to_string(), "proxy.example:8080");
        assert!(!format!("{proxies:?}").contains("secret"));
        for direct in ["inner.example", "a.Inner.example", "10.0.0.7", "127.0.0.1", "localhost"] {
            assert_eq!(proxies.select(direct, 443, true), None, "{direct}");
        }
        assert!(proxies.select("winner.example", 443, true).is_some());
        assert_eq!(proxies.select("quay.example", 80, false), None);
        assert!(Proxies::from_environment(|name| (name == "https_proxy").then(|| "socks5://x".into())).is_err());
    }

    #[test]
    fn no_proxy_takes_networks_wildcards_and_ports() {
        for (exception, direct, proxied) in [
            ("192.0.2.0/24", ("192.0.2.10", 9), ("192.0.3.10", 9)),
            ("0.0.0.0/0", ("192.0.2.10", 9), ("a.test", 9)),
            ("2001:db8::/32", ("2001:db8:1::1", 9), ("2001:db9::1", 9)),
            ("2001:db8::1", ("2001:db8:0::1", 9), ("2001:db8::2", 9)),
            ("[2001:db8::1]:9", ("2001:db8::1", 9), ("2001:db8::1", 10)),
            ("192.0.2.1:9", ("192.0.2.1", 9), ("192.0.2.1", 10)),
            ("*.test", ("a.test", 9), ("test", 9)),
            ("x y,A.test:5000", ("b.a.test", 5000), ("a.test", 443)),
            ("*:9", ("a.test", 9), ("a.test", 10)),
        ] {
            let variable = |name: &str| Some(if name == "no_proxy" { exception } else { "proxy:1" }.to_owned());
            let proxies = Proxies::from_environment(variable).unwrap();
            assert_eq!(proxies.select(direct.0, direct.1, true), None, "{exception}");
            assert!(proxies.select(proxied.0, proxied.1, true).is_some(), "{exception}");
        }
    }

    #[test]
    fn a_login_is_percent_decoded() {
        for (login, pair) in [
            ("a%5Cb:p%40ss", "a\\b:p@ss"),
            ("a:p@s#s/", "a:p@s#s/"),
            ("a", "a:"),
            ("%4%40%zz%", "%4@%zz%:"),
        ] {
            let proxy: Proxy = format!("http://{login}@proxy:1/").parse().unwrap();
            assert_eq!(proxy.authorization, Some(format!("Basic {}", STANDARD.encode(pair))));
        }
    }
}
