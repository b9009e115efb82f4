//! `proffer job clean`: deletes the results that a finished run keeps on the agents. `proffer job rm` also removes the
//! run, or a whole job.

use proffer_jobs::outputs::Cleaned;
use proffer_units::format_bytes;

use super::{TOO_OLD, Target, path};
use crate::commands::session::stdio::warn;
use crate::exit::Failure;
use crate::output::printable;

pub(super) async fn run(target: &Target) -> Result<(), Failure> {
    let cleaned: Cleaned = target.post("clean").await?;
    eprintln!("deleted {} of results of {}", format_bytes(cleaned.bytes), cleaned.id);
    for problem in &cleaned.problems {
        warn(printable(problem));
    }
    match cleaned.problems.is_empty() {
        true => Ok(()),
        false => Err(Failure::failed(
            "some results may remain; run the command again when their agents are back",
        )),
    }
}

pub(super) async fn remove(target: &Target) -> Result<(), Failure> {
    #[derive(serde::Deserialize)]
    struct Response {
        removed: Vec<String>,
        problems: Vec<String>,
    }
    if target.status().await?.qualified_id.is_none() {
        return Err(Failure::failed(TOO_OLD));
    }
    let Response { removed, problems } = target.scheduler.request("DELETE", &path(&target.job), None).await?;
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
