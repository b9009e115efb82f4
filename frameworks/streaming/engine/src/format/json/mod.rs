//! JSON lines: each record an object, whose members are the columns of their names. An array of them is read as lines.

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
use super::Unfit;

/// A record without the prefix of Confluent's Schema Registry: a zero, which begins no JSON, and the schema's id in four bytes.
#[inline]
fn unframed(record: &[u8]) -> &[u8] {
    match record {
        [0, _, _, _, _, json @ ..] => json,
        _ => record,
    }
}

fn not_json(record: &[u8]) -> Unfit {
    match unframed(record).len() < record.len() {
        true => Unfit::new("not JSON behind the prefix of a schema registry: Avro and Protobuf are not supported"),
        false => Unfit::new("not JSON"),
    }
}
