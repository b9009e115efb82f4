//! The formats of the file source, for local files and S3 objects alike.

#[cfg(feature = "avro")]
use super::avro::AvroReader;
use super::delimited::DelimitedReader;
use super::framed::{FramedRecords, Framing};
use super::lines::FileLines;
use super::parquet;
use super::source_file::SourceFile;
use crate::connect::{ConnectError, OptionError, Options, Split};
use crate::format::{BinaryFormat, Columns, Decoding};

/// The format of a source's files, with its options.
#[derive(Debug)]
pub(super) enum FileDecoder {
    Lines(Decoding),
    /// Binary records: an Avro container file, or length-delimited Protobuf messages.
    Framed(Decoding),
    Parquet(Columns),
}

impl FileDecoder {
    pub(super) fn parse(columns: &Columns, options: &mut Options) -> Result<FileDecoder, OptionError> {
        Ok(if options.take_if("format", "parquet") {
            FileDecoder::Parquet(parquet::check_columns(columns)?)
        } else if super::is_binary_format(options) {
            let decoding = Decoding::parse(columns, options)?;
            if decoding.binary_format() == Some(BinaryFormat::Avro) && decoding.has_schema_file() {
                return Err(OptionError::new(
                    "schema",
                    "no value, because an Avro file contains its schema",
                ));
            }
            FileDecoder::Framed(decoding)
        } else {
            FileDecoder::Lines(Decoding::parse_lines(columns, options)?)
        })
    }

    /// Reads the file that the option `schema` names. Called on a worker.
    pub(super) fn load_schema(&mut self) -> Result<(), ConnectError> {
        if let FileDecoder::Framed(decoding) = self {
            *decoding = decoding.load_schema().map_err(super::schema_error)?;
        }
        Ok(())
    }

    /// Opens a file at its stored position. An unbounded source tails the file if its format allows that.
    pub(super) fn open(&self, file: SourceFile, position: Option<&[u8]>) -> Result<Box<dyn Split>, ConnectError> {
        let directory = &file.directory().to_owned();
        Ok(match self {
            FileDecoder::Lines(decoding) => {
                Box::new(FileLines::open(file, &decoding.in_directory(directory), position)?)
            }
            FileDecoder::Framed(decoding) => Box::new(FramedRecords::open(
                file,
                framing(&decoding.in_directory(directory)),
                position,
            )?),
            FileDecoder::Parquet(columns) => parquet::open(file, &columns.in_directory(directory), position)?,
        })
    }
}

fn framing(decoding: &Decoding) -> Box<dyn Framing> {
    #[cfg(feature = "avro")]
    if decoding.binary_format() == Some(BinaryFormat::Avro) {
        return Box::new(AvroReader::new(decoding));
    }
    Box::new(DelimitedReader::new(decoding))
}
