//! Output formats, failed writes and completion, on a cluster with a service and a streaming job.

use std::fs::File;
use std::path::Path;

use anyhow::{Context as _, ensure};
use proffer::local::{LocalProcess, ProcessSpec};
use proffer_tests::cluster::built;
use proffer_tests::credential::environment;
use proffer_tests::streams::{Streams, generator, totals};
use proffer_tests::{Cluster, DEADLINE, require_isolation};
use serde_json::{Value, json};
use tokio::process::Command;

use crate::{administer, succeed};

/// Commands, the released fields of `-o json` with their types, and the fields whose type differs in `jsonl` and `yaml`.
const TYPES: [(&str, &str, &str); 14] = [
    (
        "agents",
        "id:string hostname:string address:string state:string total:string allocated:string offered:string version:string \
         attributes:object unreachable_since_ms:null",
        "total:object allocated:object offered:object",
    ),
    (
        "frameworks",
        "id:string name:string user:string roles:array state:string allocated:string offers:number",
        "allocated:object",
    ),
    (
        "tasks",
        "id:string name:string framework_id:string agent_id:string hostname:string state:string resources:string message:string",
        "resources:object message:null",
    ),
    (
        "roles",
        "role:string weight:number frameworks:array resources:string guarantees:object limits:object",
        "resources:object",
    ),
    (
        "why services",
        "role:string framework:string framework_id:string reason:string agents:number largest:string detail:string",
        "largest:object",
    ),
    (
        "masters ls",
        "id:string address:string role:string leads:bool version:string level:number",
        "",
    ),
    (
        "maintenance ls",
        "machine:string state:string from_ms:number for_seconds:null accepted:array declined:array asked:array agents:number",
        "",
    ),
    (
        "events",
        "number:number time_ms:number time:string event:string subject:string",
        "",
    ),
    (
        "status",
        "cluster:string title:string summary:string findings:array ignored:number",
        "",
    ),
    (
        "service ls",
        "id:string version:string wanted:string running:string ready:string update:string restarts:string",
        "version:number wanted:number running:number ready:number restarts:number",
    ),
    (
        "service show no",
        "index:string state:string ready:bool version:string host:string ports:string task:string last_end:string \
         last_end_ago:string waits_for:string update:object",
        "index:number version:number ports:object last_end:null last_end_ago:null waits_for:null",
    ),
    (
        "service versions no",
        "version:number instance_version:number at_ms:number instances:number done:bool reverts:string",
        "reverts:null",
    ),
    (
        "stream ls",
        "name:string phase:string workers:string version:number attempt:number restarts:number epoch:number",
        "workers:number",
    ),
    (
        "stream show 010",
        "version:number phase:string workers_wanted:number spec:object",
        "",
    ),
];

fn check_types<'a>(row: &Value, fields: impl Iterator<Item = &'a str>) -> anyhow::Result<()> {
    let fields: std::collections::BTreeMap<_, _> = fields.filter_map(|field| field.split_once(':')).collect();
    for (name, expected) in fields {
        let found = match row.get(name) {
            None => "absent",
            Some(Value::Null) => "null",
            Some(Value::Bool(_)) => "bool",
            Some(Value::Number(_)) => "number",
            Some(Value::String(_)) => "string",
            Some(Value::Array(_)) => "array",
            Some(Value::Object(_)) => "object",
        };
        ensure!(found == expected, "`{name}` is {found}, not {expected}: {row}");
    }
    Ok(())
}

/// Reads YAML as a user's script does.
async fn pyyaml(text: &str) -> anyhow::Result<Value> {
    let script = "import json, sys, yaml; json.dump(yaml.safe_load(sys.argv[1]), sys.stdout)";
    let output = Command::new("/usr/bin/python3")
        .args(["-c", script, text])
        .output()
        .await?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(serde_json::from_slice(&output.stdout)?)
}

