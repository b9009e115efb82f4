//! The identity of a job. Each team has its own names.

use std::fmt;

/// A job's name with its top-level role, written as `TEAM/NAME`. Jobs with the same name sort together.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct JobId {
    pub(crate) name: String,
    pub(crate) team: String,
}

impl JobId {
    pub(crate) fn new(name: &str, team: &str) -> Self {
        Self {
            name: name.to_owned(),
            team: team.to_owned(),
        }
    }
}

impl fmt::Display for JobId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}/{}", self.team, self.name)
    }
}
