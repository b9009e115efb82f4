//! Authorization on agent ports: callers need a scoped token that the masters issue.

use std::time::Duration;

use anyhow::{Context as _, ensure};
use proffer_http::client::Request;
use proffer_http::tls::Connector;
use proffer_proto::access::{PassRequest, Right};
use proffer_proto::v1::{AgentId, FrameworkId, TaskId, TaskState};
use proffer_sdk::operator::{AccessClient, AgentClient, AgentTokens, OperatorClient};
use proffer_sdk::{Framework, Masters};
use proffer_tests::{Cluster, DEADLINE, TestFramework, require_isolation};
use serde_json::Value;

use super::permissions::{add, administrator_file, as_administrator, raw, with_token};
use super::{authority, wait_for_agents};
use crate::{proffer_as, shell, until};

/// The output of each task.
const WRITTEN: &str = "written by the task";

/// A running task with output, and its agent.
struct Running {
    framework: FrameworkId,
    task: TaskId,
    agent: AgentId,
    /// The agent's address.
    address: String,
}

impl Running {
    fn file(&self) -> String {
        format!(
            "/frameworks/{}/executors/{}/runs/latest/stdout",
            self.framework, self.task
        )
    }

    fn passes(&self, masters: &Masters) -> AgentTokens {
        let executor = self.task.value.as_str().into();
        AgentTokens::new(masters, self.agent.clone()).within(&self.framework, &executor)
    }
}

/// Launches each task on its own agent, and waits for its output.
async fn run(masters: &Masters, framework: &mut TestFramework, count: usize) -> anyhow::Result<Vec<Running>> {
    let mut tasks = Vec::new();
    while tasks.len() < count {
        let offer = framework.next_offer().await?;
        let agent = offer.agent_id.clone();
        if tasks.iter().any(|known: &Running| known.agent == agent) {
            framework.decline(offer, 1.0).await?;
            continue;
        }
        let line = format!("echo {WRITTEN}; exec sleep 1000");
        let task = framework.launch(offer, shell(&line)).await?;
        framework.wait_for(&task, TaskState::TaskRunning).await?;
        let agents = OperatorClient::new(masters.clone()).get_agents().await?.agents;
        let found = agents.iter().find(|known| known.agent_info.id.as_ref() == Some(&agent));
        let info = &found.context("the agent is known")?.agent_info;
        tasks.push(Running {
            framework: framework.id().clone(),
            task: task.task_id,
            agent,
            address: format!("{}:{}", info.hostname, info.port()),
        });
    }
    Ok(tasks)
}

async fn read(agent: &mut AgentClient, of: &Running) -> anyhow::Result<String> {
    let part = agent.read_file(&of.file(), 0, None).await?;
    Ok(String::from_utf8_lossy(&part.data).into_owned())
}

