//! The CSV format (RFC 4180). Fields map to columns by position, or by the names in a header.
//!
//! The crate `csv-core` does not fit. It does not report whether a field was quoted, which separates an empty string
//! from NULL, and it accepts invalid quoting, for which a source must reject the record.

use std::ops::Range;

use arrow_schema::FieldRef;

use super::batcher::{BYTE_ORDER_MARK, SkipBlankLines, strip_bom};
use super::{Columns, DecodeError, Decoder, Encoder, Records};
use crate::batch::{RecordBatch, SchemaRef};
use crate::calendar::TimePattern;
use crate::encoding::cells::{Cell, cells};
use crate::encoding::json_nested;
use crate::encoding::patterns::Patterns;
use crate::encoding::rows::BatchBuilder;
use crate::encoding::text::{self, Timestamps};
use crate::options::{OptionError, Options, table};

#[derive(Debug, Clone, PartialEq)]
pub(super) struct Dialect {
    delimiter: u8,
    quote: Option<u8>,
    /// The unquoted text that represents NULL.
    null: Vec<u8>,
    timestamps: Timestamps,
    /// True if numbers have a decimal comma, and points as thousands separators.
    decimal_comma: bool,
    /// Skips spaces after a delimiter. `None` infers this from the header.
    skip_initial_space: Option<bool>,
    patterns: Patterns,
}

impl Dialect {
    pub(super) fn parse(options: &mut Options) -> Result<Dialect, OptionError> {
        let delimiter = match options.string(table::csv::DELIMITER)?.as_str() {
            "\\t" => b'\t',
            text => single_ascii(text).ok_or_else(|| table::csv::DELIMITER.invalid())?,
        };
        let quote = match options.string(table::csv::QUOTE)?.as_str() {
            "" => None,
            text => {
                let quote = single_ascii(text).filter(|quote| *quote != delimiter);
                Some(quote.ok_or_else(|| table::csv::QUOTE.invalid())?)
            }
        };
        Ok(Dialect {
            delimiter,
            quote,
            null: options.string(table::csv::NULL)?.into_bytes(),
            timestamps: Timestamps::parse(options)?,
            decimal_comma: options.string(table::csv::DECIMAL)? == ",",
            skip_initial_space: options.optional(table::csv::SKIP_INITIAL_SPACE)?,
            patterns: Patterns::parse(options)?,
        })
    }

    pub(super) fn quote(&self) -> Option<u8> {
        self.quote
    }

    /// Returns which blank lines a source with several columns skips. If the delimiter is whitespace, a whitespace-only
    /// line is a record, so only empty lines are skipped.
    pub(super) fn skip_blank_lines(&self) -> SkipBlankLines {
        match self.delimiter.is_ascii_whitespace() {
            true => SkipBlankLines::Empty,
            false => SkipBlankLines::Whitespace,
        }
    }

    /// Returns true if every delimiter in the header is followed by a space.
    fn has_initial_spaces(&self, header: &[u8]) -> bool {
        let mut names = header.split(|byte| *byte == self.delimiter).skip(1).peekable();
        names.peek().is_some() && names.all(|name| name.starts_with(b" "))
    }

    /// Returns true if a quote that follows the unquoted text `before` opens a quoted field.
    pub(super) fn is_field_start(&self, before: &[u8]) -> bool {
        before.last() == Some(&self.delimiter) || before == BYTE_ORDER_MARK
    }

    /// Returns true if the quoting of a record is valid.
    pub(super) fn has_valid_quoting(&self, record: &[u8]) -> bool {
        Fields::default().split(strip_bom(record), self).is_ok()
    }
}

fn single_ascii(text: &str) -> Option<u8> {
    match text.as_bytes() {
        [byte] if byte.is_ascii() && !matches!(byte, b'\n' | b'\r') => Some(*byte),
        _ => None,
    }
}

