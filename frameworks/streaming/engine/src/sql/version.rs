//! `SET planner_version`: pins a script to the plans of one version of the planner.

use super::error::Refusal;
use super::parse::Statement;
use crate::expr::accepted::{self, PlannerVersion};

/// The name of the setting.
pub(super) const SETTING: &str = "planner_version";

/// Returns a script that every later release plans with this version, unless the script names another one itself.
pub fn pin_version(script: &str, version: PlannerVersion) -> String {
    // Appended, so that errors keep their line and column.
    format!("{script}\n;SET {SETTING} = {};", version.number())
}

/// Selects the version that the first such setting names, for all statements.
pub(super) fn select(statements: &[Statement]) -> Result<(), Refusal> {
    let named = statements.iter().find_map(|statement| match statement {
        Statement::Set(setting) if setting.key == SETTING => Some(setting),
        _ => None,
    });
    let Some(setting) = named else { return Ok(()) };
    let version = setting.value.parse().ok().and_then(PlannerVersion::from_number);
    let unknown = || {
        let newest = PlannerVersion::CURRENT.number();
        Refusal::new(setting.at, format!("{SETTING}: expected a number from 1 to {newest}"))
    };
    accepted::set_planner_version(version.ok_or_else(unknown)?);
    Ok(())
}
