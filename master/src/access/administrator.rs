//! The administrator of a master's machine: whoever can read its work directory has a token that may do everything. It is renewed every
//! day, and every master of the cluster knows it by the cluster's key.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use proffer_files::atomic::write_private;
use proffer_identity::{Authority, administrators};

use super::book;
use crate::driver::Handle;

/// The file's name in the work directory.
pub const FILE: &str = "admin";
/// How often the token's age is checked. It expires by the time of day, which jumps when the machine has slept.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const RENEWED_AFTER: Duration = Duration::from_secs(24 * 60 * 60);
/// What is read just before it is renewed is valid for a while.
const VALID: Duration = Duration::from_secs(25 * 60 * 60);

/// Writes a new token, and returns the time of its issue. A master goes on without one.
pub async fn renew(path: PathBuf, authority: Arc<Authority>) -> Option<SystemTime> {
    let now = SystemTime::now();
    let token = book::administrator(&authority, now + VALID).to_string();
    let file = path.clone();
    let written = tokio::task::spawn_blocking(move || write_private(&file, format!("{token}\n"))).await;
    if let Err(error) = written.ok()? {
        tracing::warn!(%error, path = %path.display(), "the administrator's token cannot be written");
        return None;
    }
    Some(now)
}

/// Lets commands of the same user find the file by the addresses of this master.
pub async fn publish(path: PathBuf, addresses: Vec<String>) {
    let file = path.clone();
    let linked = tokio::task::spawn_blocking(move || administrators::link(&file, &addresses)).await;
    if let Ok(Err(error)) = linked {
        let path = path.display();
        tracing::debug!(%error, "commands on this machine need PROFFER_CREDENTIAL=@{path} to be the administrator's");
    }
}

/// Renews the token every day, and retries a failed renewal, until the master stops.
pub async fn keep(path: PathBuf, authority: Arc<Authority>, mut issued: Option<SystemTime>, handle: Handle) {
    loop {
        tokio::select! {
            () = tokio::time::sleep(CHECK_INTERVAL) => {}
            () = handle.stopped() => return,
        }
        if is_due(issued, SystemTime::now()) {
            issued = renew(path.clone(), authority.clone()).await;
        }
    }
}

/// A token from the future is replaced too: it would be valid for too long.
fn is_due(issued: Option<SystemTime>, now: SystemTime) -> bool {
    let age = issued.and_then(|issued| now.duration_since(issued).ok());
    age.is_none_or(|age| age >= RENEWED_AFTER)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_token_is_renewed_by_the_time_of_day() {
        let issued = SystemTime::now();
        assert!(!is_due(Some(issued), issued + RENEWED_AFTER - CHECK_INTERVAL));
        assert!(is_due(Some(issued), issued + VALID), "the machine slept");
        assert!(is_due(Some(issued), issued - VALID), "the clock was set back");
        assert!(is_due(None, issued), "the last write failed");
    }
}
