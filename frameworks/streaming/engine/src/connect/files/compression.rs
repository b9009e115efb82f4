//! Detection and decompression of compressed files.

use std::io::{self, BufRead, BufReader, Read};
use std::path::Path;

use flate2::read::MultiGzDecoder;
use ruzstd::decoding::errors::{FrameDecoderError, ReadFrameHeaderError};
use ruzstd::decoding::{BlockDecodingStrategy, FrameDecoder};

/// The compression of a whole file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Compression {
    Gzip,
    Zstandard,
    /// A format that is only recognized, with its name.
    Unsupported(&'static str),
}

impl Compression {
    /// The number of bytes that [`Compression::from_magic`] inspects.
    pub(crate) const MAGIC_BYTES: usize = 10;

    /// Detects the compression of a text file by its first bytes, or else by its name. Hadoop's codecs have no magic
    /// number, and a damaged file may have lost it.
    pub(crate) fn detect(path: &Path, head: &[u8]) -> Option<Compression> {
        Compression::from_magic(head).or_else(|| Compression::from_extension(path))
    }

    pub(super) fn from_magic(head: &[u8]) -> Option<Compression> {
        Some(match head {
            [0x1f, 0x8b, 0x08, ..] => Compression::Gzip,
            // The second is a skippable frame, with which `pzstd` starts.
            [0x28, 0xb5, 0x2f, 0xfd, ..] | [0x50..=0x5f, 0x2a, 0x4d, 0x18, ..] => Compression::Zstandard,
            // A text can start with `BZh1` too, so this includes the marker of the first block or of the end.
            [b'B', b'Z', b'h', b'1'..=b'9', rest @ ..]
                if rest.starts_with(b"1AY&SY") || rest.starts_with(b"\x17rE8P\x90") =>
            {
                Compression::Unsupported("bzip2")
            }
            [0xfd, b'7', b'z', b'X', b'Z', 0, ..] => Compression::Unsupported("xz"),
            [0x04, 0x22, 0x4d, 0x18, ..] => Compression::Unsupported("LZ4"),
            [b'P', b'K', 3, 4, ..] => Compression::Unsupported("ZIP"),
            _ if head.starts_with(b"\xff\x06\0\0sNaPpY") => Compression::Unsupported("Snappy"),
            _ => return None,
        })
    }

    pub(crate) fn from_extension(path: &Path) -> Option<Compression> {
        Some(match path.extension()?.to_str()? {
            "gz" => Compression::Gzip,
            "zst" => Compression::Zstandard,
            "bz2" => Compression::Unsupported("bzip2"),
            "xz" => Compression::Unsupported("xz"),
            "lz4" => Compression::Unsupported("LZ4"),
            "snappy" => Compression::Unsupported("Snappy"),
            "deflate" => Compression::Unsupported("zlib"),
            _ => return None,
        })
    }

    /// Wraps a file in its decompressor. Its errors have the kind `UnexpectedEof` if the file is truncated.
    ///
    /// # Errors
    /// Of the kind `Unsupported`, if there is no decompressor.
    pub(crate) fn decompress(self, file: impl Read + Send + 'static) -> io::Result<Box<dyn Read + Send>> {
        match self {
            Compression::Gzip => Ok(Box::new(MultiGzDecoder::new(file))),
            Compression::Zstandard => Ok(Box::new(ZstandardReader {
                decoder: FrameDecoder::new(),
                input: BufReader::new(file),
                is_in_frame: false,
                has_started: false,
            })),
            Compression::Unsupported(name) => {
                let alternative = match name {
                    "ZIP" => "export a spreadsheet as CSV",
                    _ => "use gzip or Zstandard",
                };
                let message = format!("the file is compressed with {name}; decompress it, or {alternative}");
                Err(io::Error::new(io::ErrorKind::Unsupported, message))
            }
        }
    }

    /// The reason why a file of a binary format cannot be read. Its reader needs random access.
    pub(super) fn binary_format_hint(self) -> String {
        let name = match self {
            Compression::Gzip => "gzip",
            Compression::Zstandard => "Zstandard",
            Compression::Unsupported(name) => name,
        };
        format!(
            "the file is compressed with {name}; decompress it, because only text files can be compressed as a whole"
        )
    }
}

