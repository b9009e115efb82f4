//! The JSON format: one object per record, whose members map to columns by name. In a top-level array, each
//! element is a record.

mod array;
mod debezium;
mod decode;
mod encode;
#[cfg(test)]
mod tests;

pub use self::array::ArrayLines;
pub(super) use self::array::is_array;
pub(super) use self::debezium::{DebeziumDecoder, DebeziumOptions};
pub(super) use self::decode::JsonDecoder;
pub(super) use self::encode::JsonEncoder;
use super::DecodeError;
use super::binary::split_header;

/// Strips the prefix of Confluent's Schema Registry: a zero byte, which cannot start JSON, and a four-byte schema id.
#[inline]
fn strip_registry_prefix(record: &[u8]) -> &[u8] {
    split_header(record).map_or(record, |(_, json)| json)
}

fn not_json(record: &[u8]) -> DecodeError {
    match strip_registry_prefix(record).len() < record.len() {
        true => {
            DecodeError::new("not JSON after the schema registry prefix: for Avro or Protobuf, set format and registry")
        }
        false => DecodeError::new("not JSON"),
    }
}
