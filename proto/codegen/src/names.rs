//! Conversion of protobuf names to the Rust paths that prost generates.

use std::fmt::Write as _;

/// The packages whose Rust types are released. All others are generated into the module `internal`.
const RELEASED_PACKAGES: &[&str] = &[
    ".mesos.",
    ".proffer.access.",
    ".proffer.api.",
    ".proffer.calls.",
    ".proffer.masters.",
    ".proffer.state.",
];

/// `.mesos.v1.TaskStatus.Reason` -> `crate::mesos::v1::task_status::Reason`.
pub(crate) fn rust_path(type_name: &str) -> String {
    let is_released = RELEASED_PACKAGES.iter().any(|package| type_name.starts_with(package));
    let mut path = String::from(if is_released { "crate" } else { "crate::internal" });
    let mut parts = type_name.trim_start_matches('.').split('.').peekable();
    while let Some(part) = parts.next() {
        let name = match (parts.peek(), part.starts_with(|c: char| c.is_ascii_lowercase())) {
            (_, true) => part.to_owned(),
            (Some(_), false) => snake_case(part),
            (None, false) => camel_case(part),
        };
        write!(path, "::{name}").expect("writing to a string");
    }
    path
}

/// prost's module name of a message: `URIInfo` -> `uri_info`.
fn snake_case(name: &str) -> String {
    let chars: Vec<char> = name.chars().collect();
    let mut out = String::new();
    for (i, c) in chars.iter().enumerate() {
        let starts_word = c.is_ascii_uppercase()
            && i > 0
            && (!chars[i - 1].is_ascii_uppercase() || chars.get(i + 1).is_some_and(char::is_ascii_lowercase));
        if starts_word {
            out.push('_');
        }
        out.push(c.to_ascii_lowercase());
    }
    out
}

/// prost's type name: `AgentID` -> `AgentId`.
fn camel_case(name: &str) -> String {
    snake_case(name)
        .split('_')
        .map(|word| word[..1].to_ascii_uppercase() + &word[1..])
        .collect()
}
