//! The replacement of `s3/` in builds without the feature `s3`.

use super::decoder::FileDecoder;
use super::encoder::SinkFormat;
use crate::batch::SchemaRef;
use crate::connect::{ConnectError, OptionError, Options, Sink, SinkContext, Source, SourceContext};

fn unsupported() -> OptionError {
    OptionError::new("path", "a local path: this program was built without the feature s3")
}

#[derive(Debug)]
pub(in crate::connect) enum SourceConfig {}

impl SourceConfig {
    pub(super) fn parse(_: String, _: FileDecoder, _: &mut Options) -> Result<SourceConfig, OptionError> {
        Err(unsupported())
    }

    pub(super) fn open(self, _: &SourceContext) -> Result<Box<dyn Source>, ConnectError> {
        match self {}
    }
}

#[derive(Debug)]
pub(in crate::connect) enum SinkConfig {}

impl SinkConfig {
    pub(super) fn parse(_: &str, _: &SchemaRef, _: SinkFormat, _: &mut Options) -> Result<SinkConfig, OptionError> {
        Err(unsupported())
    }

    pub(super) fn open(self, _: &SinkContext) -> Result<Box<dyn Sink>, ConnectError> {
        match self {}
    }
}
