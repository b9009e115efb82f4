//! Tests of Mesos compatibility: executors and tools that use plain HTTP.

use std::time::Duration;

use anyhow::{Context, ensure};
use proffer_proto::v1;
use proffer_proto::v1::TaskState::*;
use proffer_proto::v1::agent::call::Type;
use serde_json::Value;

use crate::support::{AgentProcess, FRAMEWORK, FakeMaster, PATIENCE, can_contain, read_file, shell, until};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// The status and the body of a response.
type Answer = (u16, String);

async fn ask(agent: &AgentProcess, request: &str, headers: &str, body: &str) -> anyhow::Result<Answer> {
    let path = agent.path("address");
    let address = until("the agent listens", || std::fs::read_to_string(&path).ok()).await?;
    let mut stream = TcpStream::connect(address).await?;
    let length = body.len();
    let request = format!("{request} HTTP/1.1\r\nConnection: close\r\n{headers}Content-Length: {length}\r\n\r\n{body}");
    stream.write_all(request.as_bytes()).await?;
    let mut answer = String::new();
    tokio::time::timeout(PATIENCE, stream.read_to_string(&mut answer)).await??;
    let (head, body) = answer.split_once("\r\n\r\n").context("an answer has a head")?;
    let status = head.split(' ').nth(1).context("a status")?.parse()?;
    Ok((status, body.to_owned()))
}

async fn get(agent: &AgentProcess, path: &str) -> anyhow::Result<Answer> {
    ask(agent, &format!("GET {path}"), "Host: localhost\r\n", "").await
}

pub(crate) async fn json(agent: &AgentProcess, path: &str) -> anyhow::Result<Value> {
    let (status, body) = get(agent, path).await?;
    ensure!(status == 200, "{path}: {status} {body}");
    serde_json::from_str(&body).with_context(|| format!("{path}: {body}"))
}

#[tokio::test]
async fn requests_of_foreign_pages_go_no_further() -> anyhow::Result<()> {
    if !can_contain()? {
        return Ok(());
    }
    let master = FakeMaster::start().await?;
    let agent = AgentProcess::start_as(&master.address, &["--allowed-hosts", "agents.example.org"])?;
    master.registered(1).await?;
    let call = r#"{"type":"GET_HEALTH"}"#;
    let json = "Content-Type: application/json\r\n";
    let ask = async |path: &str, headers: &str, body: &str| ask(&agent, path, headers, body).await;
    for (headers, expected) in [
        (format!("Host: localhost:5051\r\n{json}"), 200),
        (format!("Host: agents.example.org\r\n{json}"), 200),
        (format!("Host: evil.example\r\n{json}"), 403),
        (format!("Host: localhost\r\nOrigin: http://evil.example\r\n{json}"), 403),
        (format!("Host: localhost\r\nSec-Fetch-Site: cross-site\r\n{json}"), 403),
        ("Host: localhost\r\nContent-Type: text/plain\r\n".to_owned(), 415),
        ("Host: localhost\r\n".to_owned(), 400),
    ] {
        let (status, body) = ask("POST /api/v1", &headers, call).await?;
        assert_eq!(status, expected, "{headers}: {body}");
    }
    let executor = "POST /slave(1)/api/v1/executor";
    assert_eq!(ask(executor, "Host: a\r\n", "{}").await?.0, 400);
    assert_eq!(
        ask(executor, "Host: a\r\nContent-Type: text/xml\r\n", "{}").await?.0,
        415
    );
    assert_eq!(ask("GET /api/v1/executor", "Host: a\r\n", "").await?.0, 405);
    assert_eq!(ask("GET /nothing", "Host: a\r\n", "").await?.0, 404);
    Ok(())
}

