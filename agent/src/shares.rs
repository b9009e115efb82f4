//! The limits on concurrent work that the teams on an agent share. A team's work is refused or queued at its share, by
//! the rule in [`proffer_proto::internal::shares`].

use std::collections::{BTreeMap, HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use proffer_http::internal::fair_semaphore::FairSemaphore;
pub(crate) use proffer_http::internal::fair_semaphore::Permit;
use proffer_proto::internal::link::AtShare;
use proffer_proto::internal::shares::{Tenant, Usage, limit_for_share};
use proffer_proto::roles;

use crate::spec::ContainerId;

/// The minimum time between two reports of one tenant and limit.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);

/// The agent's shared limits, and the team of each container.
#[derive(Debug)]
pub(crate) struct Shares {
    /// Launches that wait for an image, each on its own thread.
    pub(crate) pulls: Arc<SharedLimit>,
    pub(crate) fetches: Arc<SharedLimit>,
    /// More than a few concurrent starts for each CPU only slow each other down.
    pub(crate) starts: Arc<SharedLimit>,
    pub(crate) command_probes: Arc<SharedLimit>,
    pub(crate) network_probes: Arc<SharedLimit>,
    pub(crate) sessions: Arc<SharedLimit>,
    /// Followed output and downloads.
    pub(crate) streams: Arc<SharedLimit>,
    pub(crate) transfers: Arc<SharedLimit>,
    /// The two kinds of DNS queries have separate limits, so that an outage of one kind of server spares the other.
    pub(crate) service_queries: Arc<SharedLimit>,
    pub(crate) other_queries: Arc<SharedLimit>,
    pub(crate) dns_connections: Arc<SharedLimit>,
    pub(crate) refusals: Arc<Refusals>,
    /// By the outermost container, which is the pod for its tasks.
    teams: Mutex<HashMap<String, Tenant>>,
}

impl Shares {
    /// The amounts are those that a single team gets.
    pub(crate) fn new(fetches: u64, starts: u64) -> Self {
        let refusals = Arc::<Refusals>::default();
        let limit = |name, share| {
            Arc::new(SharedLimit {
                name,
                semaphore: FairSemaphore::new(limit_for_share(share)),
                refusals: Arc::clone(&refusals),
            })
        };
        Shares {
            pulls: limit("the image pulls", 256),
            fetches: limit("the fetches", fetches),
            starts: limit("the starts of containers", starts),
            command_probes: limit("the command checks", 16),
            network_probes: limit("the network checks", 256),
            sessions: limit("the exec sessions", 256),
            streams: limit("the followed logs and downloads", 1024),
            transfers: limit("the volume transfers", 32),
            service_queries: limit("the DNS queries for services", 256),
            other_queries: limit("the DNS queries", 256),
            dns_connections: limit("the DNS connections", 64),
            teams: Mutex::default(),
            refusals,
        }
    }

    pub(crate) fn add_container(&self, container: &ContainerId, role: Option<&str>) {
        self.teams.lock().insert(outermost(container).to_owned(), team(role));
    }

    /// Does nothing for a task of a pod.
    pub(crate) fn remove_container(&self, container: &ContainerId) {
        self.teams.lock().remove(container.as_str());
    }

    pub(crate) fn find_team(&self, container: &ContainerId) -> Option<Tenant> {
        self.teams.lock().get(outermost(container)).cloned()
    }

    /// A container that has just been removed counts for the default role.
    pub(crate) fn team_of(&self, container: &ContainerId) -> Tenant {
        self.find_team(container).unwrap_or_else(|| team(None))
    }
}

/// Returns the team of a role, which old records may lack.
pub(crate) fn team(role: Option<&str>) -> Tenant {
    Tenant::of_role(role.filter(|role| !role.is_empty()).unwrap_or(roles::ANY))
}

/// Removes the oldest entry of the tenant that has the most.
pub(crate) fn remove_from_largest<T>(history: &mut VecDeque<(Tenant, T)>) -> Option<T> {
    let mut usage = Usage::default();
    history.iter().for_each(|(tenant, _)| usage.add(tenant, 1));
    let oldest = history.iter().position(|(tenant, _)| Some(tenant) == usage.largest())?;
    history.remove(oldest).map(|(_, entry)| entry)
}

fn outermost(container: &ContainerId) -> &str {
    container.as_str().split('.').next().unwrap_or_default()
}

/// The recent refusals by tenant and limit, each with its text until that is reported.
#[derive(Debug, Default)]
pub(crate) struct Refusals(Mutex<BTreeMap<(Tenant, &'static str), Refusal>>);

#[derive(Debug)]
struct Refusal {
    at: Instant,
    text: Option<String>,
}

impl Refusals {
    pub(crate) fn record(&self, tenant: Tenant, limit: &'static str, text: &str) {
        self.0.lock().entry((tenant, limit)).or_insert_with(|| Refusal {
            at: Instant::now(),
            text: Some(text.to_owned()),
        });
    }

    /// Returns the reports for the master that are due.
    pub(crate) fn take_reports(&self) -> Vec<AtShare> {
        let mut reports = Vec::new();
        self.0.lock().retain(|(tenant, limit), refusal| {
            let text = refusal.text.take().filter(|_| *tenant != Tenant::System);
            reports.extend(text.map(|text| AtShare {
                tenant: Some(tenant.name()),
                limit: Some((*limit).to_owned()),
                refusal: Some(text),
            }));
            refusal.at.elapsed() < REPORT_INTERVAL
        });
        reports
    }
}

/// A limit whose refusals are reported to the master.
#[derive(Debug)]
pub(crate) struct SharedLimit {
    name: &'static str,
    semaphore: Arc<FairSemaphore>,
    refusals: Arc<Refusals>,
}

impl SharedLimit {
    /// Fails if the tenant is at its share.
    pub(crate) fn try_acquire(&self, tenant: Tenant) -> Result<Permit, String> {
        self.semaphore.try_acquire(&tenant, 1).map_err(|exceeded| {
            let name = self.name;
            let text = format!("{name} of this agent are limited, and {exceeded}; stop one first");
            self.refusals.record(tenant, name, &text);
            text
        })
    }

    pub(crate) async fn acquire(&self, tenant: Tenant) -> Permit {
        self.semaphore.acquire(tenant).await
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;

    use super::*;

    #[test]
    fn a_team_at_its_share_of_any_limit_leaves_room_and_is_reported_once() {
        let shares = Shares::new(16, 4);
        for (limit, share) in [
            (&shares.pulls, 256),
            (&shares.fetches, 16),
            (&shares.starts, 4),
            (&shares.command_probes, 16),
            (&shares.network_probes, 256),
            (&shares.sessions, 256),
            (&shares.streams, 1024),
            (&shares.transfers, 32),
        ] {
            let held = Vec::from_iter(std::iter::from_fn(|| limit.try_acquire(team(Some("b/x"))).ok()));
            assert_eq!(held.len(), share);
            assert!(limit.try_acquire(team(Some("a"))).is_ok() && limit.try_acquire(Tenant::System).is_ok());
            let reports = shares.refusals.take_reports();
            assert_eq!(Vec::from_iter(reports.iter().map(AtShare::limit)), [limit.name]);
            let refusal = limit.try_acquire(team(Some("b"))).unwrap_err();
            assert!(refusal.contains("the team b uses"), "{refusal}");
            assert_eq!(shares.refusals.take_reports(), []);
        }
    }

    #[test]
    fn a_full_history_drops_an_entry_of_the_largest_team() {
        let mut history = VecDeque::from([("a", 1), ("b", 2), ("b/x", 3)].map(|(role, id)| (team(Some(role)), id)));
        assert_eq!(remove_from_largest(&mut history), Some(2));
    }

    #[test]
    fn a_team_does_not_queue_behind_another() {
        let limit = Shares::new(2, 2).fetches;
        let acquire = |role| Box::pin(limit.acquire(team(Some(role))));
        let mut held = vec![
            acquire("b").now_or_never().unwrap(),
            acquire("b").now_or_never().unwrap(),
        ];
        let [mut cancelled, mut first, mut second] = ["b"; 3].map(acquire);
        for waiter in [&mut cancelled, &mut first, &mut second] {
            assert!(waiter.now_or_never().is_none());
        }
        assert!(acquire("a").now_or_never().is_some());
        drop(cancelled);
        held.pop();
        assert!((&mut second).now_or_never().is_none());
        drop(first);
        assert!(second.now_or_never().is_some(), "an unused permit is passed on");
    }
}
