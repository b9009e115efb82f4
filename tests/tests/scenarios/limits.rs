//! Input above a limit is rejected quickly and with little memory. Every port closes half-open connections.

use std::fs;
use std::time::Duration;

use anyhow::{Context as _, ensure};
use proffer::local::LocalProcess;
use proffer_proto::api::scheduler_client::SchedulerClient;
use proffer_proto::calls::{Calls, NumberedCall};
use proffer_proto::v1::offer::Operation;
use proffer_proto::v1::scheduler::{Call, call};
use proffer_proto::v1::{TaskInfo, TaskState};
use proffer_sdk::Framework;
use proffer_tests::{Caller, Cluster, DEADLINE, Teams, TestFramework, require_isolation, until};
use prost::encoding::encode_varint;
use serde_json::{Value, json};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::timeout;
use tonic::transport::Endpoint;

use crate::shell;

const CPU_TIME_MAX: Duration = Duration::from_secs(1);
const MEMORY_KIB_MAX: u64 = 100 << 10;
/// The promise is 30 seconds.
const CLOSED_WITHIN: Duration = Duration::from_secs(45);

const JSON: &str = "application/json";
const PROTOBUF: &str = "application/x-protobuf";
const PAST_MEMORY: &str = "at most 64 MiB when decoded";

/// A process that serves a port.
struct Server {
    name: &'static str,
    pid: u32,
    address: String,
}

impl Server {
    async fn of(name: &'static str, process: &mut LocalProcess) -> anyhow::Result<Self> {
        let address = process.address(DEADLINE).await?;
        let pid = process.pid().context("the process runs")?;
        Ok(Self { name, pid, address })
    }

    /// Its CPU time, and its peak resident memory in KiB. Fails if the process has exited.
    fn usage(&self) -> anyhow::Result<(Duration, u64)> {
        let stat = fs::read_to_string(format!("/proc/{}/stat", self.pid))?;
        let fields: Vec<&str> = stat.rsplit(')').next().unwrap_or_default().split(' ').collect();
        let ticks = fields[12].parse::<u64>()? + fields[13].parse::<u64>()?;
        let status = fs::read_to_string(format!("/proc/{}/status", self.pid))?;
        let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:"));
        let peak = peak.with_context(|| format!("the {} has ended", self.name))?;
        // The kernel reports 100 ticks a second.
        let cpu_time = Duration::from_millis(ticks * 10);
        Ok((cpu_time, peak.trim_end_matches("kB").trim().parse()?))
    }

    /// Checks that `refusal` returns a short text with all of `expected`, within the CPU and memory limits.
    async fn refuses(
        &self,
        what: &str,
        expected: &[&str],
        refusal: impl Future<Output = anyhow::Result<String>>,
    ) -> anyhow::Result<()> {
        self.responds(what, expected, 4096, refusal).await
    }

    /// Like [`Self::refuses`], for any response of less than `bytes_max`.
    async fn responds(
        &self,
        what: &str,
        expected: &[&str],
        bytes_max: usize,
        response: impl Future<Output = anyhow::Result<String>>,
    ) -> anyhow::Result<()> {
        let what = format!("{}, {what}", self.name);
        // Resets the peak.
        fs::write(format!("/proc/{}/clear_refs", self.pid), "5")?;
        let before = self.usage()?;
        let text = timeout(DEADLINE, response).await.context(what.clone())?;
        let text = text.context(what.clone())?;
        let after = self.usage()?;
        let (cpu_time, memory) = (after.0 - before.0, after.1.saturating_sub(before.1));
        println!("{what}: {cpu_time:?} of CPU time, {} MiB", memory >> 10);
        ensure!(text.len() < bytes_max, "{what}: a response of {} bytes", text.len());
        ensure!(expected.iter().all(|part| text.contains(part)), "{what}: {text}");
        ensure!(cpu_time <= CPU_TIME_MAX, "{what}: {cpu_time:?}");
        ensure!(memory <= MEMORY_KIB_MAX, "{what}: {memory} KiB");
        Ok(())
    }

