//! LIKE patterns and regular expressions, compiled at planning time.

use std::sync::Arc;

use regex::{Regex, RegexBuilder};

use super::budget::{self, MemoryReservation};

/// Limit on the memory of a compiled pattern.
const PATTERN_BYTES_MAX: usize = 1 << 20;

/// A compiled pattern. Patterns are equal if their operators and source texts are.
#[derive(Debug, Clone)]
pub struct Matcher {
    pub(super) operator: &'static str,
    pub(super) text: String,
    strategy: Strategy,
}

impl PartialEq for Matcher {
    fn eq(&self, other: &Matcher) -> bool {
        (self.operator, &self.text) == (other.operator, &other.text)
    }
}

#[derive(Debug, Clone)]
enum Strategy {
    Equal(String),
    Prefix(String),
    Suffix(String),
    Contains(String),
    Regex(Arc<Regex>),
}

impl Matcher {
    /// Compiles a LIKE pattern: `%` matches any string and `_` any character, unless they follow the escape character.
    pub(super) fn like(pattern: &str, escape: Option<char>, ignore_case: bool) -> Result<Matcher, String> {
        let mut tokens: Vec<LikeToken> = Vec::new();
        let mut characters = pattern.chars();
        while let Some(character) = characters.next() {
            tokens.push(match character {
                _ if Some(character) == escape => match characters.next() {
                    Some(next) => LikeToken::Character(next),
                    None => return Err("a LIKE pattern must not end with the escape character".to_owned()),
                },
                '%' => LikeToken::Any,
                '_' => LikeToken::One,
                character => LikeToken::Character(character),
            });
        }
        let strategy = match literal_strategy(&tokens).filter(|_| !ignore_case) {
            Some(strategy) => strategy,
            None => {
                let mut regex = String::from(if ignore_case { "(?is)^" } else { "(?s)^" });
                for token in &tokens {
                    match token {
                        LikeToken::Any => regex.push_str(".*"),
                        LikeToken::One => regex.push('.'),
                        LikeToken::Character(character) => regex.push_str(&regex::escape(&character.to_string())),
                    }
                }
                regex.push('$');
                Strategy::Regex(compile(&regex)?)
            }
        };
        Ok(Matcher {
            operator: if ignore_case { "ILIKE" } else { "LIKE" },
            text: pattern.to_owned(),
            strategy,
        })
    }

    pub(super) fn regex(pattern: &str) -> Result<Matcher, String> {
        Ok(Matcher {
            operator: "REGEXP",
            text: pattern.to_owned(),
            strategy: Strategy::Regex(compile(pattern)?),
        })
    }

    pub(super) fn matches(&self, text: &str) -> bool {
        match &self.strategy {
            Strategy::Equal(whole) => text == whole,
            Strategy::Prefix(start) => text.starts_with(start),
            Strategy::Suffix(end) => text.ends_with(end),
            Strategy::Contains(token) => text.contains(token),
            Strategy::Regex(regex) => regex.is_match(text),
        }
    }

    pub(super) fn as_regex(&self) -> Option<&Regex> {
        match &self.strategy {
            Strategy::Regex(regex) => Some(regex),
            _ => None,
        }
    }
}

enum LikeToken {
    Any,
    One,
    Character(char),
}

/// Returns a plain string comparison if the pattern has no `_`, and has `%` only at its ends.
fn literal_strategy(tokens: &[LikeToken]) -> Option<Strategy> {
    let (start, rest) = match tokens {
        [LikeToken::Any, rest @ ..] => (true, rest),
        rest => (false, rest),
    };
    let (end, rest) = match rest {
        [rest @ .., LikeToken::Any] => (true, rest),
        rest => (false, rest),
    };
    let text = rest.iter().map(|token| match token {
        LikeToken::Character(character) => Some(*character),
        _ => None,
    });
    let text = text.collect::<Option<String>>()?;
    Some(match (start, end) {
        (false, false) => Strategy::Equal(text),
        (false, true) => Strategy::Prefix(text),
        (true, false) => Strategy::Suffix(text),
        (true, true) => Strategy::Contains(text),
    })
}

fn compile(pattern: &str) -> Result<Arc<Regex>, String> {
    // The size limit applies only after parsing, where each Unicode class such as `\w` takes some kilobytes.
    let _parsing = MemoryReservation::new(256 * pattern.len() + (8 << 10) * pattern.matches('\\').count());
    // A `Regex` does not report its size. So charge the planning budget with the smallest size limit at which it
    // compiles.
    let mut limit = PATTERN_BYTES_MAX / if budget::is_active() { 64 } else { 1 };
    let regex = loop {
        match RegexBuilder::new(pattern).size_limit(limit).build() {
            Err(regex::Error::CompiledTooBig(_)) if limit < PATTERN_BYTES_MAX => limit *= 4,
            built => break built,
        }
    };
    budget::retain(limit);
    regex.map(Arc::new).map_err(|error| match error {
        regex::Error::CompiledTooBig(_) => {
            "the pattern is too large: it compiles to more than 1 MiB; shorten it or use smaller repeat counts"
                .to_owned()
        }
        // The first lines repeat the pattern with a caret under the position.
        error => {
            let text = error.to_string();
            let reason = text.lines().last().unwrap_or_default();
            format!("invalid regular expression: {}", reason.trim_start_matches("error: "))
        }
    })
}