#[derive(Debug, Default)]
struct Fields {
    /// The contents of quoted fields, unescaped.
    unquoted: Vec<u8>,
    ranges: Vec<FieldRange>,
}

#[derive(Debug, Clone, PartialEq, Eq)]
enum FieldRange {
    /// A range of the record.
    Plain(Range<usize>),
    /// A range of the `unquoted` buffer.
    Unquoted(Range<usize>),
}

impl Fields {
    fn split(&mut self, record: &[u8], dialect: &Dialect) -> Result<(), DecodeError> {
        self.unquoted.clear();
        self.ranges.clear();
        let mut offset = 0;
        loop {
            if dialect.quote.is_some() && record.get(offset).copied() == dialect.quote {
                offset = self.quoted(record, offset + 1, dialect)?;
            } else {
                let rest = &record[offset..];
                let end = memchr::memchr(dialect.delimiter, rest).unwrap_or(rest.len());
                self.ranges.push(FieldRange::Plain(offset..offset + end));
                offset += end;
            }
            if offset == record.len() {
                return Ok(());
            }
            offset += 1;
            while dialect.skip_initial_space == Some(true) && record.get(offset) == Some(&b' ') {
                offset += 1;
            }
        }
    }

    /// Reads a quoted field from after its opening quote. Returns the position of the next delimiter.
    fn quoted(&mut self, record: &[u8], mut offset: usize, dialect: &Dialect) -> Result<usize, DecodeError> {
        let quote = dialect.quote.unwrap_or_default();
        let start = self.unquoted.len();
        loop {
            let end =
                memchr::memchr(quote, &record[offset..]).ok_or(DecodeError::new("invalid CSV: unclosed quote"))?;
            self.unquoted.extend_from_slice(&record[offset..offset + end]);
            offset += end + 1;
            match record.get(offset) {
                // A doubled quote is an escaped quote.
                Some(next) if *next == quote => {
                    self.unquoted.push(quote);
                    offset += 1;
                }
                Some(next) if *next != dialect.delimiter => {
                    return Err(DecodeError::new("invalid CSV: text after a closing quote"));
                }
                _ => {
                    self.ranges.push(FieldRange::Unquoted(start..self.unquoted.len()));
                    return Ok(offset);
                }
            }
        }
    }

    /// The content of a field, and whether it was quoted.
    fn get<'a>(&'a self, record: &'a [u8], index: usize) -> Option<(&'a [u8], bool)> {
        self.ranges.get(index).map(|range| match range {
            FieldRange::Plain(range) => (&record[range.clone()], false),
            FieldRange::Unquoted(range) => (&self.unquoted[range.clone()], true),
        })
    }
}

#[derive(Debug)]
pub(super) struct CsvDecoder {
    dialect: Dialect,
    header_decides_spaces: bool,
    rows: BatchBuilder,
    fields: Fields,
    columns: Columns,
    /// The field index of each column, or `None` if the header lacks it.
    field_indices: Vec<Option<usize>>,
    /// The minimum number of fields in a record.
    fields_min: usize,
    /// The number of fields and `field_indices` of a record that omits the partition columns. `None` after a header.
    without_partitions: Option<(usize, Vec<Option<usize>>)>,
    /// A buffer for converting numbers with a decimal comma.
    number: Vec<u8>,
}

impl CsvDecoder {
    pub(super) fn new(columns: &Columns, dialect: &Dialect) -> Result<CsvDecoder, OptionError> {
        dialect.patterns.check(columns.declared())?;
        let wanted = columns.wanted().fields().iter();
        let field_indices = wanted.map(|field| columns.declared().index_of(field.name()).ok());
        let data_index = |field: &FieldRef| columns.data_columns().position(|name| name == field.name());
        let data_indices = columns.wanted().fields().iter().map(data_index).collect();
        Ok(CsvDecoder {
            without_partitions: Some((columns.data_columns().count(), data_indices)),
            dialect: dialect.clone(),
            header_decides_spaces: dialect.skip_initial_space.is_none(),
            rows: BatchBuilder::new(columns.wanted(), &dialect.patterns)?
                .with_defaults(columns.defaults())
                .with_nested_timestamps(dialect.timestamps),
            fields: Fields::default(),
            field_indices: field_indices.collect(),
            fields_min: columns.declared().fields().len(),
            columns: columns.clone(),
            number: Vec::new(),
        })
    }

