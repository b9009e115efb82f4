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
            let restore = shared.restore.borrow();
            let mut recovery = Recovery::new(&former.participant, &restore);
            if connect::needs_cleanup(&former.options) {
                recovery.skip_committed(&former.name, &restore);
            }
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
                is_optional: former.successor.is_none()
                    && (shared.migration.allow_state_loss || !recovery.has_handles()),
                recovery,
                is_failing: false,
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
    /// True if the job continues after an error, because no output is at stake, or the user accepts its loss.
    is_optional: bool,
    recovery: Recovery,
    is_failing: bool,
}

impl Recovering {
    /// Returns true once the sink has recovered, or was abandoned.
    fn advance(&mut self, shared: &WorkerContext) -> bool {
        let error = match self.recover() {
            Err(ConnectError::Busy) => return false,
            result => result.err(),
        };
        let place = format!("former sink {}", self.former.name);
        let Some(error) = error else {
            if self.is_failing {
                shared.report_problem(&place, None);
            }
            return true;
        };
        let cause = with_causes(&error);
        if self.is_optional {
            tracing::warn!(
                sink = self.former.name,
                cause,
                "failed to commit or abort the staged output of a dropped sink"
            );
            return true;
        }
        let problem = match self.former.successor {
            Some(_) => cause,
            None => format!(
                "failed to commit its last output. Repair the cause, go back to the old script, or restart the job with \
                 --allow-state-loss. The cause: {cause}"
            ),
        };
        if !matches!(error, ConnectError::Again { .. }) {
            shared.fail(&place, problem);
        } else if !std::mem::replace(&mut self.is_failing, true) {
            shared.report_problem(&place, Some(problem));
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
