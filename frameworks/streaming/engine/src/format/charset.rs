//! Character encodings other than UTF-8.

use std::borrow::Cow;

use encoding_rs::Encoding;

use super::DecodeError;
use crate::options::{OptionError, Options, table};

/// An ASCII-compatible encoding, so that newlines, quotes and delimiters can be found before decoding.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Charset(&'static Encoding);

impl Charset {
    /// Parses the option `encoding`. Returns `None` for UTF-8.
    pub(super) fn parse(options: &mut Options) -> Result<Option<Charset>, OptionError> {
        let label = options.string(table::formats::ENCODING)?;
        let supported = Encoding::for_label(label.as_bytes()).filter(|encoding| encoding.is_ascii_compatible());
        let expected = "utf-8, windows-1252, or another ASCII-compatible encoding; UTF-16 is detected by its byte order mark \
         and needs no option";
        let encoding = supported.ok_or_else(|| OptionError::new("encoding", expected))?;
        Ok(Some(Charset(encoding)).filter(|_| encoding != encoding_rs::UTF_8))
    }

    pub(super) fn utf8(self, record: &[u8]) -> Result<Cow<'_, [u8]>, DecodeError> {
        match self.0.decode_without_bom_handling_and_without_replacement(record) {
            Some(Cow::Borrowed(text)) => Ok(Cow::Borrowed(text.as_bytes())),
            Some(Cow::Owned(text)) => Ok(Cow::Owned(text.into_bytes())),
            None => Err(DecodeError::new(format!("the record is not valid {}", self.0.name()))),
        }
    }
}