    /// Sends a request such as `POST /path`, and returns the response with its head.
    async fn send(&self, token: &str, request: &str, content_type: &str, body: &[u8]) -> anyhow::Result<String> {
        let head = format!(
            "{request} HTTP/1.1\r\nhost: {}\r\nauthorization: Bearer {token}\r\ncontent-type: {content_type}\r\n\
             content-length: {}\r\nconnection: close\r\n\r\n",
            self.address,
            body.len()
        );
        let (mut reader, mut writer) = TcpStream::connect(&self.address).await?.into_split();
        let (request, mut response) = ([head.as_bytes(), body].concat(), Vec::new());
        // A server may answer and close before it has read the body.
        let _ = tokio::join!(writer.write_all(&request), reader.read_to_end(&mut response));
        Ok(String::from_utf8(response)?)
    }
}

fn token(caller: &Caller) -> &str {
    caller.token().unwrap_or_default()
}

/// A length-delimited field of protobuf.
fn field(number: u64, payload: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    encode_varint(number << 3 | 2, &mut out);
    encode_varint(payload.len() as u64, &mut out);
    [&out, payload].concat()
}

/// A call whose field `outer` has `count` empty entries in its field `list`.
fn empty_entries(outer: u64, list: u64, count: usize) -> Vec<u8> {
    field(outer, &field(list, b"").repeat(count))
}

#[tokio::test]
#[ignore = "run by .ci/run slow"]
async fn input_past_a_limit_is_refused_within_the_promised_cost() -> anyhow::Result<()> {
    require_isolation!();
    let mut teams = Teams::start(Cluster::builder("limits").agents(1).cpus(4.0).mem(2048)).await?;
    let dns = format!("127.0.0.1:{}", proffer_tests::cluster::free_port()?);
    let principal = teams
        .admin
        .add("services", &["--role=all", "--user=nobody,all"])
        .await?;
    let args = ["services", "--user=nobody", "--dns", &dns];
    teams.start_scheduler(&principal, &args).await?;
    teams.admin.retry(&["service", "ls"]).await?;
    teams.start_streaming().await?;
    teams.start_jobs().await?;
    let master = Server::of("master", teams.cluster.master()).await?;
    let agent = Server::of("agent", teams.cluster.agent(0)).await?;
    let services = Server::of("services scheduler", &mut teams.schedulers[0]).await?;
    let streaming = Server::of("streaming scheduler", &mut teams.schedulers[1]).await?;
    let jobs = Server::of("jobs scheduler", &mut teams.schedulers[2]).await?;

    let mut half_open = open_halfway(&[&master, &agent, &services, &streaming], &dns).await?;
    calls_over_http(&mut teams, &master, &agent).await?;
    calls_over_grpc(&teams, &master).await?;
    specifications(&teams, &services, &streaming).await?;
    let service = |id: &str| (format!("PUT /v1/services/{id}"), json!({"id": id, "command": "true"}));
    patterns_and_problems(&teams, &services, service, ["service", "rm"]).await?;
    let job = |name: &str| ("POST /v1/jobs".to_owned(), json!({"name": name, "command": "true"}));
    patterns_and_problems(&teams, &jobs, job, ["job", "cancel"]).await?;
    let stream = |name: &str| {
        (
            format!("PUT /v1/jobs/{name}"),
            json!({"name": name, "program": ["true"]}),
        )
    };
    patterns_and_problems(&teams, &streaming, stream, ["stream", "rm"]).await?;
    let mut framework = descriptions(&teams, &master).await?;
    while let Some(closed) = half_open.join_next().await {
        closed??;
    }
    // The streams of the framework and the agent are older than the closed connections, and must have survived.
    a_full_agent_registers_again(&mut teams, &mut framework).await?;
    teams.a.retry(&["service", "ls"]).await?;
    teams.a.retry(&["stream", "ls"]).await?;
    teams.stop().await
}

