//! Splitting of a task's output into lines, and their filtering and formatting.

use proffer_sdk::operator::TaskRecord;
use regex::bytes::Regex;
use serde::Serialize;

use super::time_index::{Entry, TimeIndex};
use super::{LogOptions, Selected};
use crate::output::{self, Format};
use crate::times::format_milliseconds;

/// Longer lines are split, so that an endless line needs bounded memory.
const LINE_BYTES_MAX: usize = 64 * 1024;

pub(super) struct LineFormatter {
    format: Format,
    has_timestamps: bool,
    grep: Option<Regex>,
    prefix: String,
    origin: Origin,
    partial_line: Vec<u8>,
    /// The time of the partial line's first byte.
    time: Option<Entry>,
    /// The largest error of a printed time.
    pub(super) uncertainty_ms: u64,
}

/// The fields that all records of one file share.
#[derive(Serialize)]
struct Origin {
    role: Option<String>,
    workload: Option<String>,
    framework: Option<String>,
    framework_id: String,
    task_id: String,
    hostname: Option<String>,
    stream: String,
}

#[derive(Serialize)]
struct LineRecord<'a> {
    time: Option<String>,
    #[serde(flatten)]
    origin: &'a Origin,
    message: &'a str,
}

impl LineFormatter {
    /// Returns `None` if the bytes are printed as they are.
    pub(super) fn new(options: &LogOptions, task: &Selected, stream: &str) -> Option<Self> {
        let has_timestamps = options.timestamps || options.output != Format::Table && options.file.is_none();
        let is_raw =
            options.output == Format::Table && !has_timestamps && options.grep.is_none() && task.name.is_none();
        (!is_raw).then(|| LineFormatter {
            format: options.output,
            has_timestamps,
            grep: options.grep.clone(),
            prefix: task.name.as_ref().map(|name| format!("{name} | ")).unwrap_or_default(),
            origin: Origin::of(&task.record, stream),
            partial_line: Vec::new(),
            time: None,
            uncertainty_ms: 0,
        })
    }

    pub(super) fn has_timestamps(&self) -> bool {
        self.has_timestamps
    }

    /// Adds the bytes at `offset` of the stream, and returns the lines that are now complete.
    pub(super) fn take(&mut self, bytes: &[u8], mut offset: u64, index: &TimeIndex) -> Vec<u8> {
        let mut lines = Vec::new();
        for segment in bytes.split_inclusive(|byte| *byte == b'\n') {
            if self.partial_line.is_empty() {
                self.time = index.entry_of(offset);
            }
            offset += segment.len() as u64;
            self.partial_line.extend_from_slice(segment);
            if segment.ends_with(b"\n") || self.partial_line.len() >= LINE_BYTES_MAX {
                self.flush(&mut lines);
            }
        }
        lines
    }

    /// Appends the partial line to `lines`.
    pub(super) fn flush(&mut self, lines: &mut Vec<u8>) {
        let line = self.partial_line.strip_suffix(b"\n").unwrap_or(&self.partial_line);
        if !self.partial_line.is_empty() && self.grep.as_ref().is_none_or(|grep| grep.is_match(line)) {
            let time = self.time.filter(|_| self.has_timestamps);
            let uncertainty_ms = time.map_or(0, |time| time.latest_ms.saturating_sub(time.earliest_ms));
            self.uncertainty_ms = self.uncertainty_ms.max(uncertainty_ms);
            self.append(time.map(|time| format_milliseconds(time.earliest_ms)), line, lines);
        }
        self.partial_line.clear();
    }

    fn append(&self, time: Option<String>, line: &[u8], lines: &mut Vec<u8>) {
        if self.format == Format::Table {
            if self.has_timestamps {
                lines.extend_from_slice(time.as_deref().unwrap_or("-").as_bytes());
                lines.push(b' ');
            }
            for part in [self.prefix.as_bytes(), line, b"\n"] {
                lines.extend_from_slice(part);
            }
            return;
        }
        let record = LineRecord {
            time,
            origin: &self.origin,
            message: &String::from_utf8_lossy(line),
        };
        let text = match self.format {
            Format::Yaml => output::encode_record(self.format, &record).ok(),
            // The general encoder builds a tree first, which is too slow for a log shipper.
            _ => serde_json::to_string(&record)
                .ok()
                .map(|json| output::escape(&json) + "\n"),
        };
        lines.extend_from_slice(text.expect("a record has only strings").as_bytes());
    }
}

impl Origin {
    fn of(record: &TaskRecord, stream: &str) -> Self {
        Origin {
            role: record.role.clone(),
            workload: record.workload().map(|(_, name)| name.to_owned()),
            framework: record.framework_name.clone(),
            framework_id: record.task.framework_id.value.clone(),
            task_id: record.task.task_id.value.clone(),
            hostname: record.hostname.clone(),
            stream: stream.to_owned(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::commands::task_search::tests::record;

    /// Formats output whose bytes 0 to 5 were written at second 1, and the rest at second 2.
    fn format(options: &LogOptions, segments: &[&[u8]]) -> String {
        let index = [0_u64, 1000, 1100, 6, 2000, 2100].map(u64::to_le_bytes).concat();
        let task = Selected {
            name: Some("web.0".to_owned()),
            record: record("web.0.a", "service=web", None),
        };
        let mut formatter = LineFormatter::new(options, &task, "stdout").unwrap();
        let (mut lines, mut offset) = (Vec::new(), 0);
        for segment in segments {
            lines.extend(formatter.take(segment, offset, &TimeIndex::parse(&index)));
            offset += segment.len() as u64;
            assert!(formatter.partial_line.len() < LINE_BYTES_MAX);
        }
        formatter.flush(&mut lines);
        formatter.flush(&mut lines);
        String::from_utf8(lines).unwrap()
    }

    #[test]
    fn lines_get_their_name_and_the_time_of_their_first_byte_however_they_are_read() {
        let segments: [&[u8]; 4] = [b"one\ntw", b"", b"o\n\nthr", b"ee"];
        let mut options = LogOptions::default();
        assert_eq!(
            format(&options, &segments),
            "web.0 | one\nweb.0 | two\nweb.0 | \nweb.0 | three\n"
        );
        assert!(format(&options, &[&vec![b'x'; 3 * LINE_BYTES_MAX]]).len() > 3 * LINE_BYTES_MAX);
        (options.timestamps, options.grep) = (true, Regex::new("^t.*[oe]$").ok());
        assert_eq!(
            format(&options, &segments),
            "1970-01-01T00:00:01.000Z web.0 | two\n1970-01-01T00:00:02.000Z web.0 | three\n"
        );
    }

    #[test]
    fn a_record_is_one_line_of_valid_json_for_any_bytes() {
        let options = LogOptions {
            output: Format::Jsonl,
            ..LogOptions::default()
        };
        assert_eq!(
            format(&options, &[b"\"\xff\x1b\n"]),
            "{\"time\":\"1970-01-01T00:00:01.000Z\",\"role\":null,\"workload\":\"web\",\"framework\":null,\
             \"framework_id\":\"\",\"task_id\":\"web.0.a\",\"hostname\":null,\"stream\":\"stdout\",\
             \"message\":\"\\\"\u{fffd}\\u001b\"}\n"
        );
    }
}
