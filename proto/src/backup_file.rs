//! The file format of a registry backup.
//!
//! ```text
//! magic (8 bytes) | head length (u32 LE) | head | registry | CRC-32C of all preceding bytes (u32 LE)
//! ```
//! The head (the file's header) and the registry (the masters' replicated state) are the protobuf messages
//! [`BackupHead`] and `proffer.registry.v1.Registry`.

use bytes::Bytes;
use prost::Message;

use crate::masters::BackupHead;

const MAGIC: &[u8; 8] = b"PROFBAK\x01";
const CHECKSUM_LENGTH: usize = 4;

/// Builds a file from its head and an encoded registry.
pub fn encode(head: &BackupHead, registry: &[u8]) -> Vec<u8> {
    let head = head.encode_to_vec();
    let mut file = Vec::with_capacity(MAGIC.len() + 2 * CHECKSUM_LENGTH + head.len() + registry.len());
    file.extend_from_slice(MAGIC);
    // A head is a few hundred bytes long.
    file.extend_from_slice(&(head.len() as u32).to_le_bytes());
    file.extend_from_slice(&head);
    file.extend_from_slice(registry);
    file.extend_from_slice(&crc32c::crc32c(&file).to_le_bytes());
    file
}

/// Checks and decodes the content of a file. The registry lacks the fields that were added after version 0.1.2.
///
/// # Errors
/// The content is not a valid backup.
#[allow(deprecated)]
pub fn decode(bytes: Bytes) -> Result<(BackupHead, crate::registry::Registry), &'static str> {
    decode_as(bytes)
}

/// Like [`decode`], with all fields of the registry.
#[doc(hidden)]
pub fn decode_internal(bytes: Bytes) -> Result<(BackupHead, crate::internal::registry::Registry), &'static str> {
    decode_as(bytes)
}

fn decode_as<Registry: Message + Default>(bytes: Bytes) -> Result<(BackupHead, Registry), &'static str> {
    if !bytes.starts_with(&MAGIC[..MAGIC.len() - 1]) {
        return Err("the file does not start with the signature of a Proffer backup");
    }
    if !bytes.starts_with(MAGIC) {
        return Err("the backup was written by a newer version; restore it with that version");
    }
    let start = MAGIC.len() + CHECKSUM_LENGTH;
    let end = bytes.len().saturating_sub(CHECKSUM_LENGTH);
    if end < start || bytes[end..] != crc32c::crc32c(&bytes[..end]).to_le_bytes() {
        return Err("the backup's checksum does not match, so the file is truncated or corrupt");
    }
    let length = bytes[MAGIC.len()..start].try_into().map(u32::from_le_bytes);
    let head_end = start.saturating_add(length.map_or(usize::MAX, |length| length as usize));
    if head_end > end {
        return Err("the backup header is longer than the file");
    }
    let head = BackupHead::decode(bytes.slice(start..head_end)).map_err(|_| "the backup header cannot be decoded")?;
    let registry =
        Registry::decode(bytes.slice(head_end..end)).map_err(|_| "the registry in the backup cannot be decoded")?;
    Ok((head, registry))
}
