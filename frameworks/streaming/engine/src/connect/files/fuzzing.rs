//! Avro entry points for the targets in `tests/fuzz`.

use std::fs::File;

use super::avro::{AvroReader, AvroWriter};
use super::avro_codec::Codec;
use super::framed::{BufferedFile, Framing as _, Position, Step};
use super::random_access::Cursor;
use crate::connect::ReadResult;
use crate::format::{Decoding, Encoding, Records};

/// The stored position of a source in a container file.
#[derive(Debug, Default)]
pub struct Source(Position);

impl Source {
    /// Restores a reader, and reads up to `steps` times `rows_max` records. Returns true at the end of the data.
    pub fn read(
        &mut self,
        (file, is_final): (File, bool),
        decoding: &Decoding,
        (steps, rows_max): (usize, usize),
        result: &mut ReadResult,
    ) -> Result<bool, Box<dyn std::error::Error>> {
        let (mut reader, mut input) = (AvroReader::new(decoding), BufferedFile::new(Cursor::new(file))?);
        input.is_final = is_final;
        let mut is_at_end = false;
        for _ in 0..steps {
            is_at_end = is_at_end || reader.step("", &mut input, &mut self.0, rows_max, result)? == Step::EndOfData;
        }
        reader.finish(result);
        Ok(is_at_end)
    }
}

/// Compresses a block with the named codec.
pub fn compress(codec: &str, block: &[u8]) -> Option<Vec<u8>> {
    Some(Codec::from_name(codec.as_bytes()).ok()?.compress(block))
}

/// Writes a container file, as a sink does.
pub fn write(encoding: &Encoding, records: &Records) -> Option<Vec<u8>> {
    let mut writer = AvroWriter::new(Codec::Null);
    let mut file = writer.header(encoding.avro_schema()?);
    writer.write(records, &mut file);
    Some(file)
}
