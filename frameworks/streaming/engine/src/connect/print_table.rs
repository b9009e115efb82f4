//! The `table` format of the print sink: aligned columns on standard output. All rows go to one worker.

use arrow_cast::display::{ArrayFormatter, FormatOptions};

use super::print::write_stdout;
use super::{ConnectError, OptionError, Options, Sink};
use crate::batch::{RecordBatch, SchemaRef};
use crate::changes;
use crate::options::table;

/// Long values do not widen a column beyond this.
const WIDTH_MAX: usize = 40;

#[derive(Debug)]
pub(super) struct TablePrinter {
    schema: SchemaRef,
    widths: Vec<usize>,
    header_printed: bool,
    /// The number of rows left to print.
    rows_left: u64,
}

impl TablePrinter {
    pub(super) fn parse(schema: &SchemaRef, options: &mut Options) -> Result<TablePrinter, OptionError> {
        let schema = changes::without(schema);
        let names = schema.fields().iter().map(|field| field.name());
        Ok(TablePrinter {
            widths: names.map(|name| name.chars().count()).collect(),
            schema,
            header_printed: false,
            rows_left: options.optional(table::print::ROWS)?.unwrap_or(u64::MAX),
        })
    }

    /// Formats the values of a batch, by row.
    fn cells(&self, batch: &RecordBatch) -> Result<Vec<Vec<String>>, arrow_schema::ArrowError> {
        let options = FormatOptions::new()
            .with_null("NULL")
            .with_timestamp_format(Some("%Y-%m-%d %H:%M:%S%.f"));
        let columns = batch.columns().iter();
        let columns = columns.map(|column| ArrayFormatter::try_new(column.as_ref(), &options));
        let columns = columns.collect::<Result<Vec<_>, _>>()?;
        let rows = usize::try_from(self.rows_left)
            .unwrap_or(usize::MAX)
            .min(batch.num_rows());
        let row = |row: usize| {
            let cells = columns.iter().map(|column| column.value(row).try_to_string());
            cells.map(|cell| cell.map(|cell| escape_controls(&cell))).collect()
        };
        (0..rows).map(row).collect()
    }

    /// Formats a batch as lines. Changelog rows are prefixed with `+` or `-`.
    fn text(&mut self, batch: &RecordBatch) -> Result<String, arrow_schema::ArrowError> {
        let (batch, operations) = changes::split(batch.clone());
        let cells = self.cells(&batch)?;
        self.rows_left -= cells.len() as u64;
        for row in &cells {
            for (width, cell) in self.widths.iter_mut().zip(row) {
                *width = cell.chars().count().min(WIDTH_MAX).max(*width);
            }
        }
        let mut text = String::new();
        if !std::mem::replace(&mut self.header_printed, true) {
            if operations.is_some() {
                text.push_str("  ");
            }
            let names = self.schema.fields().iter().map(|field| field.name().as_str());
            self.line(names, &mut text);
        }
        for (index, row) in cells.iter().enumerate() {
            if let Some(operations) = &operations {
                text.push_str(if operations.value(index) > 0 { "+ " } else { "- " });
            }
            self.line(row.iter().map(String::as_str), &mut text);
        }
        Ok(text)
    }

    /// Appends a line, with numbers aligned to the right.
    fn line<'a>(&self, cells: impl Iterator<Item = &'a str>, text: &mut String) {
        let start = text.len();
        for ((cell, width), field) in cells.zip(&self.widths).zip(self.schema.fields()) {
            if text.len() > start {
                text.push_str("  ");
            }
            let padding = " ".repeat(width.saturating_sub(cell.chars().count()));
            let (before, after) = if field.data_type().is_numeric() {
                (&*padding, "")
            } else {
                ("", &*padding)
            };
            text.extend([before, cell, after]);
        }
        text.truncate(text.trim_end_matches(' ').len().max(start));
        text.push('\n');
    }
}

/// Escapes control characters, so that a value stays on one line.
fn escape_controls(cell: &str) -> String {
    let escape = |character: char| match character.is_control() {
        true => character.escape_default().to_string(),
        false => character.to_string(),
    };
    match cell.chars().any(char::is_control) {
        true => cell.chars().map(escape).collect(),
        false => cell.to_owned(),
    }
}

impl Sink for TablePrinter {
    fn write(&mut self, batch: &RecordBatch) -> Result<(), ConnectError> {
        let text = self
            .text(batch)
            .map_err(|error| ConnectError::permanent("failed to format rows as a table", error))?;
        write_stdout(text.as_bytes())
    }

    fn prepare(&mut self, _epoch: u64) -> Result<Option<Vec<u8>>, ConnectError> {
        Ok(None)
    }

    fn commit(&mut self, _handle: &[u8]) -> Result<(), ConnectError> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow_array::{Int64Array, StringArray, TimestampMillisecondArray};

    use super::*;
    use crate::batch::{DataType, EVENT_TIME, Field, Schema};

    #[test]
    fn columns_fit_their_values_and_newlines_are_escaped() {
        let schema: SchemaRef = Arc::new(Schema::new(vec![
            Field::new("page", DataType::Utf8, true),
            Field::new("clicks", DataType::Int64, true),
            Field::new("at", EVENT_TIME, true),
        ]));
        let mut options = Options::new([("rows".to_owned(), "3".to_owned())]);
        let mut table = TablePrinter::parse(&schema, &mut options).unwrap();
        let batch = |pages: Vec<Option<&str>>, clicks: Vec<Option<i64>>, at: Vec<Option<i64>>| {
            let columns = vec![
                Arc::new(StringArray::from(pages)) as _,
                Arc::new(Int64Array::from(clicks)) as _,
                Arc::new(TimestampMillisecondArray::from(at)) as _,
            ];
            RecordBatch::try_new(Arc::clone(&schema), columns).unwrap()
        };
        let first = batch(
            vec![Some("/ä\nb"), None],
            vec![Some(12), None],
            vec![Some(0), Some(1_500)],
        );
        assert_eq!(
            table.text(&first).unwrap(),
            "page   clicks  at\n\
             /ä\\nb      12  1970-01-01 00:00:00\n\
             NULL     NULL  1970-01-01 00:00:01.500\n"
        );
        // The limit is three rows.
        let more = batch(
            vec![Some("c"), Some("d")],
            vec![Some(1), Some(1_234_567)],
            vec![None, None],
        );
        assert_eq!(table.text(&more).unwrap(), "c           1  NULL\n");
        assert_eq!(table.text(&more).unwrap(), "");
    }
}
