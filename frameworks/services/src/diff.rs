//! Comparison of two specifications: field by field, and line by line within texts. No I/O.

use serde_json::Value;

use crate::spec::ServiceSpec;
pub use proffer_control_api::services::{Difference, FieldDiff};

mod lines;

/// The maximum number of lines in the unified diffs of one comparison. Further texts have only their two values.
const LINES_MAX: usize = 20_000;

/// Lists the values that differ between two specifications.
pub fn compare(from: &ServiceSpec, to: &ServiceSpec) -> Vec<FieldDiff> {
    let differences = differences(Some(from), to);
    let mut remaining = LINES_MAX;
    let within_limit = |mut diff: FieldDiff| {
        match remaining.checked_sub(diff.lines.len()) {
            Some(rest) => remaining = rest,
            None => diff.lines = Vec::new(),
        }
        diff
    };
    differences.iter().flat_map(details).map(within_limit).collect()
}

/// Lists the fields that differ. Without `from`, the whole specification is one difference with an empty path.
pub(crate) fn differences(from: Option<&ServiceSpec>, to: &ServiceSpec) -> Vec<Difference> {
    let value = |spec: &ServiceSpec| serde_json::to_value(spec).unwrap_or_default();
    compare_values("", &from.map(value).unwrap_or_default(), &value(to))
}

fn compare_values(field: &str, from: &Value, to: &Value) -> Vec<Difference> {
    match (from, to) {
        _ if from == to => Vec::new(),
        (Value::Object(_), Value::Object(_)) => compare_maps(field, from, to),
        _ => vec![Difference {
            field: field.to_owned(),
            from: from.clone(),
            to: to.clone(),
        }],
    }
}

/// Compares two maps by key. Null counts as an empty map.
fn compare_maps(field: &str, from: &Value, to: &Value) -> Vec<Difference> {
    let maps = [from, to].into_iter().filter_map(Value::as_object);
    let names: std::collections::BTreeSet<&String> = maps.flat_map(|map| map.keys()).collect();
    let compare = |name: &String| {
        let path = match field {
            "" => name.clone(),
            _ => format!("{field}.{name}"),
        };
        compare_values(&path, &from[name], &to[name])
    };
    names.into_iter().flat_map(compare).collect()
}

/// Compares two lists by position, without their common suffix. So one added or removed element is one difference.
fn compare_lists(field: &str, from: &[Value], to: &[Value]) -> Vec<Difference> {
    let pairs = from.iter().rev().zip(to.iter().rev());
    let common = pairs.take_while(|(old, new)| old == new).count();
    let (from, to) = (&from[..from.len() - common], &to[..to.len() - common]);
    let compare = |index: usize| {
        let [old, new] = [from, to].map(|list| list.get(index).unwrap_or(&Value::Null));
        compare_values(&format!("{field}[{index}]"), old, new)
    };
    (0..from.len().max(to.len())).flat_map(compare).collect()
}

/// Splits the difference into one entry for each changed value.
pub fn details(difference: &Difference) -> Vec<FieldDiff> {
    let parts = parts(difference);
    if !parts.is_empty() {
        return parts.iter().flat_map(details).collect();
    }
    let texts = [&difference.from, &difference.to].map(|value| value.as_str().or(value.is_null().then_some("")));
    let lines = match texts {
        [Some(from), Some(to)] if from.contains('\n') || to.contains('\n') => lines::unified(from, to),
        [Some(from), Some(to)] if difference.field.starts_with("annotations.") => json_lines(from, to),
        _ => Vec::new(),
    };
    let difference = difference.clone();
    vec![FieldDiff { difference, lines }]
}

/// Lists the changed values if both texts are JSON objects, such as the records of an installed package.
fn json_lines(from: &str, to: &str) -> Vec<String> {
    let [Ok(from), Ok(to)] = [from, to].map(|text| serde_json::from_str(text).map(Value::Object)) else {
        return Vec::new();
    };
    let mut all = Vec::new();
    for FieldDiff { difference, lines } in compare_maps("", &from, &to).iter().flat_map(details) {
        all.push(format!("@@ {} @@", difference.field));
        for (sign, value) in [('-', difference.from), ('+', difference.to)] {
            if lines.is_empty() && !value.is_null() {
                all.push(format!("{sign}{value}"));
            }
        }
        all.extend(lines);
    }
    all
}

/// The differences within a map that was added or removed, or within a list of maps. Other lists, such as `argv`,
/// are easier to read as a whole.
fn parts(difference: &Difference) -> Vec<Difference> {
    fn maps(value: &Value) -> Option<&[Value]> {
        match value {
            Value::Null => Some(&[]),
            Value::Array(elements) if elements.iter().all(Value::is_object) => Some(elements),
            _ => None,
        }
    }
    match (&difference.from, &difference.to) {
        (Value::Null, Value::Object(_)) | (Value::Object(_), Value::Null) => {
            compare_maps(&difference.field, &difference.from, &difference.to)
        }
        (from, to) => match (maps(from), maps(to)) {
            (Some(from), Some(to)) => compare_lists(&difference.field, from, to),
            _ => Vec::new(),
        },
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn diff(from: &str, to: &str) -> Vec<String> {
        let spec = |fields: &str| ServiceSpec::from_yaml(&format!("{{id: web, {fields}}}")).unwrap();
        let show = |diff: FieldDiff| {
            let Difference { field, from, to } = diff.difference;
            match diff.lines.is_empty() {
                true => format!("{field}: {from} -> {to}"),
                false => format!("{field}: {}", diff.lines.join("|")),
            }
        };
        compare(&spec(from), &spec(to)).into_iter().map(show).collect()
    }

    #[test]
    fn changed_values_are_listed_by_their_paths() {
        assert_eq!(diff("command: a", "command: a, instances: 1"), [""; 0]);
        assert_eq!(
            diff("argv: [a, b]", "argv: [a, c], env: {MODE: fast}, instances: 2"),
            [
                r#"argv: ["a","b"] -> ["a","c"]"#,
                r#"env.MODE: null -> "fast""#,
                "instances: 1 -> 2"
            ]
        );
    }

    #[test]
    fn an_annotation_with_json_is_compared_by_value() {
        let record = |mem: u32| format!(r#"command: a, annotations: {{r: '{{"same": 1, "set": {{"mem": {mem}}}}}'}}"#);
        assert_eq!(diff(&record(1), &record(2)), ["annotations.r: @@ set.mem @@|-1|+2"]);
    }

    #[test]
    fn lists_of_maps_are_compared_by_element_and_texts_by_line() {
        let files = |files: &str| format!("command: a, files: [{files}]");
        let (a, b) = (r#"{path: a, content: "1\n2\n"}"#, "{path: b, content: x}");
        assert_eq!(
            diff(&files(a), &files(&a.replace('2', "3"))),
            ["files[0].content: @@ -1,2 +1,2 @@| 1|-2|+3"]
        );
        assert_eq!(
            diff(&files(a), &files(&format!("{b}, {a}"))),
            [r#"files[0].content: null -> "x""#, r#"files[0].path: null -> "b""#]
        );
        assert_eq!(
            diff(&files(a), "command: a"),
            [
                "files[0].content: @@ -1,2 +0,0 @@|-1|-2",
                r#"files[0].path: "a" -> null"#
            ]
        );
    }
}
