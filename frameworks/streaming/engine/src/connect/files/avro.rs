//! Avro object container files, as the Avro specification defines them. Numbers are Avro `long`s.
//!
//! ```text
//! header: "Obj" 1 · metadata map (avro.schema, avro.codec) · sync marker (16 bytes)
//! block:  record count · size · compressed records · sync marker
//! ```
//! A block is validated before its first record is decoded. After a damaged block, reading continues behind the next
//! sync marker.

use std::fs::File;
use std::sync::Arc;

use memchr::memmem;

use super::avro_codec::{BLOCK_BYTES_MAX, Codec};
use super::framed::{BufferedFile, FrameError, Framing, Position, Step};
use super::random_access::Cursor;
use crate::connect::{BoxError, ReadResult, Rejected};
use crate::encoding::varint;
use crate::format::avro::{Schema, read_long, write_long};
use crate::format::{Batcher, DecodeError, Decoding, EXPANDED_BYTES_PER_READ, Records};

const MAGIC: &[u8] = b"Obj\x01";
const SCHEMA_KEY: &[u8] = b"avro.schema";
const CODEC_KEY: &[u8] = b"avro.codec";
const SYNC_BYTES: usize = 16;
const HEADER_BYTES_MAX: u64 = 16 << 20;
const BLOCK_RECORDS_MAX: u64 = 1 << 22;
/// The uncompressed size at which the writer ends a block.
const BLOCK_BYTES: usize = 256 << 10;
/// The number of bytes that are scanned at a time in the search for a sync marker.
const SEARCH_BYTES: usize = 1 << 20;

type SyncMarker = [u8; SYNC_BYTES];

/// The schema in the header of a container file.
pub(crate) fn avro_schema(file: &File) -> Result<Schema, BoxError> {
    let mut input = BufferedFile::new(Cursor::new(file.try_clone()?))?;
    Ok(Header::read(&mut input)?.schema)
}

/// A parser of consecutive values in a file. It fails with [`FrameError::Truncated`] at the end of the file.
struct Parser<'a> {
    input: &'a mut BufferedFile,
    offset: u64,
}

impl Parser<'_> {
    fn long(&mut self) -> Result<i64, FrameError> {
        let bytes = self.input.get(self.offset, varint::BYTES_MAX)?;
        let mut rest = bytes;
        match read_long(&mut rest) {
            Some(value) => {
                self.offset += (bytes.len() - rest.len()) as u64;
                Ok(value)
            }
            None if bytes.len() < varint::BYTES_MAX => Err(FrameError::Truncated),
            None => Err(invalid("invalid Avro number")),
        }
    }

    /// Reads a count or size from zero to `max`.
    fn length(&mut self, max: u64, reason: &'static str) -> Result<usize, FrameError> {
        let length = u64::try_from(self.long()?).ok().filter(|length| *length <= max);
        Ok(length.ok_or_else(|| invalid(reason))? as usize)
    }

    fn take(&mut self, length: usize) -> Result<&[u8], FrameError> {
        if self.offset + length as u64 > self.input.size {
            return Err(FrameError::Truncated);
        }
        self.offset += length as u64;
        Ok(self.input.get(self.offset - length as u64, length)?)
    }

    /// Reads a key or value of the header's metadata.
    fn metadata(&mut self) -> Result<Vec<u8>, FrameError> {
        let reason = "the Avro header is corrupt or larger than 16 MiB";
        let max = HEADER_BYTES_MAX.checked_sub(self.offset);
        let length = self.length(max.ok_or_else(|| invalid(reason))?, reason)?;
        Ok(self.take(length)?.to_vec())
    }
}

fn invalid(reason: &'static str) -> FrameError {
    FrameError::Invalid(DecodeError::new(reason))
}

struct Header {
    schema: Schema,
    codec: Codec,
    sync: SyncMarker,
    size: u64,
}

