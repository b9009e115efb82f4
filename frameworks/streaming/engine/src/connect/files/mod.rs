//! The `files` connector: a source and a sink, for local directories and for S3.

mod arrivals;
#[cfg(feature = "avro")]
mod avro;
#[cfg(feature = "avro")]
mod avro_codec;
mod compressed;
mod copytruncate;
mod decoder;
mod delimited;
mod encoder;
mod file_id;
mod file_names;
mod fingerprint;
mod framed;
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
#[cfg_attr(not(feature = "s3"), path = "without_s3.rs")]
mod s3;
mod sink;
mod source;
mod source_file;
mod staged;
#[cfg(test)]
mod tests;

#[cfg(feature = "avro")]
pub(crate) use self::avro::avro_schema;
use self::decoder::FileDecoder;
use self::encoder::SinkFormat;
#[cfg(feature = "parquet")]
pub(crate) use self::parquet::parquet_fields;
use super::{ConnectError, OptionError, Options, Sink, SinkContext, Source, SourceContext};
use crate::batch::SchemaRef;
use crate::capabilities::S3_SCHEME;
use crate::format::Columns;

#[derive(Debug)]
pub(super) enum SourceConfig {
    Local(Box<source::SourceConfig>),
    S3(Box<s3::SourceConfig>),
}

impl SourceConfig {
    pub(super) fn parse(columns: &Columns, options: &mut Options) -> Result<SourceConfig, OptionError> {
        let path = options.required("path", "the path of a file, or a pattern with * ? and **")?;
        let decoder = FileDecoder::parse(columns, options)?;
        Ok(match path.starts_with(S3_SCHEME) {
            true => SourceConfig::S3(s3::SourceConfig::parse(path, decoder, options).map(Box::new)?),
            false => SourceConfig::Local(Box::new(source::SourceConfig::parse(path, decoder, options)?)),
        })
    }

    pub(super) fn open_source(self, context: &SourceContext) -> Result<Box<dyn Source>, ConnectError> {
        match self {
            SourceConfig::Local(config) => Ok(Box::new(config.open()?)),
            SourceConfig::S3(config) => config.open(context),
        }
    }
}

#[derive(Debug)]
pub(super) enum SinkConfig {
    Local(Box<sink::SinkConfig>),
    S3(Box<s3::SinkConfig>),
}

impl SinkConfig {
    pub(super) fn parse(schema: &SchemaRef, options: &mut Options) -> Result<SinkConfig, OptionError> {
        let path = options.required("path", sink::PATH_EXPECTED)?;
        let format = SinkFormat::parse(schema, options)?;
        Ok(match path.starts_with(S3_SCHEME) {
            true => SinkConfig::S3(s3::SinkConfig::parse(&path, schema, format, options).map(Box::new)?),
            false => SinkConfig::Local(Box::new(sink::SinkConfig::parse(&path, schema, format, options)?)),
        })
    }

    pub(super) fn open_sink(self, context: &SinkContext) -> Result<Box<dyn Sink>, ConnectError> {
        match self {
            SinkConfig::Local(config) => Ok(Box::new(config.open(context)?)),
            SinkConfig::S3(config) => config.open(context),
        }
    }
}

fn schema_error(error: OptionError) -> ConnectError {
    ConnectError::permanent("failed to load the schema", error)
}

fn is_binary_format(options: &Options) -> bool {
    options.is("format", "avro") || options.is("format", "protobuf")
}