    fn row(&mut self, record: &[u8]) -> Result<(), DecodeError> {
        text::utf8(record)?;
        self.fields.split(record, &self.dialect)?;
        let count = self.fields.ranges.len();
        // Extra fields are ignored, so columns can be appended to a file's schema later.
        let without_partitions = self.without_partitions.as_ref().filter(|(fields, _)| *fields == count);
        if count < self.fields_min && without_partitions.is_none() {
            let hint = if count == 1 {
                ": the delimiter was not found"
            } else {
                ""
            };
            return Err(DecodeError::new(format!(
                "the CSV record has fewer than {} fields{hint}",
                self.fields_min
            )));
        }
        let field_indices = without_partitions.map_or(&self.field_indices, |(_, indices)| indices);
        for (column, index) in field_indices.iter().enumerate() {
            let Some((text, quoted)) = index.and_then(|index| self.fields.get(record, index)) else {
                continue;
            };
            let cell = self.rows.column(column);
            let is_null = !quoted && text == self.dialect.null;
            if !is_null {
                let number = match self.dialect.decimal_comma && cell.is_number() {
                    true => normalize_decimal_comma(text, &mut self.number),
                    false => Some(text),
                };
                if number.is_some_and(|text| cell.put_text(text, self.dialect.timestamps)) {
                    continue;
                }
                // Many programs quote every field, so a quoted or padded NULL marker counts if it is not a valid value.
                if text.trim_ascii() != self.dialect.null {
                    return Err(self.rows.mistyped(column));
                }
            }
            if !cell.null() {
                return Err(self.rows.missing(column));
            }
        }
        self.rows.end()
    }
}

impl Decoder for CsvDecoder {
    fn record(&mut self, record: &[u8]) -> Result<(), DecodeError> {
        self.row(record).inspect_err(|_| self.rows.roll_back())
    }

    fn header(&mut self, record: &[u8]) -> Result<(), DecodeError> {
        text::utf8(record).map_err(|_| DecodeError::new("the header is not valid UTF-8: set the option `encoding`"))?;
        if self.header_decides_spaces {
            self.dialect.skip_initial_space = Some(self.dialect.has_initial_spaces(record));
        }
        self.fields.split(record, &self.dialect)?;
        let names: Vec<_> = (0..self.fields.ranges.len())
            .filter_map(|index| self.fields.get(record, index))
            .filter_map(|(name, _)| std::str::from_utf8(name).ok())
            .map(str::trim)
            .collect();
        let unique = Columns::header_names(names.iter().copied());
        self.field_indices = self.columns.field_indices(unique.iter().map(String::as_str))?;
        self.without_partitions = None;
        // Records need not repeat trailing delimiters of the header.
        let named = names.iter().rposition(|name| !name.is_empty());
        let last = self.field_indices.iter().copied().fold(named, Option::max);
        self.fields_min = last.map_or(0, |last| last + 1);
        Ok(())
    }

    fn rows(&self) -> usize {
        self.rows.len()
    }

    fn take(&mut self) -> RecordBatch {
        self.rows.take()
    }
}

/// Converts a number with a decimal comma to one with a point, and removes thousands separators.
fn normalize_decimal_comma<'a>(text: &[u8], number: &'a mut Vec<u8>) -> Option<&'a [u8]> {
    let decimal_comma = text.iter().position(|byte| *byte == b',');
    let mut groups = text[..decimal_comma.unwrap_or(text.len())].split(|byte| *byte == b'.');
    number.clear();
    number.extend(groups.next()?);
    for group in groups {
        if group.len() != 3 {
            return None;
        }
        number.extend(group);
    }
    if let Some(decimal_comma) = decimal_comma {
        number.push(b'.');
        number.extend(&text[decimal_comma + 1..]);
    }
    Some(number)
}

