//! Submits changes to services, and optionally waits for their rollouts.

use proffer_control_api::services::Accepted;
use serde::Serialize;
use serde_json::Value;

use super::rollout::{Rollout, wait};
use super::{ChangeArgs, path};
use crate::commands::workload::client::SchedulerClient;
use crate::commands::workload::decode;
use crate::exit::Failure;
use crate::output::{self, Format, printable};

/// A request that makes a new version of a service.
pub(super) struct Change<'a> {
    pub(super) id: &'a str,
    pub(super) method: &'a str,
    pub(super) path_suffix: String,
    pub(super) body: Option<Value>,
    pub(super) if_version: Option<u64>,
}

/// The record of `run` in the formats other than `table`.
#[derive(Serialize)]
struct Submitted<'a> {
    id: &'a str,
    version: u64,
    created: bool,
    unchanged: bool,
}

/// Submits a change, prints the new version, and with `--wait` waits for its rollout.
pub(super) async fn change(
    client: &SchedulerClient,
    id: &str,
    method: &str,
    path_suffix: &str,
    body: Option<Value>,
    args: &ChangeArgs,
) -> Result<(), Failure> {
    let change = Change {
        id,
        method,
        path_suffix: path_suffix.to_owned(),
        body,
        if_version: args.if_version,
    };
    wait(client, vec![change.submit(client, Format::Table).await?], args.wait).await
}

impl Change<'_> {
    /// Submits the change and prints the new version.
    pub(super) async fn submit(self, client: &SchedulerClient, format: Format) -> Result<Rollout, Failure> {
        let id = self.id;
        let mut path = format!("{}{}", path(id), self.path_suffix);
        let separator = if path.contains('?') { '&' } else { '?' };
        path.extend(self.if_version.map(|version| format!("{separator}version={version}")));
        let accepted: Accepted = decode(client.change(self.method, &path, self.body).await?)?;
        let Accepted {
            version,
            created,
            unchanged,
            ..
        } = accepted;
        let note = match accepted.restored_version {
            _ if unchanged => ", unchanged".to_owned(),
            Some(restored) => format!(", the same as version {restored}"),
            None => String::new(),
        };
        match format {
            Format::Table => output::lines([format!("{id}: version {version}{note}")])?,
            _ => output::record(
                format,
                &Submitted {
                    id,
                    version,
                    created,
                    unchanged,
                },
            )?,
        };
        warn(id, accepted.ignored_labels.iter().chain(&accepted.warnings));
        let mut rollout = Rollout::accepted(id, &accepted);
        rollout.is_quiet = format != Format::Table;
        Ok(rollout)
    }
}

pub(super) fn warn<'a>(id: &str, warnings: impl IntoIterator<Item = &'a String>) {
    for warning in warnings {
        let text = format!("{id}: warning: {}", printable(warning));
        eprintln!("{}", output::terminal::fit(&text));
    }
}
