//! The gRPC `Membership` service. The leader names the masters to its clients, and collects the heartbeats of schedulers.
//! Agents get the masters and the DNS servers on their links.

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use parking_lot::Mutex;
use proffer_http::internal::stream_queue::SideSender;
use proffer_master_core::Caller;
use proffer_master_core::access::Permissions;
use proffer_pages::model::SchedulerProcess;
use proffer_proto::access::Right;
use proffer_proto::internal::address;
use proffer_proto::internal::api::membership_server::Membership;
use proffer_proto::internal::link::{MasterMessage, master_message};
use proffer_proto::internal::membership::{Heartbeat, HeartbeatResponse, Members, WatchRequest};
use proffer_units::unix_time;
use tokio::sync::watch;
use tonic::{Request, Response, Status};

use super::client_certificate::Peer;
use super::{authentication, status};
use crate::driver::Handle;
use crate::encoded_event::EncodedEvent;
use crate::scheduler_roster::{PROCESSES_MAX, SchedulerRoster};

/// The framework whose DNS servers the agents get. Those of a second one would deny the names of the first.
const DNS_FRAMEWORK: &str = "services";

#[derive(Debug, Clone)]
pub(super) struct Service {
    handle: Handle,
    /// This master's advertised address.
    address: Arc<str>,
    roster: Arc<Mutex<SchedulerRoster>>,
    dns_servers: watch::Sender<Vec<String>>,
}

impl Service {
    pub(super) fn start(handle: Handle, address: &str) -> Self {
        let service = Self {
            handle,
            address: address.into(),
            roster: Arc::default(),
            dns_servers: watch::Sender::default(),
        };
        tokio::spawn(service.clone().reset_after_each_term());
        service
    }

    pub(super) fn scheduler_processes(&self) -> Vec<SchedulerProcess> {
        self.roster.lock().processes(unix_time::milliseconds(unix_time::now()))
    }

    /// Sends the members to an agent, now and after each change, until its link or this master ends.
    pub(super) async fn send_to_agent(self, link: SideSender<EncodedEvent>) {
        let mut masters = self.handle.watch_masters();
        let mut dns_servers = self.dns_servers.subscribe();
        loop {
            let body = Some(master_message::Body::Members(Members {
                masters: masters.borrow_and_update().clone(),
                dns_servers: dns_servers.borrow_and_update().clone(),
            }));
            if link.send(EncodedEvent::new(&MasterMessage { body })).is_err() {
                return;
            }
            let changed = tokio::select! {
                changed = masters.changed() => changed,
                changed = dns_servers.changed() => changed,
            };
            if changed.is_err() {
                return;
            }
        }
    }

    async fn reset_after_each_term(self) {
        let mut leader = self.handle.watch_leader();
        while leader.changed().await.is_ok() {
            if !self.is_leader() {
                *self.roster.lock() = SchedulerRoster::default();
                self.dns_servers.send_replace(Vec::new());
            }
        }
    }

    fn is_leader(&self) -> bool {
        self.handle.leader().as_deref() == Some(&*self.address)
    }

    /// Returns the address at which agents reach the DNS server of a scheduler that calls from `source`.
    fn dns_address(&self, heartbeat: &Heartbeat, source: IpAddr) -> Option<String> {
        let listen: SocketAddr = heartbeat.dns().parse().ok()?;
        let host = if !listen.ip().is_unspecified() {
            listen.ip().to_string()
        } else if source.is_loopback() {
            address::host(&self.address).to_owned()
        } else if source.is_ipv6() && listen.is_ipv4() {
            address::host(&heartbeat.address).to_owned()
        } else {
            source.to_string()
        };
        Some(address::join(&host, listen.port()))
    }
}

#[tonic::async_trait]
impl Membership for Service {
    async fn watch(&self, request: Request<WatchRequest>) -> Result<Response<Members>, Status> {
        let mut addresses = self.handle.watch_masters();
        let mut leader = self.handle.watch_leader();
        loop {
            // The list of a follower, or of a removed master, may be outdated.
            let is_leader = leader.borrow_and_update().as_deref() == Some(&*self.address);
            let masters = addresses.borrow_and_update().clone();
            if is_leader && masters != request.get_ref().known {
                let dns_servers = Vec::new();
                return Ok(Response::new(Members { masters, dns_servers }));
            }
            let changed = tokio::select! {
                changed = addresses.changed() => changed,
                changed = leader.changed() => changed,
            };
            changed.map_err(|_| status::stopping())?;
        }
    }

    async fn report(&self, request: Request<Heartbeat>) -> Result<Response<HeartbeatResponse>, Status> {
        if !self.is_leader() {
            return Err(status::not_leader(self.handle.leader()));
        }
        let (_, extensions, mut heartbeat) = request.into_parts();
        heartbeat.processes.truncate(PROCESSES_MAX);
        let caller = authentication::caller(&extensions);
        let principal = match &caller {
            Caller::Principal(name) => &**name,
            _ => "",
        };

        // A DNS server directs the traffic of all teams.
        let serves_all = Permissions::of(&self.handle.access(), &caller).may_all(Right::Run);
        heartbeat.dns = match extensions.get::<Peer>() {
            Some(peer) if serves_all && heartbeat.framework == DNS_FRAMEWORK => {
                self.dns_address(&heartbeat, peer.address.ip().to_canonical())
            }
            _ => None,
        };

        let now = unix_time::milliseconds(unix_time::now());
        let mut roster = self.roster.lock();
        let processes = roster.record(now, principal, heartbeat);
        let dns_servers = roster.dns_servers(now);
        if *self.dns_servers.borrow() != dns_servers {
            self.dns_servers.send_replace(dns_servers);
        }
        Ok(Response::new(HeartbeatResponse { processes }))
    }
}
