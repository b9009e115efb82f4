//! `fetch.log`, the file in a task's sandbox that shows the progress of its image pull and downloads.

use std::fs::File;
use std::io::Write;
use std::time::{Duration, Instant};

use proffer_units::format_bytes;

pub(crate) const FILE: &str = "fetch.log";
const INTERVAL: Duration = Duration::from_secs(2);

/// Writes log lines with the seconds since the fetch started. Write errors are ignored.
#[derive(Debug)]
pub(crate) struct Progress {
    file: Option<File>,
    start: Instant,
    subject: String,
    last_logged: Instant,
}

impl Progress {
    pub(crate) fn new(file: Option<File>) -> Self {
        let now = Instant::now();
        Progress {
            file,
            start: now,
            subject: String::new(),
            last_logged: now,
        }
    }

    /// Sets the prefix of the following lines: the URI or image that is being fetched.
    pub(crate) fn set_subject(&mut self, subject: &str) {
        self.subject = subject.to_owned();
        self.last_logged = Instant::now();
    }

    pub(crate) fn log(&mut self, text: &str) {
        let line = format!(
            "[{:8.3} s] {}: {text}\n",
            self.start.elapsed().as_secs_f64(),
            self.subject
        );
        if let Some(file) = &mut self.file
            && file.write_all(line.as_bytes()).is_err()
        {
            self.file = None;
        }
    }

    /// Writes a progress line, at most once per [`INTERVAL`].
    pub(super) fn log_bytes(&mut self, bytes: u64, total: Option<u64>) {
        if self.last_logged.elapsed() < INTERVAL {
            return;
        }
        self.last_logged = Instant::now();
        match total {
            Some(total) => self.log(&format!("{} of {}", format_bytes(bytes), format_bytes(total))),
            None => self.log(&format_bytes(bytes)),
        }
    }
}