async fn refusal<T>(answer: impl Future<Output = anyhow::Result<T>>) -> anyhow::Result<String> {
    Ok(answer.await.err().context("it is answered")?.to_string())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run teams"]
async fn agents_of_a_closed_cluster_let_in_whoever_has_a_pass() -> anyhow::Result<()> {
    require_isolation!();
    // With the default timeout, `proffer run` waits a second for the offer that the framework holds.
    let builder = Cluster::builder("passes")
        .as_administrator()
        .agents(2)
        .master_arg("--offer-patience=1s");
    let mut cluster = builder.start().await?;
    wait_for_agents(&mut cluster, 2).await?;
    let administrator = administrator_file(&mut cluster);
    let masters = as_administrator(&mut cluster)?;
    let mut access = AccessClient::new(masters.clone()).timeout(DEADLINE);
    let services = with_token(
        &masters,
        &add(&masters, &administrator, &["services", "--role=web"]).await?,
    )?;
    let anna = add(
        &masters,
        &administrator,
        &["anna", "--grant=list=all", "--grant=read=all"],
    )
    .await?;
    let reader = add(&masters, &administrator, &["prometheus", "--grant=metrics"]).await?;
    access.close(true).await?;

    let info = Framework::new("web").user("").role("web").build();
    let mut framework = TestFramework::subscribe(services.clone(), info).await?;
    let tasks = run(&masters, &mut framework, 2).await?;
    let (one, other) = (&tasks[0], &tasks[1]);

    // The health endpoint needs no credential.
    let get = |path: &str, header: &str| {
        format!("GET {path} HTTP/1.1\r\nhost: localhost\r\n{header}connection: close\r\n\r\n")
    };
    until("the agent to close its port", async || {
        Ok(raw(&one.address, &get("/state", ""))
            .await?
            .starts_with("HTTP/1.1 401 "))
    })
    .await?;
    ensure!(
        raw(&one.address, &get("/health", ""))
            .await?
            .starts_with("HTTP/1.1 200 ")
    );
    // A long-lived token is rejected, and is not logged.
    let bearer = format!("authorization: Bearer {anna}\r\n");
    let refused = raw(&one.address, &get("/state", &bearer)).await?;
    ensure!(refused.contains("this credential is for masters"), "{refused}");
    for index in 0..2 {
        let log = std::fs::read_to_string(cluster.agent(index).log_file())?;
        ensure!(!log.contains(&anna) && !log.contains("pfr_pass_"), "{log}");
    }
    // The exception is a metrics token, which can read nothing else.
    let bearer = format!("authorization: Bearer {reader}\r\n");
    let figures = raw(&one.address, &get("/metrics", &bearer)).await?;
    ensure!(figures.starts_with("HTTP/1.1 200 "), "{figures}");
    let refused = raw(&one.address, &get("/state", &bearer)).await?;
    ensure!(refused.contains("for `/metrics` only"), "{refused}");

    // A framework's principal can read and exec into its own tasks. A scoped token is valid for no other task or agent.
    let mut agent = AgentClient::connect_with(&one.address, one.passes(&services)).await?;
    ensure!(read(&mut agent, one).await?.contains(WRITTEN));
    let refused = refusal(read(&mut agent, other)).await?;
    ensure!(refused.contains("this token is only for"), "{refused}");
    let request = PassRequest {
        agent_id: one.agent.value.clone(),
        right: Some(Right::Read.into()),
        framework_id: None,
        executor_id: None,
    };
    let pass = access.pass(request).await?;
    let (pin, key) = (
        authority(&mut cluster)?.pin(),
        pass.credential.context("a certificate")?,
    );
    let token = pass.token.context("a pass")?;
    let path = format!("/files/read?path={}", one.file());
    let own = Request::get(&one.address, &path).over(Some(Connector::to_agent(pin, &key)));
    ensure!(own.token(&token).send().await?.status == 200);
    let path = format!("/files/read?path={}", other.file());
    let elsewhere = Request::get(&other.address, path).token(&token).send().await?;
    ensure!(elsewhere.text().contains("for another agent"), "{}", elsewhere.text());
    let wrong = Request::get(&other.address, "/health").over(Some(Connector::to_agent(pin, &key)));
    ensure!(wrong.send().await.is_err(), "another agent is taken for this one");

    // Commands and web pages fetch scoped tokens automatically.
    let master = masters.to_string();
    let task = one.task.value.as_str();
    let logs = proffer_as(&master, &anna, &["logs", task]).await?;
    ensure!(String::from_utf8_lossy(&logs.stdout).contains(WRITTEN), "{logs:?}");
    let refused = proffer_as(&master, &anna, &["exec", task, "--", "true"]).await?;
    let text = String::from_utf8_lossy(&refused.stderr).into_owned();
    ensure!(text.contains("proffer access grant anna exec web"), "{text}");
    let entered = proffer_as(&master, &administrator, &["exec", task, "--", "echo", "entered"]).await?;
    ensure!(entered.stdout == b"entered\n", "{entered:?}");
    let ran = proffer_as(&master, &administrator, &["run", "--", "echo", "ran"]).await?;
    ensure!(ran.stdout == b"ran\n", "{ran:?}");
    let stats = proffer_as(&master, &anna, &["stats", "--interval=0"]).await?;
    ensure!(String::from_utf8_lossy(&stats.stdout).contains(task), "{stats:?}");
    let page = format!("/ui/tasks/{}/{task}", one.framework);
    let page = Request::get(cluster.local().master_address(), page)
        .token(&anna)
        .send()
        .await?;
    ensure!(page.text().contains(WRITTEN), "{}", page.text());

    // Removing a principal ends its open streams.
    let reading = AgentTokens::new(&with_token(&masters, &anna)?, one.agent.clone());
    let token = reading.token(Right::Read).await?.context("a pass")?;
    let path = format!("/files/follow?path={}", one.file());
    let mut followed = Request::get(&one.address, path).token(&token).open().await?;
    ensure!(followed.next().await?.is_some());
    access.remove("anna").await?;
    let ended = tokio::time::timeout(DEADLINE, followed.next()).await?;
    ensure!(ended.is_err(), "{ended:?}");

    access.open().await?;
    until("the agent to open its port", async || {
        Ok(raw(&one.address, &get("/version", ""))
            .await?
            .starts_with("HTTP/1.1 200 "))
    })
    .await?;
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run teams"]
async fn whoever_may_read_everything_needs_no_leader() -> anyhow::Result<()> {
    require_isolation!();
    let mut cluster = Cluster::builder("leaderless")
        .as_administrator()
        .masters(3)
        .start()
        .await?;
    wait_for_agents(&mut cluster, 1).await?;
    let masters = as_administrator(&mut cluster)?;
    let mut access = AccessClient::new(masters.clone()).timeout(DEADLINE);
    access.close(true).await?;
    let info = Framework::new("web").user("").build();
    let mut framework = TestFramework::subscribe(masters.clone(), info).await?;
    let tasks = run(&masters, &mut framework, 1).await?;
    let mut operator = OperatorClient::new(masters.clone()).timeout(DEADLINE);
    operator.get_master().await?;
    let addresses = cluster.local().master_addresses().to_vec();
    let leader = addresses
        .iter()
        .position(|address| Some(&**address) == operator.leader());
    // One master of three has no quorum.
    let left = (leader.context("nobody leads")? + 1) % 3;
    let killed = [(left + 1) % 3, (left + 2) % 3];
    killed.iter().for_each(|index| cluster.local().kill_master(*index));
    let address = &addresses[left];
    let left = address.parse::<Masters>()?.with_credential(masters.credential()?);
    let mut agent = AgentClient::connect_with(&tasks[0].address, tasks[0].passes(&left)).await?;
    ensure!(read(&mut agent, &tasks[0]).await?.contains(WRITTEN));
    let mut operator = OperatorClient::new(left).timeout(Duration::from_millis(200));
    let answered = operator.get_agents().await;
    ensure!(answered.is_err(), "somebody leads");
    for index in killed {
        cluster.local().restart_master(index).await?;
    }
    access.open().await?;
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run teams"]
async fn tasks_run_as_root_only_where_it_is_granted() -> anyhow::Result<()> {
    require_isolation!();
    let directory = tempfile::tempdir()?;
    let audit = directory.path().join("audit");
    let builder = Cluster::builder("root")
        .as_administrator()
        .master_arg(format!("--audit-file={}", audit.display()));
    let mut cluster = builder.start().await?;
    wait_for_agents(&mut cluster, 1).await?;
    let administrator = administrator_file(&mut cluster);
    let masters = as_administrator(&mut cluster)?;
    let mut access = AccessClient::new(masters.clone()).timeout(DEADLINE);
    let token = add(
        &masters,
        &administrator,
        &["services", "--role=web", "--user=nobody,all"],
    )
    .await?;
    access.close(true).await?;
    let services = with_token(&masters, &token)?;
    let info = Framework::new("web").user("").role("web").build();
    let mut framework = TestFramework::subscribe(services, info).await?;

    let offer = framework.next_offer().await?;
    let task = framework.launch(offer, shell("true").user("root")).await?;
    let status = framework.wait_for(&task, TaskState::TaskError).await?;
    let expected = "an administrator can run \"proffer access grant services --user root\"";
    ensure!(status.message().contains(expected), "{}", status.message());

    let granted = proffer_as(
        &masters.to_string(),
        &administrator,
        &["access", "grant", "services", "--user=root"],
    )
    .await?;
    ensure!(granted.status.success(), "{granted:?}");
    let offer = framework.next_offer().await?;
    let task = framework.launch(offer, shell("test $(id -u) = 0").user("root")).await?;
    framework.wait_for(&task, TaskState::TaskFinished).await?;
    // By default, a task runs as `nobody`.
    let offer = framework.next_offer().await?;
    let task = framework.launch(offer, shell("test $(id -un) = nobody")).await?;
    framework.wait_for(&task, TaskState::TaskFinished).await?;

    // The audit log records each launch with its principal and Unix user, but not rejected launches.
    let text = std::fs::read_to_string(audit)?;
    let lines: Result<Vec<Value>, _> = text.lines().map(serde_json::from_str).collect();
    let launches = lines?.into_iter().filter(|line| line["call"] == "LAUNCH");
    let launches: Vec<(Value, Vec<Value>)> = launches
        .map(|mut line| {
            let tasks = line["object"]["tasks"].as_object();
            let users = tasks.map(|tasks| tasks.values().cloned().collect());
            (line["name"].take(), users.unwrap_or_default())
        })
        .collect();
    let expected = ["root", "nobody"].map(|user| ("services".into(), vec![user.into()]));
    ensure!(launches == expected, "{text}");
    access.open().await?;
    cluster.stop().await
}
