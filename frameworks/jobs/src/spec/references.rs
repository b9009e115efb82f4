//! The placeholders that name a service: `{{service.NAME.PORT}}` and `{{service.NAME.generated.KEY}}`. All other braces
//! are text, and `{{{{service.` stands for `{{service.`.

use std::collections::BTreeMap;

use proffer_proto::Rejection;
use proffer_task_spec::values::check_label;

/// The maximum number of placeholders in one step. Each can expand to a certificate, or to many addresses.
pub(crate) const PLACEHOLDERS_MAX: usize = 64;

const PREFIX: &str = "service.";

/// A value of a service of the job's role.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Reference {
    pub(crate) service: String,
    /// The name of a port, optionally with a suffix such as `.host`, or that of a generated value.
    pub(crate) name: String,
    pub(crate) is_generated: bool,
}

pub(crate) type Values = BTreeMap<Reference, String>;

enum Piece<'a> {
    Text(&'a str),
    /// The text between `service.` and the closing braces.
    Placeholder(&'a str),
}

fn pieces(mut rest: &str) -> Vec<Piece<'_>> {
    let mut pieces = Vec::new();
    while let Some(at) = rest.find("{{") {
        let (before, after) = (&rest[..at], &rest[at + 2..]);
        let name = after.trim_start_matches(' ').strip_prefix(PREFIX);
        let name_end = |name: &str| name.find(['{', '}']).filter(|end| name[*end..].starts_with("}}"));
        let escaped = after
            .strip_prefix("{{")
            .filter(|text| text.trim_start_matches(' ').starts_with(PREFIX));
        rest = if let Some((name, end)) = name.zip(name.and_then(name_end)) {
            pieces.extend([Piece::Text(before), Piece::Placeholder(name[..end].trim_end())]);
            &name[end + 2..]
        } else if let Some(text) = escaped {
            pieces.push(Piece::Text(&rest[..at + 2]));
            text
        } else {
            pieces.push(Piece::Text(&rest[..=at]));
            &rest[at + 1..]
        };
    }
    pieces.push(Piece::Text(rest));
    pieces
}

impl Reference {
    fn parse(text: &str) -> Option<Self> {
        let (service, rest) = text.split_once('.')?;
        let generated = rest.strip_prefix("generated.");
        let name = generated.unwrap_or(rest);
        let is_name = !name.is_empty() && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c));
        let has_known_part = name.split_once('.').is_none_or(|(_, part)| {
            matches!(
                part,
                "host" | "port" | "all" | "primary" | "primary.host" | "primary.port"
            )
        });
        (is_name && (generated.is_some() || has_known_part) && check_label("", service).is_ok()).then(|| Self {
            service: service.to_owned(),
            name: name.to_owned(),
            is_generated: generated.is_some(),
        })
    }
}

/// The valid placeholders of a text.
pub(crate) fn find(text: &str) -> impl Iterator<Item = Reference> {
    pieces(text).into_iter().filter_map(|piece| match piece {
        Piece::Placeholder(name) => Reference::parse(name),
        Piece::Text(_) => None,
    })
}

/// Rejects a malformed placeholder, and a generated value in a text that `is_public`.
pub(crate) fn check(field: &str, text: &str, is_public: bool) -> Result<(), Rejection> {
    for piece in pieces(text) {
        let Piece::Placeholder(name) = piece else { continue };
        let accepted = match Reference::parse(name) {
            None => {
                "{{service.NAME.PORT}}, also with .all, .primary, .host or .port, {{service.NAME.generated.KEY}}, or {{{{service. for the text {{service."
            }
            Some(reference) if reference.is_generated && is_public => {
                "generated values in `env` and `files`, because the web UI and `ps` show a command"
            }
            Some(_) => continue,
        };
        return Err(Rejection::new(field, format!("has {{{{{PREFIX}{name}}}}}"), accepted));
    }
    Ok(())
}

/// Replaces the placeholders that have values.
pub(crate) fn fill(text: &str, values: &Values) -> String {
    let mut filled = String::with_capacity(text.len());
    for piece in pieces(text) {
        match piece {
            Piece::Text(text) => filled.push_str(text),
            Piece::Placeholder(name) => match Reference::parse(name).and_then(|reference| values.get(&reference)) {
                Some(value) => filled.push_str(value),
                None => filled.extend(["{{", PREFIX, name, "}}"]),
            },
        }
    }
    filled
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_placeholders_of_services_are_replaced() {
        let text = "{{service.db.sql}} {{ service.db.generated.password }}";
        let values: Values = find(text)
            .zip(["h:1", "{{service.db.sql}}"].map(str::to_owned))
            .collect();
        for (text, expected) in [
            (text, "h:1 {{service.db.sql}}"),
            ("{{{service.db.sql}}}", "{h:1}"),
            ("{{{{service.db.sql}}", "{{service.db.sql}}"),
            (
                "{{.Name}} {{{{ü}} {{service.db.sql",
                "{{.Name}} {{{{ü}} {{service.db.sql",
            ),
        ] {
            assert_eq!(fill(text, &values), expected);
        }
        assert!(check("env.A", text, false).is_ok() && check("command", text, true).is_err());
        for malformed in ["{{service.db}}", "{{service.../x.sql}}", "{{service.db.generated.}}"] {
            assert!(check("env.A", malformed, false).is_err(), "{malformed}");
        }
    }
}
