//! The compression codecs of Avro container files.

use std::io::{Read, Write as _};

use flate2::Compression;
use flate2::read::DeflateDecoder;
use flate2::write::DeflateEncoder;
use ruzstd::decoding::StreamingDecoder;
use ruzstd::encoding::CompressionLevel;

use crate::connect::{OptionError, Options};
use crate::format::{BATCH_BYTES_MAX, DecodeError};
use crate::options::table;

/// The maximum size of a block, compressed or not.
pub(super) const BLOCK_BYTES_MAX: usize = BATCH_BYTES_MAX;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Codec {
    Null,
    Deflate,
    Snappy,
    Zstandard,
}

impl Codec {
    /// Parses the sink option `compression`. Its default is the codec that every Avro library must support.
    pub(super) fn parse(options: &mut Options) -> Result<Codec, OptionError> {
        Ok(match options.string(table::file_sink::COMPRESSION)?.as_str() {
            "deflate" => Codec::Deflate,
            "snappy" => Codec::Snappy,
            "zstd" => Codec::Zstandard,
            _ => Codec::Null,
        })
    }

    /// The value of `avro.codec` in a file's header.
    pub(super) fn name(self) -> &'static str {
        match self {
            Codec::Null => "null",
            Codec::Deflate => "deflate",
            Codec::Snappy => "snappy",
            Codec::Zstandard => "zstandard",
        }
    }

    pub(super) fn from_name(name: &[u8]) -> Result<Codec, DecodeError> {
        let all = [Codec::Null, Codec::Deflate, Codec::Snappy, Codec::Zstandard];
        let codec = all.into_iter().find(|codec| codec.name().as_bytes() == name);
        codec.ok_or_else(|| {
            let name = String::from_utf8_lossy(&name[..name.len().min(32)]);
            let supported = all.map(Codec::name).join(", ");
            DecodeError::new(format!("the Avro codec {name:?} is not one of {supported}"))
        })
    }

    /// Compresses a block of at most [`BLOCK_BYTES_MAX`].
    pub(super) fn compress(self, block: &[u8]) -> Vec<u8> {
        match self {
            Codec::Null => block.to_vec(),
            Codec::Deflate => {
                let mut encoder = DeflateEncoder::new(Vec::new(), Compression::fast());
                let written = encoder.write_all(block).and_then(|()| encoder.finish());
                written.expect("writing to memory succeeds")
            }
            Codec::Snappy => {
                let compressed = snap::raw::Encoder::new().compress_vec(block);
                let mut compressed = compressed.expect("a block is smaller than 4 GiB");
                compressed.extend(crc32fast::hash(block).to_be_bytes());
                compressed
            }
            Codec::Zstandard => ruzstd::encoding::compress_to_vec(block, CompressionLevel::Fastest),
        }
    }

    /// Returns `None` if the data is corrupt, or decompresses to more than [`BLOCK_BYTES_MAX`].
    pub(super) fn decompress(self, data: &[u8]) -> Option<Vec<u8>> {
        match self {
            Codec::Null => Some(data.to_vec()),
            Codec::Deflate => read_bounded(DeflateDecoder::new(data)),
            Codec::Snappy => {
                let (data, checksum) = data.split_last_chunk()?;
                if snap::raw::decompress_len(data).ok()? > BLOCK_BYTES_MAX {
                    return None;
                }
                let block = snap::raw::Decoder::new().decompress_vec(data).ok()?;
                (crc32fast::hash(&block) == u32::from_be_bytes(*checksum)).then_some(block)
            }
            Codec::Zstandard => read_bounded(StreamingDecoder::new(data).ok()?),
        }
    }
}

fn read_bounded(decoder: impl Read) -> Option<Vec<u8>> {
    let mut block = Vec::new();
    decoder.take(BLOCK_BYTES_MAX as u64 + 1).read_to_end(&mut block).ok()?;
    (block.len() <= BLOCK_BYTES_MAX).then_some(block)
}
