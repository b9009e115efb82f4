//! The ids of attempts: `JOB.RUN.STEP.INDEX.SUFFIX`.

use std::fmt;

/// The parts of a task id.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct AttemptId<'a> {
    pub job: &'a str,
    pub run: u64,
    pub step: &'a str,
    pub index: u32,
    /// Distinguishes the attempts of one task.
    pub suffix: &'a str,
}

impl<'a> AttemptId<'a> {
    pub fn parse(task_id: &'a str) -> Option<Self> {
        let mut parts = task_id.splitn(5, '.');
        Some(Self {
            job: parts.next()?,
            run: parts.next()?.parse().ok()?,
            step: parts.next()?,
            index: parts.next()?.parse().ok()?,
            suffix: parts.next()?,
        })
    }
}

impl fmt::Display for AttemptId<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(
            f,
            "{}.{}.{}.{}.{}",
            self.job, self.run, self.step, self.index, self.suffix
        )
    }
}
