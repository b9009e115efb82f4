//! The `files` connector: a source and a sink, for local directories and for S3.

mod arrivals;
#[cfg(feature = "avro")]
mod avro;
#[cfg(feature = "avro")]
mod avro_codec;
mod compressed;
mod compression;
mod copytruncate;
mod decoder;
mod delimited;
mod encoder;
mod file_id;
mod file_names;
mod fingerprint;
mod framed;
#[cfg(fuzzing)]
pub mod fuzzing;
mod glob;
mod lines;
#[cfg_attr(not(feature = "parquet"), path = "without_parquet.rs")]
mod parquet;
#[cfg(feature = "parquet")]
mod parquet_footer;
#[cfg(feature = "parquet")]
mod parquet_pages;
#[cfg(feature = "parquet")]
mod parquet_types;
mod partition;
mod random_access;
#[cfg(feature = "s3")]
mod s3;
mod sink;
mod source;
mod source_file;
mod staged;
#[cfg(test)]
mod tests;

use std::path::Path;

#[cfg(feature = "avro")]
pub(crate) use self::avro::avro_schema;
pub(crate) use self::compression::Compression;
use self::decoder::FileDecoder;
use self::encoder::SinkFormat;
#[cfg(feature = "parquet")]
pub(crate) use self::parquet::parquet_fields;
use super::{ConnectError, OptionError, Options, SinkFactory, SourceFactory};
use crate::batch::SchemaRef;
use crate::capabilities::S3_SCHEME;
use crate::format::Columns;
use crate::options::table;

#[cfg(not(feature = "s3"))]
const WITHOUT_S3: &str = "a local path: this program was built without the feature s3";

pub(super) fn parse_source(columns: &Columns, options: &mut Options) -> Result<Box<dyn SourceFactory>, OptionError> {
    let path = options.string(table::file_source::PATH)?;
    let directory = Path::new(&path).parent().unwrap_or(Path::new(""));
    let decoder = FileDecoder::parse(&columns.in_pattern(directory), options)?;
    match path.starts_with(S3_SCHEME) {
        #[cfg(feature = "s3")]
        true => Ok(Box::new(s3::SourceConfig::parse(path, decoder, options)?)),
        #[cfg(not(feature = "s3"))]
        true => Err(OptionError::new("path", WITHOUT_S3)),
        false => Ok(Box::new(source::SourceConfig::parse(path, decoder, options)?)),
    }
}

pub(super) fn parse_sink(schema: &SchemaRef, options: &mut Options) -> Result<Box<dyn SinkFactory>, OptionError> {
    let path = options.string(table::file_sink::PATH)?;
    let format = SinkFormat::parse(schema, options)?;
    match path.starts_with(S3_SCHEME) {
        #[cfg(feature = "s3")]
        true => Ok(Box::new(s3::SinkConfig::parse(&path, schema, format, options)?)),
        #[cfg(not(feature = "s3"))]
        true => Err(OptionError::new("path", WITHOUT_S3)),
        false => Ok(Box::new(sink::SinkConfig::parse(&path, schema, format, options)?)),
    }
}

fn schema_error(error: OptionError) -> ConnectError {
    ConnectError::permanent("failed to load the schema", error)
}

fn is_binary_format(options: &Options) -> bool {
    options.is("format", "avro") || options.is("format", "protobuf")
}
