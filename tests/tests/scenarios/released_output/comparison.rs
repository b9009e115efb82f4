//! The differences between two outputs of a command that would break a script.

use std::collections::BTreeSet;

use serde::Deserialize;
use serde_json::Value;

pub(super) struct Output {
    pub(super) code: i32,
    pub(super) stdout: String,
}

/// The part of the output that must stay, besides the exit code.
#[derive(Debug, Clone, Copy, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum Check {
    /// Nothing.
    Exit,
    /// All words, except the values of those with digits.
    Text,
    /// The position of each column, in each table.
    Table,
    /// Each field and its type.
    Json,
    /// The same, with one document on each line.
    Jsonl,
}

impl Check {
    /// Describes the first breaking change.
    pub(super) fn compare(self, released: &Output, current: &Output) -> Result<(), String> {
        if released.code != current.code {
            return Err(format!("the exit code was {}, and is {}", released.code, current.code));
        }
        let old = released.stdout.as_str();
        let new = current.stdout.as_str();
        let result = match self {
            Self::Exit => Ok(()),
            Self::Text if words(old) == words(new) => Ok(()),
            Self::Text => Err(format!("the text was {old:?}")),
            Self::Table => compare_tables(old, new),
            Self::Json => compare_fields(&fields([old])?, &fields([new])?),
            Self::Jsonl => compare_fields(&fields(old.lines())?, &fields(new.lines())?),
        };
        result.map_err(|change| format!("{change}; the output is now:\n{new}"))
    }
}

/// Splits each line into words. Ids, addresses and times differ between runs, so a word with a digit becomes `None`.
fn words(text: &str) -> Vec<Vec<Option<&str>>> {
    let constant = |word| Some(word).filter(|word: &&str| !word.contains(|c: char| c.is_ascii_digit()));
    text.lines()
        .map(|line| line.split_whitespace().map(constant).collect())
        .collect()
}

fn compare_tables(released: &str, current: &str) -> Result<(), String> {
    let begins_with_header = |text: &str| text.lines().next().and_then(columns).is_some();
    if begins_with_header(released) && !begins_with_header(current) {
        return Err("the first line is no longer a header".to_owned());
    }
    let released_headers: Vec<_> = released.lines().filter_map(columns).collect();
    if released_headers.is_empty() {
        return Err("the recording has no table".to_owned());
    }

    let mut current_headers = current.lines().filter_map(columns);
    for released_header in released_headers {
        let header = current_headers.next().unwrap_or_default();
        for (index, name) in released_header.iter().enumerate() {
            if header.get(index) != Some(name) {
                return Err(format!("{name} is no longer column {}", index + 1));
            }
        }
    }
    Ok(())
}

/// Returns the names of the columns, if the line is the header of a table.
fn columns(line: &str) -> Option<Vec<&str>> {
    let names: Vec<&str> = line
        .split("  ")
        .map(str::trim)
        .filter(|name| !name.is_empty())
        .collect();
    let is_header = line.starts_with(char::is_uppercase) && !line.contains(char::is_lowercase);
    is_header.then_some(names)
}

fn compare_fields(released: &BTreeSet<String>, current: &BTreeSet<String>) -> Result<(), String> {
    if !released.iter().any(|path| path.contains('.')) {
        return Err("the recording has no field".to_owned());
    }
    match released.difference(current).find(|field| !depends_on_the_host(field)) {
        Some(field) => Err(format!("`{field}` is missing")),
        None => Ok(()),
    }
}

/// An agent adds attributes that describe its host, and a counter is `null` if the kernel lacks it.
fn depends_on_the_host(field: &str) -> bool {
    const COUNTERS: [&str; 6] = [
        "pressure_percent",
        "peak_bytes",
        "read_bytes",
        "written_bytes",
        "rx_bytes",
        "tx_bytes",
    ];
    if let Some((_, attribute)) = field.split_once(".attributes.") {
        return !attribute.starts_with("rack");
    }
    let path = field.strip_suffix(": number").unwrap_or_default();
    COUNTERS.iter().any(|counter| path.ends_with(counter))
}

/// Returns each path in JSON documents, such as `$[].id`, and again with its type, such as `$[].id: string`.
fn fields<'a>(documents: impl IntoIterator<Item = &'a str>) -> Result<BTreeSet<String>, String> {
    let mut fields = BTreeSet::new();
    for document in documents {
        let value = serde_json::from_str(document).map_err(|error| format!("invalid JSON {document:?}: {error}"))?;
        add_fields("$", &value, &mut fields);
    }
    Ok(fields)
}

fn add_fields(path: &str, value: &Value, fields: &mut BTreeSet<String>) {
    fields.insert(path.to_owned());
    let kind = match value {
        // An optional value has no type to keep.
        Value::Null => return,
        Value::Bool(_) => "boolean",
        Value::Number(_) => "number",
        Value::String(_) => "string",
        Value::Array(items) => {
            for item in items {
                add_fields(&format!("{path}[]"), item, fields);
            }
            "array"
        }
        Value::Object(members) => {
            for (name, member) in members {
                add_fields(&format!("{path}.{name}"), member, fields);
            }
            "object"
        }
    };
    fields.insert(format!("{path}: {kind}"));
}

#[test]
fn only_additions_are_compatible() {
    let output = |code, stdout: &str| Output {
        code,
        stdout: stdout.to_owned(),
    };
    let table = "ID  LAST END\na1  -\n";
    let json = r#"[{"a":{"b":1},"c":null}]"#;
    for (check, released, current, expected) in [
        (Check::Table, table, "ID     LAST END  NEW\nlong1  -         x\n", ""),
        (
            Check::Table,
            table,
            "ID  NEW  LAST END\n",
            "LAST END is no longer column 2",
        ),
        (Check::Table, table, "ID\n", "LAST END is no longer column 2"),
        (
            Check::Table,
            table,
            "1 row\nID  LAST END\n",
            "the first line is no longer a header",
        ),
        (Check::Table, "A  B\n\nC  D\n", "A  B\n", "C is no longer column 1"),
        (Check::Table, "", "", "the recording has no table"),
        (Check::Json, json, r#"[{"a":{"b":2,"new":1},"c":"x"}]"#, ""),
        (Check::Json, json, r#"[{"a":{},"c":null}]"#, "`$[].a.b` is missing"),
        (Check::Json, json, r#"[{"a":{"b":1}}]"#, "`$[].c` is missing"),
        (
            Check::Json,
            json,
            r#"[{"a":{"b":"1"},"c":1}]"#,
            "`$[].a.b: number` is missing",
        ),
        (Check::Json, r#"{"rx_bytes":1}"#, r#"{"rx_bytes":null}"#, ""),
        (Check::Json, r#"{"rx_bytes":1}"#, "{}", "`$.rx_bytes` is missing"),
        (Check::Json, "[]", "[]", "the recording has no field"),
        (Check::Jsonl, r#"{"a":1}"#, r#"[{"a":1}]"#, "`$.a` is missing"),
        (Check::Text, "version 3", "version 4", ""),
        (
            Check::Text,
            "version 3",
            "version 3, unchanged",
            "the text was \"version 3\"",
        ),
    ] {
        let change = check.compare(&output(0, released), &output(0, current));
        let change = change.err().unwrap_or_default();
        assert_eq!(change.split(';').next(), Some(expected), "{current}");
    }
    assert!(Check::Exit.compare(&output(4, ""), &output(3, "")).is_err());
}
