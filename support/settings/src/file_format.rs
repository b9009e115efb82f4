//! Parser for settings files.
//!
//! Files are TOML. Unquoted `name = value` lines are also accepted, for compatibility with older master files.

use std::ops::Range;

use toml::Spanned;
use toml::de::{DeTable, DeValue};

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct Entry {
    /// The name as written.
    pub name: String,
    /// The line number of the name, from 1.
    pub line: usize,
    pub value: Value,
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) enum Value {
    /// A string, number, date or boolean, as text.
    One(String),
    List(Vec<Value>),
    /// A table, either inline or a section such as `[resources]`.
    Table {
        /// True if it has a section header.
        is_section: bool,
        /// The entries, sorted by name.
        entries: Vec<(String, Value)>,
    },
}

/// A parse error: the line number, if known, and the message.
pub(crate) type ParseError = (Option<usize>, String);

/// Parses the content of a file.
pub(crate) fn read(bytes: &[u8]) -> Result<Vec<Entry>, ParseError> {
    // Some editors end lines with a bare carriage return.
    let text = decode(bytes)?.replace("\r\n", "\n").replace('\r', "\n");
    match parse(&text) {
        Ok(entries) => Ok(entries),
        Err(problem) => match quote_unquoted_lines(&text) {
            Some(quoted) => parse(&quoted),
            None => Err(problem),
        },
    }
}

/// Decodes UTF-8, or UTF-16 with a byte order mark, and strips the mark.
fn decode(bytes: &[u8]) -> Result<String, ParseError> {
    let decode_utf16_with = |unit: fn([u8; 2]) -> u16| {
        let units = bytes[2..].chunks_exact(2).map(|pair| unit([pair[0], pair[1]]));
        let text: Result<String, _> = char::decode_utf16(units).collect();
        text.map_err(|_| (None, "the file is not valid UTF-16: save it as UTF-8".to_owned()))
    };
    match bytes {
        [0xFF, 0xFE, ..] => decode_utf16_with(u16::from_le_bytes),
        [0xFE, 0xFF, ..] => decode_utf16_with(u16::from_be_bytes),
        _ => match std::str::from_utf8(bytes) {
            Ok(text) => Ok(text.strip_prefix('\u{FEFF}').unwrap_or(text).to_owned()),
            Err(error) => {
                let line = 1 + count_lines(&bytes[..error.valid_up_to()]);
                Err((Some(line), "the file is not valid UTF-8: save it as UTF-8".to_owned()))
            }
        },
    }
}

fn count_lines(bytes: &[u8]) -> usize {
    bytes.iter().filter(|byte| **byte == b'\n').count()
}

fn parse(text: &str) -> Result<Vec<Entry>, ParseError> {
    let line = |span: Range<usize>| 1 + count_lines(&text.as_bytes()[..span.start.min(text.len())]);
    let table = DeTable::parse(text).map_err(|error| {
        let problem = format!("`name = value` is expected: {}", error.message());
        (error.span().map(line), problem)
    })?;
    let entries = table.into_inner().into_iter();
    let mut entries: Vec<Entry> = entries
        .map(|(name, value)| Entry {
            line: line(name.span()),
            name: name.into_inner().into_owned(),
            value: read_value(text, value),
        })
        .collect();
    entries.sort_by_key(|entry| entry.line);
    Ok(entries)
}

fn read_value(text: &str, value: Spanned<DeValue<'_>>) -> Value {
    let span = value.span();
    let source = text.get(span).unwrap_or_default();
    match value.into_inner() {
        DeValue::String(text) => Value::One(text.into_owned()),
        DeValue::Integer(number) => {
            let decimal = i128::from_str_radix(number.as_str(), number.radix());
            Value::One(decimal.map_or_else(|_| source.to_owned(), |number| number.to_string()))
        }
        DeValue::Float(number) => Value::One(number.as_str().to_owned()),
        DeValue::Boolean(boolean) => Value::One(boolean.to_string()),
        DeValue::Datetime(_) => Value::One(source.to_owned()),
        DeValue::Array(array) => Value::List(array.into_iter().map(|value| read_value(text, value)).collect()),
        DeValue::Table(table) => Value::Table {
            is_section: !source.starts_with('{'),
            entries: table
                .into_iter()
                .map(|(name, value)| (name.into_inner().into_owned(), read_value(text, value)))
                .collect(),
        },
    }
}

/// Converts unquoted lines to TOML, or returns `None` if there are none. If a name is repeated, the last line wins.
fn quote_unquoted_lines(text: &str) -> Option<String> {
    let mut lines: Vec<String> = Vec::new();
    let mut names: Vec<(String, usize)> = Vec::new();
    let (mut has_unquoted, mut section) = (false, "");
    for line in text.lines() {
        if line.trim_start().starts_with('[') {
            section = line;
        }
        let setting = split_unquoted(line);
        if let Some((name, value)) = setting.filter(|_| DeTable::parse(line).is_err()) {
            has_unquoted = true;
            lines.push(format!("{} = {}", quoted(name), quoted(value)));
        } else {
            lines.push(line.to_owned());
        }
        if let Some((name, _)) = setting {
            names.push((format!("{section} {name}"), lines.len() - 1));
        }
    }
    for (index, (name, line)) in names.iter().enumerate() {
        if names[index + 1..].iter().any(|(later, _)| later == name) {
            lines[*line].clear();
        }
    }
    has_unquoted.then(|| lines.join("\n"))
}

