//! LIKE patterns and regular expressions. Constants are compiled at planning time.

use std::sync::Arc;

use proffer_proto::internal::pattern_cost::PatternCost;
use regex::{Regex, RegexBuilder};

use super::budget::{self, MemoryReservation};

/// Limit on the memory of a compiled pattern.
const PATTERN_BYTES_MAX: usize = 1 << 20;
/// Limit on the comparisons of a text with a pattern that is not compiled.
const COMPARISONS_MAX: usize = 1 << 24;

/// A compiled pattern. Patterns are equal if their operators, source texts and escape characters are.
#[derive(Debug, Clone)]
pub struct Matcher {
    pub(super) operator: &'static str,
    pub(super) text: String,
    escape: Option<char>,
    strategy: Strategy,
}

impl PartialEq for Matcher {
    fn eq(&self, other: &Matcher) -> bool {
        (self.operator, &self.text, self.escape) == (other.operator, &other.text, other.escape)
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
        let tokens = like_tokens(pattern, escape).ok_or("a LIKE pattern must not end with the escape character")?;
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
            escape,
            strategy,
        })
    }

    pub(super) fn regex(pattern: &str) -> Result<Matcher, String> {
        Ok(Matcher {
            operator: "REGEXP",
            text: pattern.to_owned(),
            escape: None,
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

/// Returns `None` if the pattern ends with the escape character.
fn like_tokens(pattern: &str, escape: Option<char>) -> Option<Vec<LikeToken>> {
    let mut tokens = Vec::with_capacity(pattern.len());
    let mut characters = pattern.chars();
    while let Some(character) = characters.next() {
        tokens.push(match character {
            _ if Some(character) == escape => LikeToken::Character(characters.next()?),
            '%' => LikeToken::Any,
            '_' => LikeToken::One,
            character => LikeToken::Character(character),
        });
    }
    Some(tokens)
}

/// Matches a LIKE pattern without compiling it. Returns `None` if the pattern is invalid, or needs more than
/// [`COMPARISONS_MAX`] comparisons.
pub(super) fn like_once(text: &str, pattern: &str, escape: Option<char>, ignore_case: bool) -> Option<bool> {
    let tokens = like_tokens(pattern, escape)?;
    let is_equal = |left: char, right: char| left == right || (ignore_case && folded(left) == folded(right));
    let (mut tokens, mut text) = (&tokens[..], text.chars());
    // Only the last `%` ever has to take more characters. These are the tokens and the text after it.
    let mut retry = None;
    for _ in 0..COMPARISONS_MAX {
        if let [LikeToken::Any, rest @ ..] = tokens {
            if rest.is_empty() {
                return Some(true);
            }
            tokens = rest;
            retry = Some((rest, text.clone()));
            continue;
        }
        match (tokens, text.next(), &mut retry) {
            (_, None, _) => return Some(tokens.is_empty()),
            ([LikeToken::One, rest @ ..], ..) => tokens = rest,
            ([LikeToken::Character(wanted), rest @ ..], Some(found), _) if is_equal(*wanted, found) => tokens = rest,
            (.., Some((rest, start))) => {
                start.next();
                (tokens, text) = (*rest, start.clone());
            }
            (.., None) => return Some(false),
        }
    }
    None
}

/// Unicode's simple case folding, which compiled patterns use. It keeps the Turkish dotless i apart.
fn folded(character: char) -> char {
    fn single(mut mapped: impl ExactSizeIterator<Item = char>) -> Option<char> {
        (mapped.len() == 1).then(|| mapped.next())?
    }
    if character.is_ascii() || character == 'ı' {
        return character.to_ascii_lowercase();
    }
    let upper = single(character.to_uppercase()).unwrap_or(character);
    single(upper.to_lowercase()).unwrap_or(upper)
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

/// Compiles a regular expression to at most `bytes_max`, and charges the planning budget with it.
pub(crate) fn compile_regex(pattern: &str, bytes_max: usize) -> Result<Regex, regex::Error> {
    // The size limit applies only after parsing, where each Unicode class such as `\w` takes some kilobytes.
    let _parsing = MemoryReservation::new(256 * pattern.len() + (8 << 10) * pattern.matches('\\').count());
    // A `Regex` does not report its size. So charge the planning budget with the smallest size limit at which it
    // compiles.
    let mut limit = if budget::is_active() { 16 << 10 } else { bytes_max };
    let classes = budget::is_active().then(|| PatternCost::of(pattern)).flatten();
    let regex = loop {
        // Case folding takes much time and no memory, so it is charged as an allocation of that duration.
        let _folding = classes.map(|cost| MemoryReservation::new((4 << 10) * cost.classes as usize));
        match RegexBuilder::new(pattern).size_limit(limit).build() {
            Err(regex::Error::CompiledTooBig(_)) if limit < bytes_max => limit = bytes_max.min(4 * limit),
            built => break built,
        }
    };
    budget::retain(limit);
    regex
}

fn compile(pattern: &str) -> Result<Arc<Regex>, String> {
    let regex = compile_regex(pattern, PATTERN_BYTES_MAX);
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
