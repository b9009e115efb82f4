//! Parsing of `WWW-Authenticate` challenges (RFC 9110, section 11.6.1; distribution, "Token Authentication
//! Specification").

use http::HeaderMap;
use http::header::WWW_AUTHENTICATE;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Challenge {
    /// User and password with each request.
    Basic,
    /// A token from the token server at `realm`.
    Bearer {
        realm: String,
        service: Option<String>,
        scope: Option<String>,
    },
}

/// Returns the challenge of a response, preferring `Bearer` to `Basic`.
pub(super) fn parse(headers: &HeaderMap) -> Option<Challenge> {
    let mut has_basic = false;
    for value in headers.get_all(WWW_AUTHENTICATE) {
        let Ok(text) = value.to_str() else { continue };
        let lower = text.to_ascii_lowercase();
        has_basic |= lower.starts_with("basic") || lower.contains(", basic ");
        let Some(start) = lower.find("bearer ") else { continue };
        let parameters = parameters(&text[start + "bearer ".len()..]);
        let get = |name: &str| {
            let found = parameters.iter().find(|(key, _)| key.eq_ignore_ascii_case(name));
            found.map(|(_, value)| value.clone()).filter(|value| !value.is_empty())
        };
        if let Some(realm) = get("realm") {
            return Some(Challenge::Bearer {
                realm,
                service: get("service"),
                scope: get("scope"),
            });
        }
    }
    has_basic.then_some(Challenge::Basic)
}

/// Parses comma-separated `name="value"` or `name=value` pairs.
fn parameters(mut text: &str) -> Vec<(String, String)> {
    let mut found = Vec::new();
    while let Some((name, rest)) = text.split_once('=') {
        let name = name.trim_matches([' ', ',', '\t']).to_owned();
        let (value, rest) = match rest.strip_prefix('"') {
            Some(quoted) => quoted.split_once('"').unwrap_or((quoted, "")),
            None => rest.split_once(',').unwrap_or((rest, "")),
        };
        found.push((name, value.trim().to_owned()));
        text = rest;
    }
    found
}

#[cfg(test)]
mod tests {
    use http::HeaderValue;

    use super::*;

    #[test]
    fn syntax_variants_of_challenges_are_parsed() {
        let bearer = |realm: &str, service: Option<&str>, scope: Option<&str>| {
            Some(Challenge::Bearer {
                realm: realm.into(),
                service: service.map(str::to_owned),
                scope: scope.map(str::to_owned),
            })
        };
        let whole = r#"Bearer realm="https://a/t",service="r",scope="repository:x:pull,push""#;
        for (values, expected) in [
            (
                vec![whole],
                bearer("https://a/t", Some("r"), Some("repository:x:pull,push")),
            ),
            (
                vec!["bearer Realm=https://a/t, service=\"\""],
                bearer("https://a/t", None, None),
            ),
            (
                vec!["Basic realm=\"r\"", whole],
                bearer("https://a/t", Some("r"), Some("repository:x:pull,push")),
            ),
            (vec!["Basic realm=\"r\""], Some(Challenge::Basic)),
            (vec!["Negotiate"], None),
            (vec!["Bearer error=\"x\""], None),
        ] {
            let mut headers = HeaderMap::new();
            for value in &values {
                headers.append(WWW_AUTHENTICATE, HeaderValue::from_str(value).unwrap());
            }
            assert_eq!(parse(&headers), expected, "{values:?}");
        }
    }
}
