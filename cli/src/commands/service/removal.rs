//! `proffer service rm`, and its released spelling `stop`.

use proffer_proto::permissions::shell_word;

use super::rollout::{Rollout, wait};
use super::{path, status};
use crate::commands::workload::SchedulerArgs;
use crate::commands::workload::client::SchedulerClient;
use crate::exit::Failure;
use crate::output;

pub(super) async fn rm(scheduler: &SchedulerArgs, id: &str, timeout: Option<u64>) -> Result<(), Failure> {
    let client = SchedulerClient::find(scheduler).await?;
    client.request("DELETE", &path(id), None).await?;
    output::lines([format!("{id}: removed")])?;
    wait(&client, vec![Rollout::removal(id)], timeout).await
}

/// Deletes a service, and explains that on standard error, because the name suggests that it can be resumed.
pub(super) async fn stop(scheduler: &SchedulerArgs, id: &str) -> Result<(), Failure> {
    let client = SchedulerClient::find(scheduler).await?;
    let role = status(&client, id).await.ok().map(|service| service.role);
    client.request("DELETE", &path(id), None).await?;
    let role = role
        .filter(|role| !role.is_empty())
        .map(|role| format!(" --role {}", shell_word(&role)));
    eprintln!(
        "{id} is deleted, with its versions; `proffer service run FILE{}` brings it back from its file\n\
         to stop a service and keep it, scale it to 0; to delete one without this note, use `proffer service rm`",
        role.unwrap_or_default()
    );
    Ok(())
}
