//! The routes that take and release the lock of a package's action.

use axum::extract::{Path, Query};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use proffer_proto::Rejection;
use proffer_proto::access::Right;
use proffer_sdk::http_api::rejected;
use proffer_sdk::internal::RequestError;
use tokio::time::Instant;

use super::{Authorized, failure_response};
use crate::Remote;
use crate::action_locks::{ActionLocks, LockRequest};

const NAME_BYTES_MAX: usize = 64;

/// The id of a service, and the holder.
type LockPath = Path<(String, String)>;

pub(super) async fn take(
    Authorized(remote): Authorized,
    Path((id, holder)): LockPath,
    Query(request): Query<LockRequest>,
) -> Response {
    for (field, name) in [("holder", &holder), ("action", &request.action)] {
        if name.len() > NAME_BYTES_MAX || !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-') {
            let accepted = format!("up to {NAME_BYTES_MAX} letters, digits and `-`");
            return rejected(&Rejection::new(field, "is invalid", accepted));
        }
    }
    change_locks(&remote, &id, move |locks| locks.take(&holder, request, Instant::now())).await
}

/// Checks that a lock is free, for a caller who may not take it.
pub(super) async fn check(
    Authorized(remote): Authorized,
    Path((id, holder)): LockPath,
    Query(request): Query<LockRequest>,
) -> Response {
    let installation = match remote.installation_to_lock(&id, Right::List) {
        Ok(installation) => installation,
        Err(error) => return failure_response(&remote, &id, error),
    };
    let checked = remote
        .requests
        .read(move |services| services.locks_of(installation).take(&holder, request, Instant::now()));
    checked.await.map(|()| StatusCode::NO_CONTENT).into_response()
}

pub(super) async fn release(Authorized(remote): Authorized, Path((id, holder)): LockPath) -> Response {
    let release = move |locks: &mut ActionLocks| {
        locks.release(&holder);
        Ok(())
    };
    change_locks(&remote, &id, release).await
}

async fn change_locks(
    remote: &Remote,
    id: &str,
    change: impl FnOnce(&mut ActionLocks) -> Result<(), RequestError> + Send + 'static,
) -> Response {
    let installation = match remote.installation_to_lock(id, Right::Run) {
        Ok(installation) => installation,
        Err(error) => return failure_response(remote, id, error),
    };
    let changed = remote
        .requests
        .write(|services, context| Box::pin(services.change_locks(context, installation, change)));
    changed.await.map(|()| StatusCode::NO_CONTENT).into_response()
}
