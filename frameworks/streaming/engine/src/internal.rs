//! The interface for `proffer-streaming`. **Nothing in this module is released.**

pub mod sinks;

use std::sync::Arc;
use std::time::Duration;

use crate::connect::lookup::{LookupColumns, LookupConfig};
use crate::connect::{self, ConnectError};
use crate::dataflow::Graph;
pub use crate::dataflow::readiness::Readiness;
pub use crate::dataflow::split_status::{LISTED_SPLITS_MAX, SplitState, SplitStatus};
pub use crate::options::declared_options;
use crate::plan::{Kind, Node, Plan};
pub use crate::planner::ignored_options;
use crate::state::manifest::Manifest;
pub use crate::state::pieces::PieceStore;
use crate::state::{Download, Restore};
pub use crate::update::descriptor::StateRules;
pub use crate::update::reset::review_reset;
use crate::{lower, update};

/// The time within which a working connector passes its probe.
pub const PROBE_TIMEOUT: Duration = connect::probe::TIMEOUT;

/// Returns the readiness that the worker of a migrated graph will report.
pub fn readiness(graph: &Graph) -> Arc<Readiness> {
    Arc::clone(&graph.readiness)
}

/// Like [`Download::new`], but leaves large parts in the store. The result needs [`attach_store`].
pub fn deferring_download(manifest: &Manifest, index: usize, peers: usize) -> Download {
    Download::new(manifest, index, peers).deferring()
}

/// Lets the worker that gets `restore` read and write large state in pieces.
pub fn attach_store(restore: &mut Restore, store: Arc<dyn PieceStore>, job: &str) {
    restore.attach(store, job);
}

/// Returns true if a plan keeps the rows of this TABLE.
pub fn stores_table(plan: &Plan, name: &str) -> bool {
    update::tables(plan).any(|table| table.name == name)
}

/// Checks the connector of a source or sink, without side effects. Returns a message if a source works, but has no input.
///
/// It blocks, and a client library may exceed [`PROBE_TIMEOUT`].
pub fn probe(node: &Node) -> Result<Option<String>, ConnectError> {
    match &node.kind {
        Kind::Source(spec) if spec.has_option("lookup", "true") => {
            let key = Vec::from_iter(
                spec.primary_key
                    .iter()
                    .filter_map(|column| spec.used.get(*column).copied()),
            );
            let config = LookupConfig::parse(LookupColumns::new(&spec.schema, &key, &spec.used), &spec.options);
            config.map_err(connect::invalid_options)?.probe().map(|()| None)
        }
        Kind::Source(spec) => lower::probe_source(node, spec),
        Kind::Sink(spec) => connect::probe_sink(&spec.schema, &spec.options).map(|()| None),
        _ => Ok(None),
    }
}
