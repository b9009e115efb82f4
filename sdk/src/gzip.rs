//! Compression of large scheduler responses that are forwarded through the masters.

use std::io::{self, Read as _, Write as _};

use flate2::Compression;
use flate2::read::GzDecoder;
use flate2::write::GzEncoder;

pub(crate) const GZIP: &str = "gzip";
pub(crate) const UNCOMPRESSED_BYTES_MAX: usize = 256 << 20;

pub(crate) fn compress(bytes: &[u8]) -> io::Result<Vec<u8>> {
    let mut encoder = GzEncoder::new(Vec::with_capacity(bytes.len() / 8), Compression::fast());
    encoder.write_all(bytes)?;
    encoder.finish()
}

pub(crate) fn decompress(compressed: &[u8]) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::new();
    let mut rest = GzDecoder::new(compressed).take(UNCOMPRESSED_BYTES_MAX as u64 + 1);
    rest.read_to_end(&mut bytes)?;
    match bytes.len() > UNCOMPRESSED_BYTES_MAX {
        true => Err(io::ErrorKind::FileTooLarge.into()),
        false => Ok(bytes),
    }
}
