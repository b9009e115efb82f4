//! The heartbeat by which the leading master knows each process of a scheduler, also on standby.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use proffer_proto::internal::api::membership_client::MembershipClient;
use proffer_proto::internal::membership::Heartbeat;

use super::Config;
use crate::leader_connection::{Connection, Leader};
use crate::leadership::reachable;

const INTERVAL: Duration = Duration::from_secs(2);
const TIMEOUT: Duration = Duration::from_secs(5);
/// The delay before masters that rejected a heartbeat get the next. They may have been upgraded.
const REJECTION_DELAY: Duration = Duration::from_secs(8);
/// The number of examples that a finding needs.
const LOOPBACK_HOSTS_MAX: usize = 5;

/// The DNS server of a process.
pub(super) struct DnsServer {
    pub(super) address: SocketAddr,
    pub(super) loopback_hosts: Box<dyn Fn() -> Vec<String> + Send + Sync>,
}

// `Standby` was released as unwind safe. The function only reads.
impl std::panic::UnwindSafe for DnsServer {}
impl std::panic::RefUnwindSafe for DnsServer {}

impl std::fmt::Debug for DnsServer {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(formatter, "DnsServer({})", self.address)
    }
}

/// Sends heartbeats for the life of the process.
pub(super) async fn send_periodically(config: Config, control: SocketAddr, dns: Arc<OnceLock<DnsServer>>) {
    let leader = Leader::new(config.masters.clone());
    let mut heartbeat = Heartbeat {
        framework: config.name,
        address: reachable(control),
        ..Heartbeat::default()
    };
    loop {
        let credential = config.masters.credential().ok().flatten();
        heartbeat.has_stale_credential = credential.map(|credential| credential.is_stale());
        if let Some(dns) = dns.get() {
            heartbeat.dns = Some(dns.address.to_string());
            heartbeat.loopback_hosts = (dns.loopback_hosts)();
            heartbeat.loopback_hosts.truncate(LOOPBACK_HOSTS_MAX);
        }

        let attempt = |connection: Connection| {
            let heartbeat = heartbeat.clone();
            let mut client = MembershipClient::new(connection.channel.clone());
            async move { connection.attempt(TIMEOUT, client.report(heartbeat)).await }
        };
        let delay = match leader.call(TIMEOUT, attempt).await {
            Ok((response, _)) => {
                heartbeat.processes = response.processes;
                INTERVAL
            }
            Err(error) => {
                tracing::debug!(%error, "failed to send a heartbeat to the masters");
                if error.is_rejection() {
                    REJECTION_DELAY
                } else {
                    INTERVAL
                }
            }
        };
        tokio::time::sleep(delay).await;
    }
}
