//! A stub for `parquet.rs` in builds without the feature `parquet`.

use super::partition::Partition;
use super::source_file::SourceFile;
use crate::batch::{RecordBatch, SchemaRef};
use crate::connect::{ConnectError, OptionError, Split};
use crate::format::Columns;

pub(super) fn check_columns(_: &Columns) -> Result<Columns, OptionError> {
    Err(OptionError::new(
        "format",
        "another format: this program was built without the feature parquet",
    ))
}

pub(super) fn open(_: SourceFile, _: &Columns, _: Option<&[u8]>) -> Result<Box<dyn Split>, ConnectError> {
    Err(ConnectError::permanent_msg(UNSUPPORTED))
}

#[derive(Debug)]
pub(super) enum ParquetBuffer {}

impl ParquetBuffer {
    pub(super) fn new(_: &SchemaRef, _: &Partition) -> Result<ParquetBuffer, ConnectError> {
        Err(ConnectError::permanent_msg(UNSUPPORTED))
    }

    pub(super) fn write(&mut self, _: &RecordBatch) -> Result<(), ConnectError> {
        match *self {}
    }

    pub(super) fn bytes(&self) -> u64 {
        match *self {}
    }

    #[cfg(feature = "s3")]
    pub(super) fn memory_bytes(&self) -> u64 {
        match *self {}
    }

    pub(super) fn finish(self) -> Result<Vec<u8>, ConnectError> {
        match self {}
    }
}

const UNSUPPORTED: &str = "this program was built without Parquet";
