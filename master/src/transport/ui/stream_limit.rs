//! The limits on the open streams of the web UI, with a share for each team.

use std::sync::Arc;

use axum::response::{IntoResponse as _, Response};
use http::StatusCode;
use parking_lot::Mutex;
use proffer_master_core::SharedLimit;
use proffer_proto::internal::shares::{Tenant, Usage};

use crate::transport::operator_http::Context;

/// The open streams of one kind.
#[derive(Debug)]
pub(super) struct StreamLimit {
    limit: SharedLimit,
    usage: Arc<Mutex<Usage>>,
}

/// Counts a stream until it is dropped.
#[derive(Debug)]
pub(super) struct StreamPermit {
    tenant: Tenant,
    usage: Arc<Mutex<Usage>>,
}

/// The refusal of a stream.
#[derive(Debug)]
pub(super) struct TooManyStreams(String);

impl StreamLimit {
    pub(super) fn new(limit: SharedLimit) -> Self {
        let usage = Arc::default();
        Self { limit, usage }
    }

    /// Counts a stream of the caller, unless its team has reached its share.
    pub(super) fn open(&self, context: &Context) -> Result<StreamPermit, TooManyStreams> {
        let (tenant, mut usage) = (context.tenant(), self.usage.lock());
        if let Err(exceeded) = usage.check(self.limit.max, &tenant, 1) {
            let refusal = self.limit.refusal(&exceeded);
            context.handle.note_share(&tenant, self.limit.name, &refusal);
            return Err(TooManyStreams(refusal));
        }
        usage.add(&tenant, 1);
        let usage = self.usage.clone();
        Ok(StreamPermit { tenant, usage })
    }
}

impl Drop for StreamPermit {
    fn drop(&mut self) {
        self.usage.lock().release(&self.tenant, 1);
    }
}

impl TooManyStreams {
    pub(super) fn into_response(self) -> Response {
        (StatusCode::SERVICE_UNAVAILABLE, self.0).into_response()
    }
}
