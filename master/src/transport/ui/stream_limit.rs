//! The limits on the open streams of the web UI, with a share for each team.

use std::sync::Arc;

use axum::response::{IntoResponse as _, Response};
use http::StatusCode;
use proffer_http::internal::fair_semaphore::FairSemaphore;
pub(super) use proffer_http::internal::fair_semaphore::Permit as StreamPermit;
use proffer_master_core::SharedLimit;

use crate::transport::operator_http::Context;

/// The open streams of one kind.
#[derive(Debug)]
pub(super) struct StreamLimit {
    limit: SharedLimit,
    semaphore: Arc<FairSemaphore>,
}

/// The refusal of a stream.
#[derive(Debug)]
pub(super) struct TooManyStreams(String);

impl StreamLimit {
    pub(super) fn new(limit: SharedLimit) -> Self {
        let semaphore = FairSemaphore::new(limit.max);
        Self { limit, semaphore }
    }

    /// Counts a stream of the caller, unless its team has reached its share.
    pub(super) fn open(&self, context: &Context) -> Result<StreamPermit, TooManyStreams> {
        let tenant = context.tenant();
        self.semaphore.try_acquire(&tenant, 1).map_err(|exceeded| {
            let refusal = self.limit.refusal(&exceeded);
            context.handle.note_share(&tenant, self.limit.name, &refusal);
            TooManyStreams(refusal)
        })
    }
}

impl TooManyStreams {
    pub(super) fn into_response(self) -> Response {
        (StatusCode::SERVICE_UNAVAILABLE, self.0).into_response()
    }
}
