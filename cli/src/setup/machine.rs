//! The state of this machine before a set-up, and the guard for the cluster to which it already belongs.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, ToSocketAddrs as _, UdpSocket};
use std::path::Path;

use proffer_errors::with_causes;
use proffer_identity::{Authority, Credential, Pin};
use proffer_master::work_directory::{self, BootstrapMethod, Membership};
use proffer_proto::internal::address;

use super::goal::Goal;
use super::programs::{HOST_FILE, JOIN_TOKEN_FILE, KEY_FILE, Program, STATE_DIRECTORY};
use super::{files, systemd};
use crate::exit::Failure;

#[derive(Debug)]
pub(super) struct Machine {
    /// The name or IP address at which other machines reach this one.
    pub(super) host: String,
    /// The address of this machine to which `host` resolves, if others can reach it.
    pub(super) ip: Option<IpAddr>,
    pub(super) has_systemd: bool,
    /// The host that an earlier `init` or `join` has advertised.
    pub(super) recorded_host: Option<String>,
    /// The fingerprint of the master's cluster key.
    pub(super) key_pin: Option<Pin>,
    /// The fingerprint of the key that signed the agent's certificate.
    agent_pin: Option<Pin>,
    membership: Option<Membership>,
}

impl Machine {
    pub(super) fn read(advertise: Option<&str>) -> Result<Self, Failure> {
        let recorded_host = files::read(HOST_FILE)?.map(|text| text.trim().to_owned());
        let host = advertise
            .or(recorded_host.as_deref())
            .map_or_else(host_name, str::to_owned);
        let key = files::read(KEY_FILE)?
            .map(|text| Authority::from_pem(&text))
            .transpose();
        let key = key.map_err(|error| Failure::failed(format!("{KEY_FILE}: {error}")))?;
        let certificate = files::read(Program::Agent.directory().join("certificate"))?;
        Ok(Self {
            ip: own_address(&host),
            host,
            has_systemd: systemd::is_booted(),
            recorded_host,
            key_pin: key.map(|key| key.pin()),
            agent_pin: certificate.and_then(|text| Credential::from_pem(&text).ok()?.pin()),
            membership: membership()?,
        })
    }

    /// Returns true if the program has its identity in a cluster.
    pub(super) fn has_joined(&self, program: Program) -> bool {
        match program {
            Program::Master => matches!(self.membership, Some(Membership::Formed(_))),
            Program::Agent => self.agent_pin.is_some(),
            scheduler => scheduler.credential_file().exists(),
        }
    }

    pub(super) fn is_running(&self, program: Program) -> bool {
        if self.has_systemd {
            return systemd::is_active(program);
        }
        self.recorded_host.is_some() && TcpListener::bind(self.listen_address(program)).is_err()
    }

    pub(super) fn master_address(&self) -> String {
        address::join(&self.host, Program::Master.port())
    }

    pub(super) fn listen_address(&self, program: Program) -> SocketAddr {
        let ip = match self.ip {
            // A scheduler on a wildcard address would advertise the system's host name.
            Some(ip) if program.is_scheduler() && self.host != host_name() => ip,
            Some(IpAddr::V6(_)) => Ipv6Addr::UNSPECIFIED.into(),
            _ => Ipv4Addr::UNSPECIFIED.into(),
        };
        SocketAddr::new(ip, program.port())
    }

    /// Fails if the goal would change or abandon the cluster to which this machine belongs.
    pub(super) fn guard(&self, goal: &Goal) -> Result<(), Failure> {
        let is_master = self.has_joined(Program::Master);
        let is_agent = self.has_joined(Program::Agent);
        let refuse = |reason: &str| Err(Failure::rejected(format!("{reason}. Nothing was changed")));

        match &self.recorded_host {
            None if is_master || has_other_state() => {
                return refuse(
                    "this machine has a master or an agent that was set up by hand; keep managing it with its settings files",
                );
            }
            Some(host) if *host != self.host && (is_master || is_agent) => {
                return refuse(&format!(
                    "this machine has joined its cluster as {host}; omit --advertise"
                ));
            }
            _ => {}
        }

        if let Some(own) = self.key_pin.or(self.agent_pin)
            && goal.pin().is_some_and(|wanted| wanted != own)
        {
            if matches!(goal, Goal::Restore { .. }) {
                return refuse(&format!(
                    "this machine belongs to a cluster with another key. Pass the cluster's current key, even for a \
                     backup from before a rotation; each server has it in {KEY_FILE}"
                ));
            }
            return refuse(&format!(
                "this machine belongs to a cluster with another key. If its agent has missed a key rotation, put a new \
                 agent token into {JOIN_TOKEN_FILE}, and restart the agent. To change clusters, stop the machine's \
                 programs and tasks, and move the contents of {STATE_DIRECTORY} away"
            ));
        }

        match goal {
            Goal::Restore { .. } if is_master => refuse(&format!(
                "{} has the state of a master. To replace it, stop all masters and move their directories away. To \
                 finish an interrupted restore, run `proffer init`",
                Program::Master.directory().display()
            )),
            Goal::Found if !is_master && (is_agent || self.has_key_of_existing_cluster()) => refuse(
                "this machine belongs to a cluster, so it cannot found one. Give it a master with `proffer join SERVER \
                 --server`, or with `proffer init --restore` if all masters are lost",
            ),
            _ => Ok(()),
        }
    }

    /// Returns true if a master without a cluster has a key, and is not just founding a cluster with it.
    fn has_key_of_existing_cluster(&self) -> bool {
        let is_joining =
            matches!(&self.membership, Some(Membership::Unformed(master)) if master.method == BootstrapMethod::Join);
        self.key_pin.is_some() && (is_joining || !self.is_running(Program::Master))
    }
}

/// Reads the membership of this machine's master.
pub(super) fn membership() -> Result<Option<Membership>, Failure> {
    work_directory::read_membership(&Program::Master.directory()).map_err(|error| Failure::failed(with_causes(&error)))
}

/// Returns true if an agent has run here, or a master under a unit with `DynamicUser=`.
fn has_other_state() -> bool {
    Program::Agent.directory().join("journal").exists() || Path::new("/var/lib/private/proffer/master").exists()
}

fn host_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

/// Resolves a host to a routable address of this machine, IPv4 first.
fn own_address(host: &str) -> Option<IpAddr> {
    let is_link_local = |ip: &IpAddr| match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    };
    let resolved = (host, 0).to_socket_addrs().ok()?.map(|address| address.ip());
    resolved
        .filter(|ip| !ip.is_loopback() && !ip.is_unspecified() && !is_link_local(ip))
        .filter(|ip| UdpSocket::bind((*ip, 0)).is_ok())
        .min_by_key(IpAddr::is_ipv6)
}