/// The first row that a command prints in a format, or its only object.
async fn first(masters: &str, command: &str, format: &str) -> anyhow::Result<Value> {
    let args: Vec<&str> = command.split(' ').chain(["-o", format]).collect();
    let (text, _) = succeed(masters, &args).await?;
    let value: Value = match format {
        "yaml" => pyyaml(&text).await?,
        "jsonl" => serde_json::from_str(text.lines().next().unwrap_or_default())?,
        _ => serde_json::from_str(&text)?,
    };
    Ok(value.get(0).unwrap_or(&value).clone())
}

async fn formats_have_their_types(masters: &str) -> anyhow::Result<()> {
    for (command, released, typed) in TYPES {
        for (format, differing) in [("json", ""), ("jsonl", typed), ("yaml", typed)] {
            let checked = async {
                let row = first(masters, command, format).await?;
                check_types(&row, released.split(' ').chain(differing.split(' ')))
            };
            checked.await.with_context(|| format!("{command} -o {format}"))?;
        }
    }
    let instance = first(masters, "service show no", "yaml").await?;
    ensure!(
        instance["ports"]["http"].is_u64() && instance["update"]["state"] == "done",
        "{instance}"
    );
    let agent = first(masters, "agents", "jsonl").await?;
    ensure!(
        agent["allocated"]["cpus"] == 0.1 && agent["total"]["ports"][0]["begin"].is_u64(),
        "{agent}"
    );
    let (status, _) = succeed(masters, &["status", "--json"]).await?;
    ensure!(serde_json::from_str::<Value>(&status)?["findings"].is_array());
    let (services, _) = succeed(masters, &["service", "ls", "-o", "yaml"]).await?;
    ensure!(services.starts_with("- id: \"no\"\n"), "{services}");
    Ok(())
}

async fn a_full_disk_is_a_failure(masters: &str) -> anyhow::Result<()> {
    succeed(masters, &["state", "put", "test", "key", "no line feed"]).await?;
    let others = "--help, --version, completions bash, tasks --watch, events -f, state get test key, state watch test, top, \
                  service schema, service ls -o yaml";
    for command in TYPES.iter().map(|(command, ..)| *command).chain(others.split(", ")) {
        let child = Command::new(built("proffer-under-test")?)
            .args(command.split(' '))
            .envs(environment(masters))
            .stdout(File::create("/dev/full")?)
            .stderr(std::process::Stdio::piped())
            .kill_on_drop(true)
            .spawn()?;
        let output = tokio::time::timeout(DEADLINE, child.wait_with_output()).await??;
        let message = String::from_utf8_lossy(&output.stderr);
        ensure!(
            output.status.code() == Some(1) && message.contains("cannot write to standard output: No space left"),
            "{command}: {output:?}"
        );
    }
    Ok(())
}

/// The bash completions for the last word of a line.
async fn complete(masters: &str, line: &str) -> anyhow::Result<String> {
    let script = r#"proffer() { "$0" "$@"; }; source <(proffer completions bash)
        COMP_WORDS=(proffer "$@"); COMP_CWORD=$#; _proffer proffer "${COMP_WORDS[-1]}" "${COMP_WORDS[-2]}"; echo -n "${COMPREPLY[*]}""#;
    let mut bash = Command::new("bash");
    bash.args(["-c", script]).arg(built("proffer-under-test")?);
    let output = bash.args(line.split(' ')).envs(environment(masters)).output().await?;
    Ok(String::from_utf8(output.stdout)?)
}

async fn names_complete(masters: &str) -> anyhow::Result<()> {
    let task = first(masters, "tasks", "json").await?;
    for (line, expected) in [
        ("service scale ", "no"),
        ("service logs n", "no no.0"),
        ("stream show ", "010"),
        ("logs -f no", task["id"].as_str().unwrap_or_default()),
        ("why s", "services streaming"),
        ("service sca", "scale"),
        ("logs --fol", "--follow"),
    ] {
        // Completion times out on a slow response, so retry.
        proffer_tests::until(line, async || Ok(complete(masters, line).await? == expected)).await?;
    }
    Ok(())
}

