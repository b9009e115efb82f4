//! The definitions of a task's health check and general check, parsed and validated. A failing health check kills the
//! task; a general check only reports its result.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::time::Duration;

use proffer_proto::v1;
use proffer_proto::v1::check_status_info::{Command, Grpc, Http, Tcp};
use proffer_proto::v1::{check_info, health_check};

use super::ProbeOutcome;

/// The minimum interval between runs, which keeps a check from running in a busy loop.
const INTERVAL_MIN: Duration = Duration::from_millis(100);
/// The maximum timeout of a run. It also applies to checks that specify no timeout.
const TIMEOUT_MAX: Duration = Duration::from_secs(3600);

#[derive(Debug, Clone, PartialEq)]
pub(super) struct CheckDefinition {
    pub(super) probe: Probe,
    pub(super) delay: Duration,
    pub(super) interval: Duration,
    pub(super) timeout: Duration,
    pub(super) grace: Duration,
    pub(super) failures_max: u32,
}

/// The action of a check.
#[derive(Debug, Clone, PartialEq)]
pub enum Probe {
    /// Runs a command in the container.
    Command(Box<v1::CommandInfo>),
    /// Sends an HTTP request.
    Http {
        /// Use TLS. Certificates are not verified.
        tls: bool,
        address: (IpAddr, u16),
        /// The path, with its query.
        path: String,
        /// The status codes that pass; 200 to 399 if empty.
        statuses: Vec<u16>,
    },
    /// Connects to a port.
    Tcp { address: (IpAddr, u16) },
    /// Calls the gRPC health checking service.
    Grpc {
        address: (IpAddr, u16),
        /// Empty for the server as a whole.
        service: String,
    },
}

impl Probe {
    /// Redirects the probe to the container's first IP address, if the container has its own network. If the probe
    /// names a mapped host port, the corresponding container port is used.
    pub(super) fn in_networks(mut self, networks: &[v1::NetworkInfo]) -> Self {
        let address = match &mut self {
            Probe::Http { address, .. } | Probe::Tcp { address } | Probe::Grpc { address, .. } => address,
            Probe::Command(_) => return self,
        };
        let mut addresses = networks.iter().flat_map(|network| &network.ip_addresses);
        let container_ip = addresses.find_map(|container_ip| container_ip.ip_address.as_deref()?.parse().ok());
        if let Some(container_ip) = container_ip {
            let port = u32::from(address.1);
            let mappings = || networks.iter().flat_map(|network| &network.port_mappings);
            let is_container_port = mappings().any(|mapping| mapping.container_port == port);
            let host_mapping = mappings().find(|mapping| mapping.host_port == port && !is_container_port);
            let port = host_mapping.and_then(|mapping| u16::try_from(mapping.container_port).ok());
            *address = (container_ip, port.unwrap_or(address.1));
        }
        self
    }

    /// Returns true if the outcome counts as success.
    pub(super) fn passes(&self, outcome: ProbeOutcome) -> bool {
        match (self, outcome) {
            (Probe::Command(_), ProbeOutcome::ExitCode(code)) => code == 0,
            (Probe::Http { statuses, .. }, ProbeOutcome::HttpStatus(status)) if statuses.is_empty() => {
                (200..400).contains(&status)
            }
            (Probe::Http { statuses, .. }, ProbeOutcome::HttpStatus(status)) => statuses.contains(&status),
            (Probe::Tcp { .. }, ProbeOutcome::Connected(succeeded))
            | (Probe::Grpc { .. }, ProbeOutcome::Serving(succeeded)) => succeeded,
            _ => false,
        }
    }
}

