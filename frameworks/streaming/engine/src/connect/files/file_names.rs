//! The names of a sink's files: `JOB.SINK.STARTED.INDEX.NUMBER[.UID].EXTENSION`.
//!
//! The job's random [uid](crate::job_id) keeps jobs with the same name from replacing or removing each other's files.
//! STARTED is the time when the sink was opened, INDEX identifies the worker, and NUMBER counts its files.

use crate::connect::SinkContext;
use crate::job_id;

/// The name generator of one worker's sink.
#[derive(Debug, Clone)]
pub(super) struct FileNames {
    /// `JOB.SINK.`
    prefix: String,
    /// `STARTED.INDEX`
    instance: String,
    number: u64,
    /// A dot and the job's uid, or empty.
    uid: String,
    extension: &'static str,
}

impl FileNames {
    /// `tag` is appended to STARTED, and must not contain a dot.
    pub(super) fn new(context: &SinkContext, tag: &str, extension: &'static str) -> FileNames {
        let started = proffer_units::unix_time::now().as_millis();
        let (job, uid) = job_id::split(&context.job);
        FileNames {
            prefix: format!("{}.{}.", sanitize(job), sanitize(&context.sink)),
            instance: format!("{started}{tag}.{}", context.index),
            number: 0,
            uid: uid.map(|uid| format!(".{uid}")).unwrap_or_default(),
            extension,
        }
    }

    pub(super) fn next_name(&mut self) -> String {
        let number = self.number;
        self.number += 1;
        format!(
            "{}{}.{number}{}.{}",
            self.prefix, self.instance, self.uid, self.extension
        )
    }

    /// Strips `JOB.SINK.` from a file name. Returns `None` for a file of another job or sink.
    pub(super) fn strip_own_prefix<'a>(&self, name: &'a str) -> Option<&'a str> {
        let rest = name.strip_prefix(&self.prefix)?;
        // The uid follows STARTED.INDEX.NUMBER. For a job without a uid, that field is the extension.
        let field = rest.split('.').nth(3).map(|field| format!(".{field}"));
        let uid = field.filter(|field| job_id::split(field).1.is_some());
        (uid.unwrap_or_default() == self.uid).then_some(rest)
    }
}

/// Replaces the characters that are unsafe in file names.
fn sanitize(name: &str) -> String {
    name.replace(|c: char| !c.is_alphanumeric() && c != '-', "_")
}
