//! JSON path lookup. It scans the text once, and copies only the value at the path.

use super::json_scan::{Items, Malformed, Scanner};

/// The maximum number of steps in a path.
const DEPTH_MAX: usize = 127;

/// A step of a JSON path.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Step {
    /// A member of an object.
    Key(String),
    /// An element of an array, from 0.
    Index(usize),
}

/// Appends the value at a path: a string unescaped, and anything else as it is written. For duplicate names, the last
/// member wins. Returns `None` if there is no value of the wanted kind, or the text is not JSON.
pub(crate) fn json_value(text: &str, steps: &[Step], wanted: Accept, output: &mut String) -> Option<()> {
    PathSearch::new(text, wanted, output).find_path(steps).then_some(())
}

/// Returns true if `text` is JSON and has a value at the path, even `null`.
pub(crate) fn json_exists(text: &str, steps: &[Step]) -> bool {
    PathSearch::new(text, Accept::Presence, &mut String::new()).find_path(steps)
}

/// The members of a JSON object. Strings are unescaped, `null` is `None`, and other values keep their source text.
pub(crate) fn json_members(text: &str) -> Option<Vec<(String, Option<String>)>> {
    let mut value = String::new();
    let mut search = PathSearch::new(text, Accept::Any, &mut value);
    let members = search.members().ok()?;
    search.scanner.skip_whitespace();
    search.scanner.is_at_end().then_some(members)
}

/// The kinds of value that a search accepts.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Accept {
    Scalar,
    Container,
    /// Any value but `null`.
    Any,
    /// Any value. It is not copied.
    Presence,
}

struct PathSearch<'a, 'b> {
    scanner: Scanner<'a>,
    unescaped: Vec<u8>,
    output: &'b mut String,
    /// The offset of the value in `output`.
    start: usize,
    wanted: Accept,
}

impl<'a, 'b> PathSearch<'a, 'b> {
    fn new(text: &'a str, wanted: Accept, output: &'b mut String) -> PathSearch<'a, 'b> {
        PathSearch {
            scanner: Scanner::new(text.as_bytes()),
            unescaped: Vec::new(),
            start: output.len(),
            output,
            wanted,
        }
    }

    /// Returns true if the whole text is JSON and has an accepted value at the path.
    fn find_path(&mut self, steps: &[Step]) -> bool {
        let found = steps.len() <= DEPTH_MAX && self.value(steps).is_ok_and(|found| found);
        self.scanner.skip_whitespace();
        found && self.scanner.is_at_end()
    }

    fn members(&mut self) -> Result<Vec<(String, Option<String>)>, Malformed> {
        let mut members = Vec::new();
        let mut items = Items::open(&mut self.scanner, b'{')?;
        while items.next(&mut self.scanner)? {
            self.copy_value()?;
            let key = self.output.clone();
            self.scanner.expect(b':')?;
            members.push((key, self.value(&[])?.then(|| self.output.clone())));
        }
        Ok(members)
    }

    /// Consumes a value. Returns true if it has an accepted value at the path.
    fn value(&mut self, steps: &[Step]) -> Result<bool, Malformed> {
        match (steps.split_first(), self.scanner.skip_whitespace()) {
            (None, _) => self.copy_value(),
            (Some((Step::Key(name), rest)), b'{') => self.member(name, rest),
            (Some((Step::Index(index), rest)), b'[') => self.element(*index, rest),
            _ => self.skip_value(),
        }
    }

    fn skip_value(&mut self) -> Result<bool, Malformed> {
        self.scanner.skip_whitespace();
        self.scanner.value(&mut self.unescaped)?;
        Ok(false)
    }

    fn copy_value(&mut self) -> Result<bool, Malformed> {
        self.output.truncate(self.start);
        let next = self.scanner.peek();
        match (self.wanted, matches!(next, b'{' | b'[')) {
            (Accept::Presence, _) => return self.skip_value().map(|_| true),
            (Accept::Scalar, true) | (Accept::Container, false) => return self.skip_value(),
            _ => {}
        }
        let found = match next {
            b'"' => self.scanner.string(&mut self.unescaped)?.content(&self.unescaped),
            b'n' => return self.skip_value(),
            _ => self.scanner.value(&mut self.unescaped)?,
        };
        self.output.push_str(std::str::from_utf8(found).map_err(|_| Malformed)?);
        Ok(true)
    }

    fn member(&mut self, wanted: &str, steps: &[Step]) -> Result<bool, Malformed> {
        let mut found = false;
        let mut items = Items::open(&mut self.scanner, b'{')?;
        while items.next(&mut self.scanner)? {
            let name = self.scanner.string(&mut self.unescaped)?.content(&self.unescaped);
            let is_match = name == wanted.as_bytes();
            self.scanner.expect(b':')?;
            if is_match {
                found = self.value(steps)?;
            } else {
                self.skip_value()?;
            }
        }
        Ok(found)
    }

    fn element(&mut self, wanted: usize, steps: &[Step]) -> Result<bool, Malformed> {
        let (mut found, mut index) = (false, 0);
        let mut items = Items::open(&mut self.scanner, b'[')?;
        while items.next(&mut self.scanner)? {
            if index == wanted {
                found = self.value(steps)?;
            } else {
                self.skip_value()?;
            }
            index += 1;
        }
        Ok(found)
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
            let there = json_value(text, &steps, Accept::Scalar, &mut found);
            assert_eq!(there.map(|()| &found[2..]), expected, "{steps:?}");
        }
    }

    #[test]
    fn invalid_json_has_no_values() {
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
                json_value(text, &[Step::Key("a".to_owned())], Accept::Scalar, &mut String::new()),
                None,
                "{text}"
            );
        }
        let mut found = String::new();
        assert_eq!(json_value(" \"x\" ", &[], Accept::Scalar, &mut found), Some(()));
        assert_eq!(found, "x");
        let deep = "[".repeat(1 << 20);
        assert_eq!(
            json_value(&deep, &vec![Step::Index(0); 1 << 20], Accept::Scalar, &mut found),
            None
        );
    }
}
