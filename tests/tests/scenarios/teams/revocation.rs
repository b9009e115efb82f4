//! Expiry and revocation: each kind of long-lived connection closes, and those of other principals stay open.

use std::process::Stdio;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use futures_util::FutureExt as _;
use futures_util::future::{LocalBoxFuture, join_all, try_join_all};
use proffer_http::client::{Request, Stream};
use proffer_proto::access::{PassRequest, Right};
use proffer_proto::api::operator_client::OperatorClient;
use proffer_proto::api::state_client::StateClient;
use proffer_proto::v1::master;
use proffer_sdk::operator::{TaskQuery, TaskRecord};
use proffer_sdk::{Credential, Framework, State, connect};
use proffer_tests::{Caller, Cluster, DEADLINE, Teams, require_isolation, until};
use serde_json::{Value, json};
use tokio::io::{AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, BufReader};
use tokio::sync::mpsc;
use tokio::time::timeout;

use self::Cause::{Expiry, Grant, Removal, RoleLoss};
use self::Kind::{Command, Request as Call};

/// It allows for a busy machine, and is shorter than a scoped token's lifetime and than a long poll.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(30);
const LOOP: &str = "while echo tick; do sleep 0.5; done";
const SQL: &str = "CREATE SINK total WITH (connector = 'blackhole') AS SELECT n FROM (VALUES (1)) AS numbers (n);";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Cause {
    Expiry,
    Removal,
    /// The principal loses all permissions for the role `a`, and keeps `list` for another.
    RoleLoss,
    /// The principal gains a permission, which must close nothing.
    Grant,
}

const ALL: &[Cause] = &[Expiry, Removal, RoleLoss, Grant];
/// For a connection that also closes at a time limit, or at any change of permissions.
const REVOKED: &[Cause] = &[Expiry, Removal, RoleLoss];
/// For a command whose connection has a row of its own.
const COMMAND: &[Cause] = &[Expiry, RoleLoss];

/// Completes when a connection closes, and fails if it did not close as it should.
type Closed = LocalBoxFuture<'static, anyhow::Result<()>>;

enum Kind {
    Request(for<'a> fn(&'a World, &'a Caller) -> LocalBoxFuture<'a, anyhow::Result<Closed>>),
    /// The arguments, and a part of the output that shows that the command is connected.
    Command(&'static [&'static str], &'static str),
}

#[rustfmt::skip]
const CONNECTIONS: &[(&str, &[Cause], Kind)] = &[
    ("state watch", ALL, Command(&["state", "watch", "services/NAME", "key"], "key")),
    ("events", &[Expiry], Command(&["events", "-f"], "TIME")),
    ("--watch", &[Expiry], Command(&["tasks", "--watch=1"], "web")),
    ("logs", COMMAND, Command(&["logs", "-f", "web"], "tick")),
    ("service logs", COMMAND, Command(&["service", "logs", "-f", "web"], "tick")),
    ("job logs", COMMAND, Command(&["job", "logs", "-f", "long"], "tick")),
    ("job wait", COMMAND, Command(&["job", "wait", "long"], "running")),
    ("stream run", COMMAND, Command(&["stream", "run", "SCRIPT", "--name=NAME", "--cpus=512"], "waiting")),
    ("exec", ALL, Command(&["exec", "web", "--", "sh", "-c", LOOP], "tick")),
    ("attach", COMMAND, Command(&["attach", "web", "--no-stdin"], "tick")),
    ("run", COMMAND, Command(&["run", "--cpus=0.1", "--mem=32", "--", "sh", "-c", LOOP], "tick")),
    ("pool", COMMAND, Command(&["pool", "--name=NAME"], "ready")),
    ("a scheduler over gRPC", ALL, Call(|_, caller| grpc_scheduler(caller).boxed_local())),
    ("a scheduler over HTTP", ALL, Call(|world, caller| http_scheduler(world, caller).boxed_local())),
    ("SUBSCRIBE over gRPC", ALL, Call(|world, caller| grpc_events(world, caller).boxed_local())),
    ("SUBSCRIBE over HTTP", ALL, Call(|world, caller| http_events(world, caller).boxed_local())),
    ("SubmitMany", &[Expiry, Removal, Grant], Call(|world, caller| state_calls(world, caller).boxed_local())),
    ("a task token", ALL, Call(|_, caller| task_token(caller).boxed_local())),
    // Polls, scoped tokens and uploads have time limits of their own, so they come last.
    ("a forwarded long poll", ALL, Call(|world, caller| long_poll(world, caller).boxed_local())),
    ("a live page", REVOKED, Call(|world, caller| live_page(world, caller).boxed_local())),
    ("a followed file", ALL, Call(|world, caller| followed_file(world, caller).boxed_local())),
    ("a scoped token", REVOKED, Call(|world, caller| scoped_token(world, caller).boxed_local())),
    ("a volume import", REVOKED, Call(|world, caller| volume_import(world, caller).boxed_local())),
    ("an upload at a control port", REVOKED, Call(|world, caller| control_upload(world, caller).boxed_local())),
];