impl Header {
    fn read(input: &mut BufferedFile) -> Result<Header, FrameError> {
        let mut parser = Parser { input, offset: 0 };
        if parser.take(MAGIC.len())? != MAGIC {
            return Err(invalid("not an Avro container file"));
        }
        let (mut schema, mut codec) = (None, Codec::Null);
        loop {
            let count = parser.long()?;
            match count {
                0 => break,
                // A negative count is followed by the size of the entries.
                ..0 => drop(parser.long()?),
                1.. => {}
            }
            for _ in 0..count.unsigned_abs() {
                let (key, value) = (parser.metadata()?, parser.metadata()?);
                match &key[..] {
                    SCHEMA_KEY => schema = String::from_utf8(value).ok(),
                    CODEC_KEY => codec = Codec::from_name(&value)?,
                    _ => {}
                }
            }
        }
        let sync = parser.take(SYNC_BYTES)?.try_into().expect("the length is exact");
        Ok(Header {
            schema: Schema::parse(&schema.ok_or_else(|| invalid("the Avro header has no schema"))?)?,
            codec,
            sync,
            size: parser.offset,
        })
    }
}

/// Reads the records of a container file with the schema in its header.
#[derive(Debug)]
pub(super) struct AvroReader {
    decoding: Decoding,
    /// `None` until the header has been read.
    blocks: Option<BlockReader>,
}

impl AvroReader {
    pub(super) fn new(decoding: &Decoding) -> AvroReader {
        AvroReader {
            decoding: decoding.clone(),
            blocks: None,
        }
    }
}

impl Framing for AvroReader {
    fn step(
        &mut self,
        name: &str,
        input: &mut BufferedFile,
        position: &mut Position,
        rows_max: usize,
        result: &mut ReadResult,
    ) -> Result<Step, FrameError> {
        if let Some(blocks) = &mut self.blocks {
            return match position.skipping {
                true => blocks.skip_to_marker(input, position),
                false => blocks.decode(name, input, position, rows_max, result),
            };
        }
        let header = match Header::read(input) {
            Err(FrameError::Truncated) if !input.is_final || input.size == 0 => return Ok(Step::EndOfData),
            header => header?,
        };
        let schema = Arc::new(header.schema);
        self.blocks = Some(BlockReader {
            batcher: Batcher::new(&self.decoding.with_avro_schema(Arc::clone(&schema))?),
            schema,
            codec: header.codec,
            sync: header.sync,
            block: None,
        });
        position.offset = position.offset.max(header.size);
        Ok(Step::Records(0))
    }

    fn expanded_bytes(&self) -> u64 {
        self.blocks.as_ref().map_or(0, |blocks| blocks.batcher.expanded_bytes())
    }

    fn finish(&mut self, result: &mut ReadResult) {
        if let Some(blocks) = &mut self.blocks {
            blocks.batcher.finish(result);
        }
    }
}

#[derive(Debug)]
struct BlockReader {
    schema: Arc<Schema>,
    codec: Codec,
    sync: SyncMarker,
    batcher: Batcher,
    /// The block at the current position, if it is partly decoded.
    block: Option<Block>,
}

#[derive(Debug)]
struct Block {
    bytes: Vec<u8>,
    /// The offset in `bytes` of each record, and then the length of `bytes`.
    bounds: Vec<u32>,
    /// The offset of the next block in the file.
    next: u64,
}

impl BlockReader {
    fn decode(
        &mut self,
        name: &str,
        input: &mut BufferedFile,
        position: &mut Position,
        rows_max: usize,
        result: &mut ReadResult,
    ) -> Result<Step, FrameError> {
        let offset = position.offset;
        let block = match self.block.take().map_or_else(|| self.load(input, offset), Ok) {
            Ok(block) => block,
            Err(FrameError::Truncated) if offset == input.size || !input.is_final => return Ok(Step::EndOfData),
            Err(FrameError::Io(error)) => return Err(error.into()),
            Err(damage) => {
                let reason = match damage {
                    FrameError::Invalid(reason) => reason.to_string(),
                    _ => "the file ends inside it".to_owned(),
                };
                let error = DecodeError::new(format!("skipped a damaged Avro block: {reason}"));
                let beginning = input.get(offset, Rejected::RECORD_BYTES_MAX)?;
                let location = format!("{name}:{offset}");
                result.reject(&error, location, beginning);
                position.skipping = true;
                return Ok(Step::Records(1));
            }
        };
        let first = position.records as usize;
        let expanded_bytes_max = self.batcher.expanded_bytes() + EXPANDED_BYTES_PER_READ;
        for bounds in block.bounds.windows(2).skip(first).take(rows_max) {
            position.records += 1;
            let location = || format!("{name}:{offset} (record {} of the block)", position.records);
            let record = &block.bytes[bounds[0] as usize..bounds[1] as usize];
            self.batcher.record(record, location, result);
            if self.batcher.expanded_bytes() >= expanded_bytes_max {
                break;
            }
        }
        let count = position.records as usize - first;
        match first + count + 1 < block.bounds.len() {
            true => self.block = Some(block),
            false => *position = Position::frame(block.next),
        }
        Ok(Step::Records(count))
    }

