//! Tests of an agent whose cluster requires authentication.

use anyhow::{Context as _, ensure};
use proffer_http::client::Request;
use proffer_proto::internal::link::{self, master_message::Body};
use proffer_proto::v1;
use proffer_proto::v1::TaskState::{TaskError, TaskFinished, TaskRunning};

use crate::support::{AgentProcess, FRAMEWORK, FakeMaster, can_contain, close, shell, until};

/// Requests an endpoint and returns the status.
async fn ask(agent: &AgentProcess, path: &str, token: Option<&str>) -> anyhow::Result<u16> {
    let address = until("the agent listens", || {
        std::fs::read_to_string(agent.path("address")).ok()
    })
    .await?;
    let request = Request::get(address, path);
    let request = match token {
        Some(token) => request.token(token),
        None => request,
    };
    Ok(request.send().await?.status.as_u16())
}

#[tokio::test]
async fn it_lets_in_only_its_own_token_also_when_no_master_answers() -> anyhow::Result<()> {
    if !can_contain()? {
        return Ok(());
    }
    let master = FakeMaster::start().await?;
    let mut agent = AgentProcess::start(&master)?;
    master.registered(1).await?;
    ensure!(ask(&agent, "/state", None).await? == 200);
    close(&master, &agent).await?;
    let token = std::fs::read_to_string(agent.path("work/token"))?;
    for round in 0..2 {
        for (path, stranger) in [
            ("/health", 200),
            ("/livez", 200),
            ("/state", 401),
            ("/metrics", 401),
            ("/x", 401),
        ] {
            ensure!(ask(&agent, path, None).await? == stranger, "{path} in round {round}");
        }
        ensure!(ask(&agent, "/state", Some("wrong")).await? == 401);
        ensure!(ask(&agent, "/state", Some(&token)).await? == 200);
        // Again after a restart, without a master.
        agent.kill().await?;
        agent.restart()?;
    }
    Ok(())
}

#[tokio::test]
async fn an_executor_s_token_is_of_use_in_its_own_container_only() -> anyhow::Result<()> {
    if !can_contain()? {
        return Ok(());
    }
    let master = FakeMaster::start().await?;
    let agent = AgentProcess::start(&master)?;
    master.registered(1).await?;
    close(&master, &agent).await?;
    // The executor authenticates from its container, over the socket and the port.
    let script = r#"
env | grep -q MESOS_EXECUTOR_AUTHENTICATION_TOKEN || exit 9
printf '%s' "$MESOS_EXECUTOR_AUTHENTICATION_TOKEN" > token
exec sleep 1000"#;
    let executor = v1::ExecutorInfo {
        executor_id: "executor".into(),
        framework_id: Some(FRAMEWORK.into()),
        r#type: Some(v1::executor_info::Type::Custom.into()),
        command: Some(v1::CommandInfo {
            value: Some(script.to_owned()),
            ..v1::CommandInfo::default()
        }),
        resources: shell("executor", "").resources,
        ..v1::ExecutorInfo::default()
    };
    let mut task = shell("task", "");
    task.command = None;
    task.executor = Some(Box::new(executor.clone()));
    master.launch_on(executor, vec![task], false, true).await?;
    let sandboxes = agent.path("work/sandboxes").join(FRAMEWORK).join("executor");
    let token = until("the executor writes its token", || {
        let run = std::fs::read_dir(&sandboxes).ok()?.next()?.ok()?.path();
        std::fs::read_to_string(run.join("token"))
            .ok()
            .filter(|token| !token.is_empty())
    })
    .await?;
    let address = std::fs::read_to_string(agent.path("address"))?;
    let call = serde_json::json!({
        "type": "HEARTBEAT",
        "framework_id": { "value": FRAMEWORK },
        "executor_id": { "value": "executor" },
    });
    let stolen = Request::new("POST", address, "/api/v1/executor")
        .json(&call)
        .token(&token);
    let refused = stolen.send().await?;
    if refused.text().contains("not subscribed") {
        proffer_skip::skip!("the kernel does not tell where a caller is");
        return Ok(());
    }
    ensure!(
        refused.status == 403 && refused.text().contains("own containers"),
        "{}",
        refused.text()
    );
    Ok(())
}

#[tokio::test]
async fn root_under_another_name_is_refused_where_it_is_not_granted() -> anyhow::Result<()> {
    if !can_contain()? {
        return Ok(());
    }
    let master = FakeMaster::start().await?;
    // Unknown users map to root here.
    let _agent = AgentProcess::start_as(&master.address, &["--allow-root-tasks", "--default-user=root"])?;
    master.registered(1).await?;
    for (id, not_as_root) in [("refused", Some(true)), ("granted", None)] {
        let mut task = shell(id, "test $(id -u) = 0");
        task.command.as_mut().context("a command")?.user = Some("toor".to_owned());
        let framework = v1::FrameworkInfo {
            user: "nobody".into(),
            name: "test".into(),
            id: Some(FRAMEWORK.into()),
            principal: Some("services".to_owned()),
            not_as_root,
            ..v1::FrameworkInfo::default()
        };
        let launch = link::Launch {
            framework,
            tasks: vec![task],
            ..link::Launch::default()
        };
        master.send(Body::Launch(launch)).await?;
    }
    let refused = master.update("refused", TaskError).await?;
    let expected = "`toor` is root on this host, and tasks of services may not run as root";
    ensure!(refused.message().contains(expected), "{}", refused.message());
    master.update("granted", TaskRunning).await?;
    master.update("granted", TaskFinished).await?;
    Ok(())
}
