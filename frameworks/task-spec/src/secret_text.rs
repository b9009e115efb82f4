//! The placeholders of secrets in variables and files: `{{secret.ROLE/NAME}}`, optionally with `| url` or `| json`.

use std::collections::BTreeMap;

use proffer_proto::internal::secret_template::{self, Encoding, Piece};
use proffer_proto::v1::Secret;
use proffer_proto::{Rejection, secrets};

const PREFIX: &str = "secret.";

const ACCEPTED: &str = "{{secret.ROLE/NAME}}, as `proffer secret ls` lists them, {{secret.ROLE/NAME | url}} or \
                            {{secret.ROLE/NAME | json}}";

/// Parses the text between `{{secret.` and the closing braces.
pub fn parse(text: &str) -> Option<(&str, Encoding)> {
    let (name, filter) = text.split_once('|').unwrap_or((text, ""));
    let encoding = parse_filter(filter)?;
    secrets::role_of(name.trim()).map(|_| (name.trim(), encoding))
}

fn parse_filter(filter: &str) -> Option<Encoding> {
    match filter.trim() {
        "" => Some(Encoding::Raw),
        "url" => Some(Encoding::Url),
        "json" => Some(Encoding::Json),
        _ => None,
    }
}

fn check_filter(field: &str, text: &str) -> Result<(), Rejection> {
    let filter = text.split_once('|').map_or("", |(_, filter)| filter.trim());
    let unknown = || Rejection::new(field, format!("has the unknown filter `{filter}`"), ACCEPTED);
    parse_filter(filter).map(drop).ok_or_else(unknown)
}

/// Returns the reasons why secrets are unusable. A name may contain `|`, so in a [`whole`] value an unknown filter
/// appears as a missing secret.
pub fn explain_unusable(unusable: BTreeMap<String, Rejection>) -> Vec<Rejection> {
    unusable
        .into_iter()
        .map(|(name, reason)| check_filter("secret", &name).err().unwrap_or(reason))
        .collect()
}

/// Returns the text between `{{secret.` at the start of a value and `}}` at its end.
pub fn enclosed(value: &str) -> Option<&str> {
    let inside = value.trim().strip_prefix("{{")?.strip_suffix("}}")?;
    inside.trim().strip_prefix(PREFIX)
}

/// Returns the name of the secret that is the whole value of a variable, without a filter.
pub fn whole(value: &str) -> Option<&str> {
    let has_filter = |name: &str| parse(name).is_some_and(|(_, encoding)| encoding != Encoding::Raw);
    enclosed(value).filter(|name| !name.contains("}}") && !name.ends_with('}') && !has_filter(name))
}

/// A text in which other braces have no meaning, as in a batch job. `{{{{secret.` stands for `{{secret.`.
#[derive(Debug)]
pub struct SecretText<'a>(Vec<Part<'a>>);

#[derive(Debug)]
enum Part<'a> {
    Text(&'a str),
    Secret(&'a str, Encoding),
}

impl<'a> SecretText<'a> {
    /// Returns `None` for a text without a placeholder or an escape.
    pub fn parse(field: &str, text: &'a str) -> Result<Option<Self>, Rejection> {
        let mut parts = Vec::new();
        let mut start = 0;
        for (at, _) in text.match_indices(PREFIX) {
            let before = text.get(start..at).unwrap_or_default();
            let Some(before) = before.trim_end_matches(' ').strip_suffix("{{") else {
                continue;
            };
            parts.push(Part::Text(before));
            if before.ends_with("{{") {
                start += before.len() + "{{".len();
                continue;
            }

            let malformed = || {
                let accepted = format!("{ACCEPTED}; {{{{{{{{secret. for the text {{{{secret.");
                Rejection::new(field, "has a malformed placeholder of a secret", accepted)
            };
            let (inside, after) = text[at + PREFIX.len()..].split_once("}}").ok_or_else(malformed)?;
            check_filter(field, inside)?;
            let (name, encoding) = parse(inside).ok_or_else(malformed)?;
            parts.push(Part::Secret(name, encoding));
            start = text.len() - after.len();
        }
        if parts.is_empty() {
            return Ok(None);
        }
        parts.push(Part::Text(&text[start..]));
        Ok(Some(Self(parts)))
    }

    pub fn into_names(self) -> impl Iterator<Item = &'a str> {
        self.0.into_iter().filter_map(|part| match part {
            Part::Secret(name, _) => Some(name),
            Part::Text(_) => None,
        })
    }

    /// `fill` expands other placeholders. Their values are not searched for secrets.
    pub fn to_secret(&self, fill: impl Fn(&str) -> String) -> Secret {
        let pieces = self.0.iter().filter_map(|part| match *part {
            Part::Text("") => None,
            Part::Text(text) => Some(Piece::Text(fill(text))),
            Part::Secret(name, encoding) => Some(Piece::Secret(name.to_owned(), encoding)),
        });
        secret_template::to_secret(&Vec::from_iter(pieces))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unknown_filter_explains_a_missing_secret() {
        let missing = |name: &str| (name.to_owned(), Rejection::new("secret", "is missing", "another"));
        let reasons = explain_unusable(["a/k", "a/k|urlencode"].map(missing).into());
        assert_eq!(reasons[0].problem, "is missing");
        assert_eq!(reasons[1].problem, "has the unknown filter `urlencode`");
    }

    #[test]
    fn only_the_placeholders_of_secrets_are_replaced() {
        for (text, expected) in [
            ("{{secret.a/u}}:{{ secret.a/secret.p | url }}", "a/u:a%2Fsecret.p"),
            (r#"{"k":{{secret.a/k|json}}}"#, r#"{"k":"a/k"}"#),
            ("{{.Name}} ü {{{secret.a/k}}}", "{{.Name}} ü {a/k}"),
            ("{{{{ secret.a/k}} {{secret.a/k}}", "{{ secret.a/k}} a/k"),
            ("{{secret.a/k | url}}", "a%2Fk"),
        ] {
            assert_eq!(whole(text), None, "{text}");
            let mut secret = SecretText::parse("", text).unwrap().unwrap().to_secret(str::to_owned);
            secret_template::resolve(&mut secret, |name| Some(name.into()));
            assert_eq!(secrets::value(&secret), Ok(expected.as_bytes()), "{text}");
        }
        assert_eq!(whole("{{ secret.a/k }}\n"), Some("a/k"));
        assert!(SecretText::parse("", "a secret. {{x}}").unwrap().is_none());
        let rejection = SecretText::parse("", "{{secret.a/k | uri}}").unwrap_err();
        assert!(rejection.to_string().contains("unknown filter `uri`"));
        for malformed in ["{{secret.k}}", "{{secret.a/k"] {
            assert!(SecretText::parse("", malformed).is_err(), "{malformed}");
        }
    }
}
