//! Length-delimited Protobuf files, as Java's `writeDelimitedTo` writes them: a varint length precedes each message.

use super::framed::{BufferedFile, FrameError, Framing, Position, Step};
use crate::connect::{ReadResult, Rejected};
use crate::encoding::varint;
use crate::format::{Batcher, DecodeError, Decoding, Records};

/// A message is smaller than 2 GiB, so its length takes at most 5 bytes.
const PREFIX_BYTES_MAX: usize = 5;

/// Appends messages with their lengths.
pub(super) fn write(messages: &Records, output: &mut Vec<u8>) {
    for message in messages.iter() {
        varint::write(message.len() as u64, output);
        output.extend_from_slice(message);
    }
}

/// Returns the size of a length prefix and its value, or `None` if it does not end within `bytes`.
fn read_prefix(bytes: &[u8]) -> Option<(u64, u64)> {
    let mut rest = bytes;
    let length = varint::read(&mut rest)?;
    Some(((bytes.len() - rest.len()) as u64, length))
}

#[derive(Debug)]
pub(super) struct DelimitedReader {
    batcher: Batcher,
    record_bytes_max: usize,
}

impl DelimitedReader {
    pub(super) fn new(decoding: &Decoding) -> DelimitedReader {
        DelimitedReader {
            batcher: Batcher::new(decoding),
            record_bytes_max: decoding.record_bytes_max(),
        }
    }
}

impl Framing for DelimitedReader {
    fn step(
        &mut self,
        name: &str,
        input: &mut BufferedFile,
        position: &mut Position,
        _: usize,
        result: &mut ReadResult,
    ) -> Result<Step, FrameError> {
        let offset = position.offset;
        let location = || format!("{name}:{offset}");
        // The format has no marker at which reading could continue after a wrong length.
        let mut reject_rest = |input: &mut BufferedFile, reason: &str| {
            let error = DecodeError::new(format!("{reason}; the rest of the file is skipped"));
            let beginning = input.get(offset, Rejected::RECORD_BYTES_MAX)?;
            result.reject(&error, location(), beginning);
            Ok(Step::EndOfFile)
        };
        let prefix = input.get(offset, PREFIX_BYTES_MAX)?;
        let (start, length) = match read_prefix(prefix) {
            Some((prefix_bytes, length)) if length <= i32::MAX as u64 => (offset + prefix_bytes, length),
            None if prefix.is_empty() => return Ok(Step::EndOfData),
            // The prefix is incomplete, so the message starts after the end of the file.
            None if prefix.len() < PREFIX_BYTES_MAX => (input.size + 1, 0),
            _ => return reject_rest(input, "invalid length prefix"),
        };
        let is_complete = start + length <= input.size;
        if !is_complete && input.is_final {
            return reject_rest(input, "the file ends inside a message");
        }
        if length > self.record_bytes_max as u64 && !position.skipping {
            let beginning = input.get(start, Rejected::RECORD_BYTES_MAX.min(length as usize))?;
            self.batcher.too_long(beginning, location, result);
            position.skipping = true;
        } else if is_complete && !position.skipping {
            self.batcher
                .record(input.get(start, length as usize)?, location, result);
        }
        if !is_complete {
            return Ok(Step::EndOfData);
        }
        *position = Position::frame(start + length);
        Ok(Step::Records(1))
    }

    fn expanded_bytes(&self) -> u64 {
        self.batcher.expanded_bytes()
    }

    fn finish(&mut self, result: &mut ReadResult) {
        self.batcher.finish(result);
    }
}
