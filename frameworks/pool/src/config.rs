//! The settings of a pool: a framework that starts and stops workers for another program.

use std::time::Duration;

use proffer_sdk::operator::OperatorClient;
use proffer_sdk::{Framework, Masters};

/// The settings of a pool.
#[derive(Debug, Clone)]
pub struct Config {
    pub masters: Masters,
    /// The timeout of queries to the masters.
    pub timeout: Duration,
    /// The framework, with its name, its only role and its default Unix user.
    pub framework: Framework,
    /// The Unix user of all workers, even of those whose image names another.
    pub user: Option<String>,
    /// True to run a worker on revocable resources if it does not fit on regular resources.
    pub revocable: bool,
    /// The time for which workers keep running after the pool exits, so that the next pool of this name and role can
    /// take them over.
    pub recover: Option<Duration>,
    /// The time that a worker gets to leave an agent that is drained or due for maintenance.
    pub drain_timeout: Duration,
    /// True if workers are elastic, unless their `start` says otherwise. They leave for a role below its fair share.
    pub elastic: bool,
    /// The time that an elastic worker gets to leave.
    pub elastic_notice: Duration,
    /// True to spread workers across agents, instead of packing them.
    pub spread: bool,
}

impl Config {
    pub(crate) fn operator(&self) -> OperatorClient {
        OperatorClient::new(self.masters.clone()).timeout(self.timeout)
    }
}
