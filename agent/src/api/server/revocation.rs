//! Termination of open requests, such as shells and downloads, whose caller is no longer authorized.

use std::time::Duration;

use tonic::Status;

use super::authorization::CallerPermissions;
use crate::auth::access::Access;

const CHECK_INTERVAL: Duration = Duration::from_secs(1);
const REMOVED: &str = "the caller's principal was removed from the cluster";
const AUTHENTICATION_REQUIRED: &str = "the cluster requires authentication now";

/// Completes with the refusal once a request is no longer authorized.
pub(super) fn revoked(access: Access, permissions: CallerPermissions) -> impl Future<Output = Status> + Send {
    // Older masters revalidate no tokens, and only announce removals.
    let removal = permissions.caller().map(|caller| access.revoked(caller));
    let removed = async move {
        match removal {
            Some(removal) => removal.await,
            None => std::future::pending().await,
        }
    };
    let refused = async move {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            if matches!(permissions, CallerPermissions::Anonymous(_)) && access.requires_authentication() {
                return Status::unauthenticated(AUTHENTICATION_REQUIRED);
            }
            let Some(token) = permissions.scoped_token().cloned() else {
                continue;
            };
            // This future is not polled while its client reads nothing, and other requests may wait for the same check.
            let access = access.clone();
            if let Ok(Err(refusal)) = tokio::spawn(async move { access.revalidate(&token).await }).await {
                return refusal;
            }
        }
    };
    async move {
        tokio::select! {
            () = removed => Status::unauthenticated(REMOVED),
            refusal = refused => refusal,
        }
    }
}
