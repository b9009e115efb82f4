//! The `print` sink, which writes rows to the worker's standard output. Changelog rows are prefixed with `+` or `-`.

use std::io::{self, Write};

use super::{ConnectError, OptionError, Options, Sink};
use crate::batch::{RecordBatch, SchemaRef};
use crate::changes;
use crate::format::{Encoder, Encoding, Records};

#[derive(Debug)]
pub(super) struct Print {
    encoder: Box<dyn Encoder>,
    /// The header line, until it is printed with the first batch.
    header: Vec<u8>,
    /// The text before each line.
    label: Option<String>,
}

/// Opens a sink that prints the rows of the sink `name` as JSON, each after that name.
pub(crate) fn open_preview(schema: &SchemaRef, name: &str) -> Result<Box<dyn Sink>, ConnectError> {
    let mut options = Options::new([("timestamps".to_owned(), "iso".to_owned())]);
    let print = Print::parse(schema, &mut options);
    let mut print = print.map_err(|error| ConnectError::permanent("failed to print the rows of a preview", error))?;
    print.label = Some(format!("{name} | "));
    Ok(Box::new(print))
}

impl Print {
    pub(super) fn parse(schema: &SchemaRef, options: &mut Options) -> Result<Print, OptionError> {
        let encoding = Encoding::parse_lines(schema, options)?;
        let (encoder, header) = (encoding.encoder(), encoding.header_line());
        Ok(Print {
            encoder,
            header,
            label: None,
        })
    }

    fn text(&mut self, batch: &RecordBatch) -> Vec<u8> {
        let (batch, operations) = changes::split(batch.clone());
        let (mut text, mut records) = (std::mem::take(&mut self.header), Records::default());
        self.encoder.encode(&batch, &mut records);
        match operations {
            None => text.extend_from_slice(records.bytes()),
            Some(operations) => text.extend(with_signs(&records, operations.values())),
        }
        text
    }
}

pub(super) fn write_stdout(text: &[u8]) -> Result<(), ConnectError> {
    let mut output = io::stdout().lock();
    let printed = output.write_all(text).and_then(|()| output.flush());
    printed.map_err(|error| ConnectError::permanent("failed to write to standard output", error))
}

/// Prefixes each record with `+` for an insertion or `-` for a retraction.
fn with_signs(records: &Records, operations: &[i8]) -> Vec<u8> {
    let mut text = Vec::with_capacity(records.bytes().len() + 2 * records.len());
    for (record, operation) in records.iter().zip(operations) {
        text.extend_from_slice(if *operation > 0 { b"+ " } else { b"- " });
        text.extend_from_slice(record);
        text.push(b'\n');
    }
    text
}

impl Sink for Print {
    fn write(&mut self, batch: &RecordBatch) -> Result<(), ConnectError> {
        let text = self.text(batch);
        let Some(label) = &self.label else {
            return write_stdout(&text);
        };
        let lines = text.split_inclusive(|byte| *byte == b'\n');
        write_stdout(&Vec::from_iter(lines.flat_map(|line| [label.as_bytes(), line])).concat())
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

    use super::*;
    use crate::batch::{DataType, Field, Schema};
    use crate::changes::{INSERT, UPDATE_AFTER, UPDATE_BEFORE};

    #[test]
    fn the_csv_header_of_a_changelog_has_no_sign_prefix() {
        let schema: SchemaRef = Arc::new(Schema::new(vec![Field::new("n", DataType::Int64, false)]));
        let options = [("format", "csv"), ("header", "true")].map(|(key, value)| (key.to_owned(), value.to_owned()));
        let mut print = Print::parse(&schema, &mut Options::new(options)).unwrap();
        let numbers = Arc::new(arrow_array::Int64Array::from(vec![1, 2]));
        let batch = changes::batch(
            &changes::with(&schema),
            vec![numbers],
            vec![UPDATE_BEFORE, UPDATE_AFTER],
        )
        .unwrap();
        assert_eq!(print.text(&batch), b"n\n- 1\n+ 2\n");
        assert_eq!(print.text(&batch), b"- 1\n+ 2\n");
    }

    #[test]
    fn changelog_rows_are_prefixed_with_a_sign() {
        let schema: SchemaRef = Arc::new(Schema::new(vec![Field::new("n", DataType::Int64, false)]));
        let numbers = arrow_array::Int64Array::from(vec![1, 1, 2]);
        let batch = RecordBatch::try_new(Arc::clone(&schema), vec![Arc::new(numbers)]).unwrap();
        let mut records = Records::default();
        let encoding = Encoding::parse_lines(&schema, &mut Options::default()).unwrap();
        encoding.encoder().encode(&batch, &mut records);
        let text = with_signs(&records, &[INSERT, UPDATE_BEFORE, UPDATE_AFTER]);
        assert_eq!(text, b"+ {\"n\":1}\n- {\"n\":1}\n+ {\"n\":2}\n");
    }
}
