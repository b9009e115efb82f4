//! Stream decompression: multi-member gzip, multi-frame zstd, and xz.

use std::io::{self, BufRead, Cursor, Read};

use flate2::bufread::MultiGzDecoder;
use lzma_rust2::XzReader;
use ruzstd::decoding::errors::{FrameDecoderError, ReadFrameHeaderError};
use ruzstd::decoding::{BlockDecodingStrategy, FrameDecoder};

/// The memory limit for a decompression window.
const WINDOW_BYTES_MAX: u64 = 128 << 20;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Compression {
    None,
    /// RFC 1952.
    Gzip,
    /// RFC 8878.
    Zstd,
    Xz,
    Bzip2,
}

impl Compression {
    /// Detects the format from the magic bytes. Six bytes are enough.
    pub fn of(head: &[u8]) -> Self {
        match head {
            [0x1f, 0x8b, ..] => Compression::Gzip,
            [0x28, 0xb5, 0x2f, 0xfd, ..] => Compression::Zstd,
            // A skippable frame, with which `pzstd` starts.
            [low, 0x2a, 0x4d, 0x18, ..] if low >> 4 == 5 => Compression::Zstd,
            [0xfd, b'7', b'z', b'X', b'Z', 0, ..] => Compression::Xz,
            [b'B', b'Z', b'h', ..] => Compression::Bzip2,
            _ => Compression::None,
        }
    }

    /// Wraps a stream in the decompressor.
    pub fn read<'a>(self, input: impl BufRead + 'a) -> io::Result<Box<dyn Read + 'a>> {
        Ok(match self {
            Compression::None => Box::new(input),
            Compression::Gzip => Box::new(MultiGzDecoder::new(input)),
            Compression::Zstd => Box::new(ZstdReader::new(input)),
            Compression::Xz => {
                let limit_kib = u32::try_from(WINDOW_BYTES_MAX >> 10).unwrap_or(u32::MAX);
                let allow_multiple_streams = true;
                Box::new(XzReader::new_mem_limit(input, allow_multiple_streams, limit_kib))
            }
            Compression::Bzip2 => return Err(io::Error::other("bzip2 compression is not supported")),
        })
    }
}

pub fn decompress<'a>(mut input: impl BufRead + 'a) -> io::Result<Box<dyn Read + 'a>> {
    let mut head = Vec::new();
    (&mut input).take(6).read_to_end(&mut head)?;
    let compression = Compression::of(&head);
    compression.read(Cursor::new(head).chain(input))
}

/// A reader of multi-frame zstd. It skips skippable frames, which `pzstd` writes (RFC 8878, section 3.1.2).
struct ZstdReader<R> {
    decoder: FrameDecoder,
    input: R,
    is_in_frame: bool,
}

impl<R: BufRead> ZstdReader<R> {
    fn new(input: R) -> Self {
        let mut decoder = FrameDecoder::new();
        decoder.set_max_window_size(WINDOW_BYTES_MAX);
        ZstdReader {
            decoder,
            input,
            is_in_frame: false,
        }
    }

    fn skip(&mut self, length: u64) -> io::Result<()> {
        match io::copy(&mut (&mut self.input).take(length), &mut io::sink())? {
            skipped if skipped == length => Ok(()),
            _ => Err(io::ErrorKind::UnexpectedEof.into()),
        }
    }
}

impl<R: BufRead> Read for ZstdReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            if self.is_in_frame {
                while self.decoder.can_collect() == 0 && !self.decoder.is_finished() {
                    let decoded = self
                        .decoder
                        .decode_blocks(&mut self.input, BlockDecodingStrategy::UptoBlocks(1));
                    decoded.map_err(io::Error::other)?;
                }
                match self.decoder.read(buffer)? {
                    0 if !buffer.is_empty() => self.is_in_frame = false,
                    count => return Ok(count),
                }
            }
            if self.input.fill_buf()?.is_empty() {
                return Ok(0);
            }
            match self.decoder.init(&mut self.input) {
                Ok(()) => self.is_in_frame = true,
                Err(FrameDecoderError::ReadFrameHeaderError(ReadFrameHeaderError::SkipFrame { length, .. })) => {
                    self.skip(length.into())?;
                }
                Err(error) => return Err(io::Error::other(error)),
            }
        }
    }
}
