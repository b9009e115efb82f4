//! The demo's batch job. It belongs to another role, and its endless tasks take every CPU that becomes free.

use std::time::Duration;

use proffer_http::client::Request;
use proffer_jobs::status::{JobStatus, TaskCounts};
use proffer_proto::v1::Resource;
use proffer_sdk::Masters;
use proffer_sdk::operator::OperatorClient;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::{ErrorContext, STEP_TIMEOUT, announce, failed, with_timeout};
use crate::exit::Failure;

const NAME: &str = "backlog";
const ROLE: &str = "research";
const TASKS: u32 = 1000;
/// A task fits into the CPUs of a killed instance or worker.
const TASK_CPUS: f64 = 0.2;

pub(super) struct BatchJob {
    /// The address of the scheduler's control API.
    control: String,
    token: Option<String>,
}

impl BatchJob {
    /// Submits the job, and waits until it has filled the cluster.
    pub(super) async fn start(masters: Masters, control: String) -> Result<Self, Failure> {
        let credential = masters.credential().context("read the cluster's credential")?;
        let token = credential.map(|credential| credential.token());
        let job = BatchJob { control, token };

        // The tasks sleep, because the demo's agents may offer more CPUs than this machine has.
        let spec = json!({
            "name": NAME, "role": ROLE, "array": format!("1-{TASKS}"), "cpus": TASK_CPUS, "mem": 16,
            "command": "exec sleep 86400",
        });
        job.send::<Value>(Request::new("POST", &job.control, "/v1/jobs").json(&spec))
            .await?;
        with_timeout("the batch job to fill the cluster", wait_until_full(masters)).await??;
        announce(format!(
            "batch job: {TASKS} endless tasks of the role `{ROLE}` take every free CPU"
        ));
        Ok(job)
    }

    /// Cancels the job, and returns its task counts from just before.
    pub(super) async fn cancel(self) -> Result<TaskCounts, Failure> {
        let path = format!("/v1/jobs/{NAME}");
        let status: JobStatus = self.send(Request::get(&self.control, &path)).await?;
        self.send::<Value>(Request::new("POST", &self.control, format!("{path}/cancel")))
            .await?;
        Ok(status.tasks)
    }

    async fn send<T: DeserializeOwned>(&self, mut request: Request) -> Result<T, Failure> {
        const ACTION: &str = "call the scheduler of batch jobs";
        if let Some(token) = &self.token {
            request = request.token(token);
        }
        let response = request.within(STEP_TIMEOUT).send().await.context(ACTION)?;
        if !response.status.is_success() {
            return Err(failed(ACTION, response.text()));
        }
        response.json().context(ACTION)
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
