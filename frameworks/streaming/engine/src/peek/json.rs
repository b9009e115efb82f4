//! Schema inference for JSON: the members of objects become columns.

use std::collections::HashMap;

use super::column::{self, DEPTH_MAX, Notation, row_type};
use super::{Declaration, InferredColumn, debezium};
use crate::encoding::json_nested::{Kind, Node};
use crate::format::ArrayLines;

/// The number of records in the sample.
const RECORDS_MAX: usize = 2_000;
/// The range of Unix timestamps of this century, in each unit.
const UNITS: [(&str, std::ops::Range<i64>); 3] = [
    ("seconds", 946_684_800..4_102_444_800),
    ("milliseconds", 946_684_800_000..4_102_444_800_000),
    ("microseconds", 946_684_800_000_000..4_102_444_800_000_000),
];
/// Substrings that suggest a timestamp column.
const TIME_NAME_HINTS: [&str; 5] = ["time", "date", "stamp", "_at", "when"];
/// The maximum number of title lines before the first record.
const TITLE_LINES_MAX: usize = 10;

pub(super) fn infer(text: &str) -> Option<Declaration> {
    let lines: String;
    let text = match text.trim_start().starts_with('[') {
        false => text,
        true => {
            let mut converted = Vec::new();
            // Ignore the error: the sample may end in the middle of the array.
            let _ = std::io::Read::read_to_end(&mut ArrayLines::new(text.as_bytes()), &mut converted);
            lines = String::from_utf8(converted).ok()?;
            &lines
        }
    };
    let is_blank = |line: &&str| line.trim().is_empty();
    let first = text.lines().position(|line| line.trim_start().starts_with('{'))?;
    let is_title = |line: &&str| !is_blank(line) && line.trim() != "null";
    let title = text.lines().take(first).filter(is_title).count();
    let records = text.lines().skip(first).filter(|line| !is_blank(line));
    let nodes: Vec<Option<Node<'_>>> = records.take(RECORDS_MAX).map(Node::parse).collect();
    let records: Vec<&Node<'_>> = nodes.iter().flatten().collect();
    if title > TITLE_LINES_MAX || records.len() * 2 < nodes.len() {
        return None;
    }
    let mut declaration = debezium::infer(&records).or_else(|| infer_from_objects(&records))?;
    declaration
        .options
        .extend((title > 0).then(|| ("skip_rows", first.to_string())));
    Some(declaration)
}

/// Infers columns from the members of objects. Returns `None` if there are no members.
pub(super) fn infer_from_objects(nodes: &[&Node<'_>]) -> Option<Declaration> {
    let (members, mut unit) = (members(nodes), None);
    let columns = members
        .iter()
        .map(|(name, values)| column(name, values, &mut unit))
        .collect();
    let unit = unit.filter(|unit| *unit != "milliseconds");
    (!members.is_empty()).then(|| Declaration {
        columns,
        options: unit.map(|unit| ("timestamps", unit.to_owned())).into_iter().collect(),
        ..Declaration::default()
    })
}

type Members<'a, 'b> = Vec<(&'b str, Vec<&'b Node<'a>>)>;

/// The non-null values of each member, in order of first appearance.
fn members<'a, 'b>(nodes: &[&'b Node<'a>]) -> Members<'a, 'b> {
    let mut members: Members<'a, 'b> = Vec::new();
    let mut indices = HashMap::new();
    for node in nodes {
        let Kind::Object(object) = &node.kind else { continue };
        for (name, value) in object {
            let index = *indices.entry(&**name).or_insert(members.len());
            if index == members.len() {
                members.push((name, Vec::new()));
            }
            if !matches!(value.kind, Kind::Null) {
                members[index].1.push(value);
            }
        }
    }
    members
}

/// Infers a column. All numeric timestamps of a source have one `unit`, which the first such column sets.
fn column(name: &str, values: &[&Node<'_>], unit: &mut Option<&'static str>) -> InferredColumn {
    let declared = |data_type: String| InferredColumn::new(name, data_type);
    let numbers = || values.iter().map(|value| value.text.trim_matches('"').parse::<i64>());
    let lower = name.to_lowercase();
    let is_time = TIME_NAME_HINTS.iter().any(|part| lower.contains(part))
        || lower.split(['_', '-', '.', ' ']).any(|word| word == "ts")
        || ["Ts", "At"].iter().any(|end| name.ends_with(end));
    if is_time
        && !values.is_empty()
        && let Ok(numbers) = numbers().collect::<Result<Vec<i64>, _>>()
    {
        let fits = UNITS
            .iter()
            .find(|(_, range)| numbers.iter().all(|number| range.contains(number)));
        if let Some((found, _)) = fits
            && unit.is_none_or(|unit| unit == *found)
        {
            *unit = Some(found);
            let data_type = if *found == "microseconds" {
                "TIMESTAMP(6)"
            } else {
                "TIMESTAMP"
            };
            return declared(data_type.to_owned());
        }
    }
    let texts: Option<Vec<&str>> = values
        .iter()
        .map(|value| match &value.kind {
            Kind::Text(text) => Some(&**text),
            _ => None,
        })
        .collect();
    match texts.filter(|texts| !texts.is_empty()) {
        Some(texts) => {
            let typed = Notation::default().infer_column("", &texts);
            // Quoted numbers are usually identifiers.
            match ["TIMESTAMP", "TIMESTAMP(6)", "DATE"].contains(&typed.data_type.as_str()) {
                true => InferredColumn {
                    name: name.to_owned(),
                    ..typed
                },
                false => declared("VARCHAR".to_owned()),
            }
        }
        None => declared(data_type(values, 0)),
    }
}

fn data_type(values: &[&Node<'_>], depth: usize) -> String {
    let mut present = values.to_vec();
    present.retain(|value| !matches!(value.kind, Kind::Null));
    let all =
        |predicate: &dyn Fn(&Node<'_>) -> bool| !present.is_empty() && present.iter().all(|value| predicate(value));
    let is_boolean = |node: &Node<'_>| matches!(node.kind, Kind::Literal) && ["true", "false"].contains(&node.text);
    let is_number = |node: &Node<'_>| matches!(node.kind, Kind::Literal) && !is_boolean(node);
    if all(&is_boolean) {
        return "BOOLEAN".to_owned();
    }
    if all(&|node| is_number(node) && node.text.parse::<i64>().is_ok()) {
        return "BIGINT".to_owned();
    }
    if all(&|node| is_number(node) && column::is_long_integer(node.text)) {
        return "DECIMAL(38, 0)".to_owned();
    }
    if all(&is_number) {
        return "DOUBLE".to_owned();
    }
    if depth < DEPTH_MAX && all(&|node| matches!(node.kind, Kind::List(_))) {
        let elements = present.iter().flat_map(|node| match &node.kind {
            Kind::List(list) => list.iter().collect(),
            _ => Vec::new(),
        });
        return format!("ARRAY<{}>", data_type(&elements.collect::<Vec<_>>(), depth + 1));
    }
    if depth < DEPTH_MAX && all(&|node| matches!(node.kind, Kind::Object(_))) {
        let fields = members(&present).into_iter();
        let fields = fields.map(|(name, values)| (name, data_type(&values, depth + 1)));
        return row_type(fields.collect());
    }
    "VARCHAR".to_owned()
}