impl CheckDefinition {
    pub(super) fn from_health_check(check: &v1::HealthCheck) -> Result<Self, String> {
        let probe = match check.r#type() {
            health_check::Type::Command => command(check.command.as_ref(), "command")?,
            health_check::Type::Http => {
                let http = check.http.as_ref().ok_or("http: must be set when `type` is HTTP")?;
                let tls = match http.scheme.as_deref() {
                    None | Some("" | "http") => false,
                    Some("https") => true,
                    Some(other) => return Err(format!("http.scheme: must be http or https, not {other:?}")),
                };
                let status = |status: &u32| match u16::try_from(*status) {
                    Ok(status @ 100..=599) => Ok(status),
                    _ => Err(format!("http.statuses: {status} is not between 100 and 599")),
                };
                Probe::Http {
                    tls,
                    address: (loopback(http.protocol()), port(http.port, "http.port")?),
                    path: path(http.path.as_deref(), "http.path")?,
                    statuses: http.statuses.iter().map(status).collect::<Result<_, _>>()?,
                }
            }
            health_check::Type::Tcp => {
                let tcp = check.tcp.as_ref().ok_or("tcp: must be set when `type` is TCP")?;
                Probe::Tcp {
                    address: (loopback(tcp.protocol()), port(tcp.port, "tcp.port")?),
                }
            }
            health_check::Type::Grpc => {
                let grpc = check.grpc.as_ref().ok_or("grpc: must be set when `type` is GRPC")?;
                Probe::Grpc {
                    address: (loopback(grpc.protocol()), port(grpc.port, "grpc.port")?),
                    service: grpc.service().to_owned(),
                }
            }
            health_check::Type::Unknown => return Err("type: must be COMMAND, HTTP, TCP or GRPC".into()),
        };
        Ok(CheckDefinition {
            probe,
            delay: seconds(check.delay_seconds(), "delay_seconds")?,
            interval: seconds(check.interval_seconds(), "interval_seconds")?.max(INTERVAL_MIN),
            timeout: timeout(check.timeout_seconds())?,
            grace: seconds(check.grace_period_seconds(), "grace_period_seconds")?,
            failures_max: check.consecutive_failures().max(1),
        })
    }

    pub(super) fn from_check(check: &v1::CheckInfo) -> Result<Self, String> {
        let host = IpAddr::from(Ipv4Addr::LOCALHOST);
        let probe = match check.r#type() {
            check_info::Type::Command => {
                command(check.command.as_ref().map(|check| &check.command), "command.command")?
            }
            check_info::Type::Http => {
                let http = check.http.as_ref().ok_or("http: must be set when `type` is HTTP")?;
                Probe::Http {
                    tls: false,
                    address: (host, port(http.port, "http.port")?),
                    path: path(http.path.as_deref(), "http.path")?,
                    statuses: Vec::new(),
                }
            }
            check_info::Type::Tcp => {
                let tcp = check.tcp.as_ref().ok_or("tcp: must be set when `type` is TCP")?;
                Probe::Tcp {
                    address: (host, port(tcp.port, "tcp.port")?),
                }
            }
            check_info::Type::Grpc => {
                let grpc = check.grpc.as_ref().ok_or("grpc: must be set when `type` is GRPC")?;
                Probe::Grpc {
                    address: (host, port(grpc.port, "grpc.port")?),
                    service: grpc.service().to_owned(),
                }
            }
            check_info::Type::Unknown => return Err("type: must be COMMAND, HTTP, TCP or GRPC".into()),
        };
        Ok(CheckDefinition {
            probe,
            delay: seconds(check.delay_seconds(), "delay_seconds")?,
            interval: seconds(check.interval_seconds(), "interval_seconds")?.max(INTERVAL_MIN),
            timeout: timeout(check.timeout_seconds())?,
            grace: Duration::ZERO,
            failures_max: u32::MAX,
        })
    }
}

/// Converts an outcome to a check status.
pub(super) fn to_status(check: &v1::CheckInfo, outcome: ProbeOutcome) -> v1::CheckStatusInfo {
    let mut status = v1::CheckStatusInfo {
        r#type: check.r#type,
        ..Default::default()
    };
    let (mut command, mut http, mut tcp, mut grpc) = <(Command, Http, Tcp, Grpc)>::default();
    match outcome {
        ProbeOutcome::ExitCode(code) => command.exit_code = Some(code),
        ProbeOutcome::HttpStatus(code) => http.status_code = Some(code.into()),
        ProbeOutcome::Connected(succeeded) => tcp.succeeded = Some(succeeded),
        ProbeOutcome::Serving(serving) => grpc.serving = Some(serving),
        ProbeOutcome::Nothing => {}
    }
    match check.r#type() {
        check_info::Type::Command => status.command = Some(command),
        check_info::Type::Http => status.http = Some(http),
        check_info::Type::Tcp => status.tcp = Some(tcp),
        check_info::Type::Grpc => status.grpc = Some(grpc),
        check_info::Type::Unknown => {}
    }
    status
}

fn command(command: Option<&v1::CommandInfo>, field: &str) -> Result<Probe, String> {
    let command = command.ok_or_else(|| format!("{field}: must be set when `type` is COMMAND"))?;
    let value = command.value.as_deref().unwrap_or_default();
    if value.is_empty() && (command.shell() || command.arguments.is_empty()) {
        return Err(format!("{field}.value: must be the command to run"));
    }
    if command.user.is_some() || !command.uris.is_empty() {
        return Err(format!(
            "{field}: `user` and `uris` must not be set; the task's values apply"
        ));
    }
    Ok(Probe::Command(Box::new(command.clone())))
}

fn loopback(protocol: v1::network_info::Protocol) -> IpAddr {
    match protocol {
        v1::network_info::Protocol::IPv6 => Ipv6Addr::LOCALHOST.into(),
        v1::network_info::Protocol::IPv4 => Ipv4Addr::LOCALHOST.into(),
    }
}

fn port(port: u32, field: &str) -> Result<u16, String> {
    match u16::try_from(port) {
        Ok(port @ 1..) => Ok(port),
        _ => Err(format!("{field}: {port} is not between 1 and 65535")),
    }
}

fn path(path: Option<&str>, field: &str) -> Result<String, String> {
    match path {
        None | Some("") => Ok("/".to_owned()),
        Some(path) if path.starts_with('/') && path.bytes().all(|byte| byte.is_ascii_graphic()) => Ok(path.to_owned()),
        Some(path) => Err(format!(
            "{field}: {:?} must start with `/` and contain only visible ASCII characters",
            proffer_proto::redact::uri(path)
        )),
    }
}

fn timeout(value: f64) -> Result<Duration, String> {
    let timeout = seconds(value, "timeout_seconds")?;
    // In the API, zero means no timeout.
    Ok(if timeout.is_zero() {
        TIMEOUT_MAX
    } else {
        timeout.min(TIMEOUT_MAX)
    })
}

fn seconds(value: f64, field: &str) -> Result<Duration, String> {
    Duration::try_from_secs_f64(value).map_err(|_| format!("{field}: {value} is not a non-negative number of seconds"))
}
