//! Ownership of frameworks, requests to schedulers, secrets and the audit log.

use std::process::Stdio;

use anyhow::{Context as _, ensure};
use proffer_proto::v1::scheduler::Subject;
use proffer_proto::v1::{FrameworkId, master};
use proffer_sdk::axum::Router;
use proffer_sdk::axum::http::{StatusCode, Uri};
use proffer_sdk::program::{Config, Error, LeadershipTerm, Program, Start, listen};
use proffer_sdk::{Driver, Framework, Scheduler};
use proffer_tests::{Caller, Cluster, DEADLINE, Teams, require_isolation, until};
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use tokio::io::AsyncReadExt as _;

const MARKER: &str = "marker-4f1c";

/// A mock scheduler with one workload in each of the roles `a` and `b`. It echoes the caller's identity.
struct EchoScheduler;

impl Scheduler for EchoScheduler {
    type Message = ();
}

impl Program for EchoScheduler {
    type Scheduler = EchoScheduler;
    type Remote = ();
    type Error = Error;

    async fn begin(&mut self, turn: &mut LeadershipTerm) -> Result<Start<Self>, Error> {
        let options = proffer_sdk::Options::new(turn.masters().clone(), turn.framework().roles(["a", "b"]));
        let driver = Driver::new(EchoScheduler, options);
        for role in ["a", "b"] {
            driver.publisher().publish(Subject {
                kind: "thing".to_owned(),
                name: role.to_owned(),
                role: Some(role.to_owned()),
                path: Some(format!("/things/{role}")),
                ..Subject::default()
            });
        }
        let answer = async |caller: proffer_sdk::Caller, uri: Uri| match uri.path() {
            "/missing" => (StatusCode::NOT_FOUND, MARKER.to_owned()),
            _ => (StatusCode::OK, format!("{caller:?}")),
        };
        turn.answer(Router::new().fallback(answer));
        Ok((driver, ()))
    }
}

/// Waits until a framework has published its workloads, and returns its id.
async fn published_by(admin: &Caller, name: &str) -> anyhow::Result<FrameworkId> {
    let mut id = None;
    until("the subjects", async || {
        let frameworks = admin.operator().get_frameworks().await?.frameworks;
        let mut infos = frameworks.into_iter().map(|framework| framework.framework_info);
        id = infos.find(|info| info.name == name).and_then(|info| info.id);
        let subjects = admin.operator().get_subjects().await?;
        let own = subjects.iter().filter(|one| Some(&one.framework_id) == id.as_ref());
        Ok(own.count() == 2)
    })
    .await?;
    id.context("the framework has subscribed")
}

/// Sends a request to the scheduler through the masters. Returns the response or the denial.
async fn ask(caller: &Caller, id: &FrameworkId, method: &str, path: &str) -> Result<String, String> {
    let request = master::call::Ask {
        framework_id: id.clone(),
        method: method.to_owned(),
        path: path.to_owned(),
        body: Some(MARKER.into()),
        ..Default::default()
    };
    let answer = caller.operator().ask(request, DEADLINE).await;
    let answer = answer.map_err(|error| error.to_string())?;
    Ok(String::from_utf8_lossy(answer.body()).into_owned())
}

