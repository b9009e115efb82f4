//! Finds the value at a path of a JSON text, without making anything of the rest.

use super::json_scan::{Malformed, Scanner, Text};

/// As deep as a path may lead.
const DEPTH_MAX: usize = 127;

/// A step of a path into JSON.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// Into an object.
    Key(String),
    /// Into an array, from 0.
    Index(usize),
}

/// Appends what is at a path, if it is a text, a number as it was written, or a truth value; or, where `whole`, an object or an
/// array as it stands. Of members of one name the last
/// counts. There is none where the text is not JSON.
pub(crate) fn json_value(text: &str, steps: &[Step], whole: bool, into: &mut String) -> Option<()> {
    let wanted = if whole { Wanted::Container } else { Wanted::Scalar };
    Search::new(text, wanted, into).finds(steps).then_some(())
}

/// Whether a text is JSON and has a value at a path, be it `null`.
pub(crate) fn json_exists(text: &str, steps: &[Step]) -> bool {
    Search::new(text, Wanted::Presence, &mut String::new()).finds(steps)
}

/// The members of a text that is a JSON object. Strings are unescaped, `null` is None, and other values are as they were written.
pub(crate) fn json_members(text: &str) -> Option<Vec<(String, Option<String>)>> {
    let mut value = String::new();
    let mut search = Search::new(text, Wanted::Any, &mut value);
    let members = search.members().ok()?;
    search.scanner.space();
    search.scanner.is_at_end().then_some(members)
}

/// Which values at the end of a path count.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Wanted {
    Scalar,
    Container,
    /// All but `null`.
    Any,
    /// All, and none is copied.
    Presence,
}

struct Search<'a, 'b> {
    scanner: Scanner<'a>,
    unescaped: Vec<u8>,
    into: &'b mut String,
    /// Where in `into` the value is.
    begin: usize,
    wanted: Wanted,
}

impl<'a, 'b> Search<'a, 'b> {
    fn new(text: &'a str, wanted: Wanted, into: &'b mut String) -> Search<'a, 'b> {
        Search {
            scanner: Scanner::new(text.as_bytes()),
            unescaped: Vec::new(),
            begin: into.len(),
            into,
            wanted,
        }
    }

    /// Whether the whole text is JSON and has a wanted value at the path.
    fn finds(&mut self, steps: &[Step]) -> bool {
        let found = steps.len() <= DEPTH_MAX && self.value(steps).is_ok_and(|found| found);
        self.scanner.space();
        found && self.scanner.is_at_end()
    }

    fn members(&mut self) -> Result<Vec<(String, Option<String>)>, Malformed> {
        let mut members = Vec::new();
        self.expect(b'{')?;
        let mut is_done = self.expect(b'}').is_ok();
        while !is_done {
            if self.scanner.space() != b'"' {
                return Err(Malformed);
            }
            self.take()?;
            let key = self.into.clone();
            self.expect(b':')?;
            members.push((key, self.value(&[])?.then(|| self.into.clone())));
            is_done = self.ends(b'}')?;
        }
        Ok(members)
    }

    fn expect(&mut self, byte: u8) -> Result<(), Malformed> {
        (self.scanner.space() == byte)
            .then(|| self.scanner.step())
            .ok_or(Malformed)
    }

    /// Passes over a value, and says whether it has something at the path.
    fn value(&mut self, steps: &[Step]) -> Result<bool, Malformed> {
        match (steps.split_first(), self.scanner.space()) {
            (None, _) => self.take(),
            (Some((Step::Key(name), rest)), b'{') => self.member(name, rest),
            (Some((Step::Index(place), rest)), b'[') => self.element(*place, rest),
            _ => self.pass(),
        }
    }

    fn pass(&mut self) -> Result<bool, Malformed> {
        self.scanner.space();
        self.scanner.value(&mut self.unescaped)?;
        Ok(false)
    }

    fn take(&mut self) -> Result<bool, Malformed> {
        self.into.truncate(self.begin);
        let next = self.scanner.peek();
        match (self.wanted, matches!(next, b'{' | b'[')) {
            (Wanted::Presence, _) => return self.pass().map(|_| true),
            (Wanted::Scalar, true) | (Wanted::Container, false) => return self.pass(),
            _ => {}
        }
        let found = match next {
            b'"' => match self.scanner.string(&mut self.unescaped)? {
                Text::Plain(text) => text,
                Text::Escaped => &self.unescaped,
            },
            b'n' => return self.pass(),
            _ => self.scanner.value(&mut self.unescaped)?,
        };
        self.into.push_str(std::str::from_utf8(found).map_err(|_| Malformed)?);
        Ok(true)
    }

