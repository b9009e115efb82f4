//! A YAML reader that limits how far a document can expand. Requires the feature `yaml`.
//!
//! `serde_yaml_ng` expands aliases without limit, and takes quadratic time on nested brackets. [`check_limits`]
//! therefore scans the text first, as an event stream. Both use libyaml, so they see the same structure.

use std::collections::HashMap;

use libyaml::{Encoding, Event, ParserBuilder};
use proffer_proto::Rejection;
use serde::de::DeserializeOwned;

/// The maximum number of keys, values, lists and maps, after expanding aliases.
pub const NODES_MAX: usize = 100_000;
/// The maximum total size of keys and values, after expanding aliases.
pub const BYTES_MAX: usize = 8 << 20;
/// The maximum nesting depth.
pub const DEPTH_MAX: usize = 128;
/// The maximum number of `%TAG` directives. libyaml compares each with all earlier ones, which takes quadratic time.
const TAG_DIRECTIVES_MAX: usize = 100;

/// The escape sequences for NUL, each with a harmless replacement of the same length. The scan replaces them, because
/// the Rust binding of libyaml truncates a value at its first NUL, which would hide the value's size.
const NUL_ESCAPES: [(&str, &str); 5] = [
    (r"\0", r"\a"),
    (r"\x00", r"\x01"),
    (r"\u0000", r"\u0001"),
    (r"\U00000000", r"\U00000001"),
    ("%00", "%01"),
];

#[derive(Clone, Copy, Default)]
struct Size {
    nodes: usize,
    bytes: usize,
}

