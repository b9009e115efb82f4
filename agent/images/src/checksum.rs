//! SHA-256 content digests.

use std::fmt;
use std::io::{self, Read};
use std::str::FromStr;

use ring::digest::{Context, SHA256, SHA256_OUTPUT_LEN};

const PREFIX: &str = "sha256:";

/// A SHA-256 digest, written as `sha256:HEX`.
#[derive(Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Checksum([u8; SHA256_OUTPUT_LEN]);

impl Checksum {
    /// Returns the hexadecimal digits, without the prefix.
    pub fn hex(&self) -> String {
        proffer_units::hex(&self.0)
    }
}

impl FromStr for Checksum {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let invalid = || {
            let excerpt: String = text.chars().take(100).collect();
            format!(
                "invalid checksum `{}`: expected `sha256:` and 64 hexadecimal digits",
                excerpt.escape_debug()
            )
        };
        let hex = text.strip_prefix(PREFIX).ok_or_else(invalid)?;
        if hex.len() != 2 * SHA256_OUTPUT_LEN || !hex.bytes().all(|digit| digit.is_ascii_hexdigit()) {
            return Err(invalid());
        }
        let mut bytes = [0; SHA256_OUTPUT_LEN];
        for (byte, at) in bytes.iter_mut().zip((0..hex.len()).step_by(2)) {
            *byte = u8::from_str_radix(&hex[at..at + 2], 16).map_err(|_| invalid())?;
        }
        Ok(Checksum(bytes))
    }
}

impl fmt::Display for Checksum {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{PREFIX}{}", self.hex())
    }
}

impl serde::Serialize for Checksum {
    fn serialize<S: serde::Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        serializer.collect_str(self)
    }
}

impl<'de> serde::Deserialize<'de> for Checksum {
    fn deserialize<D: serde::Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        String::deserialize(deserializer)?
            .parse()
            .map_err(serde::de::Error::custom)
    }
}

impl fmt::Debug for Checksum {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, formatter)
    }
}

#[derive(Clone)]
pub struct Hasher(Context);

impl Default for Hasher {
    fn default() -> Self {
        Hasher(Context::new(&SHA256))
    }
}

impl Hasher {
    pub fn new() -> Self {
        Self::default()
    }

    pub fn update(&mut self, bytes: &[u8]) {
        self.0.update(bytes);
    }

    pub fn finish(self) -> Checksum {
        let mut bytes = [0; SHA256_OUTPUT_LEN];
        bytes.copy_from_slice(self.0.finish().as_ref());
        Checksum(bytes)
    }
}

pub fn of(text: &[u8]) -> Checksum {
    let mut hasher = Hasher::new();
    hasher.update(text);
    hasher.finish()
}

/// Copies a stream and returns its digest. `on_progress` is called with the number of bytes copied so far.
pub fn copy(
    from: &mut impl Read,
    to: &mut impl io::Write,
    mut on_progress: impl FnMut(u64) -> io::Result<()>,
) -> io::Result<Checksum> {
    let (mut hasher, mut buffer, mut total) = (Hasher::new(), vec![0; 128 << 10], 0);
    loop {
        let count = match from.read(&mut buffer) {
            Ok(0) => return Ok(hasher.finish()),
            Ok(count) => count,
            Err(error) if error.kind() == io::ErrorKind::Interrupted => continue,
            Err(error) => return Err(error),
        };
        total += count as u64;
        on_progress(total)?;
        hasher.update(&buffer[..count]);
        to.write_all(&buffer[..count])?;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn checksums_round_trip() {
        // FIPS 180-4, the example "abc".
        let text = "sha256:ba7816bf8f01cfea414140de5dae2223b00361a396177a9cb410ff61f20015ad";
        assert_eq!(of(b"abc").to_string(), text);
        assert_eq!(text.parse(), Ok(of(b"abc")));
        assert_eq!(text.to_uppercase().replace("SHA", "sha").parse(), Ok(of(b"abc")));
        for invalid in [
            "",
            "sha256:",
            "ba7816bf",
            &text[..text.len() - 1],
            &format!("{text}0"),
            &text.replace('b', "é"),
        ] {
            assert!(invalid.parse::<Checksum>().is_err(), "{invalid}");
        }
        let mut copied = Vec::new();
        assert_eq!(copy(&mut &b"abc"[..], &mut copied, |_| Ok(())).unwrap(), of(b"abc"));
        assert_eq!(copied, b"abc");
    }
}
