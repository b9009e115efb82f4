//! Small files that hold one protobuf message, followed by its CRC-32C in little-endian order.

use std::io;
use std::path::Path;

use prost::Message;

/// Replaces the file durably.
pub(crate) fn write(path: &Path, message: &impl Message) -> io::Result<()> {
    let mut bytes = message.encode_to_vec();
    // The checksum is inverted, so that a file of zeros is invalid.
    bytes.extend((!crc32c::crc32c(&bytes)).to_le_bytes());
    proffer_files::atomic::write_private(path, bytes)
}

/// Returns the message, or `None` if the file is missing or damaged. Each of these files repeats what the journal has, so
/// damage is only logged.
pub(crate) fn read<M: Message + Default>(path: &Path) -> io::Result<Option<M>> {
    let bytes = match std::fs::read(path) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        bytes => bytes?,
    };
    let parts = bytes.split_last_chunk();
    let intact = parts.filter(|(body, checksum)| !crc32c::crc32c(body) == u32::from_le_bytes(**checksum));
    let message = intact.and_then(|(body, _)| M::decode(body).ok());
    if message.is_none() {
        tracing::warn!(path = %path.display(), "a file is damaged; it will be rebuilt");
    }
    Ok(message)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_flipped_bit_a_truncation_and_zeros_are_detected() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("file");
        assert_eq!(read::<String>(&path).unwrap(), None);
        write(&path, &"content".to_owned()).unwrap();
        assert_eq!(read::<String>(&path).unwrap().unwrap(), "content");
        let intact = std::fs::read(&path).unwrap();
        for index in 0..intact.len() {
            let mut flipped = intact.clone();
            flipped[index] ^= 1;
            for damaged in [flipped, intact[..index].to_vec(), vec![0; index]] {
                std::fs::write(&path, &damaged).unwrap();
                assert_eq!(read::<String>(&path).unwrap(), None, "{damaged:?}");
            }
        }
    }
}
