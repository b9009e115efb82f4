//! The files in which a program keeps what it has learned about its cluster. They contain no secret.
//!
//! They lie in `$STATE_DIRECTORY`, which systemd sets for a unit with `StateDirectory=`.

use std::io;
use std::path::PathBuf;

use proffer_files::atomic::write_private;
use proffer_identity::Pin;
use serde::{Deserialize, Serialize};

const PIN_FILE: &str = "proffer-pin";

/// The key rotations that a token has followed.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct StoredPins {
    pub(crate) token_id: Vec<u8>,
    /// The pin in the configured token.
    pub(crate) configured: String,
    pub(crate) current: String,
    /// The pin of a rotation in progress.
    pub(crate) next: Option<String>,
}

impl StoredPins {
    pub(crate) fn read() -> Option<Self> {
        serde_json::from_slice(&std::fs::read(file(PIN_FILE)?).ok()?).ok()
    }

    pub(crate) fn write(&self) -> io::Result<()> {
        let file = file(PIN_FILE).ok_or_else(|| io::Error::other("STATE_DIRECTORY is not set"))?;
        write_private(&file, serde_json::to_vec(self)?)
    }

    /// Returns the current and the next pin, unless they were stored for another token.
    pub(crate) fn of_token(&self, id: &[u8], configured: Pin) -> Option<(Pin, Option<Pin>)> {
        if self.token_id != id || self.configured != configured.to_string() {
            return None;
        }
        let next = self.next.as_ref().and_then(|next| next.parse().ok());
        Some((self.current.parse().ok()?, next))
    }
}

/// Returns the file for the addresses of the masters.
pub(crate) fn masters_file() -> Option<PathBuf> {
    file("proffer-masters")
}

fn file(name: &str) -> Option<PathBuf> {
    let directories = std::env::var_os("STATE_DIRECTORY")?;
    let directory = std::env::split_paths(&directories).find(|directory| directory.is_absolute())?;
    Some(directory.join(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stored_pins_apply_only_to_their_token() {
        let stored = include_str!("../../tests/fixtures/membership/proffer-pin");
        let stored: StoredPins = serde_json::from_str(stored).unwrap();
        let pin = |first: char| format!("{first:a<26}").parse::<Pin>().unwrap();
        assert_eq!(stored.of_token(&[1, 2], pin('a')), Some((pin('b'), Some(pin('c')))));
        assert_eq!(stored.of_token(&[1, 3], pin('a')), None);
        assert_eq!(stored.of_token(&[1, 2], pin('d')), None);
    }
}