/// The failure to read a YAML document.
#[derive(Debug, thiserror::Error)]
pub enum YamlError {
    /// The document exceeds a limit.
    #[error(transparent)]
    Limit(#[from] Rejection),
    /// The text is not valid YAML or does not match the target type.
    #[error("{message}")]
    Invalid {
        /// The problem and its location.
        message: String,
        /// The 1-based line number, if known.
        line: Option<usize>,
    },
}

/// Runs [`check_limits`] and then deserializes the text.
///
/// ```
/// use proffer_sdk::yaml::{YamlError, from_str};
///
/// assert_eq!(from_str::<Vec<u8>>("[&a 1, *a]").unwrap(), [1, 1]);
/// assert!(matches!(from_str::<Vec<u8>>("- 1\n- x"), Err(YamlError::Invalid { line: Some(2), .. })));
/// ```
///
/// # Errors
/// Fails if the document exceeds a limit or is invalid.
pub fn from_str<T: DeserializeOwned>(text: &str) -> Result<T, YamlError> {
    check_limits(text)?;
    serde_yaml_ng::from_str(text).map_err(|error| YamlError::Invalid {
        message: error.to_string(),
        line: error.location().map(|location| location.line()),
    })
}

/// Checks a text before deserialization. The check stops at a syntax error, and leaves it for the deserializer to
/// report.
///
/// ```
/// use proffer_sdk::yaml::check_limits;
///
/// assert!(check_limits("base: &base {cpus: 1}\nweb: *base").is_ok());
/// assert!(check_limits(&"[".repeat(50_000)).is_err());
/// ```
///
/// # Errors
/// Fails if the text exceeds [`NODES_MAX`], [`BYTES_MAX`] or [`DEPTH_MAX`], or if its aliases would be resolved
/// incorrectly.
pub fn check_limits(text: &str) -> Result<(), Rejection> {
    let too_many =
        |items: &str, limit: usize| Rejection::new("", format!("has too many {items}"), format!("at most {limit}"));
    if text.matches("%TAG").count() > TAG_DIRECTIVES_MAX {
        return Err(too_many("%TAG directives", TAG_DIRECTIVES_MAX));
    }
    let text = NUL_ESCAPES
        .iter()
        .fold(text.to_owned(), |text, (nul, other)| text.replace(nul, other));
    let Ok(parser) = ParserBuilder::new(text.as_bytes()) else {
        return Err(Rejection::new("", "cannot be read: out of memory", "a smaller file"));
    };
    let mut total = Size::default();
    // The size of each anchored value, or `None` while it is still being parsed.
    let mut sizes: Vec<Option<Size>> = Vec::new();
    let mut anchors: HashMap<String, usize> = HashMap::new();
    // The name of an anchor that was defined twice. `serde_yaml_ng` confuses such an anchor with the next anchor that
    // is defined.
    let mut redefined: Option<String> = None;
    // For each list or map that is still being parsed: its index in `sizes`, and the value of `total` at its start.
    let mut open: Vec<(Option<usize>, Size)> = Vec::new();
    for event in parser
        .encoding(Encoding::Utf8)
        .finish()
        .into_iter()
        .map_while(Result::ok)
    {
        if let Some(anchor) = redefined.as_ref().filter(|_| has_anchor(&event)) {
            let problem = format!("defines the anchor &{anchor} twice");
            return Err(Rejection::new("", problem, "a unique name for each anchor"));
        }
        let mut define = |anchor: Option<String>, size: Option<Size>| {
            let anchor = anchor?;
            if anchors.insert(anchor.clone(), sizes.len()).is_some() {
                redefined = Some(anchor);
            }
            sizes.push(size);
            Some(sizes.len() - 1)
        };
        let node = |tag: Option<String>, value: &str| Size {
            nodes: 1,
            bytes: tag.map_or(0, |tag| tag.len()) + value.len(),
        };
        let size = match event {
            Event::Scalar { anchor, tag, value, .. } => {
                let size = node(tag, &value);
                define(anchor, Some(size));
                size
            }
            Event::SequenceStart { anchor, tag, .. } | Event::MappingStart { anchor, tag, .. } => {
                open.push((define(anchor, None), total));
                node(tag, "")
            }
            Event::SequenceEnd | Event::MappingEnd => {
                if let Some((Some(index), before)) = open.pop() {
                    sizes[index] = Some(Size {
                        nodes: total.nodes - before.nodes,
                        bytes: total.bytes - before.bytes,
                    });
                }
                continue;
            }
            Event::Alias { anchor } => match anchors.get(&anchor).map(|index| sizes[*index]) {
                Some(Some(size)) => size,
                Some(None) => {
                    let problem = format!("has the alias *{anchor} inside the value that it names");
                    return Err(Rejection::new("", problem, "an alias after that value"));
                }
                // The deserializer stops at an unknown anchor.
                None => break,
            },
            Event::DocumentStart { .. } => node(None, ""),
            Event::StreamStart { .. } | Event::StreamEnd | Event::DocumentEnd { .. } => continue,
        };
        total.nodes += size.nodes;
        total.bytes += size.bytes;
        if open.len() > DEPTH_MAX {
            return Err(too_many("levels of lists and maps", DEPTH_MAX));
        }
        if total.nodes > NODES_MAX {
            return Err(too_many("keys and values, with aliases expanded", NODES_MAX));
        }
        if total.bytes > BYTES_MAX {
            return Err(too_many("bytes, with aliases expanded", BYTES_MAX));
        }
    }
    Ok(())
}

fn has_anchor(event: &Event) -> bool {
    matches!(
        event,
        Event::Scalar { anchor: Some(_), .. }
            | Event::SequenceStart { anchor: Some(_), .. }
            | Event::MappingStart { anchor: Some(_), .. }
    )
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn input_past_a_limit_is_refused_by_name() {
        let long = "x".repeat(100_000);
        let aliases = "*a,".repeat(100);
        let doubling: String = (1..40)
            .map(|n| format!("a{n}: &a{n} [*a{0}, *a{0}]\n", n - 1))
            .collect();
        for (text, problem) in [
            (format!("a: &a {long}\nb: [{aliases}]"), "bytes"),
            (format!("a: &a [{{k: {long}}}]\nb: [{aliases}]"), "bytes"),
            (format!("a: &a \"\\0{long}\"\nb: [{aliases}]"), "bytes"),
            (format!("%TAG ! %00{long}\n---\n[{}]", "!a x,".repeat(100)), "bytes"),
            (format!("a0: &a0 x\n{doubling}"), "keys and values"),
            (format!("{{{}}}", "a,".repeat(NODES_MAX / 2)), "keys and values"),
            ("---\n".repeat(NODES_MAX), "keys and values"),
            ("[".repeat(1 << 20), "levels"),
            ("[\"]\",".repeat(1_000), "levels"),
            (format!("# comment\u{85}{}", "{a: ".repeat(1_000)), "levels"),
            ("- ".repeat(1_000), "levels"),
            ("%TAG !a! b\n".repeat(1_000), "directives"),
            ("a: &a [x, *a]".to_owned(), "inside the value"),
            ("[&a x, &a y, &b z, *a]".to_owned(), "twice"),
        ] {
            let refused = check_limits(&text).expect_err(&text[..12]);
            assert!(refused.problem.contains(problem), "{}: {refused}", &text[..12]);
        }
    }

    #[test]
    fn large_files_and_syntax_errors_pass() {
        for text in [
            "service:\n  env: {A: b}\n".repeat(15_000),
            format!("script: |\n  {}", "[{".repeat(100_000)),
            format!("a: &a {{{}}}\nb: [{}]", "k: v,".repeat(100), "*a,".repeat(400)),
            "[".repeat(DEPTH_MAX) + &"]".repeat(DEPTH_MAX),
            "[&a x, *a, &a y, *a]".to_owned(),
            "a: b: c".to_owned(),
            "a: *unknown".to_owned(),
            String::new(),
        ] {
            assert_eq!(check_limits(&text), Ok(()));
        }
    }
}
