//! What browsers are told with every page: what it may load, and for how long it may be kept.

use std::io::Write as _;

use axum::extract::Request;
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use flate2::Compression;
use flate2::write::GzEncoder;
use http::header::{self, HeaderName, HeaderValue};
use http::{HeaderMap, StatusCode, Uri};
use proffer_pages::assets;

/// Pages load nothing from elsewhere, run no script that is written within them, and stand in no frame.
const RULES: HeaderValue = HeaderValue::from_static(
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; form-action 'self'; \
     base-uri 'none'; frame-ancestors 'none'",
);
const FOR_EVER: HeaderValue = HeaderValue::from_static("public, max-age=31536000, immutable");
/// Smaller answers are not worth packing.
const PACKED_MIN: usize = 1024;

/// Adds the headers that all answers have, unless the leader has done so already.
pub(super) async fn secure(request: Request, next: Next) -> Response {
    secured(next.run(request).await)
}

pub(super) fn secured(mut response: Response) -> Response {
    let headers = response.headers_mut();
    let all = [
        (header::CONTENT_SECURITY_POLICY, RULES),
        (header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff")),
        (header::REFERRER_POLICY, HeaderValue::from_static("same-origin")),
        (header::CACHE_CONTROL, HeaderValue::from_static("no-store")),
    ];
    for (name, value) in all {
        headers.entry(name).or_insert(value);
    }
    response
}

/// Style sheet, scripts and icon. Those of another version are not here any more.
pub(super) async fn asset(uri: Uri, headers: HeaderMap) -> Response {
    let mut parts = uri.path().rsplit('/');
    let (name, hash) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
    let Some((kind, bytes)) = assets::get(name).filter(|_| hash == assets::hash()) else {
        return StatusCode::NOT_FOUND.into_response();
    };
    // Who works on the pages sees changes without building.
    if cfg!(debug_assertions)
        && let Some(folder) = std::env::var_os("PROFFER_PAGES_DIR")
        && let Ok(bytes) = tokio::fs::read(std::path::Path::new(&folder).join(name)).await
    {
        return ([(header::CONTENT_TYPE, kind)], bytes).into_response();
    }
    let mut response = packed(&headers, kind, bytes);
    response.headers_mut().insert(header::CACHE_CONTROL, FOR_EVER);
    response
}

/// An answer of this type, packed where the reader takes that.
pub(super) fn packed(asked: &HeaderMap, kind: &'static str, body: &[u8]) -> Response {
    const VARY: (HeaderName, &str) = (header::VARY, "accept-encoding");
    let accepted = asked
        .get(header::ACCEPT_ENCODING)
        .and_then(|accepted| accepted.to_str().ok());
    let is_packed = body.len() >= PACKED_MIN && accepted.is_some_and(|accepted| accepted.contains("gzip"));
    let pack = || {
        let mut packer = GzEncoder::new(Vec::with_capacity(body.len() / 4), Compression::fast());
        packer.write_all(body)?;
        packer.finish()
    };
    match is_packed.then(pack) {
        Some(Ok(packed)) => {
            let headers = [(header::CONTENT_TYPE, kind), (header::CONTENT_ENCODING, "gzip"), VARY];
            (headers, packed).into_response()
        }
        _ => ([(header::CONTENT_TYPE, kind), VARY], body.to_vec()).into_response(),
    }
}