/// An executor that uses only the standard library. Like some real ones, it sends no token or `Accept`, chunks its
/// calls, and treats each HTTP chunk as one record.
const EXECUTOR: &str = r#"
import base64, json, os, socket, uuid
env = os.environ
name, address = env['MESOS_SLAVE_PID'].split('@')
assert address == env['MESOS_AGENT_ENDPOINT'], address
host, port = address.rsplit(':', 1)
def call(executor, kind, **payload):
    ids = {'executor_id': {'value': executor}, 'framework_id': {'value': env['MESOS_FRAMEWORK_ID']}}
    body = json.dumps(dict(ids, type=kind, **payload)).encode()
    connection = socket.create_connection((host, int(port)))
    head = 'POST /%s/api/v1/executor HTTP/1.1\r\nhost: %s\r\nCONTENT-type: application/json\r\ntransfer-encoding: chunked\r\n\r\n'
    connection.sendall((head % (name, address)).encode())
    for part in (body[:9], body[9:], b''):
        connection.sendall(b'%x\r\n%s\r\n' % (len(part), part))
    answer = connection.makefile('rb')
    status = int(answer.readline().split()[1])
    while answer.readline().strip():
        pass
    return status, answer
def events(answer):
    while True:
        record = answer.read(int(answer.readline(), 16))
        answer.readline()
        length, text = record.split(b'\n', 1)
        assert int(length) == len(text) and b'\n' not in text, record
        yield json.loads(text)
own = env['MESOS_EXECUTOR_ID']
print('other', call('other', 'SUBSCRIBE', subscribe={})[0], flush=True)
print('early', call(own, 'HEARTBEAT')[0], flush=True)
status, answer = call(own, 'SUBSCRIBE', subscribe={'unacknowledged_tasks': [], 'unacknowledged_updates': []})
print('own', status, flush=True)
left = 2
for event in events(answer):
    if event['type'] == 'LAUNCH':
        for state in ('TASK_RUNNING', 'TASK_FINISHED'):
            status = {'task_id': event['launch']['task']['task_id'], 'state': state,
                      'uuid': base64.b64encode(uuid.uuid4().bytes).decode(), 'source': 'SOURCE_EXECUTOR'}
            print(state, call(own, 'UPDATE', update={'status': status})[0], flush=True)
    if event['type'] == 'ACKNOWLEDGED':
        left -= 1
        if not left:
            break
print('end', flush=True)
"#;

fn custom(id: &str, command: v1::CommandInfo) -> v1::ExecutorInfo {
    v1::ExecutorInfo {
        executor_id: id.into(),
        framework_id: Some(FRAMEWORK.into()),
        r#type: Some(v1::executor_info::Type::Custom.into()),
        resources: shell("none", "").resources,
        command: Some(command),
        ..Default::default()
    }
}

fn entrusted(id: &str) -> v1::TaskInfo {
    v1::TaskInfo {
        command: None,
        ..shell(id, "")
    }
}

#[tokio::test]
async fn an_executor_of_mesos_needs_no_token() -> anyhow::Result<()> {
    if !can_contain()? {
        return Ok(());
    }
    if !std::path::Path::new("/usr/bin/python3").exists() {
        proffer_skip::skip!("the host has no python3");
        return Ok(());
    }
    let master = FakeMaster::start().await?;
    let agent = AgentProcess::start(&master)?;
    master.registered(1).await?;
    let sleeps = v1::CommandInfo {
        value: Some("sleep 1000".into()),
        ..Default::default()
    };
    let other = custom("other", sleeps);
    master
        .launch_on(other, vec![entrusted("untouched")], false, true)
        .await?;
    let program = v1::CommandInfo {
        shell: Some(false),
        value: Some("/usr/bin/python3".into()),
        arguments: vec!["python3".into(), "-c".into(), EXECUTOR.into()],
        ..Default::default()
    };
    let own = custom("own", program);
    master.launch_on(own, vec![entrusted("one")], false, true).await?;
    let running = master.update("one", TaskRunning).await;
    let said = agent
        .call(read_file("own", "stdout"))
        .await?
        .read_file
        .unwrap_or_default();
    let running = running.with_context(|| String::from_utf8_lossy(&said.data).into_owned())?;
    // The agent fills in the address that the executor omitted.
    let networks = running.container_status.unwrap_or_default().network_infos;
    let addresses = networks.iter().flat_map(|network| &network.ip_addresses);
    assert_eq!(
        addresses.map(|address| address.ip_address()).collect::<Vec<_>>(),
        ["127.0.0.1"]
    );
    master.update("one", TaskFinished).await?;
    assert_eq!(master.exited("own").await?, 0);
    let said = agent
        .call(read_file("own", "stdout"))
        .await?
        .read_file
        .unwrap_or_default();
    let expected = "other 401\nearly 403\nown 200\nTASK_RUNNING 202\nTASK_FINISHED 202\nend\n";
    assert_eq!(String::from_utf8(said.data)?, expected);
    Ok(())
}

