//! The demo's batch job. It belongs to another role, and its endless tasks take every CPU that becomes free.

use std::time::{Duration, Instant};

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
const SERVICE_UNAVAILABLE: u16 = 503;
const RETRY_INTERVAL: Duration = Duration::from_millis(100);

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
        job.send::<Value>(|| Request::new("POST", &job.control, "/v1/jobs").json(&spec))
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
        let status: JobStatus = self.send(|| Request::get(&self.control, &path)).await?;
        self.send::<Value>(|| Request::new("POST", &self.control, format!("{path}/cancel")))
            .await?;
        Ok(status.tasks)
    }

    /// Repeats the request while the scheduler is unavailable, as it is during an election.
    async fn send<T: DeserializeOwned>(&self, build: impl Fn() -> Request) -> Result<T, Failure> {
        const ACTION: &str = "call the scheduler of batch jobs";
        let deadline = Instant::now() + STEP_TIMEOUT;
        let response = loop {
            let mut request = build();
            if let Some(token) = &self.token {
                request = request.token(token);
            }
            let response = request.within(STEP_TIMEOUT).send().await.context(ACTION)?;
            if response.status != SERVICE_UNAVAILABLE || Instant::now() >= deadline {
                break response;
            }
            tokio::time::sleep(RETRY_INTERVAL).await;
        };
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

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Write as _};
    use std::net::TcpListener;

    use super::*;

    /// Sends a request to a scheduler that answers with these statuses in turn. Each body is the number of the attempt.
    async fn send_to_scheduler(statuses: &'static [u16]) -> Result<usize, Failure> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let control = listener.local_addr().unwrap().to_string();
        std::thread::spawn(move || {
            for (attempt, status) in (1..).zip(statuses) {
                let (mut stream, _) = listener.accept().unwrap();
                BufReader::new(&stream)
                    .lines()
                    .find(|line| line.as_ref().unwrap().is_empty());
                let head = format!("HTTP/1.1 {status} \r\nconnection: close\r\ncontent-length: 1");
                write!(stream, "{head}\r\n\r\n{attempt}").unwrap();
            }
        });
        let job = BatchJob { control, token: None };
        job.send(|| Request::get(&job.control, "/v1/jobs")).await
    }

    #[tokio::test]
    async fn a_request_is_repeated_while_the_scheduler_is_unavailable() {
        assert_eq!(send_to_scheduler(&[503, 503, 200]).await.unwrap(), 3);
    }

    #[tokio::test]
    async fn a_rejected_request_is_not_repeated() {
        assert!(send_to_scheduler(&[403, 200]).await.is_err());
    }
}
