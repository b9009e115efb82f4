//! Schema inference for CSV: detects the delimiter, title lines and the header.

use std::collections::{BTreeMap, HashSet};

use super::Declaration;
use super::column::{Notation, is_missing};
use crate::format::Columns;

const DELIMITERS: [char; 4] = [',', ';', '\t', '|'];
/// The number of records in the sample.
const RECORDS_MAX: usize = 2_000;
/// The maximum number of title lines before the header.
const TITLE_LINES_MAX: usize = 20;

/// A record, with the 0-based index of its first line.
struct Record {
    line: usize,
    fields: Vec<String>,
}

fn records(text: &str, delimiter: char) -> Vec<Record> {
    let (mut records, mut fields, mut field) = (Vec::new(), Vec::new(), String::new());
    let (mut line, mut first_line, mut quoted) = (0, 0, false);
    let mut characters = text.chars().peekable();
    while let Some(character) = characters.next() {
        line += usize::from(character == '\n');
        match character {
            '"' if quoted && characters.next_if_eq(&'"').is_some() => field.push('"'),
            '"' if quoted || field.bytes().all(|byte| byte == b' ') => quoted = !quoted,
            _ if quoted => field.push(character),
            '\r' if characters.peek() == Some(&'\n') => {}
            '\n' => {
                fields.push(std::mem::take(&mut field));
                let fields = std::mem::take(&mut fields);
                records.push(Record {
                    line: first_line,
                    fields,
                });
                first_line = line;
                if records.len() == RECORDS_MAX {
                    return records;
                }
            }
            _ if character == delimiter => fields.push(std::mem::take(&mut field)),
            _ => field.push(character),
        }
    }
    if !field.is_empty() || !fields.is_empty() {
        fields.push(field);
        records.push(Record {
            line: first_line,
            fields,
        });
    }
    records
}

impl Record {
    fn non_blank_count(&self) -> usize {
        self.fields.iter().filter(|field| !field.trim().is_empty()).count()
    }

    /// The number of fields, without trailing blank ones.
    fn width(&self) -> usize {
        let last = self.fields.iter().rposition(|field| !field.trim().is_empty());
        last.map_or(0, |last| last + 1)
    }

    fn field(&self, column: usize) -> &str {
        self.fields.get(column).map_or("", String::as_str)
    }
}

/// The most common number of fields, and the number of records that have it.
fn most_common_width(records: &[Record]) -> (usize, usize) {
    let mut counts = BTreeMap::new();
    for record in records {
        *counts.entry(record.fields.len()).or_insert(0) += 1;
    }
    let mode = counts.into_iter().max_by_key(|(count, frequency)| (*frequency, *count));
    mode.unwrap_or((0, 0))
}

/// Returns the delimiter, the usual number of fields, and the records. A file with a single
/// column is accepted only if `is_csv`.
fn detect_delimiter(text: &str, is_csv: bool) -> Option<(char, usize, Vec<Record>)> {
    let candidates = DELIMITERS.into_iter().map(|delimiter| {
        let mut records = records(text, delimiter);
        records.retain(|record| record.fields.len() > 1 || record.non_blank_count() > 0);
        // Ignore title lines.
        let title = records
            .iter()
            .take(TITLE_LINES_MAX)
            .take_while(|record| record.fields.len() == 1)
            .count();
        let (count, frequency) = most_common_width(&records[title.min(records.len().saturating_sub(2))..]);
        let is_table = count > 1 && frequency * 2 >= records.len() - title && (frequency > 1 || title == 0);
        (is_table || is_csv && delimiter == ',').then_some(((is_table, frequency, count), delimiter, records))
    });
    let ((.., count), delimiter, records) = candidates.flatten().rev().max_by_key(|(rank, ..)| *rank)?;
    Some((delimiter, count, records))
}

