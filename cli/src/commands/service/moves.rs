//! `proffer service move ID.N`. The scheduler prepares the target and stops the instance. This command then copies the
//! volumes, and commits the move.

use proffer_control_api::services::{InstanceAccepted, MoveStage, MoveStatus, ServiceStatus, VolumeLocation};
use proffer_pages::text::plain;

use super::instance::{instance_path, missing_index, selected, wait};
use super::path;
use crate::commands::volumes::{VolumeRef, copy};
use crate::commands::workload::client::SchedulerClient;
use crate::commands::workload::instances::InstanceSelector;
use crate::commands::workload::wait::{Progress, Wait};
use crate::commands::workload::{SchedulerArgs, percent_encoded, unexpected};
use crate::commands::{OrFail, agents};
use crate::exit::{Failure, FailureKind};
use crate::output;

/// The default time to wait for the target's volumes and for the instance to stop.
const STOP_TIMEOUT_SECONDS: u64 = 600;

#[derive(Debug, clap::Args)]
pub(crate) struct MoveArgs {
    /// Instance, such as `db.0`.
    #[arg(value_name = "ID.N")]
    instance: InstanceSelector,
    /// Id or host name of the target agent.
    #[arg(long, value_name = "AGENT", required_unless_present = "cancel")]
    to: Option<String>,
    /// Cancel an unfinished move, so that the instance runs with its original volumes.
    #[arg(long, conflicts_with_all = ["to", "wait"])]
    cancel: bool,
    /// Cancel even if the original volumes are lost or unreachable. That may destroy the only copy.
    #[arg(long, requires = "cancel")]
    destroy_volumes: bool,
    /// Also wait until the instance is ready. Limits that wait, and the one for its stop, to this long, such as 90s or 5m.
    #[arg(long, value_name = "DURATION", num_args = 0..=1, default_missing_value = "none", value_parser = crate::times::parse_seconds)]
    wait: Option<u64>,
}

pub(super) async fn run(scheduler: &SchedulerArgs, args: &MoveArgs) -> Result<(), Failure> {
    let id = &args.instance.service;
    let index = args.instance.index.ok_or_else(|| missing_index(id))?;
    let (client, cluster) = (SchedulerClient::find(scheduler).await?, &scheduler.cluster);
    let route = format!("{}/move", instance_path(id, index));
    let Some(to) = &args.to else {
        let route = format!("{route}?destroy_volumes={}", args.destroy_volumes);
        client.request("DELETE", &route, None).await?;
        return Ok(output::text(&format!("{id}.{index}: move cancelled\n"))?);
    };
    let agent_id = agents::find(&cluster.operator().get_agents().await.or_fail(cluster)?, to)?.value;
    client
        .change("POST", &format!("{route}?to={}", percent_encoded(&agent_id)), None)
        .await?;
    let transfer = async {
        let timeout = args.wait.unwrap_or(STOP_TIMEOUT_SECONDS);
        let (role, from, moving) = match await_stop(&client, id, index, &agent_id, timeout).await? {
            Stop::Stopped { role, from, moving } => (role, from, moving),
            Stop::Needless => return Ok(Ok("is already on")),
            Stop::TimedOut(reason) => {
                // Otherwise the instance would stop later, and stay stopped with nobody to copy its volumes.
                client.request("DELETE", &route, None).await?;
                return Ok(Err(reason));
            }
        };
        for (from, to) in volumes(&role, &from).zip(volumes(&role, &moving.to)) {
            let copied = copy(cluster, &from, &to).await?;
            output::text(&format!(
                "{id}.{index}: copied and verified {} ({} bytes, {})\n",
                from.id, copied.bytes, copied.digest
            ))?;
        }
        let commit = format!("{route}/commit?id={}", moving.id);
        client.change("POST", &commit, None).await.map(|_| Ok("moved to"))
    };
    let outcome = transfer.await.map_err(|failure: Failure| {
        let remedy = format!(
            "run `proffer service move {id}.{index} --to {to}` again, or `proffer service move {id}.{index} --cancel`"
        );
        Failure::new(
            failure.kind,
            format!("failed to move {id}.{index}: {}; {remedy}", failure.message),
        )
    })?;
    let outcome = outcome.map_err(|reason| {
        Failure::failed(format!(
            "failed to move {id}.{index}: {reason}; the move is cancelled, and the instance keeps its volumes"
        ))
    })?;
    output::text(&format!("{id}.{index}: {outcome} {to}\n"))?;
    wait(&client, id, Some(index), &InstanceAccepted::default(), args.wait).await
}

/// The result of the wait for an instance's stop.
enum Stop {
    Stopped {
        role: String,
        from: VolumeLocation,
        moving: Box<MoveStatus>,
    },
    /// The instance is on the target already.
    Needless,
    TimedOut(String),
}

/// Waits until the volumes can be copied.
async fn await_stop(
    client: &SchedulerClient,
    id: &str,
    index: u32,
    agent_id: &str,
    seconds: u64,
) -> Result<Stop, Failure> {
    let mut last_reason = String::new();
    let mut obstacle = None;
    let check = |document| {
        obstacle = None;
        let service = ServiceStatus::from_value(document).map_err(unexpected)?;
        let instance = selected(&service, Some(index)).next().cloned().unwrap_or_default();
        let from = instance.volumes.unwrap_or_default();
        if from.agent_id == agent_id {
            return Ok(Progress::Done(Stop::Needless));
        }
        let Some(moving) = instance.moving.filter(|moving| moving.to.agent_id == agent_id) else {
            return Err(Failure::failed("the move was cancelled, or the instance was removed"));
        };
        if moving.stage == MoveStage::Copying {
            let (role, moving) = (service.role, Box::new(moving));
            return Ok(Progress::Done(Stop::Stopped { role, from, moving }));
        }
        let reason = plain(instance.pending_reason.as_deref().unwrap_or("it is stopping"));
        if reason != last_reason {
            output::text(&format!("{id}.{index}: {reason}\n"))?;
            last_reason.clone_from(&reason);
        }
        obstacle = Some(match moving.stage {
            // That stage's own reason advises a cancellation, which follows a timeout anyway.
            MoveStage::Reserving => "the target has not offered enough resources".to_owned(),
            _ => reason.clone(),
        });
        Ok(Progress::Pending(reason))
    };
    match (Wait::new(client, seconds).until(id, &path(id), check).await, obstacle) {
        (Err(failure), Some(obstacle)) if failure.kind == FailureKind::Failed => {
            Ok(Stop::TimedOut(format!("timed out after {seconds} s: {obstacle}")))
        }
        (result, _) => result,
    }
}

fn volumes(role: &str, location: &VolumeLocation) -> impl Iterator<Item = VolumeRef> {
    location.volumes.iter().map(|id| VolumeRef {
        agent_id: location.agent_id.clone(),
        role: role.to_owned(),
        id: id.clone(),
    })
}
