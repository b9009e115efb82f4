//! A JSON formatter with pure ASCII output, which clients can read under any encoding.

use std::io::{self, Write};

use serde_json::ser::Formatter;

/// Writes compact JSON and escapes all non-ASCII characters.
pub(super) struct Ascii;

impl Formatter for Ascii {
    fn write_string_fragment<W: Write + ?Sized>(&mut self, writer: &mut W, fragment: &str) -> io::Result<()> {
        let mut rest = fragment;
        while let Some(length) = rest.bytes().position(|byte| !byte.is_ascii()) {
            let (ascii, non_ascii) = rest.split_at(length);
            writer.write_all(ascii.as_bytes())?;
            let mut characters = non_ascii.chars();
            if let Some(character) = characters.next() {
                for unit in character.encode_utf16(&mut [0; 2]) {
                    write!(writer, "\\u{unit:04x}")?;
                }
            }
            rest = characters.as_str();
        }
        writer.write_all(rest.as_bytes())
    }
}

#[cfg(test)]
mod tests {
    use prost::Message as _;

    use crate::v1::scheduler::{Event, event};

    #[test]
    fn output_is_ascii_and_decodes_to_the_same_message() {
        let message = "a \"b\"\n ü € \u{1f600} \u{7f}";
        let event = Event {
            error: Some(event::Error {
                message: message.to_owned(),
            }),
            ..Event::default()
        };
        let mut out = Vec::new();
        crate::json::write_ascii::<Event>(&event.encode_to_vec(), &mut out);
        assert!(out.is_ascii());
        let text = String::from_utf8(out).unwrap();
        assert!(text.contains(r"\u00fc \u20ac \ud83d\ude00"), "{text}");
        assert_eq!(crate::json::decode::<Event>(text.as_bytes()), Ok(event));
    }
}
