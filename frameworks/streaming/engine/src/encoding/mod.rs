//! Text, JSON and integer encodings, shared by the record formats and the SQL functions.

pub(crate) mod cells;
#[cfg(fuzzing)]
pub mod fuzzing;
pub(crate) mod json_nested;
pub(crate) mod json_path;
pub(crate) mod json_scan;
pub(crate) mod json_write;
pub(crate) mod patterns;
pub(crate) mod rows;
pub(crate) mod text;
pub(crate) mod varint;
