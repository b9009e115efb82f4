//! The setting `emit_on_drain`, by which a script declares that its job will be drained. A cluster then accepts steps
//! that emit only at the end of an unbounded input.

use std::sync::Arc;

use super::error::PlanError;
use super::parse::{Setting, Statement};
use crate::plan::{Kind, Plan};

pub(super) const SETTING: &str = "emit_on_drain";
/// The metadata key in the output schema of a sink node, because the public struct `Plan` cannot get a new field.
const METADATA_KEY: &str = "proffer.emit_on_drain";

pub(super) fn parse(setting: &Setting) -> Result<bool, PlanError> {
    let value = setting.value.to_ascii_lowercase().parse();
    value.map_err(|_| PlanError::new(setting.at, format!("{SETTING}: expected TRUE or FALSE")))
}

/// Records the setting in the first sink of a plan.
pub(super) fn attach(statements: &[Statement], plan: &mut Plan) {
    let is_set = statements.iter().rev().find_map(|statement| match statement {
        Statement::Set(setting) if setting.key == SETTING => parse(setting).ok(),
        _ => None,
    });
    let sink = plan.nodes.iter_mut().find(|node| matches!(node.kind, Kind::Sink(_)));
    if let (Some(true), Some(sink)) = (is_set, sink) {
        let metadata = &mut Arc::make_mut(&mut sink.schema).metadata;
        metadata.insert(METADATA_KEY.to_owned(), String::new());
    }
}

impl Plan {
    /// Returns true if the script has `SET emit_on_drain = TRUE`: its [blocking nodes](Plan::endless) are intended.
    pub fn emits_on_drain(&self) -> bool {
        let mut nodes = self.nodes.iter();
        nodes.any(|node| node.schema.metadata.contains_key(METADATA_KEY))
    }
}
