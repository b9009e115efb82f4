//! Security and caching headers, compression and static assets of the web UI.

use std::io::Write as _;

use axum::extract::Request;
use axum::middleware::Next;
use axum::response::{IntoResponse as _, Response};
use flate2::Compression;
use flate2::write::GzEncoder;
use http::header::{self, HeaderName, HeaderValue};
use http::{HeaderMap, StatusCode, Uri};
use proffer_pages::assets;

/// The content security policy: no external resources, inline scripts or framing.
const CONTENT_POLICY: HeaderValue = HeaderValue::from_static(
    "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; form-action 'self'; \
     base-uri 'none'; frame-ancestors 'none'",
);
const IMMUTABLE: HeaderValue = HeaderValue::from_static("public, max-age=31536000, immutable");
/// Smaller responses are not compressed.
const COMPRESS_MIN: usize = 1024;

/// Middleware that adds the security headers, unless a response forwarded from the leader has them already.
pub(super) async fn secure(request: Request, next: Next) -> Response {
    secured(next.run(request).await)
}

pub(super) fn secured(mut response: Response) -> Response {
    let headers = response.headers_mut();
    let defaults = [
        (header::CONTENT_SECURITY_POLICY, CONTENT_POLICY),
        (header::X_CONTENT_TYPE_OPTIONS, HeaderValue::from_static("nosniff")),
        (header::REFERRER_POLICY, HeaderValue::from_static("same-origin")),
        (header::CACHE_CONTROL, HeaderValue::from_static("no-store")),
    ];
    for (name, value) in defaults {
        headers.entry(name).or_insert(value);
    }
    response
}

/// Serves the style sheet, scripts and icon. Assets of other versions are not found.
pub(super) async fn asset(uri: Uri, headers: HeaderMap) -> Response {
    let mut parts = uri.path().rsplit('/');
    let (name, hash) = (parts.next().unwrap_or_default(), parts.next().unwrap_or_default());
    let Some((kind, bytes)) = assets::get(name).filter(|_| hash == assets::hash()) else {
        return StatusCode::NOT_FOUND.into_response();
    };
    // Lets developers edit assets without rebuilding.
    if cfg!(debug_assertions)
        && let Some(folder) = std::env::var_os("PROFFER_PAGES_DIR")
        && let Ok(bytes) = tokio::fs::read(std::path::Path::new(&folder).join(name)).await
    {
        return ([(header::CONTENT_TYPE, kind)], bytes).into_response();
    }
    let mut response = compressed(&headers, kind, bytes);
    response.headers_mut().insert(header::CACHE_CONTROL, IMMUTABLE);
    response
}

/// Returns a response, compressed with gzip if the client accepts it.
pub(super) fn compressed(request_headers: &HeaderMap, kind: &'static str, body: &[u8]) -> Response {
    const VARY: (HeaderName, &str) = (header::VARY, "accept-encoding");
    let accepted = request_headers
        .get(header::ACCEPT_ENCODING)
        .and_then(|accepted| accepted.to_str().ok());
    let is_compressed = body.len() >= COMPRESS_MIN && accepted.is_some_and(|accepted| accepted.contains("gzip"));
    let compress = || {
        let mut encoder = GzEncoder::new(Vec::with_capacity(body.len() / 4), Compression::fast());
        encoder.write_all(body)?;
        encoder.finish()
    };
    match is_compressed.then(compress) {
        Some(Ok(compressed)) => {
            let headers = [(header::CONTENT_TYPE, kind), (header::CONTENT_ENCODING, "gzip"), VARY];
            (headers, compressed).into_response()
        }
        _ => ([(header::CONTENT_TYPE, kind), VARY], body.to_vec()).into_response(),
    }
}
