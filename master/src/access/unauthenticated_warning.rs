//! An hourly warning about unauthenticated callers, while the cluster does not require authentication.
//!
//! The warning names each caller that would be locked out once authentication is required.

use std::time::Duration;

use proffer_master_core::{Answer, Caller};
use proffer_proto::access::answer::Body as AnswerBody;
use proffer_proto::access::call::Body;
use proffer_proto::access::{Call, ShowAccess};

use super::unauthenticated::UnauthenticatedCallers;
use crate::driver::{Handle, Request};

const INTERVAL: Duration = Duration::from_secs(60 * 60);

/// Logs the warnings every hour until the master stops.
pub async fn warn_periodically(handle: Handle, callers: UnauthenticatedCallers) {
    loop {
        tokio::select! {
            () = tokio::time::sleep(INTERVAL) => warn_once(&handle, &callers).await,
            () = handle.stopped() => return,
        }
    }
}

async fn warn_once(handle: &Handle, callers: &UnauthenticatedCallers) {
    // A closed cluster already requires authentication.
    if handle.access().is_closed() {
        return;
    }
    let request = |reply| Request::Access {
        caller: Caller::Administrator,
        call: Box::new(Call {
            body: Some(Body::Show(ShowAccess { seen: callers.list() })),
        }),
        reply,
    };
    // Only the leader responds.
    let Ok(Answer::Access(answer)) = handle.call(request).await else {
        return;
    };
    let Some(AnswerBody::State(state)) = answer.body else {
        return;
    };
    for caller in state.unknown {
        let address = caller.address.unwrap_or_default();
        tracing::warn!(
            caller = caller.name,
            address,
            "caller is unauthenticated and would be rejected after `proffer access require-auth`"
        );
    }
}
