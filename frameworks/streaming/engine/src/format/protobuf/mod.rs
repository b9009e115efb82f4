//! The Protobuf format. `protox` compiles schemas, and `prost-reflect` reads and writes messages.

mod decode;
mod encode;
mod json_value;
mod schema;
mod sql_types;
mod well_known;

pub(super) use self::decode::MessageReader;
pub(super) use self::encode::MessageWriter;
#[cfg(feature = "kafka")]
pub(super) use self::schema::registered_indexes;
pub(super) use self::schema::{compile, message_by_indexes, message_by_name, split_indexes};
pub(super) use self::sql_types::{columns, derive_schema};
