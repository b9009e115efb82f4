//! Texts with secrets inside, such as a URL with a password. A master fills them in when it sends a task to its agent.
//!
//! A template travels as a reference whose `value` has the pieces as JSON. Older masters reject the reference's name.

use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};
use serde::{Deserialize, Serialize};

use crate::{secrets, v1};

/// The name of the reference. It has no role, so no secret has it. An older master quotes it in its rejection.
const NAME: &str = "a secret inside a text, which needs masters of version 0.1.4 or later";

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Piece {
    Text(String),
    Secret(String, Encoding),
}

/// The escaping of a secret's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Encoding {
    Raw,
    /// Percent-encoding of all but the unreserved characters (RFC 3986, section 2.3).
    Url,
    /// A JSON string, with its quotes.
    Json,
}

impl Encoding {
    /// The most bytes that one byte of a value can become.
    pub fn growth_max(self) -> usize {
        match self {
            Self::Raw => 1,
            Self::Url => "%00".len(),
            Self::Json => r"\u0000".len(),
        }
    }

    /// Returns `None` for a JSON string whose value is not UTF-8.
    fn append(self, value: &[u8], text: &mut Vec<u8>) -> Option<()> {
        const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');
        match self {
            Self::Raw => text.extend(value),
            Self::Json => serde_json::to_writer(text, std::str::from_utf8(value).ok()?).ok()?,
            Self::Url => text.extend(percent_encode(value, ESCAPED).flat_map(str::bytes)),
        }
        Some(())
    }
}

/// Returns the secret for some pieces. It is a plain value or reference if possible, which all masters accept.
pub fn to_secret(pieces: &[Piece]) -> v1::Secret {
    if let [Piece::Secret(name, Encoding::Raw)] = pieces {
        return secrets::reference(name);
    }
    fill(pieces, |_| None).unwrap_or_else(|_| {
        let data = serde_json::to_vec(pieces).expect("pieces are serializable");
        v1::Secret {
            value: Some(v1::secret::Value { data }),
            ..secrets::reference(NAME)
        }
    })
}

/// Returns the stored secrets that a reference or a template uses.
pub fn references(secret: &v1::Secret) -> impl Iterator<Item = (String, Encoding)> + use<> {
    pieces(secret).into_iter().flatten().filter_map(|piece| match piece {
        Piece::Secret(name, encoding) => Some((name, encoding)),
        Piece::Text(_) => None,
    })
}

/// Replaces a reference or a template by its value. If a secret is unusable, a reference to it remains, which the agent
/// rejects.
pub fn resolve(secret: &mut v1::Secret, read: impl FnMut(&str) -> Option<Vec<u8>>) {
    if let Some(pieces) = pieces(secret) {
        *secret = fill(&pieces, read).unwrap_or_else(|name| secrets::reference(&name));
    }
}

/// Returns `None` for an inline value. A malformed template counts as a reference to a secret that does not exist.
fn pieces(secret: &v1::Secret) -> Option<Vec<Piece>> {
    let name = secrets::name_of(secret)?;
    let template = secret.value.as_ref().filter(|_| name == NAME);
    let pieces = template.and_then(|value| serde_json::from_slice(&value.data).ok());
    pieces.or_else(|| Some(vec![Piece::Secret(name.to_owned(), Encoding::Raw)]))
}

/// The error names the first unusable secret.
fn fill(pieces: &[Piece], mut read: impl FnMut(&str) -> Option<Vec<u8>>) -> Result<v1::Secret, String> {
    let mut filled = Vec::new();
    for piece in pieces {
        match piece {
            Piece::Text(text) => filled.extend(text.as_bytes()),
            Piece::Secret(name, encoding) => {
                let value = read(name).ok_or(name)?;
                let appended = encoding.append(&value, &mut filled);
                appended.ok_or_else(|| format!("{name} as UTF-8 text"))?;
            }
        }
    }
    Ok(secrets::of(&filled))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn template(encoding: Encoding) -> v1::Secret {
        to_secret(&[Piece::Text("x=".into()), Piece::Secret("a/key".into(), encoding)])
    }

    #[test]
    fn a_value_is_escaped_as_requested() {
        for (encoding, expected) in [
            (Encoding::Raw, "x=a@/ %\"\\ü~\n"),
            (Encoding::Url, "x=a%40%2F%20%25%22%5C%C3%BC~%0A"),
            (Encoding::Json, r#"x="a@/ %\"\\ü~\n""#),
        ] {
            let mut secret = template(encoding);
            assert_eq!(Vec::from_iter(references(&secret)), [("a/key".to_owned(), encoding)]);
            resolve(&mut secret, |_| Some("a@/ %\"\\ü~\n".into()));
            assert_eq!(secrets::value(&secret), Ok(expected.as_bytes()));
        }
    }

    #[test]
    fn a_url_keeps_unreserved_characters_and_takes_any_bytes() {
        let mut secret = template(Encoding::Url);
        resolve(&mut secret, |_| Some(b"aZ9-._~+\x00\xff".to_vec()));
        assert_eq!(secrets::value(&secret), Ok("x=aZ9-._~%2B%00%FF".as_bytes()));
    }

    #[test]
    fn a_template_that_is_not_filled_in_has_no_value() {
        let unresolved = template(Encoding::Json);
        assert!(secrets::value(&unresolved).is_err());
        assert_eq!(secrets::name_of(&unresolved).map(secrets::role_of), Some(None));
        for stored in [None, Some(vec![0xff])] {
            let mut secret = unresolved.clone();
            resolve(&mut secret, |_| stored.clone());
            assert!(secrets::value(&secret).unwrap_err().contains("a/key"));
        }
    }
}