pub(super) fn infer(text: &str, is_csv: bool) -> Option<Declaration> {
    let (delimiter, count, records) = detect_delimiter(text, is_csv)?;
    let is_regular = |record: &&Record| record.fields.len() == count;
    let width = records.iter().filter(is_regular).map(Record::width).max()?;
    // A title line may have as many delimiters as a row, but mostly blank fields.
    let is_row = |record: &Record| {
        (record.fields.len() == count || record.width() == width) && record.non_blank_count() >= width.clamp(1, 2)
    };
    let first = records.iter().position(is_row)?;
    let rows = |start: usize| records[start..].iter().filter(is_regular).collect::<Vec<_>>();
    let is_sparse = |record: &&Record| record.non_blank_count() * 2 <= width;
    let last = first
        + records[first..]
            .iter()
            .take(TITLE_LINES_MAX)
            .take_while(is_sparse)
            .count();
    let candidates = [Some(last), Some(first), first.checked_sub(1).filter(|_| width == 2)];
    let header = candidates.into_iter().flatten().find(|&index| {
        let record = records.get(index);
        record
            .is_some_and(|record| record.width() >= width.min(2) && is_header(record, &rows(index + 1), index <= first))
    });
    let skipped = records[header.unwrap_or(first)].line;
    let rows = rows(header.map_or(first, |header| header + 1));
    let header = header.map(|header| &records[header]);
    let count = header.map_or(count, |header| width.max(header.width()).min(header.fields.len()));
    let names = Columns::header_names((0..count).map(|column| header.map_or("", |header| header.field(column))));
    let columns: Vec<Vec<&str>> = (0..count).map(|column| values(&rows, column)).collect();
    let notation = Notation::infer(&columns);
    let mut options = vec![("format", "csv".to_owned())];
    match delimiter {
        ',' => {}
        '\t' => options.push(("delimiter", "\\t".to_owned())),
        other => options.push(("delimiter", other.to_string())),
    }
    options.extend(header.map(|_| ("header", "TRUE".to_owned())));
    let is_spaced = |row: &&Record| row.fields[1..].iter().all(|field| field.starts_with(' '));
    if count > 1 && !rows.is_empty() && rows.iter().all(is_spaced) {
        options.push(("skip_initial_space", "TRUE".to_owned()));
    }
    options.extend((skipped > 0).then(|| ("skip_rows", skipped.to_string())));
    options.extend(notation.null.map(|null| ("null", null.to_owned())));
    options.extend(notation.comma.then(|| ("decimal", ",".to_owned())));
    let columns = names
        .iter()
        .zip(&columns)
        .map(|(name, values)| notation.infer_with_comment(name, values));
    let empty = rows.iter().find(|row| row.non_blank_count() == 0);
    let empty_line = empty.map(|row| row.line + 1);
    let comment = |line| format!("Line {line} has delimiters only. Such lines are rows of NULLs.");
    Some(Declaration {
        columns: columns.collect(),
        options,
        comments: empty_line.map(comment).into_iter().collect(),
        ..Declaration::default()
    })
}

fn values<'a>(rows: &[&'a Record], column: usize) -> Vec<&'a str> {
    rows.iter().map(|row| row.field(column)).collect()
}

/// Returns true if a record looks like a header: it has words above numbers or dates. The first record also qualifies
/// if all its fields are distinct words that do not recur in their columns.
fn is_header(record: &Record, rows: &[&Record], is_first: bool) -> bool {
    let names: Vec<&str> = record.fields[..record.width()].iter().map(|name| name.trim()).collect();
    // A header recurs in files that were concatenated.
    let rows: Vec<&Record> = rows.iter().copied().filter(|row| row.fields != record.fields).collect();
    let columns: Vec<Vec<&str>> = (0..names.len()).map(|column| values(&rows, column)).collect();
    let notation = Notation::infer(&columns);
    let is_text = |values: &[&str]| notation.infer_column("", values).data_type == "VARCHAR";
    let is_word = |name: &str| name.contains(char::is_alphabetic) && !is_missing(name) && is_text(&[name]);
    let named = || names.iter().zip(&columns);
    let typed: Vec<bool> = named()
        .filter(|(_, values)| !is_text(values))
        .map(|(name, _)| is_word(name))
        .collect();
    let mut seen = HashSet::new();
    let is_name = |(name, values): (&&str, &Vec<&str>)| {
        // An unnamed column that has no gaps is an index, as pandas writes it.
        let is_named = !name.is_empty() || values.iter().all(|value| !value.is_empty());
        is_named
            && is_text(&[name])
            && seen.insert(name.to_string())
            && values.iter().all(|value| value.trim() != *name)
    };
    let is_above_values = typed.iter().filter(|is_word| **is_word).count() * 2 > typed.len();
    // Years, for example, may be the names of columns.
    let begins_with_word = typed.first() == Some(&true) && is_first;
    is_above_values || begins_with_word || is_first && named().all(is_name)
}
