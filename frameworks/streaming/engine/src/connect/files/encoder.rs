//! The formats of the file sink, for local files and S3 objects alike.

#[cfg(feature = "avro")]
use super::avro::AvroWriter;
#[cfg(feature = "avro")]
use super::avro_codec::Codec;
use super::{delimited, parquet};
use crate::batch::{RecordBatch, SchemaRef};
use crate::connect::{ConnectError, OptionError, Options};
use crate::format::{Encoder, Encoding, Records};

/// The format of a sink's files, with its options.
#[derive(Debug)]
pub(super) enum SinkFormat {
    Appending(Encoding, Layout),
    Parquet(SchemaRef),
}

impl SinkFormat {
    pub(super) fn parse(schema: &SchemaRef, options: &mut Options) -> Result<SinkFormat, OptionError> {
        if options.take_if("format", "parquet") {
            return Ok(SinkFormat::Parquet(
                parquet::check_columns(&schema.into())?.wanted().clone(),
            ));
        }
        if !super::is_binary_format(options) {
            return Ok(SinkFormat::Appending(
                Encoding::parse_lines(schema, options)?,
                Layout::Lines,
            ));
        }
        let encoding = Encoding::parse(schema, options)?;
        let layout = match encoding.binary_format() {
            #[cfg(feature = "avro")]
            Some(crate::format::BinaryFormat::Avro) => Layout::Avro(AvroWriter::new(Codec::parse(options)?)),
            _ => Layout::Delimited,
        };
        Ok(SinkFormat::Appending(encoding, layout))
    }

    pub(super) fn parquet_schema(&mut self) -> Option<&mut SchemaRef> {
        match self {
            SinkFormat::Parquet(schema) => Some(schema),
            SinkFormat::Appending(..) => None,
        }
    }

    /// Creates the encoder, on a worker. Reads the schema file that the option `schema` names, if any.
    pub(super) fn encoder(&self) -> Result<FileEncoder, ConnectError> {
        Ok(match self {
            SinkFormat::Appending(encoding, layout) => {
                let encoding = encoding.load_schema().map_err(super::schema_error)?;
                FileEncoder::Appending(AppendingEncoder::new(&encoding, layout.clone()))
            }
            SinkFormat::Parquet(schema) => FileEncoder::Parquet(schema.clone()),
        })
    }
}

/// The encoder of a sink's files.
#[derive(Debug)]
pub(super) enum FileEncoder {
    /// A format whose files are valid after each appended batch.
    Appending(AppendingEncoder),
    /// Each Parquet file has a writer of its own, with this schema.
    Parquet(SchemaRef),
}

impl FileEncoder {
    pub(super) fn extension(&self) -> &'static str {
        match self {
            FileEncoder::Appending(encoder) => encoder.extension,
            FileEncoder::Parquet(_) => "parquet",
        }
    }
}

/// The framing of records in a file.
#[derive(Debug, Clone)]
pub(super) enum Layout {
    Lines,
    Delimited,
    #[cfg(feature = "avro")]
    Avro(AvroWriter),
}

#[derive(Debug)]
pub(super) struct AppendingEncoder {
    /// The first bytes of every file.
    pub(super) header: Vec<u8>,
    extension: &'static str,
    layout: Layout,
    encoder: Box<dyn Encoder>,
    records: Records,
    framed: Vec<u8>,
}

impl AppendingEncoder {
    fn new(encoding: &Encoding, layout: Layout) -> AppendingEncoder {
        let header = match &layout {
            Layout::Lines | Layout::Delimited => encoding.header_line(),
            #[cfg(feature = "avro")]
            Layout::Avro(writer) => writer.header(encoding.avro_schema().expect("the format is Avro")),
        };
        AppendingEncoder {
            header,
            extension: encoding.extension(),
            layout,
            encoder: encoding.encoder(),
            records: Records::default(),
            framed: Vec::new(),
        }
    }

    /// Returns the bytes to append for a batch.
    pub(super) fn encode(&mut self, batch: &RecordBatch) -> Result<&[u8], ConnectError> {
        self.records.clear();
        self.framed.clear();
        let encoded = self.encoder.try_encode(batch, &mut self.records);
        encoded.map_err(|error| ConnectError::rejected_row("failed to encode a row", "a file", error))?;
        match &mut self.layout {
            Layout::Lines => return Ok(self.records.bytes()),
            Layout::Delimited => delimited::write(&self.records, &mut self.framed),
            #[cfg(feature = "avro")]
            Layout::Avro(writer) => writer.write(&self.records, &mut self.framed),
        }
        Ok(&self.framed)
    }
}