/// A reader of consecutive Zstandard frames (RFC 8878), which verifies their checksums.
struct ZstandardReader<R> {
    decoder: FrameDecoder,
    input: BufReader<R>,
    is_in_frame: bool,
    /// True after the first frame header. A file without one is truncated.
    has_started: bool,
}

impl<R: Read> ZstandardReader<R> {
    fn start_frame(&mut self) -> io::Result<()> {
        match self.decoder.init(&mut self.input) {
            Ok(()) => (self.is_in_frame, self.has_started) = (true, true),
            Err(FrameDecoderError::ReadFrameHeaderError(ReadFrameHeaderError::SkipFrame { length, .. })) => {
                if io::copy(&mut self.input.by_ref().take(length.into()), &mut io::sink())? < length.into() {
                    return Err(io::ErrorKind::UnexpectedEof.into());
                }
            }
            Err(error) => return Err(self.classify(error)),
        }
        Ok(())
    }

    fn read_frame(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while self.decoder.can_collect() == 0 && !self.decoder.is_finished() {
            let one_block = BlockDecodingStrategy::UptoBlocks(1);
            if let Err(error) = self.decoder.decode_blocks(&mut self.input, one_block) {
                return Err(self.classify(error));
            }
        }
        let count = self.decoder.read(buffer)?;
        self.is_in_frame = count > 0;
        let stored = self.decoder.get_checksum_from_data().filter(|_| count == 0);
        match stored.is_some() && stored != self.decoder.get_calculated_checksum() {
            true => Err(io::Error::other("the Zstandard checksum does not match")),
            false => Ok(count),
        }
    }

    /// The decoder wraps the errors of its input, so this probes the input again.
    fn classify(&mut self, error: FrameDecoderError) -> io::Error {
        match self.input.fill_buf() {
            Err(error) => error,
            Ok([]) => io::Error::new(io::ErrorKind::UnexpectedEof, "the file ends inside a Zstandard frame"),
            Ok(_) => io::Error::other(format!("invalid Zstandard data: {error}")),
        }
    }
}

impl<R: Read> Read for ZstandardReader<R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while !buffer.is_empty() {
            if self.is_in_frame {
                if let count @ 1.. = self.read_frame(buffer)? {
                    return Ok(count);
                }
            } else if self.has_started && self.input.fill_buf()?.is_empty() {
                break;
            } else {
                self.start_frame()?;
            }
        }
        Ok(0)
    }
}

#[cfg(test)]
mod tests {
    use ruzstd::encoding::{CompressionLevel, compress_to_vec};

    use super::*;

    fn decompress(bytes: &[u8]) -> io::Result<String> {
        let compression = Compression::detect(Path::new("a.zst"), bytes).unwrap();
        io::read_to_string(compression.decompress(io::Cursor::new(bytes.to_vec()))?)
    }

    #[test]
    fn all_zstandard_frames_are_read_and_damage_is_an_error() {
        let frame = |text: &str| compress_to_vec(text.as_bytes(), CompressionLevel::Uncompressed);
        let skippable = b"\x50\x2a\x4d\x18\x02\0\0\0ab".to_vec();
        let frames = [skippable.clone(), frame("one\n"), skippable, frame("two\n")];
        assert_eq!(decompress(&frames.concat()).unwrap(), "one\ntwo\n");
        let mut single = frame("one\n");
        for length in 0..single.len() {
            let error = decompress(&single[..length]).unwrap_err();
            assert_eq!(error.kind(), io::ErrorKind::UnexpectedEof, "{length}: {error}");
        }
        let last_byte_of_text = single.len() - 5;
        single[last_byte_of_text] ^= 1;
        assert!(decompress(&single).unwrap_err().to_string().contains("checksum"));
    }

    #[test]
    fn a_text_that_starts_like_an_archive_is_not_compressed() {
        for text in ["BZh1,2,3,4,5,6", "PK,name", "(x)"] {
            assert_eq!(Compression::detect(Path::new("a.csv"), text.as_bytes()), None);
        }
    }
}
