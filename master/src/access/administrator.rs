//! The local administrator token: a file in the work directory that grants full access to anyone who can read it. It is
//! renewed daily. It is derived from the cluster key, so every master accepts it.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use proffer_files::atomic::write_private;
use proffer_identity::{Authority, administrators};

use super::credentials;
use crate::driver::Handle;

/// The file's name in the work directory.
pub const FILE: &str = "admin";
/// The interval for checking the token's age. The age is polled because expiry uses wall-clock time, which jumps after a
/// suspend.
const CHECK_INTERVAL: Duration = Duration::from_secs(5);
const RENEWAL_INTERVAL: Duration = Duration::from_secs(24 * 60 * 60);
/// Longer than `RENEWAL_INTERVAL`, so that a token that was read just before a renewal is still usable.
const TOKEN_TTL: Duration = Duration::from_secs(25 * 60 * 60);

/// Writes a new token and returns its issue time. A failure is logged and is not fatal.
pub async fn renew(path: PathBuf, authority: Arc<Authority>) -> Option<SystemTime> {
    let now = SystemTime::now();
    let token = credentials::administrator(&authority, now + TOKEN_TTL).to_string();
    let file = path.clone();
    let result = tokio::task::spawn_blocking(move || write_private(&file, format!("{token}\n"))).await;
    if let Err(error) = result.ok()? {
        tracing::warn!(%error, path = %path.display(), "failed to write the administrator token");
        return None;
    }
    Some(now)
}

/// Registers the token file under this master's addresses, so that CLI commands of the same Unix user find the token.
pub async fn publish(path: PathBuf, addresses: Vec<String>) {
    let file = path.clone();
    let result = tokio::task::spawn_blocking(move || administrators::link(&file, &addresses)).await;
    if let Ok(Err(error)) = result {
        let path = path.display();
        tracing::debug!(%error, "failed to register the administrator token; local commands need PROFFER_CREDENTIAL=@{path}");
    }
}

/// Renews the token every day, and retries a failed renewal, until the master stops.
pub async fn renew_periodically(
    path: PathBuf,
    authority: Arc<Authority>,
    mut issued: Option<SystemTime>,
    handle: Handle,
) {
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

/// Returns true if the token needs renewal. A token whose issue time is in the future, because the clock was set back,
/// is renewed too: it would stay valid too long.
fn is_due(issued: Option<SystemTime>, now: SystemTime) -> bool {
    let age = issued.and_then(|issued| now.duration_since(issued).ok());
    age.is_none_or(|age| age >= RENEWAL_INTERVAL)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn renewal_follows_the_wall_clock() {
        let issued = SystemTime::now();
        assert!(!is_due(Some(issued), issued + RENEWAL_INTERVAL - CHECK_INTERVAL));
        assert!(is_due(Some(issued), issued + TOKEN_TTL), "the machine slept");
        assert!(is_due(Some(issued), issued - TOKEN_TTL), "the clock was set back");
        assert!(is_due(None, issued), "the last write failed");
    }
}
