//! Substitution of script parameters such as `${path}`.

use std::collections::{BTreeMap, BTreeSet};

use sqlparser::tokenizer::Location;

use super::SqlError;
use super::error::{PlanError, listed};
use super::parse::BYTES_MAX;

/// The lexical context of a character.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum LexicalContext {
    Statement,
    /// A string or identifier in these quotes.
    Quotes(char),
    LineComment,
    BlockComment,
}

/// Replaces the `${name}` parameters of a script by their values. Inside quotes a value is escaped; elsewhere it is
/// inserted as SQL. Comments are left unchanged.
///
/// ```
/// use proffer_stream_engine::sql;
///
/// let script = "CREATE SINK counts WITH (connector = 'files', path = '${out}')";
/// let values = [("out".to_owned(), "/data/ada's".to_owned())].into();
/// let script = sql::substitute(script, &values).unwrap();
/// assert_eq!(script, "CREATE SINK counts WITH (connector = 'files', path = '/data/ada''s')");
/// ```
///
/// # Errors
/// A parameter has no value, or the script has no parameter for one of the values.
pub fn substitute(script: &str, values: &BTreeMap<String, String>) -> Result<String, SqlError> {
    let (mut text, mut used) = (String::with_capacity(script.len()), BTreeSet::new());
    let (mut context, mut at, mut rest) = (LexicalContext::Statement, Location::new(1, 1), script);
    while let Some(character) = rest.chars().next() {
        let fail = |message: String| Err(PlanError::new(at, message).with_script(script));
        let mut consumed = character.len_utf8();
        match parameter(rest).filter(|_| matches!(context, LexicalContext::Statement | LexicalContext::Quotes(_))) {
            Some(name) => {
                let Some(value) = values.get(name) else {
                    let hint = match values.is_empty() {
                        true => "no values were given".to_owned(),
                        false => format!("values were given for: {}", listed(values.keys())),
                    };
                    return fail(format!("parameter `{name}` has no value; {hint}"));
                };
                match context {
                    LexicalContext::Quotes(quote) => text.push_str(&value.replace(quote, &format!("{quote}{quote}"))),
                    _ => text.push_str(value),
                }
                if text.len() > BYTES_MAX {
                    return fail(format!(
                        "script has more than {BYTES_MAX} bytes after substituting its parameters"
                    ));
                }
                used.insert(name);
                consumed = name.len() + "${}".len();
            }
            None => {
                let next = next_context(context, rest);
                (context, consumed) = (next.0, consumed.max(next.1));
                text.push_str(&rest[..consumed]);
            }
        }
        at = match character {
            '\n' => Location::new(at.line + 1, 1),
            _ => Location::new(at.line, at.column + rest[..consumed].chars().count() as u64),
        };
        rest = &rest[consumed..];
    }
    match values.keys().find(|name| !used.contains(name.as_str())) {
        Some(name) => {
            let message = format!("a value is given for `{name}`, but the script has no parameter ${{{name}}}");
            Err(PlanError::new(Location::new(1, 1), message).with_script(script))
        }
        None => Ok(text),
    }
}

fn parameter(text: &str) -> Option<&str> {
    let text = text.strip_prefix("${")?;
    let end = text.find(|character: char| !character.is_ascii_alphanumeric() && character != '_')?;
    let name = text[end..].starts_with('}').then_some(&text[..end])?;
    let starts_with_digit = name.starts_with(|first: char| first.is_ascii_digit());
    (!starts_with_digit && !name.is_empty()).then_some(name)
}

/// Returns the next context, and the length in bytes of the delimiter that switches to it.
fn next_context(context: LexicalContext, rest: &str) -> (LexicalContext, usize) {
    match context {
        LexicalContext::Statement if rest.starts_with("--") => (LexicalContext::LineComment, 2),
        LexicalContext::Statement if rest.starts_with("/*") => (LexicalContext::BlockComment, 2),
        LexicalContext::Statement => match rest.chars().next() {
            Some(quote @ ('\'' | '"')) => (LexicalContext::Quotes(quote), 1),
            _ => (context, 0),
        },
        // A doubled quote ends the string and starts it again.
        LexicalContext::Quotes(quote) if rest.starts_with(quote) => (LexicalContext::Statement, 1),
        LexicalContext::LineComment if rest.starts_with('\n') => (LexicalContext::Statement, 1),
        LexicalContext::BlockComment if rest.starts_with("*/") => (LexicalContext::Statement, 2),
        _ => (context, 0),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn with(script: &str, values: &[(&str, &str)]) -> Result<String, String> {
        let values = values.iter().map(|(name, value)| ((*name).into(), (*value).into()));
        substitute(script, &values.collect()).map_err(|error| error.to_string())
    }

    #[test]
    fn values_are_substituted_and_escaped() {
        let script = "-- ${a}, it's\n/* '${a} /* */ SELECT ${a}, 'x''${b}', \"${b}\", '^x${2}$' FROM ${a}";
        let found = with(script, &[("a", "n"), ("b", "'; \"")]).unwrap();
        let expected = "-- ${a}, it's\n/* '${a} /* */ SELECT n, 'x''''; \"', \"'; \"\"\", '^x${2}$' FROM n";
        assert_eq!(found, expected);
    }

    #[test]
    fn missing_value_is_reported_at_its_position() {
        assert_eq!(
            with("SELECT n\nFROM ü${a}${in}", &[("a", "x"), ("out", "/x")]).unwrap_err(),
            "line 2, column 11: parameter `in` has no value; values were given for: a, out\n  FROM ü${a}${in}\n            ^"
        );
        let unused = with("SELECT ${a}", &[("a", "1"), ("b", "2")]).unwrap_err();
        assert!(
            unused.starts_with("line 1, column 1: a value is given for `b`, but the script has no parameter ${b}"),
            "{unused}"
        );
        let long = "x".repeat(BYTES_MAX / 2);
        assert!(with("${a}${a}${a}", &[("a", &long)]).unwrap_err().contains("more than"));
    }
}
