//! Streamed JSON responses about the cluster.
//!
//! A handler supplies a function that plans the response from a snapshot of the cluster; the entries of large lists are
//! encoded as the client reads.

use axum::response::Response;
use proffer_http::{Encoding, HttpError};
use proffer_master_core::view::View;

use super::{Context, responses};
use crate::view::{ReadRequest, ResponsePlan};

impl Context {
    /// Streams a JSON response. Concurrent requests with the same path, parameters and visibility share it.
    pub(super) async fn page(
        &self,
        (path, parameters): (&str, impl std::fmt::Debug),
        plan: impl FnOnce(&View) -> ResponsePlan + Send + 'static,
    ) -> Result<Response, HttpError> {
        let request = ReadRequest::Page(format!("{path} {parameters:?}"));
        let response = self
            .readers
            .response(request, (self.tenant(), self.visibility()), plan)
            .await?;
        Ok(responses::streamed(Encoding::Json, response))
    }
}