#[tokio::test]
async fn tools_of_mesos_find_tasks_and_their_files() -> anyhow::Result<()> {
    if !can_contain()? {
        return Ok(());
    }
    let master = FakeMaster::start().await?;
    let agent = AgentProcess::start_as(&master.address, &["--attributes", "rack:r1"])?;
    master.registered(1).await?;
    let mut task = shell("web", "printf 0123456789; env > /dev/null; sleep 1000");
    let secret = v1::environment::Variable {
        name: "PASSWORD".into(),
        r#type: Some(v1::environment::variable::Type::Secret.into()),
        secret: Some(proffer_proto::secrets::of(b"hush-hush")),
        ..Default::default()
    };
    task.command.as_mut().context("a command")?.environment = Some(v1::Environment {
        variables: vec![secret],
    });
    // One resource is enough.
    task.resources.retain(|resource| resource.name == "cpus");
    master.launch(task).await?;
    master.update("web", TaskRunning).await?;

    let state = json(&agent, "/slave(1)/state.json").await?;
    assert_eq!(state["id"], "agent-1");
    assert_eq!(state["attributes"]["rack"], "r1");
    assert_eq!(state["resources"]["ports"], "[31900-31909]");
    assert_eq!(state["unreserved_resources_allocated"]["cpus"], 0.5);
    let executor = &state["frameworks"][0]["executors"][0];
    assert_eq!(
        (&executor["id"], &executor["tasks"][0]["state"]),
        (&"web".into(), &"TASK_RUNNING".into())
    );
    let directory = executor["directory"].as_str().context("a directory")?;

    let listed = json(&agent, &format!("/files/browse?path={directory}")).await?;
    let listed: Vec<_> = listed
        .as_array()
        .context("a list")?
        .iter()
        .map(|file| file["path"].clone())
        .collect();
    assert!(listed.contains(&format!("{directory}/stdout").into()), "{listed:?}");
    let size = async || {
        json(
            &agent,
            &format!("/files/read.json?path={directory}/stdout&offset=-1&length=-1"),
        )
        .await
    };
    let whole = async {
        while size().await?["offset"] != 10 {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        anyhow::Ok(())
    };
    tokio::time::timeout(PATIENCE, whole).await??;
    let read = json(
        &agent,
        &format!("/slave(1)/files/read?path={directory}/stdout&offset=4&length=3"),
    )
    .await?;
    assert_eq!((&read["offset"], &read["data"]), (&4.into(), &"456".into()));
    let download = get(&agent, &format!("/files/download?path={directory}/stdout")).await?;
    assert!(download.1.contains("0123456789"), "{download:?}");
    let places = json(&agent, "/files/debug").await?;
    let place = places[directory].as_str().context("a place")?;
    assert!(std::path::Path::new(place).join("stdout").exists(), "{places}");

    let containers = json(&agent, "/slave%281%29/containers").await?;
    let container = &containers[0];
    assert_eq!(container["container_id"], executor["container"]);
    let address = &container["status"]["network_infos"][0]["ip_addresses"][0]["ip_address"];
    assert_eq!(address, "127.0.0.1");
    assert!(
        container["statistics"]["mem_limit_bytes"].as_u64() >= Some(32 << 20),
        "{container}"
    );
    let statistics = json(&agent, "/monitor/statistics").await?;
    assert_eq!(
        (&statistics[0]["executor_id"], &statistics[0]["source"]),
        (&"web".into(), &"web".into())
    );
    let metrics = json(&agent, "/metrics/snapshot?timeout=5secs").await?;
    for (name, value) in [
        ("slave/registered", 1.0),
        ("slave/tasks_running", 1.0),
        ("slave/cpus_total", 4.0),
        ("slave/cpus_used", 0.5),
        ("slave/executors_running", 1.0),
    ] {
        assert_eq!(metrics[name], value, "{name}");
    }
    let page = get(&agent, "/metrics").await?.1;
    for line in [
        "proffer_agent_registered 1",
        "proffer_agent_tasks{state=\"running\"} 1",
        "proffer_agent_allocated_cpus 0.5",
        "proffer_agent_launch_duration_seconds_count 1",
        "proffer_agent_status_updates_waiting 0",
    ] {
        assert!(page.lines().any(|known| known == line), "{line} is missing:\n{page}");
    }
    assert_eq!(json(&agent, "/livez").await?["live"], true);
    assert_eq!(json(&agent, "/readyz").await?["ready"], true);
    assert_eq!(get(&agent, "/slave(1)/health").await?.0, 200);
    let version = json(&agent, "/version").await?;
    let version = version["version"].as_str().context("a version")?;
    assert!(version.split('.').all(|part| part.parse::<u32>().is_ok()), "{version}");

    // Every call gets a response or an error, and none reveals the secret.
    let known = (1..64).filter_map(|number| Type::try_from(number).ok());
    let known = known.map(|kind| kind.as_str_name());
    for name in known.chain(["GET_RESOURCE_PROVIDERS", "MARK_RESOURCE_PROVIDER_GONE"]) {
        let call = format!(
            r#"{{"type":"{name}","get_metrics":{{}},"list_files":{{"path":"{directory}"}},"read_file":{{"path":"{directory}/stdout","offset":0}}}}"#
        );
        let headers = "Host: a\r\nContent-Type: application/json\r\nAccept: application/json\r\n";
        let (status, body) = ask(&agent, "POST /slave(1)/api/v1", headers, &call).await?;
        let is_read = name.starts_with("GET_") && name != "GET_RESOURCE_PROVIDERS"
            || ["LIST_FILES", "READ_FILE", "PRUNE_IMAGES"].contains(&name);
        // A mutating call without a body is malformed.
        let expected: &[u16] = if is_read { &[200] } else { &[400, 401, 501] };
        assert!(
            expected.contains(&status) && !body.is_empty(),
            "{name}: {status} {body}"
        );
        assert!(
            !body.contains("hush") && !body.contains("aHVzaC1odXNo"),
            "{name}: {body}"
        );
    }
    assert!(!state.to_string().contains("hush"), "{state}");

    let headers = "Host: a\r\nContent-Type: application/json\r\n";
    let call = async |call: &str| ask(&agent, "POST /api/v1/operator", headers, call).await;
    let set = r#"{"type":"SET_LOGGING_LEVEL","set_logging_level":{"level":2,"duration":{"nanoseconds":300000000}}}"#;
    assert_eq!(call(set).await?.0, 200);
    let level = async || anyhow::Ok(call(r#"{"type":"GET_LOGGING_LEVEL"}"#).await?.1);
    let ends = async {
        while !level().await?.contains(r#""level":0"#) {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        anyhow::Ok(())
    };
    tokio::time::timeout(PATIENCE, ends).await??;
    ensure!(std::fs::read_to_string(agent.path("log"))?.contains("the logging level was changed"));
    Ok(())
}