/// Checks that the masters and the control port authorize alike. Returns the number of allowed requests per caller.
async fn compare_authorization(callers: &[&Caller], id: &FrameworkId, control: &str) -> anyhow::Result<Vec<usize>> {
    let mut counts = Vec::new();
    for caller in callers {
        let mut admitted = 0;
        for method in ["GET", "DELETE"] {
            for path in ["/things", "/things/a", "/things/b/part"] {
                let (status, body) = caller.http(method, control, path, "").await?;
                let forwarded = ask(caller, id, method, path).await;
                let is_same = match &forwarded {
                    Ok(answer) => status == 200 && *answer == body,
                    Err(_) => matches!(status, 401 | 403),
                };
                let name = &caller.name;
                ensure!(is_same, "{method} {path} as {name}: {status} {body}, but {forwarded:?}");
                admitted += usize::from(forwarded.is_ok());
            }
        }
        counts.push(admitted);
    }
    Ok(counts)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_masters_and_the_control_port_agree_and_changes_are_audited() -> anyhow::Result<()> {
    let directory = tempfile::tempdir()?;
    let audit = directory.path().join("audit");
    let builder = Cluster::builder("doors").agents(0);
    let teams = Teams::start(builder.master_arg(format!("--audit-file={}", audit.display()))).await?;
    let (admin, anna) = (&teams.admin, &teams.a);
    let flags = [
        "--grant=run=a",
        "--grant=run=b",
        "--namespace=plain",
        "--namespace=shared",
    ];
    let owner = admin.add("mirror", &flags).await?;
    let carl = admin.add("carl", &["--role=c"]).await?;
    let callers = [
        admin,
        &owner,
        anna,
        &teams.lister,
        &carl,
        &teams.revoked,
        &teams.anonymous,
    ];
    let mut handles = Vec::new();
    for (name, expected) in [("plain", [6, 6, 2, 3, 0, 0, 0]), ("shared", [6, 6, 6, 6, 0, 0, 0])] {
        let mut config = Config::new(owner.masters(), name);
        (config.user, config.is_shared) = (Some("nobody".to_owned()), name == "shared");
        let active = listen(config.clone(), EchoScheduler).await?.lead().await?;
        let (id, control) = (published_by(admin, name).await?, active.control().to_string());
        ensure!(
            compare_authorization(&callers, &id, &control).await? == expected,
            "{name}"
        );

        // A standby serves no request itself. It redirects to the port that was just checked.
        let seat = listen(config, EchoScheduler).await?;
        let standby = seat.control().to_string();
        let waiting = tokio::spawn(seat.lead());
        for caller in [anna, &teams.anonymous] {
            let (status, body) = caller.http("GET", &standby, "/things/b", "").await?;
            ensure!(
                status == 307 && serde_json::from_str::<Value>(&body)?["active"] == *control,
                "{body}"
            );
        }
        waiting.abort();
        handles.push((active, id));
    }

    let before = std::fs::read_to_string(&audit)?.lines().count();
    let id = &handles[1].1;
    for (method, path) in [("GET", "/things/a"), ("PUT", "/things/a"), ("DELETE", "/missing")] {
        let answer = ask(anna, id, method, &format!("{path}?key={MARKER}")).await;
        ensure!(answer.is_ok(), "{answer:?}");
    }
    ensure!(put_secret(&teams, anna, "a/password").await? == 0);
    ensure!(put_secret(&teams, anna, "b/password").await? == 5);
    let text = std::fs::read_to_string(&audit)?;
    let lines: Result<Vec<Value>, _> = text.lines().skip(before).map(serde_json::from_str).collect();
    let lines = lines?.into_iter().filter(|line| line["name"] == "anna");
    let lines: Vec<Value> = lines
        .map(|line| json!([line["call"], line["object"], line["answer"]]))
        .collect();
    let asked =
        |method, path, status| json!({ "framework_id": id.value, "method": method, "path": path, "status": status });
    let refusal = "anna may not run the role b; an administrator can run \"proffer access grant anna run b\"";
    let expected = [
        json!(["ASK", asked("PUT", "/things/a", 200), "ok"]),
        json!([
            "ASK",
            asked("DELETE", "/missing", 404),
            "the scheduler answered with status 404"
        ]),
        json!(["PUT_SECRET", { "name": "a/password" }, "ok"]),
        json!(["GET_SECRET", { "name": "b/password" }, refusal]),
    ];
    ensure!(lines == expected, "{lines:#?}");
    drop(handles);
    teams.stop().await
}

/// Stores the secret's name as its value, and returns the exit code.
pub(super) async fn put_secret(teams: &Teams, caller: &Caller, name: &str) -> anyhow::Result<i32> {
    let value = std::fs::File::open(teams.file("secret", &format!("{MARKER} {name}"))?)?;
    let output = caller.command(&["secret", "put", name]).stdin(value).output().await?;
    output.status.code().context("it was killed")
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run teams"]
async fn each_team_has_its_own_secrets_logs_and_sessions_in_a_shared_scheduler() -> anyhow::Result<()> {
    require_isolation!();
    let mut teams = Teams::start(Cluster::builder("ownership").agents(1)).await?;
    teams.start_services().await?;
    let (admin, anna, bert) = (&teams.admin, &teams.a, &teams.b);
    let service = |id: &str, secret: &str| {
        let env = json!({ "PASSWORD": format!("{{{{secret.{secret}}}}}") });
        let command = format!("echo output of {id}; sleep 1000");
        teams.file(
            "service.json",
            &json!({ "id": id, "command": command, "env": env }).to_string(),
        )
    };
    let mut tasks = Vec::new();
    for (caller, role) in [(anna, "a"), (bert, "b")] {
        let secret = format!("{role}/password");
        ensure!(put_secret(&teams, caller, &secret).await? == 0);
        let file = service(&format!("of-{role}"), &secret)?;
        caller.succeed(&["service", "run", &file, "--wait", "60"]).await?;
        let listed = caller.json(&["tasks"]).await?;
        ensure!(listed.as_array().is_some_and(|all| all.len() == 1), "{listed}");
        tasks.push(listed[0]["id"].as_str().context("an id")?.to_owned());
        let secrets = caller.json(&["secret", "ls"]).await?;
        ensure!(secrets[0]["name"] == *secret && secrets[1].is_null(), "{secrets}");
    }
    ensure!(put_secret(&teams, anna, "all/password").await? == 5);
    ensure!(anna.run(&["secret", "rm", "b/password"]).await?.code == 5);

    let (own, other) = (tasks[0].as_str(), tasks[1].as_str());
    let printed = anna.succeed(&["exec", own, "--", "printenv", "PASSWORD"]).await?;
    ensure!(printed.trim() == format!("{MARKER} a/password"), "{printed}");
    until("the output", async || {
        Ok(anna.succeed(&["logs", own]).await?.contains("output of of-a"))
    })
    .await?;
    for args in [&["logs", other][..], &["exec", other, "--", "true"], &["kill", other]] {
        let output = anna.run(args).await?;
        ensure!(output.code == 4, "{args:?}: {output:?}");
    }

    // This client is paused, so it asks for the exit code only when the task is gone.
    let mut session = anna.command(&["exec", own, "--", "sh", "-c", "echo; exec sleep 1000"]);
    let mut session = session.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn()?;
    session.stdout.as_mut().context("a pipe")?.read_u8().await?;
    let client = session.id().and_then(|id| Pid::from_raw(id.try_into().ok()?));
    let client = client.context("a process id")?;
    kill_process(client, Signal::STOP)?;
    anna.succeed(&["kill", own]).await?;
    until("the task to be replaced", async || {
        let listed = anna.json(&["tasks"]).await?;
        Ok(listed[1].is_null() && listed[0]["id"].as_str().is_some_and(|id| id != own))
    })
    .await?;
    kill_process(client, Signal::CONT)?;
    let output = tokio::time::timeout(DEADLINE, session.wait_with_output()).await??;
    let is_explained = String::from_utf8_lossy(&output.stderr).contains("killed with its container");
    ensure!(
        is_explained || matches!(output.status.code(), Some(137 | 143)),
        "{output:?}"
    );
    ensure!(anna.succeed(&["logs", own]).await?.contains("output of of-a"));
    anna.succeed(&["secret", "rm", "a/password"]).await?;

    // Only the command that the denial suggests hands the administrator's framework to a principal.
    let framework = || Framework::new("of-root").role("b").user("www-data");
    let first = proffer_tests::TestFramework::subscribe(admin.masters(), framework().build()).await?;
    let id = first.id().clone();
    let take_over = async |caller: &Caller, role: &str| {
        let info = framework().role(role).id(id.clone()).build();
        proffer_tests::TestFramework::subscribe(caller.masters(), info).await
    };
    let refusal = format!("{:#}", take_over(anna, "a").await.err().context("anna is refused")?);
    ensure!(refusal.contains("is not a framework"), "{refusal}");
    let refusal = format!("{:#}", take_over(bert, "b").await.err().context("bert is refused")?);
    let command = refusal.split('"').nth(1).context("a command")?;
    admin.succeed(&command.split(' ').skip(1).collect::<Vec<_>>()).await?;
    ensure!(take_over(bert, "b").await?.id() == &id);
    teams.stop().await
}
