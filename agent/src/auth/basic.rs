//! HTTP Basic authentication, the only scheme that many Mesos tools support. The password is a token, and the user name
//! is ignored.
//!
//! A browser caches Basic credentials, and adds them to requests that other sites trigger. So the agent never sends a
//! `WWW-Authenticate` challenge, and ignores Basic credentials from browsers.

use axum::http::{HeaderMap, HeaderValue, header};
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;

/// Returns the request's `authorization` header, with Basic credentials converted to the `Bearer` scheme.
pub(crate) fn authorization_as_bearer(headers: &HeaderMap) -> Option<HeaderValue> {
    let authorization = headers.get(header::AUTHORIZATION)?;
    let (scheme, encoded) = authorization.to_str().ok()?.split_once(' ')?;
    if !scheme.eq_ignore_ascii_case("basic") {
        return Some(authorization.clone());
    }
    if headers.contains_key(header::ORIGIN) || headers.contains_key("sec-fetch-site") {
        return None;
    }
    let decoded = String::from_utf8(STANDARD.decode(encoded.trim()).ok()?).ok()?;
    let (_, password) = decoded.split_once(':')?;
    let mut bearer = HeaderValue::try_from(format!("Bearer {password}")).ok()?;
    bearer.set_sensitive(true);
    Some(bearer)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn convert(authorization: &str, other: Option<&'static str>) -> Option<String> {
        let mut headers = HeaderMap::new();
        headers.insert(header::AUTHORIZATION, authorization.parse().unwrap());
        if let Some(name) = other {
            headers.insert(name, HeaderValue::from_static("none"));
        }
        authorization_as_bearer(&headers).map(|value| value.to_str().unwrap().to_owned())
    }

    fn basic(pair: &str) -> String {
        format!("Basic {}", STANDARD.encode(pair))
    }

    #[test]
    fn the_basic_password_is_the_token() {
        assert_eq!(convert(&basic("anna:a:b"), None).as_deref(), Some("Bearer a:b"));
        assert_eq!(convert("Bearer a", None).as_deref(), Some("Bearer a"));
        for malformed in ["Basic ???", "Basic", &basic("anna"), &basic("anna:a\nb")] {
            assert_eq!(convert(malformed, None), None, "{malformed}");
        }
    }

    #[test]
    fn basic_credentials_from_a_browser_are_ignored() {
        for name in ["origin", "sec-fetch-site"] {
            assert_eq!(convert(&basic("anna:a"), Some(name)), None);
            assert!(convert("Bearer a", Some(name)).is_some());
        }
    }
}
