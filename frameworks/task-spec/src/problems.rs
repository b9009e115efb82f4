//! Collection of validation errors.

use std::fmt::Display;

use proffer_proto::Rejection;

/// The maximum number of problems that are collected.
const PROBLEMS_MAX: usize = 100;

/// The problems of a specification, each with its field path. Those beyond a fixed number are dropped.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Problems(pub Vec<Rejection>);

impl Problems {
    /// Adds the result of a check.
    pub fn push(&mut self, result: impl Into<Self>) {
        let room = PROBLEMS_MAX.saturating_sub(self.0.len());
        self.0.extend(result.into().0.into_iter().take(room));
    }

    /// Returns true if further problems would be dropped, so that a loop over input can stop.
    pub fn is_full(&self) -> bool {
        self.0.len() >= PROBLEMS_MAX
    }

    /// Validates each element of the list field `name`.
    pub fn push_each<'a, T, R: Into<Self>>(&mut self, name: &str, list: &'a [T], mut validate: impl FnMut(&'a T) -> R) {
        for (index, element) in list.iter().enumerate() {
            if self.is_full() {
                break;
            }
            self.push(validate(element).into().at(index).within(name));
        }
    }

    /// Prefixes the paths with an enclosing field.
    #[must_use]
    pub fn within(self, outer: impl Display) -> Self {
        Self(self.0.into_iter().map(|problem| problem.within(&outer)).collect())
    }

    /// Prefixes the paths with a list index.
    #[must_use]
    pub fn at(self, index: usize) -> Self {
        self.within(format_args!("[{index}]"))
    }

    /// Merges the problems into one rejection with one line for each. The rejection's field is that of the first
    /// problem.
    pub fn into_result(self) -> Result<(), Rejection> {
        let is_full = self.is_full();
        let mut all = self.0.into_iter().take(PROBLEMS_MAX);
        let Some(mut first) = all.next() else { return Ok(()) };
        for another in all {
            first.accepted.push_str(&format!("\n{another}"));
        }
        if is_full {
            let note = format!("\nonly the first {PROBLEMS_MAX} problems are listed");
            first.accepted.push_str(&note);
        }
        Err(first)
    }
}

impl<E: Into<Problems>> From<Result<(), E>> for Problems {
    fn from(result: Result<(), E>) -> Self {
        result.err().map(Into::into).unwrap_or_default()
    }
}

impl From<Rejection> for Problems {
    fn from(rejection: Rejection) -> Self {
        Self(vec![rejection])
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Map, Value, json};

    use super::*;
    use crate::constraints::Constraint;
    use crate::fields::FieldReader;

    fn refusal(value: Value) -> String {
        let mut fields = FieldReader::new(value).unwrap();
        fields.list("constraints", Constraint::read);
        Problems::from(fields.finish(())).into_result().unwrap_err().to_string()
    }

    #[test]
    fn a_refusal_is_short_whatever_the_input() {
        let unknown: Map<String, Value> = (0..20_000).map(|number| (format!("f{number}"), 1.into())).collect();
        for input in [unknown.into(), json!({ "constraints": vec![1; 256] })] {
            let text = refusal(input);
            assert_eq!(text.lines().count(), PROBLEMS_MAX + 1);
            assert!(text.ends_with("only the first 100 problems are listed"), "{text}");
        }
        let text = refusal(json!({ "constraints": vec![1; 400_000] }));
        assert!(
            text.starts_with("`constraints` has 400000 elements") && text.len() < 200,
            "{text}"
        );
        let long = "x".repeat(500_000);
        let text = refusal(json!({ "constraints": [["rack", &long]], long.as_str(): 1 }));
        assert!(text.len() < 4_096, "{text}");
    }
}
