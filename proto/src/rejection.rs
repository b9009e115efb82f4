//! Validation errors that name the field, the problem, and the accepted values.

use std::fmt;

/// An invalid value in a request, identified by the path of its field.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub struct Rejection {
    /// Path from the outermost message, such as `accept.operations[0].launch`; empty for the whole message.
    pub field: String,
    /// The problem, as the rest of a sentence that begins with the field: `is NaN`.
    pub problem: String,
    /// The accepted values. If they depend on who is calling, the text begins with `for` and the caller's name, as in
    /// `for anna: web`.
    pub accepted: String,
}

impl Rejection {
    /// Creates a rejection of `field`. `problem` continues a sentence that begins with the field.
    ///
    /// `field` and `problem` may quote input, so each is shortened to about 1 KiB.
    pub fn new(field: impl Into<String>, problem: impl Into<String>, accepted: impl Into<String>) -> Self {
        Self {
            field: shorten(field.into()),
            problem: shorten(problem.into()),
            accepted: accepted.into(),
        }
    }

    /// Creates the rejection of a missing required field.
    pub fn missing(field: impl Into<String>) -> Self {
        Self::new(field, "is missing", "a value; the field is required")
    }

    /// Prefixes the path with the field of the enclosing message.
    #[must_use]
    pub fn within(mut self, outer: impl fmt::Display) -> Self {
        self.field = match self.field.chars().next() {
            None => outer.to_string(),
            Some('[') => format!("{outer}{}", self.field),
            Some(_) => format!("{outer}.{}", self.field),
        };
        self
    }

    /// Prefixes the path with a list index.
    #[must_use]
    pub fn at(self, index: usize) -> Self {
        self.within(format_args!("[{index}]"))
    }
}

/// Replaces the middle of a text of more than 1 KiB with the number of bytes omitted.
pub fn shorten(text: String) -> String {
    const BYTES_MAX: usize = 1024;
    if text.len() <= BYTES_MAX {
        return text;
    }
    let head = text.floor_char_boundary(BYTES_MAX / 2);
    let tail = text.ceil_char_boundary(text.len() - BYTES_MAX / 4);
    format!("{}[{} bytes omitted]{}", &text[..head], tail - head, &text[tail..])
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.field.as_str() {
            "" => write!(f, "the message {}; accepted", self.problem)?,
            field => write!(f, "`{field}` {}; accepted", self.problem)?,
        }
        let names_caller = self.accepted.starts_with("for ");
        write!(f, "{} {}", if names_caller { "" } else { ":" }, self.accepted)
    }
}

impl std::error::Error for Rejection {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quoted_input_is_shortened() {
        let rejection = Rejection::new("id", format!("is {:?}, which is unknown", "€".repeat(1 << 20)), "an id");
        let text = rejection.to_string();
        assert!(text.len() < 1024, "{text}");
        assert!(
            text.starts_with("`id` is \"€") && text.contains(" bytes omitted]€"),
            "{text}"
        );
        assert!(text.ends_with("which is unknown; accepted: an id"), "{text}");
    }

    #[test]
    fn enclosing_fields_are_prepended_to_the_path() {
        let rejection = Rejection::new("value", "is NaN", "a number")
            .within("scalar")
            .at(1)
            .within("resources")
            .at(0)
            .within("task_infos");
        assert_eq!(
            rejection.to_string(),
            "`task_infos[0].resources[1].scalar.value` is NaN; accepted: a number"
        );
        assert_eq!(
            Rejection::new("", "is no JSON", "JSON").within("body").to_string(),
            "`body` is no JSON; accepted: JSON"
        );
        assert_eq!(
            Rejection::new("user", "is \"root\"", "for services: www-data").to_string(),
            "`user` is \"root\"; accepted for services: www-data"
        );
    }
}
