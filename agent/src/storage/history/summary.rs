//! Summaries of the history's sealed segments, which let searches and removals skip most files.

use std::path::PathBuf;

use proffer_proto::internal::shares::Usage;
use proffer_proto::internal::task_search::PageBuilder;
use proffer_proto::internal::tasks::{Query, Record};

use crate::shares::team;
use crate::storage::checkpoint::history_log;

#[derive(Debug)]
pub(super) struct Summary {
    earliest_end_us: i64,
    latest_end_us: i64,
    /// The sorted checksums of all ids and workloads: about four bytes for each record.
    names: Box<[u32]>,
    /// The latest sandbox that still existed.
    pub(super) sandbox: Option<PathBuf>,
    /// The stored bytes of each team.
    pub(super) usage: Usage,
}

impl Summary {
    pub(super) fn new(segment: &[u8], existing_sandbox: impl Fn(&Record) -> Option<PathBuf>) -> Self {
        let frames = Vec::from_iter(history_log::frames(segment));
        let mut names = Vec::new();
        let mut sandbox = None;
        let mut usage = Usage::default();
        for frame in frames.iter().rev() {
            let record = frame.decode().unwrap_or_default();
            let ids = [
                record.executor(),
                record.task.task_id.value.as_str(),
                record.task.framework_id.value.as_str(),
            ];
            names.extend(ids.map(checksum));
            names.extend(record.workload().map(|(_, name)| checksum(name)));
            sandbox = sandbox.or_else(|| existing_sandbox(&record));
            usage.add(&team(record.role.as_deref()), frame.stored_bytes());
        }
        names.sort_unstable();
        names.dedup();

        let ends = || frames.iter().map(|frame| frame.ended_us);
        Self {
            earliest_end_us: ends().min().unwrap_or_default(),
            latest_end_us: ends().max().unwrap_or_default(),
            names: names.into(),
            sandbox,
            usage,
        }
    }

    /// Returns false if no record has the query's framework, workload and id, which may be an executor's.
    pub(super) fn may_match(&self, query: &Query) -> bool {
        let mut names = [&query.framework_id, &query.workload, &query.id].into_iter().flatten();
        names.all(|name| self.names.binary_search(&checksum(name)).is_ok())
    }

    /// Returns false if all records are too old or too new for the query's page.
    pub(super) fn may_fill(&self, query: &Query, page: &PageBuilder) -> bool {
        let start_us = query.after().map_or(i64::MAX, |after| after.ended_us.0);
        self.earliest_end_us <= start_us && page.may_include(self.latest_end_us.min(start_us))
    }
}

fn checksum(name: &str) -> u32 {
    crc32c::crc32c(name.as_bytes())
}
