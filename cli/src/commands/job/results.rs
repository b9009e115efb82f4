//! The results that agents keep for batch jobs, for the commands on quotas and agents.

use std::time::Duration;

use proffer_jobs::outputs::KeptResults;
use proffer_proto::v1::AgentId;

use super::{DEFAULT_FRAMEWORK, JobScheduler, SchedulerClient, decode, percent_encoded};
use crate::commands::{ClusterArgs, OrFail};
use crate::exit::{Failure, FailureKind};
use crate::output::printable;

/// These commands must work while the scheduler does not.
const TIMEOUT: Duration = Duration::from_secs(5);

/// The number of runs that a warning names.
const NAMED_MAX: usize = 200;

/// Asks the default scheduler. A cluster without one has no results.
pub(crate) async fn kept(cluster: &ClusterArgs, agent: Option<&AgentId>) -> Result<KeptResults, Failure> {
    let request = async {
        let mut frameworks = cluster.operator().get_frameworks().await.or_fail(cluster)?.frameworks;
        frameworks.retain(|framework| framework.framework_info.name == DEFAULT_FRAMEWORK);
        if frameworks.is_empty() {
            return Ok(KeptResults::default());
        }
        if !frameworks.iter().any(|framework| framework.connected) {
            return Err(Failure::failed("their scheduler is not connected"));
        }
        let client = SchedulerClient::find_registered(&JobScheduler::default_of(cluster).args()).await?;
        let query = agent.map(|id| format!("?agent={}", percent_encoded(id.as_str())));
        decode(
            client
                .request("GET", &format!("/v1/results{}", query.unwrap_or_default()), None)
                .await
                .map_err(explain_missing_route)?,
        )
    };
    let response = tokio::time::timeout(TIMEOUT, request).await;
    response.map_err(|_| Failure::failed("their scheduler does not respond"))?
}

/// An older scheduler has results too, so its 404 does not mean that there are none.
fn explain_missing_route(failure: Failure) -> Failure {
    if failure.kind == FailureKind::NotFound {
        return Failure::failed("their scheduler cannot list them until it is upgraded to 0.1.4 or later");
    }
    failure
}

/// Names the runs whose results become unavailable with an agent.
pub(crate) async fn warn_before_retirement(cluster: &ClusterArgs, agent: &AgentId) {
    let warning = match kept(cluster, Some(agent)).await {
        Ok(kept) if kept.runs.is_empty() => return,
        Ok(kept) => {
            let mut runs = kept.runs;
            if runs.len() > NAMED_MAX {
                let more = runs.split_off(NAMED_MAX).len();
                runs.push(format!(
                    "and {more} more, which the scheduler's route /v1/results?agent={agent} lists"
                ));
            }
            format!(
                "agent {agent} has the only copy of unexpired results of {}. `proffer job download ID` saves outputs \
                 only while an agent runs with its work directory. Otherwise `proffer job retry ID` writes them again",
                runs.join(", ")
            )
        }
        Err(failure) => format!("failed to check agent {agent} for results of batch jobs: {failure}"),
    };
    eprintln!("warning: {}", printable(&warning));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_missing_route_asks_for_an_upgrade() {
        let missing = explain_missing_route(Failure::not_found("status 404 for GET /v1/results"));
        assert!(missing.message.contains("upgraded to 0.1.4"));
        assert_eq!(explain_missing_route(Failure::failed("busy")).message, "busy");
    }
}
