//! The recovery of *former sinks*: those that wrote the restored snapshot, but that an update has renamed or dropped.
//!
//! Commit handles, fences and staged output all belong to a sink's name. So the first worker opens each former sink once
//! more under its old name, and reports no snapshot until all have recovered. They recover side by side with the current
//! sinks, because a foreign key can make one commit wait for another.

use std::collections::{BTreeMap, HashMap};
use std::time::{Duration, Instant};

use proffer_errors::with_causes;

use super::Settings;
use super::context::WorkerContext;
use super::sink::Recovery;
use crate::batch::SchemaRef;
use crate::connect::{self, ConnectError, Rejected, Sink, SinkContext};

/// A sink is often dropped because its target is gone, so it holds up the job only for this long.
const DROPPED_SINK_TIMEOUT: Duration = Duration::from_secs(30);
const OPEN_BACKOFF: Duration = Duration::from_secs(1);

#[derive(Debug, Clone)]
pub(crate) struct FormerSink {
    pub(crate) name: String,
    /// The snapshot participant with its commit handles. Another step may have taken its name.
    pub(crate) participant: String,
    /// Its new name, or `None` if it was dropped.
    pub(crate) successor: Option<String>,
    pub(crate) schema: SchemaRef,
    pub(crate) options: BTreeMap<String, String>,
    pub(crate) has_dead_letters: bool,
}

#[derive(Default)]
pub(super) struct FormerSinks {
    recovering: Vec<Recovering>,
    /// The rows that renamed sinks have rejected, by their new name.
    rejected: HashMap<String, Vec<Rejected>>,
}

impl FormerSinks {
    pub(super) fn new(settings: &Settings, shared: &WorkerContext) -> FormerSinks {
        let sinks = shared.migration.former_sinks.iter().filter(|_| shared.index == 0);
        let recovering = sinks.map(|former| {
            let recovery = Recovery::new(&former.participant, &shared.restore.borrow());
            Recovering {
                // A spare index keeps its Kafka producer from fencing that of a current sink with the same name.
                context: SinkContext {
                    index: shared.peers,
                    peers: shared.peers + 1,
                    ..shared.sink_context(&former.name, settings)
                },
                former: former.clone(),
                sink: None,
                open_at: Instant::now(),
                has_output: recovery.has_handles(),
                recovery,
                failing_since: None,
            }
        });
        FormerSinks {
            recovering: recovering.collect(),
            rejected: HashMap::new(),
        }
    }

    pub(super) fn advance(&mut self, shared: &WorkerContext) {
        for done in self.recovering.extract_if(.., |recovering| recovering.advance(shared)) {
            let rejected = done.sink.map(|mut sink| sink.take_rejected()).unwrap_or_default();
            match done.former.successor {
                Some(successor) => self.rejected.entry(successor).or_default().extend(rejected),
                None => shared.count_rejected(&done.former.name, &rejected),
            }
        }
    }

    pub(super) fn is_recovering(&self, name: &str) -> bool {
        self.recovering.iter().any(|recovering| recovering.former.name == name)
    }

    /// Returns the rows that a sink has rejected under its old name, or `None` until all former sinks have recovered.
    pub(super) fn take_rejected(&mut self, successor: &str) -> Option<Vec<Rejected>> {
        let is_done = self.recovering.is_empty();
        is_done.then(|| self.rejected.remove(successor).unwrap_or_default())
    }
}

struct Recovering {
    former: FormerSink,
    context: SinkContext,
    sink: Option<Box<dyn Sink>>,
    open_at: Instant,
    /// True if the snapshot has commit handles. Only the target knows whether they were committed.
    has_output: bool,
    recovery: Recovery,
    failing_since: Option<Instant>,
}

impl Recovering {
    /// Returns true once the sink has recovered, or was abandoned.
    fn advance(&mut self, shared: &WorkerContext) -> bool {
        let result = self.recover();
        let name = &self.former.name;
        let report = |problem| shared.report_problem(&format!("former sink {name}"), problem);
        let error = match result {
            Ok(()) if self.failing_since.is_some() => {
                report(None);
                return true;
            }
            Ok(()) => return true,
            Err(ConnectError::Busy) => return false,
            Err(error) => error,
        };
        let (is_retriable, cause) = (matches!(error, ConnectError::Again { .. }), with_causes(&error));
        let has_timed_out = (self.failing_since).is_some_and(|since| since.elapsed() >= DROPPED_SINK_TIMEOUT);
        match &self.former.successor {
            None if !self.has_output => {
                tracing::warn!(
                    sink = name,
                    cause,
                    "failed to abort the staged output of a dropped sink"
                );
                return true;
            }
            None if !is_retriable || has_timed_out => {
                report(Some(format!(
                    "its last rows may be missing from its target: {cause}; restart the job to clear this report"
                )));
                return true;
            }
            Some(successor) if !is_retriable => shared.fail(successor, cause),
            _ if self.failing_since.is_none() => {
                self.failing_since = Some(Instant::now());
                report(Some(cause));
            }
            _ => {}
        }
        false
    }

    fn recover(&mut self) -> Result<(), ConnectError> {
        let sink = match &mut self.sink {
            Some(sink) => sink,
            None if Instant::now() < self.open_at => return Err(ConnectError::Busy),
            None => {
                let opened = connect::open_sink(&self.former.schema, &self.former.options, &self.context);
                self.open_at = Instant::now() + OPEN_BACKOFF;
                let sink = self.sink.insert(opened?);
                if self.former.has_dead_letters {
                    sink.enable_dead_letters();
                }
                sink
            }
        };
        self.recovery.advance(&mut **sink)
    }
}