/// Splits an unquoted line such as `listen = 0.0.0.0:5050 # comment` into name and value.
fn split_unquoted(line: &str) -> Option<(&str, &str)> {
    let (name, value) = line.split('#').next()?.split_once('=')?;
    let (name, value) = (name.trim(), value.trim());
    let is_name = !name.is_empty() && name.chars().all(|c| c.is_alphanumeric() || "-_ ".contains(c));
    let is_compound = value.starts_with(['[', '{']) || value.starts_with("\"\"\"") || value.starts_with("'''");
    let value = value.trim_matches(['"', '\u{201C}', '\u{201D}', '\u{201E}']);
    (is_name && !is_compound).then_some((name, value))
}

fn quoted(text: &str) -> String {
    format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""))
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn shown(text: &str) -> String {
        match read(text.as_bytes()) {
            Ok(entries) => {
                let one = |entry: &Entry| match &entry.value {
                    Value::One(value) => format!("{} {}={value}", entry.line, entry.name),
                    other => format!("{} {}={other:?}", entry.line, entry.name),
                };
                entries.iter().map(one).collect::<Vec<_>>().join("|")
            }
            Err((line, problem)) => format!("{line:?} {problem}"),
        }
    }

    #[test]
    fn scalars_are_texts() {
        let text = "a = \"x # y\"\nb = 604_800\nc = 0x10\nd = 0.10\ne = true\nf = 2026-01-02\ng = '''\nh'''\ni = -5";
        assert_eq!(
            shown(text),
            "1 a=x # y|2 b=604800|3 c=16|4 d=0.10|5 e=true|6 f=2026-01-02|7 g=h|9 i=-5"
        );
    }

    #[test]
    fn lines_without_quotes_are_read() {
        let text = "# mine\nlisten = 0.0.0.0:6000\ncluster = \"blue\" # name\noffer-timeout=30secs\n\nOffer Patience=none#\ncluster=red\n";
        assert_eq!(
            shown(text),
            "2 listen=0.0.0.0:6000|4 offer-timeout=30secs|6 Offer Patience=none|7 cluster=red"
        );
        let mixed = "peers = [\n  \"a:1\",\n]\nlisten = 0.0.0.0:1\nwork-dir = \u{201C}/a b\u{201D}\nx =\n";
        assert_eq!(
            shown(mixed),
            "1 peers=List([One(\"a:1\")])|4 listen=0.0.0.0:1|5 work-dir=/a b|6 x="
        );
    }

    #[test]
    fn files_are_read_as_people_save_them() {
        let expected = "1 a=1|2 b=\u{fc}";
        assert_eq!(shown("\u{FEFF}a = 1\r\nb = \"\u{fc}\"\r\n"), expected);
        assert_eq!(shown("a = 1\rb = \"\u{fc}\"\r"), expected);
        let utf16: Vec<u8> = "\u{FEFF}a = 1".encode_utf16().flat_map(u16::to_le_bytes).collect();
        assert_eq!(read(&utf16).unwrap().len(), 1);
        let latin = read(b"a = 1\nb = \"\xFC\"\n").unwrap_err();
        assert_eq!(
            latin,
            (Some(2), "the file is not valid UTF-8: save it as UTF-8".to_owned())
        );
    }

    #[test]
    fn what_is_no_setting_is_refused_with_its_line() {
        assert!(shown("a = 1\nlisten: 5").starts_with("Some(2) `name = value` is expected"));
        assert!(
            shown("a = 1\na = 2").starts_with("Some(2)"),
            "{}",
            shown("a = 1\na = 2")
        );
        assert!(shown("a = [1,\n").starts_with("Some("));
    }

    proptest! {
        #![proptest_config(ProptestConfig { failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn any_bytes_are_read_or_refused(bytes: Vec<u8>) {
            let _ = read(&bytes);
        }

        #[test]
        fn any_lines_are_read_or_refused(text in "([a-z-]{1,3} ?= ?[\\[\\]{}\"'#a-z0-9:, ]{0,8}\r?\n){0,6}") {
            let _ = read(text.as_bytes());
        }

        #[test]
        fn plain_values_arrive_as_they_are(value in "[a-z][a-z0-9:./,;()\\[\\]\\\\-]{0,20}") {
            prop_assume!(!["inf", "nan", "true", "false"].contains(&value.as_str()));
            let entries = read(format!("a = {value}").as_bytes()).unwrap();
            prop_assert_eq!(&entries[0].value, &Value::One(value));
        }
    }
}