#[derive(Debug)]
pub(super) struct CsvEncoder {
    dialect: Dialect,
    names: Vec<String>,
    /// The date or time pattern of each column that has one.
    patterns: Vec<Option<TimePattern>>,
    field: Vec<u8>,
}

impl CsvEncoder {
    pub(super) fn new(schema: &SchemaRef, dialect: &Dialect) -> Result<CsvEncoder, OptionError> {
        BatchBuilder::new(schema, &dialect.patterns)?;
        dialect.patterns.check(schema)?;
        Ok(CsvEncoder {
            patterns: dialect.patterns.by_column(schema),
            dialect: dialect.clone(),
            names: schema.fields().iter().map(|field| field.name().clone()).collect(),
            field: Vec::new(),
        })
    }

    /// Writes a number with the configured decimal separator.
    fn fraction(&self, field: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
        write(field);
        if self.dialect.decimal_comma
            && let Some(separator) = field.iter_mut().find(|byte| **byte == b'.')
        {
            *separator = b',';
        }
    }

    /// Writes a field, and quotes it if it would otherwise be misread.
    fn put(&self, field: &[u8], bytes: &mut Vec<u8>) {
        let Dialect { delimiter, null, .. } = &self.dialect;
        let Some(quote) = self.dialect.quote else {
            return bytes.extend_from_slice(field);
        };
        let special = |byte: &u8| [*delimiter, quote, b'\n', b'\r'].contains(byte);
        let is_spaced = self.dialect.skip_initial_space == Some(true) && field.starts_with(b" ");
        if field != null && !is_spaced && !field.iter().any(special) && !field.starts_with(BYTE_ORDER_MARK) {
            return bytes.extend_from_slice(field);
        }
        bytes.push(quote);
        for byte in field {
            if *byte == quote {
                bytes.push(quote);
            }
            bytes.push(*byte);
        }
        bytes.push(quote);
    }
}

impl Encoder for CsvEncoder {
    fn header(&mut self, records: &mut Records) {
        for (index, name) in self.names.iter().enumerate() {
            if index > 0 {
                records.bytes.push(self.dialect.delimiter);
            }
            self.put(name.as_bytes(), &mut records.bytes);
        }
        records.end();
    }

