//! Code that `proffer service`, `proffer job` and `proffer stream` share: finding a scheduler, calling its control API, and
//! reading the logs of its tasks.

pub(crate) mod client;
pub(crate) mod instances;
pub(crate) mod logs;
mod scheduler_choice;

use super::ClusterArgs;
pub(crate) use super::percent_encoded;

/// Selects a scheduler. The flags are those of `proffer service`; the other commands convert their own to this type.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct SchedulerArgs {
    #[command(flatten)]
    pub(crate) cluster: ClusterArgs,
    /// Name or id of the scheduler's framework.
    #[arg(long, default_value = "services", value_name = "NAME")]
    pub(crate) framework: String,
    /// Address of the scheduler's control API; by default the masters are asked for it.
    #[arg(long, env = "PROFFER_SERVICES", value_name = "HOST:PORT")]
    pub(crate) control: Option<String>,
    /// The command that starts the scheduler, for error messages.
    #[arg(skip = "proffer services")]
    pub(crate) program: &'static str,
    /// The noun for the scheduler's workloads, for error messages.
    #[arg(skip = "service")]
    pub(crate) noun: &'static str,
}

/// Iterates over a JSON array in a scheduler's response. Any other value has no items.
#[cfg(feature = "services")]
pub(crate) fn items(value: &serde_json::Value) -> std::slice::Iter<'_, serde_json::Value> {
    value.as_array().map(Vec::as_slice).unwrap_or_default().iter()
}
