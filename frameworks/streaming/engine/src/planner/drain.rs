//! The setting `emit_on_drain`, by which a script declares that its job will be drained. A cluster then accepts steps
//! that emit only at the end of an unbounded input.

use super::error::PlanError;
use super::parse::{Setting, Statement};
use crate::plan::{Annotation, Plan};

pub(super) const SETTING: &str = "emit_on_drain";

pub(super) fn parse(setting: &Setting) -> Result<bool, PlanError> {
    let value = setting.value.to_ascii_lowercase().parse();
    value.map_err(|_| PlanError::new(setting.at, format!("{SETTING}: expected TRUE or FALSE")))
}

/// Records the setting in a plan.
pub(super) fn attach(statements: &[Statement], plan: &mut Plan) {
    let is_set = statements.iter().rev().find_map(|statement| match statement {
        Statement::Set(setting) if setting.key == SETTING => parse(setting).ok(),
        _ => None,
    });
    if is_set == Some(true) {
        plan.annotate(Annotation::EmitOnDrain, String::new());
    }
}

impl Plan {
    /// Returns true if the script has `SET emit_on_drain = TRUE`: its [blocking nodes](Plan::endless) are intended.
    pub fn emits_on_drain(&self) -> bool {
        self.annotation(Annotation::EmitOnDrain).is_some()
    }
}