    /// Reads and validates the block at `offset`.
    fn load(&self, input: &mut BufferedFile, offset: u64) -> Result<Block, FrameError> {
        let mut parser = Parser { input, offset };
        let count = parser.length(BLOCK_RECORDS_MAX, "its record count is invalid or above 4194304")?;
        let size = parser.length(BLOCK_BYTES_MAX as u64, "its size is invalid or above 64 MiB")?;
        let data = parser.take(size + SYNC_BYTES)?.strip_suffix(&self.sync);
        let data = data.ok_or_else(|| invalid("it does not end with the sync marker"))?;
        let bytes = self.codec.decompress(data);
        let bytes = bytes.ok_or_else(|| invalid("its compressed data is corrupt or expands to over 64 MiB"))?;
        let bounds = self.schema.datum_bounds(&bytes, count)?;
        if bounds[count] as usize != bytes.len() {
            return Err(invalid("it has data after its last record"));
        }
        let next = parser.offset;
        Ok(Block { bytes, bounds, next })
    }

    fn skip_to_marker(&self, input: &mut BufferedFile, position: &mut Position) -> Result<Step, FrameError> {
        let bytes = input.get(position.offset, SEARCH_BYTES)?;
        match memmem::find(bytes, &self.sync) {
            Some(index) => *position = Position::frame(position.offset + (index + SYNC_BYTES) as u64),
            None if bytes.len() < SYNC_BYTES => return Ok(Step::EndOfData),
            // A marker may begin in the last bytes.
            None => position.offset += (bytes.len() + 1 - SYNC_BYTES) as u64,
        }
        Ok(Step::Records(0))
    }
}

/// Writes the header and the blocks of container files.
#[derive(Debug, Clone)]
pub(super) struct AvroWriter {
    codec: Codec,
    sync: SyncMarker,
    block: Vec<u8>,
}

impl AvroWriter {
    pub(super) fn new(codec: Codec) -> AvroWriter {
        AvroWriter {
            codec,
            sync: uuid::Uuid::new_v4().into_bytes(),
            block: Vec::new(),
        }
    }

    pub(super) fn header(&self, schema: &str) -> Vec<u8> {
        let mut header = MAGIC.to_vec();
        write_long(2, &mut header);
        for bytes in [SCHEMA_KEY, schema.as_bytes(), CODEC_KEY, self.codec.name().as_bytes()] {
            write_long(bytes.len() as i64, &mut header);
            header.extend_from_slice(bytes);
        }
        write_long(0, &mut header);
        header.extend_from_slice(&self.sync);
        header
    }

    /// Appends records as complete blocks, so that the file is valid after every call.
    pub(super) fn write(&mut self, records: &Records, output: &mut Vec<u8>) {
        let mut count = 0;
        for (index, record) in records.iter().enumerate() {
            self.block.extend_from_slice(record);
            count += 1;
            if self.block.len() >= BLOCK_BYTES || index + 1 == records.len() {
                let data = self.codec.compress(&self.block);
                write_long(std::mem::take(&mut count), output);
                write_long(data.len() as i64, output);
                output.extend_from_slice(&data);
                output.extend_from_slice(&self.sync);
                self.block.clear();
            }
        }
    }
}
