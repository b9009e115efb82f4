//! Formatting of an error with its chain of causes, on one line.

#![warn(missing_docs)]

use std::error::Error;

/// Formats an error followed by each of its causes: `failed to read the registry: no such device`.
pub fn with_causes(error: &dyn Error) -> String {
    append_causes(error.to_string(), error)
}

/// Appends the causes of `error`, but not its own message, to `text`. Skips a cause that the text already ends with, because some
/// errors include their source in their message.
pub fn append_causes(text: impl Into<String>, error: &dyn Error) -> String {
    let mut text = text.into();
    let mut source = error.source();
    while let Some(cause) = source {
        let message = cause.to_string();
        if !text.ends_with(&message) {
            text.push_str(": ");
            text.push_str(&message);
        }
        source = cause.source();
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[derive(Debug, thiserror::Error)]
    #[error("{text}")]
    struct Link {
        text: &'static str,
        source: Option<Box<Link>>,
    }

    #[test]
    fn a_repeated_cause_is_printed_once() {
        let chain = ["inner", "inner", "middle: inner", "outer"];
        let error = chain
            .into_iter()
            .fold(None, |source, text| Some(Box::new(Link { text, source })));
        let error = error.unwrap();
        assert_eq!(with_causes(&*error), "outer: middle: inner");
        assert_eq!(append_causes("cannot start", &*error), "cannot start: middle: inner");
    }
}