    fn encode(&mut self, batch: &RecordBatch, records: &mut Records) {
        let cells = cells(batch);
        let mut field = std::mem::take(&mut self.field);
        for row in 0..batch.num_rows() {
            for (index, cells) in cells.iter().enumerate() {
                if index > 0 {
                    records.bytes.push(self.dialect.delimiter);
                }
                field.clear();
                let pattern = self.patterns[index].as_ref();
                if let Some(text) = pattern.and_then(|pattern| cells.at(row).format_with(pattern)) {
                    self.put(text.as_bytes(), &mut records.bytes);
                    continue;
                }
                match cells.at(row) {
                    Cell::Null => {
                        records.bytes.extend_from_slice(&self.dialect.null);
                        continue;
                    }
                    Cell::Boolean(value) => field.extend_from_slice(if value { b"true" } else { b"false" }),
                    Cell::Integer(value) => text::write_integer(value, &mut field),
                    Cell::Double(value) => self.fraction(&mut field, |field| text::write_double(value, field)),
                    Cell::Decimal(value, scale) => {
                        self.fraction(&mut field, |field| text::write_decimal(value, scale, field));
                    }
                    Cell::Text(value) => field.extend_from_slice(value.as_bytes()),
                    Cell::Timestamp(value) => self.dialect.timestamps.write(value, &mut field),
                    Cell::TimestampMicros(value) => self.dialect.timestamps.write_micros(value, &mut field),
                    Cell::TimestampNanos(value) => text::write_timestamp_nanos(value, 3, &mut field),
                    Cell::Date(value) => text::write_date(value.into(), &mut field),
                    Cell::Time(value) => text::write_time(value, &mut field),
                    Cell::Bytes(value) => text::write_base64(value, &mut field),
                    Cell::Nested(array, row) => json_nested::write(array, row, self.dialect.timestamps, &mut field),
                }
                self.put(&field, &mut records.bytes);
            }
            records.end();
        }
        self.field = field;
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use arrow_array::{BooleanArray, Float64Array, Int64Array, StringArray};
    use proptest::prelude::*;

    use super::*;
    use crate::batch::{DataType, Field, Schema};
    use crate::expr::Value;

    fn schema() -> SchemaRef {
        let column = |name, data_type| Field::new(name, data_type, true);
        Arc::new(Schema::new(vec![
            column("id", DataType::Int64),
            column("note, or \"so\"", DataType::Utf8),
            column("x", DataType::Float64),
            column("ok", DataType::Boolean),
        ]))
    }

    fn dialect(pairs: &[(&str, &str)]) -> Dialect {
        let owned = |(key, value): &(&str, &str)| ((*key).to_owned(), (*value).to_owned());
        let mut options = Options::new(pairs.iter().map(owned));
        let dialect = Dialect::parse(&mut options).unwrap();
        options.finish().unwrap();
        dialect
    }

    proptest! {
        #[test]
        fn rows_are_read_as_they_were_written(
            rows in prop::collection::vec((any::<Option<i64>>(), proptest::option::of("(NULL|[a\",;\n\r é])*"), any::<Option<f64>>(), any::<Option<bool>>()), 0..9),
            null in "|NULL",
            delimiter in ",|;|\\\\t",
            decimal in "[.,]",
            header: bool,
        ) {
            let schema = schema();
            let batch = RecordBatch::try_new(schema.clone(), vec![
                Arc::new(rows.iter().map(|row| row.0).collect::<Int64Array>()),
                Arc::new(rows.iter().map(|row| row.1.as_deref()).collect::<StringArray>()),
                Arc::new(rows.iter().map(|row| row.2).collect::<Float64Array>()),
                Arc::new(rows.iter().map(|row| row.3).collect::<BooleanArray>()),
            ]).unwrap();
            let dialect = dialect(&[("null", &null), ("delimiter", &delimiter), ("decimal", &decimal)]);
            let mut encoder = CsvEncoder::new(&schema, &dialect).unwrap();
            let mut records = Records::default();
            if header {
                encoder.header(&mut records);
            }
            encoder.encode(&batch, &mut records);
            // Two of the columns, in another order.
            let mut decoder = CsvDecoder::new(&Columns::new(&schema, &[3, 1]), &dialect).unwrap();
            let mut records = records.iter();
            if header {
                decoder.header(records.next().unwrap()).unwrap();
            }
            for record in records {
                decoder.record(record).unwrap();
            }
            prop_assert_eq!(decoder.take(), batch.project(&[3, 1]).unwrap());
        }

        #[test]
        fn decoding_never_panics(records in prop::collection::vec(prop::collection::vec(prop_oneof![Just(b','), Just(b'"'), any::<u8>()], 0..20), 0..5)) {
            let mut decoder = CsvDecoder::new(&Columns::all(&schema()), &dialect(&[])).unwrap();
            let _ = records.first().map(|record| decoder.header(record));
            let taken = records.iter().filter(|record| decoder.record(record).is_ok()).count();
            prop_assert_eq!(decoder.take().num_rows(), taken);
        }
    }

    #[test]
    fn a_header_maps_columns_and_missing_ones_are_null() {
        let mut decoder = CsvDecoder::new(&Columns::all(&schema()), &dialect(&[("quote", "'")])).unwrap();
        decoder.header(b"new,ok , ID").unwrap();
        decoder.record(b"'it''s, new',TRUE,7,more").unwrap();
        for (record, reason) in [
            (&b"1,true"[..], "the CSV record has fewer than 3 fields"),
            (b"1,true,x", "id: not a value of BIGINT"),
            (b"'1,true,2", "invalid CSV: unclosed quote"),
            (b"'1'0,true,2", "invalid CSV: text after a closing quote"),
            (b"\xff,true,2", "not UTF-8"),
            (
                b"1;true;2",
                "the CSV record has fewer than 3 fields: the delimiter was not found",
            ),
        ] {
            assert_eq!(decoder.record(record).unwrap_err().to_string(), reason);
        }
        let batch = decoder.take();
        let values: Vec<_> = batch
            .columns()
            .iter()
            .map(|column| Value::from_array(column, 0))
            .collect();
        assert_eq!(
            values,
            [Value::BigInt(7), Value::Null, Value::Null, Value::Boolean(true)]
        );
        assert_eq!(batch.num_rows(), 1);
    }

    fn rows(columns: &[DataType], pairs: &[(&str, &str)], records: &[&str]) -> Vec<Result<Vec<Value>, String>> {
        let fields = columns.iter().enumerate();
        let fields = fields.map(|(index, kind)| Field::new(format!("c{index}"), kind.clone(), true));
        let schema = Arc::new(Schema::new(fields.collect::<Vec<_>>()));
        let mut decoder = CsvDecoder::new(&Columns::all(&schema), &dialect(pairs)).unwrap();
        let read = records.iter().map(|record| {
            decoder
                .record(record.as_bytes())
                .map_err(|decode_error| decode_error.to_string())?;
            let batch = decoder.take();
            Ok(batch
                .columns()
                .iter()
                .map(|column| Value::from_array(column, 0))
                .collect())
        });
        read.collect()
    }

    #[test]
    fn numbers_are_read_as_people_and_other_programs_write_them() {
        let columns = [DataType::Int32, DataType::Int64, DataType::Float64, DataType::Boolean];
        let found = rows(
            &columns,
            &[],
            &["5.0, 5,+7.5, true", "\"\", ,\"\",1.0", "1.000,1,1,1", "5.5,1,1,1"],
        );
        assert_eq!(
            found,
            [
                Ok(vec![
                    Value::Int(5),
                    Value::BigInt(5),
                    Value::Double(7.5),
                    Value::Boolean(true)
                ]),
                Ok(vec![Value::Null, Value::Null, Value::Null, Value::Boolean(true)]),
                Err("c0: not a value of INT".to_owned()),
                Err("c0: not a value of INT".to_owned()),
            ]
        );
    }

    #[test]
    fn a_comma_may_stand_before_fractions_and_points_between_thousands() {
        let columns = [DataType::Int64, DataType::Float64, DataType::Utf8];
        let options = [("decimal", ","), ("delimiter", ";")];
        let found = rows(
            &columns,
            &options,
            &["1.000;-1.234.567,5;1.000", "7,0;21,7;x", "7;1.5;x", "1,5;1;x"],
        );
        let text = |text: &str| Value::Text(text.into());
        assert_eq!(
            found,
            [
                Ok(vec![Value::BigInt(1_000), Value::Double(-1_234_567.5), text("1.000")]),
                Ok(vec![Value::BigInt(7), Value::Double(21.7), text("x")]),
                Err("c1: not a value of DOUBLE".to_owned()),
                Err("c0: not a value of BIGINT".to_owned()),
            ]
        );
    }

    #[test]
    fn a_header_without_declared_columns_is_rejected() {
        let mut decoder = CsvDecoder::new(&Columns::new(&schema(), &[]), &dialect(&[])).unwrap();
        let told = decoder.header(b"id;x;ok").unwrap_err().to_string();
        assert!(told.ends_with(r#"found "id;x;ok""#), "{told}");
        decoder.header(b"id,x,ok").unwrap();
    }
}