/// Opens connections that never finish a request. Each task of the set completes when its connection is closed.
async fn open_halfway(servers: &[&Server], dns: &str) -> anyhow::Result<JoinSet<anyhow::Result<()>>> {
    let http2 = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0";
    let unfinished_headers = [&http2[..], b"\0\0\x01\x01\0\0\0\0\x01\x82"].concat();
    let half_handshake = b"\x16\x03\x01\x02\x00\x01";
    let beginnings: [&[u8]; 6] = [
        b"",
        b"P",
        b"GET / HTTP/1.1\r\n",
        http2,
        &unfinished_headers,
        half_handshake,
    ];
    let of_http = servers
        .iter()
        .flat_map(|server| beginnings.map(|sent| (server.name, &*server.address, sent)));
    let mut waiting = JoinSet::new();
    for (name, address, sent) in of_http.chain([("DNS", dns, &b""[..]), ("DNS", dns, &b"\0\x20\0"[..])]) {
        let mut stream = TcpStream::connect(address).await?;
        stream.write_all(sent).await?;
        let what = format!("{name}: still open after \"{}\"", sent.escape_ascii());
        waiting.spawn(async move {
            let closed = timeout(CLOSED_WITHIN, stream.read_to_end(&mut Vec::new())).await;
            closed.map(drop).context(what)
        });
    }
    Ok(waiting)
}

