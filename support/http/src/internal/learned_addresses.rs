//! The addresses of a group of servers whose members change: the configured ones, and those that the leader has named.
//!
//! The configured addresses are always kept, because one may belong to a load balancer, or to a master that is restored
//! from a backup. The stored ones are dropped when the configuration changes, because it may name another cluster.

use std::collections::BTreeSet;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use proffer_files::atomic::write_private;
use proffer_proto::internal::address::is_loopback;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

/// A list of `host:port`. Clones share it.
#[derive(Debug, Clone)]
pub struct LearnedAddresses(Arc<Shared>);

#[derive(Debug)]
struct Shared {
    current: watch::Sender<Addresses>,
    file: Option<PathBuf>,
    /// The addresses that a restart would find. The lock also serializes the writes.
    stored: Mutex<BTreeSet<String>>,
}

/// The content of the file.
#[derive(Debug, Clone, Serialize, Deserialize)]
struct Addresses {
    configured: Vec<String>,
    learned: Vec<String>,
}

impl LearnedAddresses {
    /// Creates the list, with the addresses that `file` has for this configuration.
    pub fn open(configured: Vec<String>, file: Option<PathBuf>) -> Self {
        let stored = file.as_deref().and_then(Addresses::read);
        let stored = stored.filter(|stored| stored.configured == configured);
        let addresses = stored.unwrap_or(Addresses {
            configured,
            learned: Vec::new(),
        });
        Self(Arc::new(Shared {
            stored: Mutex::new(addresses.all().into_iter().collect()),
            current: watch::Sender::new(addresses),
            file,
        }))
    }

    /// Returns all addresses, the learned ones first.
    pub fn all(&self) -> Vec<String> {
        self.0.current.borrow().all()
    }

    /// Returns true if the leader has named any address.
    pub fn has_learned(&self) -> bool {
        !self.0.current.borrow().learned.is_empty()
    }

    /// Waits until [`all`](Self::all) differs from `known`.
    pub async fn changed_from(&self, known: &[String]) {
        let mut current = self.0.current.subscribe();
        // Cannot fail: `self` owns the sender.
        let _ = current.wait_for(|current| current.all() != known).await;
    }

    /// Records the masters that the leader has named. `leader` is the address at which it was reached. That one comes
    /// first, because the advertised addresses may be unreachable from here.
    pub fn learn_masters(&self, leader: &str, masters: Vec<String>) {
        let is_usable = |master: &String| is_loopback(leader) || !is_loopback(master);
        let mut learned = vec![leader.to_owned()];
        learned.extend(masters.into_iter().filter(is_usable));
        self.learn(learned);
    }

    /// Replaces the learned addresses, and stores them in the background. An empty list is ignored.
    pub fn learn(&self, learned: Vec<String>) {
        if learned.is_empty() {
            return;
        }
        self.0.current.send_modify(|current| current.learned = learned);

        let Some(file) = self.0.file.clone() else { return };
        let shared = Arc::clone(&self.0);
        tokio::task::spawn_blocking(move || {
            if let Err(error) = shared.store(&file) {
                tracing::warn!(file = %file.display(), %error, "failed to store the addresses that the leader has named");
            }
        });
    }
}

impl Shared {
    /// Writes nothing if only the order has changed, as after each election.
    fn store(&self, file: &Path) -> io::Result<()> {
        let mut stored = self.stored.lock();
        let current = self.current.borrow().clone();
        let addresses = BTreeSet::from_iter(current.all());
        if *stored != addresses {
            write_private(file, serde_json::to_vec(&current)?)?;
            *stored = addresses;
        }
        Ok(())
    }
}

impl Addresses {
    /// A damaged file counts as missing, because the leader names the addresses again.
    fn read(file: &Path) -> Option<Self> {
        serde_json::from_slice(&std::fs::read(file).ok()?).ok()
    }

    fn all(&self) -> Vec<String> {
        let mut seen = BTreeSet::new();
        let addresses = self.learned.iter().chain(&self.configured);
        addresses.filter(|address| seen.insert(*address)).cloned().collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn list(text: &str) -> Vec<String> {
        text.split(',').map(str::to_owned).collect()
    }

    #[tokio::test]
    async fn learned_masters_outlast_a_restart_but_not_a_new_configuration() {
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("masters");
        std::fs::write(&file, include_str!("../../../../tests/fixtures/membership/masters")).unwrap();
        let open = |configured| LearnedAddresses::open(list(configured), Some(file.clone()));
        let masters = open("n1:5050");
        assert_eq!(masters.all(), list("n2:5050,n3:5050,n1:5050"));

        masters.learn_masters("n4:5050", list("127.0.0.1:5050,n3:5050,n4:5050"));
        masters.learn(Vec::new());
        masters.0.store(&file).unwrap();
        assert_eq!(open("n1:5050").all(), list("n4:5050,n3:5050,n1:5050"));
        assert_eq!(open("other:5050").all(), list("other:5050"));

        std::fs::write(&file, "{").unwrap();
        assert_eq!(open("n1:5050").all(), list("n1:5050"));
    }
}