struct World {
    teams: Teams,
    /// The task of the service `web`.
    task: TaskRecord,
    agent: String,
    jobs: String,
    script: String,
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run teams"]
async fn expiry_and_revocation_close_every_kind_of_connection() -> anyhow::Result<()> {
    require_isolation!();
    let world = World::start().await?;
    let admin = &world.teams.admin;
    let renewed = scheduler_with_renewed_token(&world).await?;
    // One principal for each cause.
    let mut callers = Vec::new();
    for name in ["expired", "removed", "narrowed", "unaffected"] {
        callers.push(world.add_member(name).await?);
    }
    let mut open = Vec::new();
    for (name, causes, kind) in CONNECTIONS {
        let opened = try_join_all(causes.iter().map(|cause| kind.open(&world, &callers[*cause as usize])));
        let opened = timeout(DEADLINE, opened).await.context(*name)?.context(*name)?;
        for (cause, closed) in causes.iter().zip(opened) {
            open.push((format!("{name} after {cause:?}"), *cause != Grant, closed));
        }
    }
    let (earlier_token, renewed) = renewed;
    until("the earlier token to expire", async || {
        Ok(earlier_token.access().whoami().await.is_err())
    })
    .await?;
    open.push(("a scheduler with a renewed token file".to_owned(), false, renewed));

    let second = Duration::from_secs(1);
    let grants = callers[RoleLoss as usize].access().whoami().await?.grants;
    for name in ["narrowed", "unaffected"] {
        admin.succeed(&["access", "grant", name, "list", "c"]).await?;
    }
    admin.access().renew("expired", Some(second), second).await?;
    admin.access().remove("removed").await?;
    admin.access().revoke("narrowed", grants).await?;

    let (closing, staying): (Vec<_>, Vec<_>) = open.into_iter().partition(|(_, closes, _)| *closes);
    let closing = join_all(closing.into_iter().map(async |(name, _, closed)| {
        let result = timeout(CLOSE_TIMEOUT, closed).await;
        let result = result.context("it is still open").and_then(|result| result);
        result.err().map(|error| format!("{name}: {error:#}"))
    }));
    let staying = staying
        .into_iter()
        .map(|(name, _, closed)| closed.map(move |result| (name, result)));
    let mut staying = futures_util::future::select_all(staying);
    let failures: Vec<String> = tokio::select! {
        failures = closing => failures.into_iter().flatten().collect(),
        ((name, result), ..) = &mut staying => vec![format!("{name} has closed: {result:?}")],
    };
    ensure!(failures.is_empty(), "{}", failures.join("\n"));
    drop(staying);
    world.teams.stop().await
}

impl World {
    async fn start() -> anyhow::Result<Self> {
        let mut teams = Teams::start(Cluster::builder("revocation-table").cpus(8.0)).await?;
        teams.start_services().await?;
        teams.start_streaming().await?;
        let jobs = teams.start_jobs().await?;
        let service =
            json!({ "id": "web", "command": LOOP, "cpus": 0.1, "mem": 32, "update": { "min_ready_seconds": 0 } });
        let service = teams.file("web.yaml", &service.to_string())?;
        teams.a.succeed(&["service", "run", &service, "--wait=60"]).await?;
        let job = [
            "job",
            "run",
            "--name=long",
            "--cpus=0.1",
            "--mem=32",
            "--",
            "sh",
            "-c",
            LOOP,
        ];
        teams.a.succeed(&job).await?;
        let mut query = TaskQuery::default();
        query.workload = Some("web".to_owned());
        let task = teams.a.operator().search_tasks(&query).await?.tasks.remove(0);
        let agent_id = &task.task.agent_id.value;
        teams
            .admin
            .succeed(&["reserve", agent_id, "disk:64", "--role=a"])
            .await?;
        Ok(Self {
            agent: teams.cluster.local().agent_addresses()[0].clone(),
            script: teams.file("job.sql", SQL)?,
            teams,
            task,
            jobs,
        })
    }

