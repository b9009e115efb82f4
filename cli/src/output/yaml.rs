//! A YAML emitter whose output means the same in YAML 1.1 and 1.2.
//!
//! `serde_yaml_ng` quotes strings by the rules of YAML 1.2. A YAML 1.1 parser such as PyYAML would then read the
//! unquoted string `no` as false, and `12:30` as 750.

use serde_yaml_ng::Value;

/// Words that some version of YAML reads as a boolean, null or number.
const RESERVED: [&str; 11] = [
    "y", "n", "yes", "no", "on", "off", "true", "false", "null", "nan", "inf",
];
/// A longer key needs the explicit form, `? key`: YAML allows 1024 characters without it.
const IMPLICIT_KEY_BYTES_MAX: usize = 1000;

/// One document in block style.
pub(super) fn document(value: &Value) -> String {
    lines(value).into_iter().map(|line| line + "\n").collect()
}

fn lines(value: &Value) -> Vec<String> {
    match value {
        Value::Sequence(items) if !items.is_empty() => items.iter().flat_map(|item| indented("- ", item)).collect(),
        Value::Mapping(entries) if !entries.is_empty() => {
            entries.iter().flat_map(|(key, value)| entry(key, value)).collect()
        }
        other => vec![scalar(other)],
    }
}

fn entry(key: &Value, value: &Value) -> Vec<String> {
    let key = scalar(key);
    let (head, body) = match value {
        _ if key.len() > IMPLICIT_KEY_BYTES_MAX => (format!("? {key}"), indented(": ", value)),
        Value::Sequence(items) if !items.is_empty() => (format!("{key}:"), lines(value)),
        Value::Mapping(entries) if !entries.is_empty() => (format!("{key}:"), indented("  ", value)),
        Value::String(text) if is_literal(text) => {
            let chomping = if text.ends_with('\n') { "" } else { "-" };
            (
                format!("{key}: |{chomping}"),
                text.lines().map(|line| prefixed("  ", line)).collect(),
            )
        }
        other => (format!("{key}: {}", scalar(other)), Vec::new()),
    };
    std::iter::once(head).chain(body).collect()
}

/// Returns the lines of a value. The first is prefixed with `marker`, which is two columns wide, and the others with
/// spaces.
fn indented(marker: &str, value: &Value) -> Vec<String> {
    let prefixes = std::iter::once(marker).chain(std::iter::repeat("  "));
    let lines = prefixes.zip(lines(value));
    lines.map(|(prefix, line)| prefixed(prefix, &line)).collect()
}

/// Prefixes a line, unless it is empty.
fn prefixed(prefix: &str, line: &str) -> String {
    match line {
        "" => String::new(),
        line => format!("{prefix}{line}"),
    }
}

/// A scalar or an empty collection.
fn scalar(value: &Value) -> String {
    match value {
        Value::Bool(value) => value.to_string(),
        Value::Number(number) => match number.as_f64().filter(|_| number.is_f64()) {
            None => number.to_string(),
            Some(float) if !float.is_finite() => "null".to_owned(),
            // YAML 1.1 reads a number as a float only if it has a dot. Rust never prints an exponent, so appending `.0`
            // is safe.
            Some(float) if float.fract() == 0.0 => format!("{float}.0"),
            Some(float) => float.to_string(),
        },
        Value::String(text) if is_plain(text) => text.clone(),
        // A JSON string is a double-quoted scalar.
        Value::String(text) => serde_json::Value::from(text.as_str()).to_string(),
        Value::Sequence(_) => "[]".to_owned(),
        Value::Mapping(_) => "{}".to_owned(),
        Value::Null | Value::Tagged(_) => "null".to_owned(),
    }
}

/// Returns true if every YAML parser reads the unquoted text as that string.
fn is_plain(text: &str) -> bool {
    text.starts_with(|first: char| first.is_ascii_alphabetic() || first == '/')
        && text.chars().all(|c| c.is_ascii_alphanumeric() || " _-./".contains(c))
        && !text.ends_with(' ')
        && !RESERVED.iter().any(|word| word.eq_ignore_ascii_case(text))
}

/// Returns true if the text has several lines, and a literal block without further indicators preserves it.
fn is_literal(text: &str) -> bool {
    let needs_escape = |c: char| matches!(c, '\u{fffe}' | '\u{ffff}');
    text.contains('\n')
        && !text.starts_with(char::is_whitespace)
        && !text.ends_with("\n\n")
        && !text.contains(needs_escape)
        && super::printable(text) == text
}