/// Starts the services scheduler without waiting for it.
fn start_services(cluster: &mut Cluster) -> anyhow::Result<LocalProcess> {
    Ok(LocalProcess::start(ProcessSpec {
        name: "services".to_owned(),
        program: cluster.program(),
        args: vec!["services".to_owned(), format!("--master={}", cluster.masters())],
        environment: environment(&cluster.addresses()),
        directory: cluster.local().directory().join("services"),
    })?)
}

fn write(directory: &Path, name: &str, content: &Value) -> anyhow::Result<String> {
    let path = directory.join(name);
    std::fs::write(&path, content.to_string())?;
    Ok(path.display().to_string())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run frameworks"]
async fn commands_print_typed_data_report_failed_writes_and_complete_names() -> anyhow::Result<()> {
    require_isolation!();
    if pyyaml("1").await.is_err() {
        proffer_skip::skip!("python3-yaml is not installed");
        return Ok(());
    }
    let directory = tempfile::tempdir_in("/var/tmp")?;
    let mut cluster = Cluster::builder("formats").start().await?;
    let masters = cluster.masters().to_string();

    // Both commands start before their schedulers.
    let service = json!({ "id": "no", "command": "sleep 1000", "cpus": 0.1, "mem": 32, "ports": [{ "name": "http" }] });
    let service = write(directory.path(), "service.json", &service)?;
    let sql = totals(&generator(None, 10), &directory.path().join("out"));
    let job = write(
        directory.path(),
        "job.json",
        &json!({ "name": "010", "sql": sql, "cpus": 512 }),
    )?;
    let run_service = ["service", "run", &service, "--wait", "50"];
    let run_job = ["stream", "run", &job, "--detach"];
    let schedulers = async {
        // This round trip takes as long as the commands' first attempt.
        succeed(&masters, &["frameworks"]).await?;
        let services = start_services(&mut cluster)?;
        let streams = Streams::start(cluster, 1, 1, &directory.path().join("store")).await?;
        anyhow::Ok((services, streams))
    };
    let (_, _, (services, streams)) =
        tokio::try_join!(succeed(&masters, &run_service), succeed(&masters, &run_job), schedulers)?;
    succeed(&masters, &["stream", "cancel", "010"]).await?;

    let (_, warning) = administer(&masters, &["maintenance", "schedule", "misspelt"]).await?;
    ensure!(warning.contains("warning: no agent is known on misspelt"), "{warning}");

    formats_have_their_types(&masters).await?;
    a_full_disk_is_a_failure(&masters).await?;
    names_complete(&masters).await?;

    let agent = first(&masters, "agents", "json").await?;
    let host = agent["hostname"].as_str().unwrap_or_default();
    for machines in [&[host][..], &["other", "--force"]] {
        let schedule = [&["maintenance", "schedule", "--in", "7200"], machines].concat();
        let (_, warning) = administer(&masters, &schedule).await?;
        ensure!(warning.is_empty(), "{warning}");
    }
    drop(services);
    streams.end().stop().await
}

#[tokio::test]
async fn settings_are_typed_as_their_flags() -> anyhow::Result<()> {
    let show = async |format| {
        let flags = ["--hostname=010", "--allow-root-tasks", "--log-files=7"];
        succeed(
            "n1:5050",
            &[
                &["config", "show", "-o", format, "agent", "--master=n1:5050"],
                &flags[..],
            ]
            .concat(),
        )
        .await
    };
    let released: Vec<Value> = serde_json::from_str(&show("json").await?.0)?;
    ensure!(released.iter().all(|row| row["value"].is_string()));
    let (lines, _) = show("jsonl").await?;
    let typed: Vec<Value> = lines.lines().map(serde_json::from_str).collect::<Result<_, _>>()?;
    for (setting, value) in [
        ("hostname", json!("010")),
        ("allow-root-tasks", json!(true)),
        ("log-files", json!(7)),
        ("master", json!(["n1:5050"])),
        ("address-file", Value::Null),
    ] {
        let row = typed.iter().find(|row| row["setting"] == setting);
        ensure!(row.is_some_and(|row| row["value"] == value), "{setting}: {row:?}");
    }
    Ok(())
}
