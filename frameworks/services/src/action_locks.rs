//! The locks that keep the backups and restores of a package installation apart.
//!
//! A lock is a lease that its holder renews. It is stored without its expiry, and a new scheduler grants a whole lease
//! again. So a lock never ends earlier than its holder expects, whatever the clocks of the hosts.

use std::collections::BTreeMap;
use std::time::Duration;

use proffer_sdk::internal::RequestError;
use serde::{Deserialize, Serialize};
use tokio::time::Instant;

const LEASE: Duration = Duration::from_secs(30);
/// The limit for one installation.
const HOLDERS_MAX: usize = 16;

/// The role and the name of an installation.
pub(crate) type Installation = (String, String);

#[derive(Clone, Debug, Deserialize)]
pub(crate) struct LockRequest {
    /// A lock conflicts with those for the same action.
    pub(crate) action: String,
    /// True if it also conflicts with all others.
    #[serde(default)]
    exclusive: bool,
    /// True if the holder must still have the lock. After a gap, another action may have run.
    #[serde(default)]
    renew: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Lock {
    action: String,
    exclusive: bool,
    #[serde(skip, default = "Instant::now")]
    renewed_at: Instant,
}

/// The locks of one installation, by holder.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ActionLocks {
    pub(crate) installation: Installation,
    holders: BTreeMap<String, Lock>,
}

impl ActionLocks {
    pub(crate) fn new(installation: Installation) -> Self {
        Self {
            installation,
            holders: BTreeMap::new(),
        }
    }

    /// The name in a store. A role contains no space.
    pub(crate) fn key(&self) -> String {
        let (role, name) = &self.installation;
        format!("{name}@{}", role.replace('/', " "))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.holders.is_empty()
    }

    pub(crate) fn expire(&mut self, now: Instant) {
        self.holders.retain(|_, lock| lock.renewed_at + LEASE > now);
    }

    /// Takes or renews a lock.
    pub(crate) fn take(&mut self, holder: &str, request: LockRequest, now: Instant) -> Result<(), RequestError> {
        let LockRequest {
            action,
            exclusive,
            renew,
        } = request;
        let is_new = !self.holders.contains_key(holder);
        if renew && is_new {
            return Err(RequestError::conflict("the lock has expired"));
        }

        let is_full = is_new && self.holders.len() >= HOLDERS_MAX;
        let mut others = self.holders.iter().filter(|(other, _)| *other != holder);
        let conflict = others.find(|(_, other)| is_full || exclusive || other.exclusive || other.action == action);
        if let Some((_, Lock { action, .. })) = conflict {
            let (_, name) = &self.installation;
            return Err(RequestError::conflict(format!("`{action}` of `{name}` is running")));
        }
        let lock = Lock {
            action,
            exclusive,
            renewed_at: now,
        };
        self.holders.insert(holder.to_owned(), lock);
        Ok(())
    }

    pub(crate) fn release(&mut self, holder: &str) {
        self.holders.remove(holder);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn take(locks: &mut ActionLocks, holder: &str, action: &str, renew: bool, seconds: u64) -> bool {
        let now = Instant::now() + Duration::from_secs(seconds);
        let request = LockRequest {
            action: action.to_owned(),
            exclusive: action == "restore",
            renew,
        };
        locks.expire(now);
        locks.take(holder, request, now).is_ok()
    }

    #[test]
    fn a_restore_runs_alone_and_no_action_runs_twice() {
        let locks = &mut ActionLocks::new(Installation::default());
        assert!(take(locks, "1", "backup", false, 0));
        assert!(take(locks, "2", "archive", false, 0));
        assert!(!take(locks, "3", "archive", false, 0));
        assert!(take(locks, "2", "archive", true, 20));
        assert!(!take(locks, "1", "backup", true, 40));
        assert!(!take(locks, "4", "restore", false, 40));
        locks.release("2");
        assert!(take(locks, "4", "restore", false, 40));
    }

    #[test]
    fn a_stored_lock_opens_with_a_whole_lease() {
        let fixture = r#"{"installation":["a/x","db"],"holders":{"1":{"action":"restore","exclusive":true}}}"#;
        let locks: &mut ActionLocks = &mut serde_json::from_str(fixture).unwrap();
        assert_eq!(serde_json::to_string(locks).unwrap(), fixture);
        assert!(!take(locks, "2", "backup", false, 20));
        assert!(take(locks, "2", "backup", false, 30));
    }

    #[test]
    fn an_installation_has_a_limited_number_of_locks() {
        let locks = &mut ActionLocks::new(Installation::default());
        let names = (0..100).map(|number| number.to_string());
        assert_eq!(
            names.filter(|name| take(locks, name, name, false, 0)).count(),
            HOLDERS_MAX
        );
        assert!(take(locks, "0", "0", true, 0));
    }
}
