//! The demo's batch job. It belongs to another role, and its endless tasks take every CPU that becomes free.

use std::time::Duration;

use proffer_jobs::status::{JobStatus, TaskCounts};
use proffer_proto::v1::Resource;
use proffer_sdk::Masters;
use proffer_sdk::operator::OperatorClient;
use serde_json::json;

use super::{ErrorContext, STEP_TIMEOUT, announce, with_timeout};
use crate::commands::ClusterArgs;
use crate::commands::workload::SchedulerArgs;
use crate::commands::workload::client::SchedulerClient;
use crate::exit::Failure;

const NAME: &str = "backlog";
const ROLE: &str = "research";
const TASKS: u32 = 1000;
/// A task fits into the CPUs of a killed instance or worker.
const TASK_CPUS: f64 = 0.2;

pub(super) struct BatchJob {
    scheduler: SchedulerClient,
}

impl BatchJob {
    /// Submits the job, and waits until it has filled the cluster. `control` is the address of the scheduler's control
    /// API.
    pub(super) async fn start(masters: Masters, control: String) -> Result<Self, Failure> {
        let args = SchedulerArgs {
            cluster: ClusterArgs::explicit(masters.clone(), STEP_TIMEOUT.as_secs()),
            framework: "jobs".to_owned(),
            control: Some(control),
            program: "proffer jobs",
            noun: "job",
        };
        let scheduler = SchedulerClient::find(&args).await?;

        // The tasks sleep, because the demo's agents may offer more CPUs than this machine has.
        let spec = json!({
            "name": NAME, "role": ROLE, "array": format!("1-{TASKS}"), "cpus": TASK_CPUS, "mem": 16,
            "command": "exec sleep 86400",
        });
        scheduler
            .change("POST", "/v1/jobs", Some(spec))
            .await
            .context("submit the batch job")?;
        with_timeout("the batch job to fill the cluster", wait_until_full(masters)).await??;
        announce(format!(
            "batch job: {TASKS} endless tasks of the role `{ROLE}` take every free CPU"
        ));
        Ok(Self { scheduler })
    }

    /// Cancels the job, and returns its task counts from just before.
    pub(super) async fn cancel(self) -> Result<TaskCounts, Failure> {
        let path = format!("/v1/jobs/{NAME}");
        let status: JobStatus = self
            .scheduler
            .call("GET", &path, None)
            .await
            .context("read the status of the batch job")?;
        self.scheduler
            .change("POST", &format!("{path}/cancel"), None)
            .await
            .context("cancel the batch job")?;
        Ok(status.tasks)
    }
}

/// Waits until no agent has room for another task of the job.
async fn wait_until_full(masters: Masters) -> Result<(), Failure> {
    let mut operator = OperatorClient::new(masters);
    loop {
        let agents = operator.get_agents().await.context("list the agents")?.agents;
        let mut free = agents
            .iter()
            .map(|agent| cpus(&agent.total_resources) - cpus(&agent.allocated_resources));
        if free.all(|cpus| cpus < TASK_CPUS) {
            return Ok(());
        }
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
}

fn cpus(resources: &[Resource]) -> f64 {
    let cpus = resources.iter().filter(|resource| resource.name == "cpus");
    cpus.filter_map(|resource| Some(resource.scalar.as_ref()?.value)).sum()
}
