//! `proffer job clean`: deletes the results that a finished run keeps on the agents. `proffer job rm` also removes the
//! run, or a whole job.

use proffer_jobs::outputs::Cleaned;
use proffer_jobs::status::{Cancelled, Removed};
use proffer_units::format_bytes;

use super::{TOO_OLD, Target, decode, path};
use crate::commands::session::stdio::warn;
use crate::commands::workload::client::SchedulerClient;
use crate::commands::workload::wait::Wait;
use crate::exit::Failure;
use crate::output::printable;

pub(super) async fn run(target: &Target) -> Result<(), Failure> {
    let cleaned: Cleaned = target.post("clean", None, None).await?;
    eprintln!("deleted {} of results of {}", format_bytes(cleaned.bytes), cleaned.id);
    for problem in &cleaned.problems {
        warn(printable(problem));
    }
    match cleaned.problems.is_empty() {
        true => Ok(()),
        false => Err(Failure::failed(
            "some results may remain; their agents release them when they are back",
        )),
    }
}

/// The scheduler removes only finished runs. With `wait`, unfinished ones are cancelled first, and get that many seconds
/// to stop.
pub(super) async fn remove(target: &Target, wait: Option<u64>) -> Result<(), Failure> {
    let status = target.status().await?;
    if status.qualified_id.is_none() {
        return Err(Failure::failed(TOO_OLD));
    }
    let client = SchedulerClient::find(&target.scheduler.args()).await?;
    if let Some(seconds) = wait {
        let Cancelled { cancelled } = target.post("cancel", None, None).await?;
        if status.run.is_none() && cancelled == [status.name.as_str()] {
            // Nothing remains of a schedule without runs.
            eprintln!("removed the schedule {}", status.name);
            return Ok(());
        }
        let wait = Wait::new(&client, seconds);
        for run in cancelled.iter().filter(|id| id.contains('.')) {
            let route = path(&format!("{}/{run}", status.role));
            wait.until(run, &route, |status| decode(status).map(super::wait::progress_of))
                .await?;
        }
    }

    let response = client.change("DELETE", &path(&target.job), None).await?;
    let Some(Removed { removed, problems }) = decode(response)? else {
        eprintln!("removed {}", target.job);
        return Ok(());
    };
    for id in removed {
        let kind = if id.contains('.') { "run" } else { "schedule" };
        eprintln!("removed the {kind} {id}");
    }
    for problem in problems {
        warn(printable(&format!(
            "results may remain until their lease is ended: {problem}"
        )));
    }
    Ok(())
}