    fn member(&mut self, wanted: &str, steps: &[Step]) -> Result<bool, Malformed> {
        let mut found = false;
        self.scanner.step();
        if self.scanner.space() == b'}' {
            self.scanner.step();
            return Ok(false);
        }
        loop {
            if self.scanner.space() != b'"' {
                return Err(Malformed);
            }
            let name = match self.scanner.string(&mut self.unescaped)? {
                Text::Plain(name) => name,
                Text::Escaped => &self.unescaped,
            };
            let same = name == wanted.as_bytes();
            if self.scanner.space() != b':' {
                return Err(Malformed);
            }
            self.scanner.step();
            if same {
                found = self.value(steps)?;
            } else {
                self.pass()?;
            }
            if self.ends(b'}')? {
                return Ok(found);
            }
        }
    }

    fn element(&mut self, wanted: usize, steps: &[Step]) -> Result<bool, Malformed> {
        let mut found = false;
        self.scanner.step();
        if self.scanner.space() == b']' {
            self.scanner.step();
            return Ok(false);
        }
        for place in 0.. {
            if place == wanted {
                found = self.value(steps)?;
            } else {
                self.pass()?;
            }
            if self.ends(b']')? {
                break;
            }
        }
        Ok(found)
    }

    /// Passes over what is behind a member or an element, and says whether it was the last.
    fn ends(&mut self, end: u8) -> Result<bool, Malformed> {
        let next = self.scanner.space();
        self.scanner.step();
        match next {
            b',' => Ok(false),
            next if next == end => Ok(true),
            _ => Err(Malformed),
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: prop::test_runner::RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn members_are_those_that_serde_finds(text in r#"\{ ?("[aé]"(: ?|:|)(1|null|"x"|\[\]|\{\}|")(,|,|)){0,3}\}?"#) {
            let object: Option<serde_json::Map<String, serde_json::Value>> = serde_json::from_str(&text).ok();
            prop_assert_eq!(json_exists(&text, &[]), object.is_some());
            let shown = |(key, value): (String, serde_json::Value)| {
                let text = value.as_str().map_or_else(|| value.to_string(), str::to_owned);
                (key, (!value.is_null()).then_some(text))
            };
            let expected = object.map(|object| object.into_iter().map(shown).collect::<std::collections::BTreeMap<_, _>>());
            prop_assert_eq!(json_members(&text).map(|members| members.into_iter().collect()), expected);
        }
    }

    #[test]
    fn a_value_is_found_as_it_was_written() {
        let key = |name: &str| Step::Key(name.to_owned());
        let text = r#" {"a": [1.10, {"b c": "x\"\u00e4"}], "n": 12345678901234567890123, "a.b": -1e400, "t": true,
            "none": null, "o": {}, "twice": 1, "twice": 2, "gone": 1, "gone": [] } "#;
        for (steps, expected) in [
            (vec![key("a"), Step::Index(0)], Some("1.10")),
            (vec![key("a"), Step::Index(1), key("b c")], Some("x\"ä")),
            (vec![key("n")], Some("12345678901234567890123")),
            (vec![key("a.b")], Some("-1e400")),
            (vec![key("t")], Some("true")),
            (vec![key("twice")], Some("2")),
            (vec![key("gone")], None),
            (vec![key("none")], None),
            (vec![key("o")], None),
            (vec![key("a")], None),
            (vec![key("a"), Step::Index(2)], None),
            (vec![key("a"), key("b")], None),
            (vec![key("n"), Step::Index(0)], None),
            (vec![], None),
        ] {
            let mut found = "> ".to_owned();
            let there = json_value(text, &steps, false, &mut found);
            assert_eq!(there.map(|()| &found[2..]), expected, "{steps:?}");
        }
    }

    #[test]
    fn what_is_not_json_has_no_values() {
        for text in [
            "",
            "{",
            r#"{"a": 1} x"#,
            r#"{"a": 1,}"#,
            r#"{"a": 01}"#,
            r#"{"a" 1}"#,
            r#"{"a": 1, b: 2}"#,
        ] {
            assert_eq!(
                json_value(text, &[Step::Key("a".to_owned())], false, &mut String::new()),
                None,
                "{text}"
            );
        }
        let mut found = String::new();
        assert_eq!(json_value(" \"x\" ", &[], false, &mut found), Some(()));
        assert_eq!(found, "x");
        let deep = "[".repeat(1 << 20);
        assert_eq!(
            json_value(&deep, &vec![Step::Index(0); 1 << 20], false, &mut found),
            None
        );
    }
}