async fn calls_over_http(teams: &mut Teams, master: &Server, agent: &Server) -> anyhow::Result<()> {
    let (anna, scheduler) = (token(&teams.a), "POST /api/v1/scheduler");
    let accept = empty_entries(4, 2, 8_000_000);
    let expected = ["400 Bad", "`accept.operations[", PAST_MEMORY];
    let sent = master.send(anna, scheduler, PROTOBUF, &accept);
    master.refuses("16 MB of empty operations", &expected, sent).await?;

    let text = format!(r#"{{"accept": {{"operations": [{}{{}}]}}}}"#, "{},".repeat(400_000));
    let sent = master.send(anna, scheduler, JSON, text.as_bytes());
    master.refuses("empty operations in JSON", &expected, sent).await?;

    let sent = master.send(token(&teams.lister), scheduler, PROTOBUF, &accept);
    let expected = ["403 Forbidden"];
    master.refuses("a call without permission", &expected, sent).await?;

    let text = json!({ "accept": { "filters": { "refuse_seconds": "x".repeat(4 << 20) } } }).to_string();
    let sent = master.send(anna, scheduler, JSON, text.as_bytes());
    let expected = ["400 Bad", "`accept.filters.refuse_seconds`"];
    master.refuses("a long wrong value", &expected, sent).await?;

    let reserve = empty_entries(7, 2, 8_000_000);
    let sent = master.send(anna, "POST /api/v1", PROTOBUF, &reserve);
    let expected = ["400 Bad", "reserve_resources.resources[", PAST_MEMORY];
    master.refuses("16 MB of empty resources", &expected, sent).await?;

    let own = fs::read_to_string(teams.cluster.agent(0).spec().directory.join("work/token"))?;
    let launch = empty_entries(13, 3, 2_000_000);
    let sent = agent.send(own.trim(), "POST /api/v1", PROTOBUF, &launch);
    let expected = ["400 Bad", "`launch_container.resources[", PAST_MEMORY];
    agent.refuses("4 MB of empty resources", &expected, sent).await
}

async fn calls_over_grpc(teams: &Teams, master: &Server) -> anyhow::Result<()> {
    fn signed<T>(message: T, caller: &Caller) -> anyhow::Result<tonic::Request<T>> {
        let mut request = tonic::Request::new(message);
        let value = format!("Bearer {}", token(caller)).parse()?;
        request.metadata_mut().insert("authorization", value);
        Ok(request)
    }
    let endpoint = Endpoint::from_shared(format!("http://{}", master.address))?;
    let mut client = SchedulerClient::new(proffer_http::channel::open(endpoint, None).await?);
    let accept = |operations| Call {
        accept: Some(call::Accept {
            operations: vec![Operation::default(); operations],
            ..call::Accept::default()
        }),
        ..Call::default()
    };

    let sent = async {
        let status = client.submit(signed(accept(400_000), &teams.a)?).await.err();
        Ok(format!("{status:?}"))
    };
    let expected = ["InvalidArgument", "`accept.operations[", PAST_MEMORY];
    master.refuses("empty operations over gRPC", &expected, sent).await?;

    let sent = async {
        let numbered = |number| NumberedCall {
            number,
            call: accept(4_000),
        };
        let calls = (0..100).map(numbered).collect();
        let batch = signed(tokio_stream::once(Calls { calls }), &teams.a)?;
        let status = client.submit_many(batch).await?.into_inner().message().await.err();
        Ok(format!("{status:?}"))
    };
    let expected = ["InvalidArgument", "`calls[", PAST_MEMORY];
    master.refuses("a batch of calls", &expected, sent).await
}

async fn specifications(teams: &Teams, services: &Server, streaming: &Server) -> anyhow::Result<()> {
    let anna = token(&teams.a);
    let aliases = format!("env: &a {}\nlabels: [{}]", "x".repeat(100_000), "*a,".repeat(40_000));
    let brackets = format!("env: {}", "[".repeat(500_000));
    let objects = format!(r#"{{"env": [{}0]}}"#, r#"{"a":0},"#.repeat(130_000));
    for (server, request) in [(services, "PUT /v1/services/big"), (streaming, "PUT /v1/jobs/big")] {
        for (what, text, limit) in [
            ("YAML aliases", &aliases, "at most 8388608"),
            ("YAML brackets", &brackets, "at most 128"),
            ("small JSON objects", &objects, "at most"),
        ] {
            let sent = server.send(anna, request, "application/yaml", text.as_bytes());
            server.refuses(what, &["400 Bad", limit], sent).await?;
        }
    }

    let numbers = format!("[{}0]", r#"{"a":0},"#.repeat(1_000_000));
    let sent = services.send(anna, "POST /v1/services/big/scale", JSON, numbers.as_bytes());
    services.refuses("8 MB for one number", &["HTTP/1.1 4"], sent).await?;

    let sql = format!(
        "CREATE SOURCE s (x VARCHAR) WITH (connector = 'files', path = '/none.json');\
         CREATE SINK o WITH (connector = 'blackhole') AS SELECT REGEXP_LIKE(x, '(?i){}') AS y FROM s;",
        r"[\S]".repeat(1_000)
    );
    let job = json!({ "name": "folds", "sql": sql }).to_string();
    let sent = streaming.send(anna, "PUT /v1/jobs/folds", JSON, job.as_bytes());
    streaming
        .refuses("case folding in SQL", &["400 Bad", "too complex"], sent)
        .await?;

    let branches: String = (0..50).map(|n| format!(" WHEN {n} THEN {}", n + 1)).collect();
    let value = (0..8).fold("x".to_owned(), |inner, _| format!("CASE {inner}{branches} END"));
    let sql = format!(
        "CREATE SOURCE s (x INT) WITH (connector = 'files', path = '/none.json');\
         CREATE SINK o WITH (connector = 'blackhole') AS SELECT {value} AS y FROM s;"
    );
    let job = json!({ "name": "codes", "sql": sql }).to_string();
    let sent = streaming.send(anna, "PUT /v1/jobs/codes", JSON, job.as_bytes());
    streaming
        .refuses("nested CASE", &["400 Bad", "too complex"], sent)
        .await
}

/// Sends the costliest regular expressions and lists of problems, and those just below the limits. `valid` returns the
/// request and a valid specification for a name. The command `remove` ends an accepted workload.
async fn patterns_and_problems(
    teams: &Teams,
    server: &Server,
    valid: impl Fn(&str) -> (String, Value),
    remove: [&str; 2],
) -> anyhow::Result<()> {
    let like = |count: usize, pattern: &dyn Fn(usize) -> String| {
        let constraints = (0..count).map(|number| json!(["hostname", "LIKE", pattern(number)]));
        json!({ "constraints": Value::from_iter(constraints) })
    };
    let unknown = Value::from_iter((0..40_000).map(|number| (format!("f{number}"), 1)));
    let (refused, accepted) = ("HTTP/1.1 400", "HTTP/1.1 20");
    let cases = [
        (
            "400,000 constraints",
            json!({ "constraints": vec![1; 400_000] }),
            [refused, "accepted"],
        ),
        ("40,000 unknown fields", unknown, [refused, "unknown field"]),
        (
            "32 long repetitions",
            like(32, &|n| format!(r"\w{{{}}}", 150 + n)),
            [refused, "4096 together"],
        ),
        (
            "case folding",
            like(32, &|_| format!("(?i){}", r"[\S]".repeat(250))),
            [refused, "at most 2048"],
        ),
        (
            "accepted: 32 Unicode patterns",
            like(32, &|n| format!(r"\w{{50}}-\d{n}")),
            [accepted, ""],
        ),
        (
            "accepted: case folding",
            like(3, &|n| format!(r"(?i)[\S]{n}")),
            [accepted, ""],
        ),
        (
            "accepted: most branches",
            like(2, &|n| format!("(.?){{340}}{n}")),
            [accepted, ""],
        ),
    ];
    for (number, (what, fields, expected)) in cases.into_iter().enumerate() {
        let workload = format!("picky-{number}");
        let (request, mut spec) = valid(&workload);
        for (name, value) in fields.as_object().into_iter().flatten() {
            spec[name] = value.clone();
        }
        let body = spec.to_string();
        let sent = server.send(token(&teams.a), &request, JSON, body.as_bytes());
        server.responds(what, &expected, 128 << 10, sent).await?;
        if expected[0] == accepted {
            // No agent matches it. While it waits, the master may rescind the unanswered offers of the later steps.
            teams.a.succeed(&[remove[0], remove[1], &workload]).await?;
        }
    }
    Ok(())
}

/// Returns a framework of `anna` that has launched nothing.
async fn descriptions(teams: &Teams, master: &Server) -> anyhow::Result<TestFramework> {
    let mut info = Framework::new("limits").role("a").user("daemon").build();
    let mut large = info.clone();
    large.name = "x".repeat(1 << 20);
    let subscribed = async {
        let error = TestFramework::subscribe(teams.a.masters(), large).await.err();
        Ok(format!("{error:#?}"))
    };
    let expected = ["framework_info.name`", "at most 512 KiB"];
    master.refuses("a large framework", &expected, subscribed).await?;

    info.failover_timeout = Some(600.0);
    let mut framework = TestFramework::subscribe(teams.a.masters(), info).await?;
    let launched = async {
        let offer = framework.next_offer_of(1.0, 512.0).await?;
        let task = shell("true").label("note", "x".repeat(12_000_000));
        let task = framework.launch(offer, task).await?;
        let status = framework.wait_for(&task, TaskState::TaskError).await?;
        Ok(status.message().to_owned())
    };
    let expected = ["task_infos[0].labels`", "at most 4096 KiB"];
    master.refuses("a label of 12 MB", &expected, launched).await?;

    let mut put = teams.admin.command(&["secret", "put", "a/large"]);
    put.stdin(fs::File::open(teams.file("secret", &"s".repeat(60_000))?)?);
    ensure!(put.output().await?.status.success());
    let launched = async {
        let offer = framework.next_offer_of(1.0, 512.0).await?;
        let task = (0..1_000).fold(shell("true"), |task, n| task.secret(format!("S{n}"), "a/large"));
        let error = framework.launch(offer.clone(), task).await.err();
        framework.decline(offer, 0.0).await?;
        Ok(format!("{error:#?}"))
    };
    let expected = ["refers to secrets", "at most 32 MiB"];
    master.refuses("60 MB of secrets", &expected, launched).await?;

    let known = (0..100_000).map(|n| (format!("task-{n:036}").into(), None)).collect();
    let reconciler = Framework::new("reconciler").role("b").user("www-data").build();
    let reconciler = TestFramework::subscribe(teams.b.masters(), reconciler).await?;
    reconciler.calls().reconcile(known).await?;
    reconciler.calls().teardown().await?;
    Ok(framework)
}

async fn a_full_agent_registers_again(teams: &mut Teams, framework: &mut TestFramework) -> anyhow::Result<()> {
    let mut launch = async |label_bytes: usize, state| -> anyhow::Result<TaskInfo> {
        let offer = framework.next_offer_of(1.0, 512.0).await?;
        let task = shell("sleep 600").label("note", "x".repeat(label_bytes));
        let task = framework.launch(offer, task).await?;
        framework.wait_for(&task, state).await?;
        Ok(task)
    };
    for _ in 0..3 {
        launch(4_000_000, TaskState::TaskRunning).await?;
    }
    launch(4_000_000, TaskState::TaskError).await?;
    let small = launch(1_000, TaskState::TaskRunning).await?;

    teams.cluster.restart_agent(0).await?;
    teams.cluster.restart_master().await?;
    let mut operator = teams.admin.operator();
    let is_back = async || Ok(operator.get_tasks().await?.tasks.len() == 4);
    until("the agent to list its tasks", is_back).await?;
    let listed = teams.a.succeed(&["tasks", "-o", "json"]).await?;
    ensure!(listed.contains(&small.task_id.value), "the small task is not listed");
    Ok(())
}
