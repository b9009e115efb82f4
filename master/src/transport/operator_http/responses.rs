//! Construction of HTTP responses.

use std::sync::Arc;

use axum::body::Body;
use axum::response::Response;
use http::header;
use proffer_http::Encoding;

use crate::view::SharedResponse;

/// Responses up to this size are encoded by the request handler itself. Larger ones are encoded on the thread pool for
/// expensive reads.
pub(super) const SMALL_BYTES: usize = 64 << 10;

/// Returns a response with the given media type.
pub(super) fn with_body(media_type: &'static str, body: impl Into<Body>) -> Response {
    let mut response = Response::new(body.into());
    let media_type = header::HeaderValue::from_static(media_type);
    response.headers_mut().insert(header::CONTENT_TYPE, media_type);
    response
}

/// Returns a streamed response.
pub(super) fn streamed(encoding: Encoding, shared: Arc<SharedResponse>) -> Response {
    let length = shared.length();
    let mut response = with_body(encoding.media_type(), Body::from_stream(shared.read()));
    if let Some(length) = length {
        response.headers_mut().insert(header::CONTENT_LENGTH, length.into());
    }
    response
}
