//! Query strings: filters, sort orders and pagination cursors.

use crate::text::{decoded, encoded};

/// The pagination parameters, which a change of filter or order resets.
const CURSOR_PARAMS: [&str; 3] = ["after", "before", "id"];

/// A path with its query parameters.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Query {
    path: String,
    pairs: Vec<(String, String)>,
}

impl Query {
    /// Parses a query string or a form body.
    pub fn read(path: &str, query: &str) -> Self {
        let pairs = query.split('&').filter(|pair| !pair.is_empty());
        let pairs = pairs.map(|pair| {
            let (name, value) = pair.split_once('=').unwrap_or((pair, ""));
            let text = |part: &str| decoded(&part.replace('+', " "));
            (text(name), text(value))
        });
        Self {
            path: path.to_owned(),
            pairs: pairs.collect(),
        }
    }

    /// Returns a parameter's value, unless it is missing or empty.
    pub fn get(&self, name: &str) -> Option<&str> {
        let found = self.pairs.iter().find(|(key, _)| key == name);
        found.map(|(_, value)| value.as_str()).filter(|value| !value.is_empty())
    }

    /// Returns true if a parameter is present, even if it is empty.
    pub fn has(&self, name: &str) -> bool {
        self.pairs.iter().any(|(key, _)| key == name)
    }

    /// Returns all values of a parameter.
    pub fn all<'a>(&'a self, name: &'a str) -> impl Iterator<Item = &'a str> {
        self.pairs
            .iter()
            .filter(move |(key, _)| key == name)
            .map(|(_, value)| value.as_str())
    }

    /// Returns the URL with some parameters changed. Empty values are omitted.
    pub fn with(&self, changes: &[(&str, &str)]) -> String {
        let is_kept =
            |name: &str| !CURSOR_PARAMS.contains(&name) && changes.iter().all(|(changed, _)| *changed != name);
        let preserved = self
            .pairs
            .iter()
            .filter(|(name, value)| is_kept(name) && !value.is_empty());
        let preserved = preserved.map(|(name, value)| (name.as_str(), value.as_str()));
        let pairs = preserved.chain(changes.iter().copied().filter(|(_, value)| !value.is_empty()));
        let pairs: Vec<String> = pairs
            .map(|(name, value)| format!("{name}={}", encoded(value, ":,")))
            .collect();
        match pairs.is_empty() {
            true => self.path.clone(),
            false => format!("{}?{}", self.path, pairs.join("&")),
        }
    }

    /// Returns the parameters that a form must preserve when it sets `changed`.
    pub fn preserved_params(&self, changed: &str) -> Vec<(String, String)> {
        let is_kept = |(name, value): &&(String, String)| {
            name != changed && !CURSOR_PARAMS.contains(&name.as_str()) && !value.is_empty()
        };
        self.pairs.iter().filter(is_kept).cloned().collect()
    }

    pub fn path(&self) -> &str {
        &self.path
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn urls_keep_unchanged_parameters() {
        let query = Query::read("/ui/tasks", "state=failed&q=a+b%26c&after=n1&id=x&empty=");
        assert_eq!(
            (query.get("q"), query.get("empty"), query.get("none")),
            (Some("a b&c"), None, None)
        );
        assert_eq!(
            query.with(&[("sort", "-cpus")]),
            "/ui/tasks?state=failed&q=a%20b%26c&sort=-cpus"
        );
        assert_eq!(query.with(&[("q", ""), ("state", "")]), "/ui/tasks");
        assert_eq!(query.preserved_params("q"), [("state".to_owned(), "failed".to_owned())]);
    }
}
