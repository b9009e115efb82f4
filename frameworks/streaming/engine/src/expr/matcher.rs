//! Patterns of LIKE and regular expressions, made ready when a job is planned.

use std::sync::Arc;

use regex::{Regex, RegexBuilder};

use super::budget::{self, Charge};

/// How much memory a pattern may take.
const PATTERN_BYTES_MAX: usize = 1 << 20;

/// A pattern that texts are compared with. Patterns are equal if they were written the same.
#[derive(Debug, Clone)]
pub struct Matcher {
    /// How it is written in SQL.
    pub(super) word: &'static str,
    /// As it was written.
    pub(super) text: String,
    way: Way,
}

impl PartialEq for Matcher {
    fn eq(&self, other: &Matcher) -> bool {
        (self.word, &self.text) == (other.word, &other.text)
    }
}

#[derive(Debug, Clone)]
enum Way {
    Equal(String),
    Starts(String),
    Ends(String),
    Contains(String),
    Regex(Arc<Regex>),
}

impl Matcher {
    /// A pattern of LIKE: `%` is any text, `_` any character, and behind the escape character they are themselves.
    pub(super) fn like(pattern: &str, escape: Option<char>, any_case: bool) -> Result<Matcher, String> {
        let mut parts: Vec<Wild> = Vec::new();
        let mut characters = pattern.chars();
        while let Some(character) = characters.next() {
            parts.push(match character {
                _ if Some(character) == escape => match characters.next() {
                    Some(next) => Wild::Character(next),
                    None => return Err("the escape character ends the pattern: something must follow it".to_owned()),
                },
                '%' => Wild::Any,
                '_' => Wild::One,
                character => Wild::Character(character),
            });
        }
        let way = match plain(&parts).filter(|_| !any_case) {
            Some(way) => way,
            None => {
                let mut regex = if any_case {
                    "(?is)^".to_owned()
                } else {
                    "(?s)^".to_owned()
                };
                for part in &parts {
                    match part {
                        Wild::Any => regex.push_str(".*"),
                        Wild::One => regex.push('.'),
                        Wild::Character(character) => regex.push_str(&regex::escape(&character.to_string())),
                    }
                }
                regex.push('$');
                Way::Regex(compile(&regex)?)
            }
        };
        Ok(Matcher {
            word: if any_case { "ILIKE" } else { "LIKE" },
            text: pattern.to_owned(),
            way,
        })
    }

    /// A regular expression, which may match anywhere.
    pub(super) fn regex(pattern: &str) -> Result<Matcher, String> {
        Ok(Matcher {
            word: "REGEXP",
            text: pattern.to_owned(),
            way: Way::Regex(compile(pattern)?),
        })
    }

    pub(super) fn matches(&self, text: &str) -> bool {
        match &self.way {
            Way::Equal(whole) => text == whole,
            Way::Starts(start) => text.starts_with(start),
            Way::Ends(end) => text.ends_with(end),
            Way::Contains(part) => text.contains(part),
            Way::Regex(regex) => regex.is_match(text),
        }
    }

    /// The regular expression, if it is one.
    pub(super) fn as_regex(&self) -> Option<&Regex> {
        match &self.way {
            Way::Regex(regex) => Some(regex),
            _ => None,
        }
    }
}

enum Wild {
    Any,
    One,
    Character(char),
}

/// A pattern with `%` at its ends only needs no regular expression.
fn plain(parts: &[Wild]) -> Option<Way> {
    let (start, rest) = match parts {
        [Wild::Any, rest @ ..] => (true, rest),
        rest => (false, rest),
    };
    let (end, rest) = match rest {
        [rest @ .., Wild::Any] => (true, rest),
        rest => (false, rest),
    };
    let text = rest.iter().map(|part| match part {
        Wild::Character(character) => Some(*character),
        _ => None,
    });
    let text = text.collect::<Option<String>>()?;
    Some(match (start, end) {
        (false, false) => Way::Equal(text),
        (false, true) => Way::Starts(text),
        (true, false) => Way::Ends(text),
        (true, true) => Way::Contains(text),
    })
}

fn compile(pattern: &str) -> Result<Arc<Regex>, String> {
    // The size limit applies only after parsing, where each Unicode class such as `\w` takes some kilobytes.
    let _parsing = Charge::new(256 * pattern.len() + (8 << 10) * pattern.matches('\\').count());
    // A `Regex` does not report its size. The smallest limit that it fits is what counts for the budget.
    let mut limit = if budget::is_active() {
        PATTERN_BYTES_MAX / 64
    } else {
        PATTERN_BYTES_MAX
    };
    let regex = loop {
        match RegexBuilder::new(pattern).size_limit(limit).build() {
            Err(regex::Error::CompiledTooBig(_)) if limit < PATTERN_BYTES_MAX => limit *= 4,
            built => break built,
        }
    };
    budget::retain(limit);
    regex.map(Arc::new).map_err(|error| match error {
        regex::Error::CompiledTooBig(_) => "this pattern is too large".to_owned(),
        // The first lines repeat the pattern, with a caret under the place.
        error => {
            let text = error.to_string();
            let reason = text.lines().last().unwrap_or_default();
            format!(
                "this is no regular expression: {}",
                reason.trim_start_matches("error: ")
            )
        }
    })
}
