//! The URL of an HTTP lookup table, with placeholders for key columns. A key value cannot change the host, the path
//! structure or other query parameters.

use hyper::Uri;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_encode};

use super::client::parse_url;
use crate::batch::Schema;
use crate::connect::OptionError;
use crate::read_result::DecodeError;

/// All but the unreserved characters of RFC 3986.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'.').remove(b'_').remove(b'~');

#[derive(Debug)]
pub(super) struct UrlTemplate {
    /// The URL up to its first placeholder.
    pub(super) base: Uri,
    parts: Vec<Part>,
}

#[derive(Debug, PartialEq, Eq)]
enum Part {
    Text(String),
    /// The key column with this index.
    Key(usize),
}

impl UrlTemplate {
    /// Parses a URL in which `{NAME}` stands for a column of `keys`.
    pub(super) fn parse(url: &str, keys: &Schema) -> Result<UrlTemplate, OptionError> {
        let invalid = |expected: &str| OptionError::new("url", expected);
        let mut pieces = url.split('{');
        let prefix = pieces.next().unwrap_or_default();
        let base = parse_url(prefix)?;
        let has_path = prefix
            .splitn(3, '/')
            .nth(2)
            .is_some_and(|rest| rest.contains(['/', '?']));
        if prefix.len() < url.len() && !has_path {
            return Err(invalid("placeholders only in the path and the query"));
        }
        if url.contains('#') {
            return Err(invalid("a URL without a fragment"));
        }
        let mut parts = vec![Part::Text(prefix.to_owned())];
        for piece in pieces {
            let placeholder = piece.split_once('}');
            let placeholder = placeholder.and_then(|(name, text)| Some((keys.index_of(name).ok()?, text)));
            let Some((column, text)) = placeholder else {
                let names = keys.fields().iter().map(|field| format!("{{{}}}", field.name()));
                let names = names.collect::<Vec<_>>().join(", ");
                return Err(invalid(&format!("placeholders only for primary key columns: {names}")));
            };
            parts.extend([Part::Key(column), Part::Text(text.to_owned())]);
        }
        let template = UrlTemplate { base, parts };
        let example = template.expand(&vec![b"key".to_vec(); keys.fields().len()]);
        example.map_err(|_| invalid("a valid URL"))?;
        Ok(template)
    }

    /// Appends a query parameter for each column of `keys` that has no placeholder.
    pub(super) fn append_missing(&mut self, keys: &Schema) {
        for (column, field) in keys.fields().iter().enumerate() {
            if !self.parts.contains(&Part::Key(column)) {
                let has_query = |part: &Part| matches!(part, Part::Text(text) if text.contains('?'));
                let separator = if self.parts.iter().any(has_query) { '&' } else { '?' };
                let name = percent_encode(field.name().as_bytes(), ESCAPED);
                let parameter = Part::Text(format!("{separator}{name}="));
                self.parts.extend([parameter, Part::Key(column)]);
            }
        }
    }

    /// Returns the URL for the text of each key column.
    pub(super) fn expand(&self, key: &[Vec<u8>]) -> Result<Uri, DecodeError> {
        let mut url = String::new();
        for part in &self.parts {
            match part {
                Part::Text(text) => url.push_str(text),
                Part::Key(column) if !url.contains('?') && !is_path_segment(&key[*column]) => {
                    return Err(DecodeError::new("the key is not a valid segment of a URL path"));
                }
                Part::Key(column) => url.extend(percent_encode(&key[*column], ESCAPED)),
            }
        }
        url.parse()
            .map_err(|_| DecodeError::new("the key is too long for a URL"))
    }
}

/// Escaping is not enough in a path: servers such as nginx decode `%2F` and `%2E` before they resolve `..`.
fn is_path_segment(value: &[u8]) -> bool {
    !matches!(value, b"" | b"." | b"..") && !value.iter().any(|byte| b"/\\".contains(byte))
}