    /// Adds a member of team a, with a volume and a stored key.
    async fn add_member(&self, name: &str) -> anyhow::Result<Caller> {
        let (admin, agent_id) = (&self.teams.admin, &self.task.task.agent_id.value);
        let caller = admin.add(name, &["--role=a", "--user=daemon"]).await?;
        State::of(caller.masters(), format!("services/{name}"))
            .put("key", "x")
            .await?;
        admin
            .retry(&["volumes", "create", agent_id, name, "--role=a", "--size=8"])
            .await?;
        Ok(caller)
    }

    async fn pass(&self, caller: &Caller, right: Right, framework: &str, executor: &str) -> anyhow::Result<String> {
        let request = PassRequest {
            agent_id: self.task.task.agent_id.value.clone(),
            right: Some(right.into()),
            framework_id: Some(framework.to_owned()),
            executor_id: Some(executor.to_owned()),
        };
        caller.access().pass(request).await?.token.context("a scoped token")
    }

    /// Returns a scoped token for the output of the service, and the path of that output.
    async fn output(&self, caller: &Caller) -> anyhow::Result<(String, String)> {
        let task = &self.task.task;
        let token = self.pass(caller, Right::Read, &task.framework_id.value, &task.task_id.value);
        Ok((token.await?, format!("{}/stdout", self.task.sandbox_path)))
    }
}

impl Kind {
    async fn open(&self, world: &World, caller: &Caller) -> anyhow::Result<Closed> {
        let (args, marker) = match self {
            Call(open) => return open(world, caller).await,
            Command(args, marker) => (args, marker),
        };
        let fill = |arg: &&str| arg.replace("NAME", &caller.name).replace("SCRIPT", &world.script);
        let mut args: Vec<String> = args.iter().map(fill).collect();
        let end_of_flags = args.iter().position(|arg| arg == "--").unwrap_or(args.len());
        args.insert(end_of_flags, "--timeout=60".to_owned());
        let mut command = caller.command(&args.iter().map(String::as_str).collect::<Vec<_>>());
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()?;
        let stdin = child.stdin.take();
        let mut stdout = BufReader::new(child.stdout.take().context("stdout")?);
        let mut stderr = BufReader::new(child.stderr.take().context("stderr")?);
        let (mut output, mut errors) = (Vec::new(), Vec::new());
        let is_connected = tokio::select! {
            true = read_until(&mut stdout, marker, &mut output) => true,
            true = read_until(&mut stderr, marker, &mut errors) => true,
            else => false,
        };
        ensure!(is_connected, "{}", String::from_utf8_lossy(&errors));
        Ok(Box::pin(async move {
            tokio::try_join!(stdout.read_to_end(&mut output), stderr.read_to_end(&mut errors))?;
            let (code, errors) = (child.wait().await?.code(), String::from_utf8_lossy(&errors));
            drop(stdin);
            // An object that the caller may no longer list is reported as missing.
            let is_hidden = code == Some(4) && errors.contains("no ");
            ensure!(code == Some(5) || is_hidden, "{code:?}: {errors}");
            Ok(())
        }))
    }
}

/// Returns false if the output ends without the marker.
async fn read_until(reader: &mut BufReader<impl AsyncRead + Unpin>, marker: &str, text: &mut Vec<u8>) -> bool {
    while reader.read_until(b'\n', text).await.is_ok_and(|bytes| bytes > 0) {
        if String::from_utf8_lossy(text).contains(marker) {
            return true;
        }
    }
    false
}

/// Subscribes with a token file, and renews it. Returns a caller with the earlier token, and the subscription.
async fn scheduler_with_renewed_token(world: &World) -> anyhow::Result<(Caller, Closed)> {
    let caller = world.teams.admin.add("renewed", &["--role=a"]).await?;
    let file = world.teams.file("token", caller.token().context("a token")?)?;
    let masters = caller
        .masters()
        .with_credential(Some(Credential::read(&format!("@{file}"))?));
    let subscription = subscribe(masters).await?.1;
    let token = world
        .teams
        .admin
        .access()
        .renew("renewed", None, Duration::from_secs(8))
        .await?;
    std::fs::write(file, token)?;
    Ok((caller, subscription))
}

/// Subscribes a framework that outlives its subscription and gets no offers.
async fn subscribe(masters: proffer_sdk::Masters) -> anyhow::Result<(proffer_proto::v1::FrameworkId, Closed)> {
    let framework = Framework::new("raw").role("a").user("").failover_timeout(10 * DEADLINE);
    let (mut events, calls) = connect(&masters, framework).await?;
    calls.suppress(Vec::new()).await?;
    let id = events.subscribed().framework_id.clone();
    let (sender, closed) = tokio::sync::oneshot::channel();
    tokio::spawn(async move {
        while let Ok(event) = events.next().await {
            let offers = event.offers.into_iter().flat_map(|offers| offers.offers);
            let ids: Vec<_> = offers.map(|offer| offer.id).collect();
            if !ids.is_empty() {
                let _ = calls.decline(ids, None).await;
            }
        }
        let _ = sender.send(calls.suppress(Vec::new()).await);
    });
    let closed = async move {
        ensure!(closed.await?.is_err(), "its calls are still accepted");
        Ok(())
    };
    Ok((id, Box::pin(closed)))
}

async fn grpc_scheduler(caller: &Caller) -> anyhow::Result<Closed> {
    Ok(subscribe(caller.masters()).await?.1)
}

async fn task_token(caller: &Caller) -> anyhow::Result<Closed> {
    let (namespace, (id, _)) = (format!("services/{}", caller.name), subscribe(caller.masters()).await?);
    let token = caller
        .access()
        .task_token(&id, &namespace, vec!["key".to_owned()])
        .await?;
    let state = State::of(
        caller.masters().with_credential(Some(Credential::read(&token)?)),
        namespace,
    );
    state.get("key").await?;
    Ok(Box::pin(async move {
        until("a refusal", async || Ok(state.get("key").await.is_err())).await
    }))
}

async fn grpc_events(world: &World, caller: &Caller) -> anyhow::Result<Closed> {
    let mut call = master::Call::default();
    call.set_type(master::call::Type::Subscribe);
    let channel = caller.masters().connect(&world.teams.master).await?;
    let mut events = OperatorClient::new(channel).subscribe(call).await?.into_inner();
    Ok(Box::pin(async move {
        while let Ok(Some(_)) = events.message().await {}
        Ok(())
    }))
}

async fn state_calls(world: &World, caller: &Caller) -> anyhow::Result<Closed> {
    let channel = caller.masters().connect(&world.teams.master).await?;
    let mut client = StateClient::new(channel);
    let mut answers = client.submit_many(tokio_stream::pending()).await?.into_inner();
    Ok(Box::pin(async move {
        let status = answers.message().await.err().context("an error")?;
        ensure!(status.code() == tonic::Code::Unauthenticated, "{status}");
        Ok(())
    }))
}

/// Opens a response that streams.
async fn stream(request: Request) -> anyhow::Result<Closed> {
    let mut stream = request.open().await?;
    ensure!(stream.status == 200, "{:?}", stream.rest(4096).await);
    Ok(Box::pin(async move {
        while let Ok(Some(_)) = stream.next().await {}
        Ok(())
    }))
}

/// Starts a request that gets no response until it is refused.
fn pending(
    response: impl Future<Output = Result<Stream, proffer_http::client::ClientError>> + Send + 'static,
) -> Closed {
    let response = tokio::spawn(response);
    Box::pin(async move {
        let mut response = response.await??;
        let status = response.status.as_u16();
        ensure!(
            matches!(status, 401 | 403 | 503),
            "{status} {:?}",
            response.rest(4096).await
        );
        Ok(())
    })
}

/// Starts an upload that sends one byte at a time.
fn slow_upload(request: Request) -> Closed {
    let (sender, chunks) = mpsc::channel(1);
    tokio::spawn(async move {
        let mut ticks = tokio::time::interval(Duration::from_secs(1));
        while sender.send(vec![0].into()).await.is_ok() {
            ticks.tick().await;
        }
    });
    pending(request.within(10 * DEADLINE).upload(chunks))
}

async fn http_scheduler(world: &World, caller: &Caller) -> anyhow::Result<Closed> {
    let info = json!({ "name": "http", "user": "daemon", "role": "a" });
    let call = json!({ "type": "SUBSCRIBE", "subscribe": { "framework_info": info, "suppressed_roles": ["a"] } });
    stream(
        caller
            .request("POST", &world.teams.master, "/api/v1/scheduler")
            .json(&call),
    )
    .await
}

async fn http_events(world: &World, caller: &Caller) -> anyhow::Result<Closed> {
    let call = json!({ "type": "SUBSCRIBE" });
    stream(caller.request("POST", &world.teams.master, "/api/v1").json(&call)).await
}

async fn live_page(world: &World, caller: &Caller) -> anyhow::Result<Closed> {
    stream(caller.request("GET", &world.teams.master, "/ui/live?page=/ui/agents")).await
}

async fn long_poll(world: &World, caller: &Caller) -> anyhow::Result<Closed> {
    let ask = |path: String| master::call::Ask {
        framework_id: world.task.task.framework_id.clone(),
        method: "GET".to_owned(),
        path,
        ..Default::default()
    };
    let current = caller.operator().ask(ask("/v1/discovery".to_owned()), DEADLINE).await?;
    let index = serde_json::from_slice::<Value>(current.body())?["index"].clone();
    let poll = json!({
        "framework_id": { "value": world.task.task.framework_id.value },
        "method": "GET",
        "path": format!("/v1/discovery?index={index}&wait=115"),
        "timeout": { "nanoseconds": 120_000_000_000_u64 },
    });
    let request = caller
        .request("POST", &world.teams.master, "/api/v1")
        .within(10 * DEADLINE);
    Ok(pending(request.json(&json!({ "type": "ASK", "ask": poll })).open()))
}

async fn control_upload(world: &World, caller: &Caller) -> anyhow::Result<Closed> {
    let path = format!("/v1/uploads/{}?role=a&length=9999", "0".repeat(64));
    Ok(slow_upload(caller.request("PUT", &world.jobs, &path)))
}

async fn volume_import(world: &World, caller: &Caller) -> anyhow::Result<Closed> {
    let (endpoint, id) = ("/volumes/import", &caller.name);
    let token = world.pass(caller, Right::Exec, endpoint, &format!("a/{id}")).await?;
    let request = Request::new("PUT", &world.agent, format!("{endpoint}?role=a&id={id}"));
    Ok(slow_upload(request.token(&token)))
}

async fn followed_file(world: &World, caller: &Caller) -> anyhow::Result<Closed> {
    let (token, path) = world.output(caller).await?;
    stream(Request::get(&world.agent, format!("/files/follow?path={path}")).token(&token)).await
}

async fn scoped_token(world: &World, caller: &Caller) -> anyhow::Result<Closed> {
    let ((token, path), agent) = (world.output(caller).await?, world.agent.clone());
    let is_refused = async move || {
        let request = Request::get(&agent, format!("/files/read?path={path}&offset=0&length=1"));
        let status = request.token(&token).within(DEADLINE).send().await?.status;
        ensure!(status == 200 || status == 401, "{status}");
        Ok(status == 401)
    };
    Ok(Box::pin(until("a refusal", is_refused)))
}
