//! Pages about the cluster, which are written as they are read.

use axum::response::Response;
use proffer_http::{Encoding, Refusal};
use proffer_master_core::view::View;

use super::{Context, rendering};
use crate::view::{Outline, Question};

impl Context {
    /// A page in JSON; the same path, parameters and visibility give the same page.
    pub(super) async fn page(
        &self,
        (path, parameters): (&str, impl std::fmt::Debug),
        outline: impl FnOnce(&View) -> Outline + Send + 'static,
    ) -> Result<Response, Refusal> {
        let question = Question::Page(format!("{path} {parameters:?}"));
        let answer = self.readers.answer(question, self.visibility(), outline).await?;
        Ok(rendering::long(Encoding::Json, answer))
    }
}
