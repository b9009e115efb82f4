//! Collects every response that one caller can get from masters, control ports, the agent and commands.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context as _, ensure};
use proffer_proto::access::Right;
use proffer_proto::v1::{self, agent, master};
use proffer_sdk::operator::AgentTokens;
use proffer_tests::{Caller, DEADLINE};
use serde_json::{Value, json};

use super::marker;
use super::workloads::{JOBS, SERVICES};

/// Bounds the crawl of the pages.
const PAGES_MAX: usize = 400;

/// The ports and objects to query.
pub(super) struct Targets {
    pub(super) master: String,
    pub(super) services: String,
    pub(super) streaming: String,
    pub(super) agent: String,
    pub(super) tasks: Vec<v1::Task>,
    /// The pages that earlier callers found. Later ones try them too.
    pub(super) pages: BTreeSet<String>,
}

/// The sources that had the marker, each with the text around it.
#[derive(Debug, Default)]
pub(super) struct Findings(pub(super) BTreeMap<String, String>);

impl Findings {
    pub(super) fn search(&mut self, source: impl Into<String>, text: impl AsRef<[u8]>) {
        self.0
            .extend(marker::find(text.as_ref()).map(|found| (source.into(), found)));
    }
}

pub(super) async fn run(caller: &Caller, targets: &mut Targets) -> anyhow::Result<Findings> {
    let mut found = Findings::default();
    ask_master(caller, targets, &mut found).await?;
    crawl_pages(caller, targets, &mut found).await?;
    ask_control_ports(caller, targets, &mut found).await?;
    ask_agent(caller, targets, &mut found).await?;
    run_commands(caller, &mut found).await?;
    Ok(found)
}

