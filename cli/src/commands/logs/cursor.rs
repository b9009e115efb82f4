//! `--cursor-file`: the time up to which a follower has printed all output.

use std::io::ErrorKind;
use std::path::PathBuf;
use std::time::{Duration, SystemTime};

use proffer_files::atomic::write_durably;

use crate::exit::Failure;
use crate::times::{format_system_time, parse_time};

/// The cursor stays this far behind, to allow for a difference between this machine's clock and an agent's.
const MARGIN: Duration = Duration::from_secs(2);

pub(super) struct Cursor {
    path: PathBuf,
    saved: String,
}

impl Cursor {
    pub(super) fn new(path: PathBuf) -> Self {
        let saved = String::new();
        Cursor { path, saved }
    }

    /// Returns `None` if no time was saved yet.
    pub(super) fn load(&self) -> Result<Option<SystemTime>, Failure> {
        let path = self.path.display();
        match std::fs::read_to_string(&self.path) {
            Err(error) if error.kind() == ErrorKind::NotFound => Ok(None),
            Err(error) => Err(Failure::failed(format!("cannot read the cursor file {path}: {error}"))),
            Ok(text) => match parse_time(text.trim()) {
                Ok(time) => Ok(Some(time)),
                Err(expected) => Err(Failure::usage(format!("invalid cursor file {path}: {expected}"))),
            },
        }
    }

    pub(super) fn save(&mut self, printed_until: SystemTime) -> Result<(), Failure> {
        let text = format_system_time(printed_until - MARGIN) + "\n";
        if text != self.saved {
            let written = tokio::task::block_in_place(|| write_durably(&self.path, &text));
            let path = self.path.display();
            written.map_err(|error| Failure::failed(format!("cannot write the cursor file {path}: {error}")))?;
            self.saved = text;
        }
        Ok(())
    }
}
