//! Code that `proffer service`, `proffer job` and `proffer stream` share: finding a scheduler, calling its control API, and
//! reading the logs of its tasks.

pub(crate) mod client;
pub(crate) mod flags;
pub(crate) mod instances;
#[cfg(feature = "services")]
pub(crate) mod last_output;
pub(crate) mod logs;
mod scheduler_choice;
pub(crate) mod wait;

use super::ClusterArgs;
pub(crate) use super::percent_encoded;
use crate::exit::Failure;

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

/// Parses a scheduler's response.
pub(crate) fn decode<T: serde::de::DeserializeOwned>(response: serde_json::Value) -> Result<T, Failure> {
    serde_json::from_value(response).map_err(unexpected)
}

pub(crate) fn unexpected(error: serde_json::Error) -> Failure {
    Failure::failed(format!("unexpected response from the scheduler: {error}"))
}
