//! The `print` sink, which writes rows to the worker's standard output. Changelog rows are prefixed with `+` or `-`.

use std::io::{self, Write};

use super::{ConnectError, OptionError, Options, Sink};
use crate::batch::{RecordBatch, SchemaRef};
use crate::changes;
use crate::format::{Encoder, Encoding, Records};

#[derive(Debug)]
pub(super) struct PrintConfig(Encoding);

impl PrintConfig {
    pub(super) fn parse(schema: &SchemaRef, options: &mut Options) -> Result<PrintConfig, OptionError> {
        Encoding::parse_lines(schema, options).map(PrintConfig)
    }

    pub(super) fn open(self) -> Print {
        let mut encoder = self.0.encoder();
        let mut records = Records::default();
        if self.0.has_header() {
            encoder.header(&mut records);
        }
        Print { encoder, records }
    }
}

#[derive(Debug)]
pub(super) struct Print {
    encoder: Box<dyn Encoder>,
    /// The records that have not been printed yet.
    records: Records,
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
        let (batch, operations) = changes::split(batch.clone());
        self.encoder.encode(&batch, &mut self.records);
        let mut output = io::stdout().lock();
        let printed = match operations {
            None => output.write_all(self.records.bytes()),
            Some(operations) => output.write_all(&with_signs(&self.records, operations.values())),
        };
        let printed = printed.and_then(|()| output.flush());
        self.records.clear();
        printed.map_err(|error| ConnectError::permanent("failed to write to standard output", error))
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
    use super::*;
    use crate::changes::{INSERT, UPDATE_AFTER, UPDATE_BEFORE};

    #[test]
    fn changelog_rows_are_prefixed_with_a_sign() {
        use std::sync::Arc;

        use crate::batch::{DataType, Field, Schema};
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
