//! Avro's binary encoding (specification 1.12).
//!
//! A record is decoded with its writer schema directly into the declared columns, which take the role of the reader
//! schema. The crate `arrow-avro` is not used, because it cannot roll back a record that turns out to be invalid.

mod columns;
mod connect_schema;
mod datum;
mod decode;
mod derive;
mod encode;
mod schema;
mod unions;

pub(super) use self::connect_schema::ConnectJsonConverter;
#[cfg(any(feature = "avro", feature = "protobuf"))]
pub(crate) use self::datum::read_long;
#[cfg(any(feature = "avro", all(feature = "protobuf", feature = "kafka")))]
pub(crate) use self::datum::write_long;
pub(super) use self::decode::RecordReader;
pub(super) use self::derive::derive_schema;
pub(super) use self::encode::RecordWriter;
pub(crate) use self::schema::Schema;
