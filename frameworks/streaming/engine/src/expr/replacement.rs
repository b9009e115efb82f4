//! The replacement string of REGEXP_REPLACE. `$1`, `\1` and `${name}` insert capture groups, and `$$` inserts `$`. A
//! reference to a group that does not exist is literal text.

use regex::{Captures, Regex};

/// A parsed replacement string.
#[derive(Debug)]
pub(super) struct Replacement<'a>(Vec<Part<'a>>);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Part<'a> {
    Text(&'a str),
    Group(usize),
}

impl<'a> Replacement<'a> {
    pub(super) fn new(text: &'a str, regex: &Regex) -> Replacement<'a> {
        let (mut parts, mut rest) = (Vec::new(), text);
        while let Some(at) = rest.find(['$', '\\']) {
            let (before, reference) = rest.split_at(at);
            let (part, consumed) = match reference.strip_prefix("$$") {
                Some(_) => (Part::Text("$"), 2),
                None => match group(reference, regex) {
                    Some((number, consumed)) => (Part::Group(number), consumed),
                    None => (Part::Text(&reference[..1]), 1),
                },
            };
            parts.extend([Part::Text(before), part]);
            rest = &reference[consumed..];
        }
        parts.push(Part::Text(rest));
        Replacement(parts)
    }

    /// Rejects a group number that is out of range, which is probably a mistake. A pattern without groups is exempt.
    pub(super) fn check(text: &str, regex: &Regex) -> Result<(), String> {
        let groups = regex.captures_len() - 1;
        for (at, _) in text.replace("$$", "  ").match_indices('$') {
            let digit = text[at + 1..].chars().next().filter(char::is_ascii_digit);
            if let (Some(digit), None, true) = (digit, group(&text[at..], regex), groups > 0) {
                let message = format!(
                    "the pattern has no group {digit}; its groups are 0 to {groups}, and `$$` is a dollar sign"
                );
                return Err(message);
            }
        }
        Ok(())
    }

    pub(super) fn groups(&self) -> usize {
        let groups = self.0.iter().filter(|part| matches!(part, Part::Group(_)));
        groups.count()
    }

    pub(super) fn expand(&self, captures: &Captures<'_>, out: &mut String) {
        for part in &self.0 {
            out.push_str(match part {
                Part::Text(text) => text,
                Part::Group(number) => captures.get(*number).map_or("", |group| group.as_str()),
            });
        }
    }
}

/// Parses the group reference at the start of `text`. Returns the group and the reference's length in bytes.
fn group(text: &str, regex: &Regex) -> Option<(usize, usize)> {
    let named = |name: &str| regex.capture_names().position(|candidate| candidate == Some(name));
    let numbered = |digits: &str| digits.parse().ok().filter(|number| *number < regex.captures_len());
    if let Some(inner) = text.strip_prefix("${") {
        let (name, _) = inner.split_once('}')?;
        return Some((numbered(name).or_else(|| named(name))?, name.len() + 3));
    }
    let tail = &text[1..];
    let length = |predicate: fn(&char) -> bool| tail.chars().take_while(predicate).map(char::len_utf8).sum::<usize>();
    let digits = length(char::is_ascii_digit);
    // Take the longest prefix of the digits that numbers an existing group. After a backslash, take only one digit.
    let digits_max = if text.starts_with('\\') {
        digits.min(1)
    } else {
        digits.min(3)
    };
    let number = (1..=digits_max)
        .rev()
        .find_map(|count| Some((numbered(&tail[..count])?, count + 1)));
    if digits > 0 || text.starts_with('\\') {
        return number;
    }
    let word = length(|character| character.is_ascii_alphanumeric() || *character == '_');
    Some((named(&tail[..word])?, word + 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn group_references_expand_and_other_text_is_literal() {
        for (pattern, by, expected) in [
            ("([0-9]{3})([0-9]{3})", "$1_$2", "123_456"),
            ("([0-9]{3})([0-9]{3})", "$2a${1}0$$1", "456a1230$1"),
            ("([0-9]{3})([0-9]{3})", r"\2-\1 \x", r"456-123 \x"),
            ("(?P<first>[0-9])([0-9]+)", "${first}.$first,$other", "1.1,$other"),
            ("[0-9]+", "US$5 $0 $", "US$5 123456 $"),
            ("([0-9]+)", "$10 ${2} ${", "1234560 ${2} ${"),
        ] {
            let regex = Regex::new(pattern).unwrap();
            let mut text = String::new();
            Replacement::new(by, &regex).expand(&regex.captures("123456").unwrap(), &mut text);
            assert_eq!(text, expected, "{by}");
        }
    }

    #[test]
    fn unknown_group_is_rejected_unless_the_pattern_has_no_groups() {
        let check = |pattern: &str, by: &str| Replacement::check(by, &Regex::new(pattern).unwrap());
        assert!(
            check("(a)", "$2")
                .unwrap_err()
                .contains("no group 2; its groups are 0 to 1")
        );
        for by in ["$1", "$$2", "$x", "ä$"] {
            assert_eq!(check("(a)", by), Ok(()), "{by}");
        }
        assert_eq!(check("a", "US$5"), Ok(()));
    }
}
