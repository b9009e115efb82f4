//! The id that makes a request safe to repeat. It is a query parameter, because the masters forward no headers.

use axum::extract::{FromRequestParts, Query};
use flate2::Crc;
use http::request::Parts;
use proffer_proto::Rejection;
use serde::Deserialize;

use super::RequestError;

const LENGTH_MAX: usize = 64;

/// The parameter `request_id`, or a random id if the request has none.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestId {
    pub id: String,
    /// Distinguishes a repetition from another request with the same id.
    pub checksum: u32,
}

#[derive(Deserialize)]
struct Parameters {
    request_id: Option<String>,
}

impl RequestId {
    pub fn random() -> Self {
        Self {
            id: uuid::Uuid::new_v4().simple().to_string(),
            checksum: 0,
        }
    }

    /// Adds the request's body to the checksum, which already covers its method, path and query parameters.
    #[must_use]
    pub fn with_body(mut self, body: &[u8]) -> Self {
        let mut checksum = Crc::new();
        checksum.update(&self.checksum.to_le_bytes());
        checksum.update(body);
        self.checksum = checksum.sum();
        self
    }

    /// Checks that the earlier request with this id was the same one.
    pub fn check_repeats(&self, earlier_checksum: u32) -> Result<(), RequestError> {
        if self.checksum == earlier_checksum {
            return Ok(());
        }
        Err(RequestError::Conflict {
            message: format!(
                "the id `{}` belongs to a different request; choose another one",
                self.id
            ),
            field: Some("request_id"),
        })
    }
}

impl<S: Sync> FromRequestParts<S> for RequestId {
    type Rejection = RequestError;

    async fn from_request_parts(parts: &mut Parts, _: &S) -> Result<Self, RequestError> {
        let invalid = || {
            let accepted = format!("one id of 1 to {LENGTH_MAX} letters, digits, dots, dashes and underscores");
            Rejection::new("request_id", "is not valid", accepted)
        };
        let Query(Parameters { request_id }) = Query::try_from_uri(&parts.uri).map_err(|_| invalid())?;
        let Some(id) = request_id else {
            return Ok(Self::random());
        };

        let is_plain = |character: char| character.is_ascii_alphanumeric() || "._-".contains(character);
        if id.is_empty() || id.len() > LENGTH_MAX || !id.chars().all(is_plain) {
            return Err(invalid().into());
        }

        // The author, `by`, does not change what a request does.
        let query = parts.uri.query().unwrap_or_default();
        let mut parameters: Vec<&str> = query.split('&').collect();
        parameters.retain(|parameter| !matches!(parameter.split('=').next(), Some("" | "request_id" | "by")));
        parameters.sort_unstable();
        parameters.insert(0, parts.uri.path());
        let target = format!("{} {}", parts.method, parameters.join(" "));
        Ok(Self { id, checksum: 0 }.with_body(target.as_bytes()))
    }
}
