//! Builds and publishes the discovery directory (services and their instance addresses) at each change of the catalogue
//! (the status of all services). Also resolves the host names of instances.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use proffer_units::unix_time;
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::Instant;

use super::Directory;
use super::directory::Addresses;
use crate::catalogue::Catalogue;

/// The current directory; `None` until it is complete enough to publish.
pub(crate) type LatestDirectory = Option<Arc<Directory>>;

/// The minimum interval between publications.
const PUBLISH_INTERVAL: Duration = Duration::from_millis(10);

const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

/// The interval between lookups of a resolved host name.
const REFRESH_INTERVAL: Duration = Duration::from_secs(60);

/// The interval between lookups of a host name without an address.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);

/// The time to wait, after connecting to a master, for the master to confirm the instances that a previous scheduler
/// launched.
const RECONCILE_TIMEOUT: Duration = Duration::from_secs(15);

/// Publishes the directory until the catalogue's sender is dropped.
pub(crate) async fn follow(mut catalogue: watch::Receiver<Catalogue>, latest: watch::Sender<LatestDirectory>) {
    let mut directory = Directory::new(first_index());
    let mut hosts = HostCache::default();
    // This starts as false even if `latest` has a directory, because that directory was mirrored from another
    // scheduler.
    let mut is_published = false;
    let mut connected_at = None;
    let mut seen = None;
    loop {
        let changed = {
            let catalogue = catalogue.borrow_and_update();
            connected_at = catalogue.connected.then(|| connected_at.unwrap_or_else(Instant::now));
            let is_reconciled = |at: &mut Instant| catalogue.unreconciled == 0 || at.elapsed() >= RECONCILE_TIMEOUT;
            let changed_ids = catalogue.changes_since(&mut seen).filter(|_| is_published);
            if changed_ids.as_ref().is_none_or(|ids| hosts.needs_scan(&catalogue, ids)) {
                hosts.start_lookups(&catalogue);
            }
            // The first publication also waits for the host lookups, because all hosts are new.
            let may_publish =
                is_published || connected_at.as_mut().is_some_and(is_reconciled) && hosts.lookups.is_empty();
            match changed_ids {
                Some(ids) => directory.update_services(&catalogue, &hosts.addresses, &ids),
                None => may_publish && (directory.update(&catalogue, &hosts.addresses) || !is_published),
            }
        };
        if changed {
            is_published = true;
            latest.send_replace(Some(Arc::new(directory.clone())));
        }
        tokio::time::sleep(PUBLISH_INTERVAL).await;
        tokio::select! {
            changed = catalogue.changed() => if changed.is_err() { return },
            Some(resolved) = hosts.lookups.join_next(), if !hosts.lookups.is_empty() => {
                if let Ok((host, addresses)) = resolved {
                    hosts.record_lookup(host, addresses);
                    seen = None;
                }
            }
            () = tokio::time::sleep(Duration::from_secs(1)) => {}
        }
    }
}

/// Returns the first *change index*, the number by which clients wait for later changes of the directory. It is the
/// Unix time in milliseconds. There is less than one change a millisecond, so indices keep growing across restarts.
fn first_index() -> u64 {
    let now = unix_time::now();
    u64::try_from(now.as_millis()).unwrap_or_default()
}

/// A cache of resolved host names.
#[derive(Default)]
struct HostCache {
    addresses: Addresses,
    last_lookup: BTreeMap<String, Instant>,
    scanned_at: Option<Instant>,
    lookups: JoinSet<(String, Option<Vec<IpAddr>>)>,
}

impl HostCache {
    /// Returns true if a lookup may have expired, or one of these services has a new host.
    fn needs_scan(&self, catalogue: &Catalogue, ids: &BTreeSet<String>) -> bool {
        let services = ids.iter().filter_map(|id| catalogue.services.get(id));
        let mut instances = services.flat_map(|service| &service.instances);
        self.scanned_at.is_none_or(|at| at.elapsed() >= RETRY_INTERVAL)
            || instances.any(|instance| instance.task_id.is_some() && !self.addresses.contains_key(&instance.host))
    }

    /// Starts lookups for new and expired hosts, and evicts unused ones.
    fn start_lookups(&mut self, catalogue: &Catalogue) {
        let instances = catalogue.services.values().flat_map(|service| &service.instances);
        let hosts: BTreeSet<&str> = instances
            .filter(|instance| instance.task_id.is_some())
            .map(|instance| instance.host.as_str())
            .collect();
        self.addresses.retain(|host, _| hosts.contains(host.as_str()));
        self.last_lookup.retain(|host, _| hosts.contains(host.as_str()));
        for host in hosts {
            let literal = host.trim_matches(['[', ']']).parse::<IpAddr>();
            if let Ok(address) = literal {
                if !self.addresses.contains_key(host) {
                    self.addresses.insert(host.to_owned(), [address].into());
                }
                continue;
            }
            let has_failed = self.addresses.get(host).is_some_and(|addresses| addresses.is_empty());
            let interval = if has_failed { RETRY_INTERVAL } else { REFRESH_INTERVAL };
            if self.last_lookup.get(host).is_some_and(|at| at.elapsed() < interval) {
                continue;
            }
            self.last_lookup.insert(host.to_owned(), Instant::now());
            let host = host.to_owned();
            self.lookups.spawn(async move {
                let addresses = resolve(&host).await;
                (host, addresses)
            });
        }
        self.scanned_at = Some(Instant::now());
    }

    /// If a lookup fails, the host keeps its previous addresses.
    fn record_lookup(&mut self, host: String, addresses: Option<Vec<IpAddr>>) {
        match addresses {
            Some(addresses) => drop(self.addresses.insert(host, addresses.into())),
            None => drop(self.addresses.entry(host).or_insert_with(|| Arc::new([]))),
        }
    }
}

/// Resolves a host name. The addresses are sorted, IPv4 first.
async fn resolve(host: &str) -> Option<Vec<IpAddr>> {
    // A task that is known only by its id has no host.
    if host.is_empty() {
        return None;
    }
    let resolved = tokio::time::timeout(LOOKUP_TIMEOUT, tokio::net::lookup_host((host, 0))).await;
    match resolved {
        Ok(Ok(resolved)) => {
            let addresses: BTreeSet<IpAddr> = resolved.map(|address| address.ip()).collect();
            Some(addresses.into_iter().collect())
        }
        Ok(Err(error)) => {
            tracing::warn!(host, %error, "failed to resolve the host of an instance; discovery has no address for it");
            None
        }
        Err(_) => {
            tracing::warn!(host, "timed out resolving the host of an instance");
            None
        }
    }
}
