//! The checksum of the JSON objects in a snapshot store: manifests and commit records.
//!
//! ```text
//! {"checksum":"crc32c:1a2b3c4d",REST        the CRC-32C of REST, which is the object without its first brace
//! ```
//!
//! Older releases ignore the field, and their objects lack it.

const KEY: &[u8] = br#"{"checksum":"#;
const ALGORITHM: &[u8] = br#""crc32c:"#;
const HEADER_BYTES: usize = KEY.len() + ALGORITHM.len() + r#"1a2b3c4d","#.len();

/// Adds the checksum to a JSON object. Anything but an object with fields is returned unchanged.
pub(super) fn add(json: Vec<u8>) -> Vec<u8> {
    match json.strip_prefix(b"{").filter(|rest| rest.starts_with(b"\"")) {
        Some(rest) => [&header(rest), rest].concat(),
        None => json,
    }
}

/// Verifies the checksum of an object, if it has one. Returns the object without it.
pub(super) fn verify(bytes: &[u8]) -> Result<Vec<u8>, String> {
    // Either mark suffices, so that damage to one does not pass for an object of an older release.
    let has_algorithm = bytes.get(KEY.len()..).is_some_and(|rest| rest.starts_with(ALGORITHM));
    if !bytes.starts_with(KEY) && !has_algorithm {
        return Ok(bytes.to_vec());
    }
    match bytes.split_at_checked(HEADER_BYTES) {
        Some((stored, rest)) if stored == header(rest) => Ok([b"{", rest].concat()),
        _ => Err("its checksum does not match".to_owned()),
    }
}

fn header(rest: &[u8]) -> Vec<u8> {
    [KEY, ALGORITHM, format!("{:08x}\",", crc32c::crc32c(rest)).as_bytes()].concat()
}
