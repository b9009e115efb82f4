//! The worker's side of [connector probes](crate::probes).

use super::event_loop::Shutdown;
use super::shared_store;
use crate::assignment::Assignment;
use crate::probes::{self, ProbeRequest, Probes};
use crate::report::Exit;

/// Returns the first problem of a script's connectors in this container.
pub(super) async fn first_problem(request: ProbeRequest) -> Result<Option<String>, String> {
    let probing = tokio::task::spawn_blocking(move || {
        let Some(plan) = request.program.plan().map_err(|error| error.to_string())? else {
            return Ok(None);
        };
        let private_path = shared_store::check_files(&plan).err();
        Ok(private_path.or_else(|| probes::first_problem(plan.nodes, &request.probes)))
    });
    probing.await.map_err(|error| error.to_string())?
}

/// Runs the probes that the scheduler has left to this attempt.
pub(super) async fn before_start(assignment: &Assignment) -> Result<(), Shutdown> {
    let text = std::env::var(probes::VARIABLE).unwrap_or_default();
    let probes: Probes = serde_json::from_str(&text).unwrap_or_default();
    if assignment.index > 0 || probes.is_empty() {
        return Ok(());
    }
    let program = assignment.program.clone();
    match first_problem(ProbeRequest { program, probes }).await {
        Ok(None) => Ok(()),
        Ok(Some(problem)) | Err(problem) => Err(Shutdown::fatal(Exit::Fault, problem)),
    }
}
