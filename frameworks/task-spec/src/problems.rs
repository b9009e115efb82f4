//! Collection of validation errors.

use std::fmt::Display;

use proffer_proto::Rejection;

/// The problems of a specification, each with its field path.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Problems(pub Vec<Rejection>);

impl Problems {
    /// Adds the result of a check.
    pub fn push(&mut self, result: impl Into<Self>) {
        self.0.extend(result.into().0);
    }

    /// Validates each element of the list field `name`.
    pub fn push_each<'a, T, R: Into<Self>>(&mut self, name: &str, list: &'a [T], mut validate: impl FnMut(&'a T) -> R) {
        for (index, element) in list.iter().enumerate() {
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
        let mut all = self.0.into_iter();
        let Some(mut first) = all.next() else { return Ok(()) };
        for another in all {
            first.accepted.push_str(&format!("\n{another}"));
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