/// The names of all read-only calls.
fn reading_calls(name: impl Fn(i32) -> Option<&'static str>) -> Vec<&'static str> {
    let names = (0..2000).filter_map(name);
    names
        .filter(|name| name.starts_with("GET_") || *name == "EXPLAIN")
        .collect()
}

async fn ask_master(caller: &Caller, targets: &Targets, found: &mut Findings) -> anyhow::Result<()> {
    for name in reading_calls(|number| Some(master::call::Type::try_from(number).ok()?.as_str_name())) {
        let call = json!({"type": name, name.to_lowercase(): {}}).to_string();
        found.search(name, caller.http("POST", &targets.master, "/api/v1", &call).await?.1);
    }
    let description = caller.http("GET", &targets.master, "/openapi.json", "").await?.1;
    let description: Value = serde_json::from_str(&description)?;
    let paths = description["paths"]
        .as_object()
        .context("the paths of the description")?;
    let paths = paths
        .iter()
        .filter(|(path, methods)| methods.get("get").is_some() && !path.contains('{'));
    for (path, _) in paths {
        found.search(
            format!("GET {path}"),
            caller.http("GET", &targets.master, path, "").await?.1,
        );
    }
    Ok(())
}

async fn crawl_pages(caller: &Caller, targets: &mut Targets, found: &mut Findings) -> anyhow::Result<()> {
    targets.pages.insert("/ui/".to_owned());
    let mut left: Vec<String> = targets.pages.iter().cloned().collect();
    while let Some(page) = left.pop() {
        let (status, text) = caller.http("GET", &targets.master, &page, "").await?;
        let links = text
            .split("href=\"")
            .skip(1)
            .filter_map(|rest| rest.split(['"', '#', '?']).next());
        let is_page = |link: &&str| {
            let first = link.strip_prefix("/ui/").and_then(|rest| rest.split('/').next());
            first.is_some_and(|first| !["static", "theme", "do"].contains(&first))
        };
        for link in links.filter(is_page) {
            if targets.pages.len() < PAGES_MAX && targets.pages.insert(link.to_owned()) {
                left.push(link.to_owned());
            }
        }
        found.search(format!("page {page}"), &text);
        if status == 200
            && [
                "/ui/",
                "/ui/tasks",
                "/ui/events",
                "/ui/services",
                "/ui/jobs",
                "/ui/streaming",
            ]
            .contains(&page.as_str())
        {
            let live = format!("/ui/live?page={page}");
            let mut stream = caller.request("GET", &targets.master, &live).open().await?;
            let mut sent = Vec::new();
            while !String::from_utf8_lossy(&sent).contains("event: part") {
                let next = tokio::time::timeout(DEADLINE, stream.next()).await??;
                sent.extend(next.with_context(|| format!("{live} ended without a part"))?);
            }
            found.search(live, sent);
        }
    }
    ensure!(targets.pages.len() < PAGES_MAX, "{:#?}", targets.pages);
    Ok(())
}

async fn ask_control_ports(caller: &Caller, targets: &Targets, found: &mut Findings) -> anyhow::Result<()> {
    let mut of_services = [
        "/v1/services",
        "/v1/endpoints",
        "/v1/discovery",
        "/v1/discovery/prometheus",
    ]
    .map(String::from)
    .to_vec();
    for id in SERVICES {
        of_services.extend([format!("/v1/services/{id}"), format!("/v1/services/{id}/versions")]);
    }
    let mut of_jobs = vec!["/v1/jobs".to_owned()];
    of_jobs.extend(JOBS.map(|name| format!("/v1/jobs/{name}")));
    for (address, paths) in [(&targets.services, of_services), (&targets.streaming, of_jobs)] {
        for path in paths.iter().map(String::as_str).chain(["/metrics", "/health"]) {
            found.search(
                format!("control {path}"),
                caller.http("GET", address, path, "").await?.1,
            );
        }
    }
    Ok(())
}

/// Tries every scoped token that the masters issue to the caller, with every call.
async fn ask_agent(caller: &Caller, targets: &Targets, found: &mut Findings) -> anyhow::Result<()> {
    let task = targets.tasks.iter().find(|task| task.task_id.value == "unhealthy");
    let task = task.context("the task whose check fails")?;
    let whole = AgentTokens::new(&caller.masters(), task.agent_id.clone());
    let own = whole.clone().within(&task.framework_id, &"unhealthy".into());
    let file = format!("/frameworks/{}/executors/unhealthy/runs/latest/note", task.framework_id);
    let mut paths = [
        "/state",
        "/flags",
        "/containers",
        "/monitor/statistics",
        "/monitor/usage",
        "/metrics",
        "/files/debug",
    ]
    .map(String::from)
    .to_vec();
    paths.push(format!("/files/download?path={file}"));
    for passes in [whole, own] {
        for right in [Right::List, Right::Read] {
            let Ok(Some(pass)) = passes.token(right).await else {
                continue;
            };
            let request = |method, path: &str| {
                proffer_http::client::Request::new(method, &targets.agent, path)
                    .token(&pass)
                    .within(DEADLINE)
            };
            for name in reading_calls(|number| Some(agent::call::Type::try_from(number).ok()?.as_str_name())) {
                let answer = request("POST", "/api/v1").json(&json!({"type": name})).send().await?;
                found.search(format!("agent {name}"), answer.body);
            }
            for path in &paths {
                let name = path.split('?').next().unwrap_or(path);
                found.search(format!("agent {name}"), request("GET", path).send().await?.body);
            }
        }
    }
    Ok(())
}

async fn run_commands(caller: &Caller, found: &mut Findings) -> anyhow::Result<()> {
    let mut lines = [
        "status",
        "events",
        "tasks --all",
        "tasks --all -o json",
        "frameworks --all -o json",
        "logs unhealthy",
        "service ls -o json",
        "service logs db",
        "service versions db",
        "stream ls -o json",
        "stream logs posts",
        "why unfetched",
    ]
    .map(String::from)
    .to_vec();
    for format in ["table", "json"] {
        lines.extend(SERVICES.map(|id| format!("service show {id} -o {format}")));
        lines.extend(JOBS.map(|name| format!("stream show {name} -o {format}")));
    }
    for line in lines {
        let args: Vec<&str> = line.split(' ').collect();
        let output = caller.run(&args).await?;
        ensure!(output.code != 2, "{line} is not understood: {output:?}");
        found.search(format!("proffer {line}"), output.text());
    }
    Ok(())
}
