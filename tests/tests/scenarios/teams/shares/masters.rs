//! The shared limits of the masters, and of the DNS server.

use std::any::Any;

use anyhow::{Context as _, bail, ensure};
use futures_util::StreamExt as _;
use futures_util::stream::FuturesUnordered;
use proffer_http::client::Stream;
use proffer_proto::api::operator_client::OperatorClient;
use proffer_proto::v1::FrameworkId;
use proffer_proto::v1::master::{Call, call};
use proffer_sdk::state::{State, StateError};
use proffer_tests::{Caller, DEADLINE};
use serde_json::{Value, json};
use tonic::transport::{Channel, Endpoint};

use super::{Check, Row, World};

const CORE: &str = "master/core/src/tests/shares.rs";

const fn test(limit: &'static str, file: &'static str, name: &'static str) -> Row {
    let check = Check::Test { file, name };
    Row { limit, check }
}

pub(super) const ROWS: &[Row] = &[
    test(
        "kills that wait for an agent",
        "master/core/src/tests/pending_kills.rs",
        "one_teams_kills_leave_room_for_another",
    ),
    Row {
        limit: "such requests pending for one scheduler",
        check: Check::Cluster {
            exhaust: |world| Box::pin(hold_long_polls(world)),
            works: |world, caller| {
                Box::pin(async move {
                    Discovery::of(world, caller).await?.poll(0).await?;
                    caller.succeed(&["service", "ls"]).await.map(drop)
                })
            },
            finding: Some("a scheduler's long polls"),
        },
    },
    Row {
        limit: "event streams of operators",
        check: Check::Cluster {
            exhaust: |world| {
                Box::pin(hold_streams(100, async move || {
                    event_stream(world, &world.teams.b).await
                }))
            },
            works: |world, caller| Box::pin(async move { is_open(event_stream(world, caller).await?) }),
            finding: Some("the operator event streams"),
        },
    },
    Row {
        limit: "live web pages",
        check: Check::Cluster {
            exhaust: |world| Box::pin(hold_streams(512, async move || live_page(world, &world.teams.b).await)),
            works: |world, caller| Box::pin(async move { is_open(live_page(world, caller).await?) }),
            finding: Some("the live pages"),
        },
    },
    Row {
        limit: "[replicated state]",
        check: Check::Cluster {
            exhaust: |world| Box::pin(fill_state(world)),
            works: |_, caller| Box::pin(store_key_and_job(caller)),
            finding: Some("the replicated state"),
        },
    },
    test(
        "DNS over TCP",
        "frameworks/services/src/dns/server/tests.rs",
        "idle_connections_do_not_lock_out_a_new_client",
    ),
    test(
        "queued calls",
        "master/src/driver/queues.rs",
        "one_team_fills_only_half_of_a_queue",
    ),
    test(
        "expensive reads",
        "master/src/team_lanes.rs",
        "teams_take_turns_whatever_their_backlog",
    ),
    test(
        "[event history]",
        "master/core/src/state/event_history.rs",
        "a_team_evicts_only_its_own_events",
    ),
    test(
        "roles with [metrics]",
        "master/src/transport/operator_http/metrics/roles.rs",
        "the_roles_of_one_team_do_not_displace_those_of_another",
    ),
    test(
        "requests of declared demand",
        "sdk/src/demand_tracker/queue_limit.rs",
        "a_team_gets_no_more_requests_with_more_roles",
    ),
    test(
        "registered frameworks",
        CORE,
        "a_team_has_a_share_of_the_frameworks_and_their_roles",
    ),
    test(
        "removed frameworks",
        CORE,
        "a_team_evicts_only_its_own_completed_frameworks",
    ),
    test(
        "completed tasks of a framework",
        "master/core/src/state/completed_tasks.rs",
        "a_team_evicts_only_its_own_tasks",
    ),
    test(
        "published workloads",
        CORE,
        "a_team_beyond_its_share_of_published_workloads_gets_summaries",
    ),
    test(
        "rate of a framework's",
        CORE,
        "the_reports_of_one_team_do_not_use_the_rate_limit_of_another",
    ),
    test(
        "watches of the replicated state",
        CORE,
        "a_team_has_a_share_of_the_event_streams_and_watches",
    ),
    test(
        "waiting gangs",
        CORE,
        "each_team_of_a_framework_has_its_own_waiting_gangs",
    ),
];

/// A client that polls the discovery API through the masters. Clones share a connection.
#[derive(Clone)]
struct Discovery {
    client: OperatorClient<Channel>,
    token: String,
    framework_id: FrameworkId,
}

impl Discovery {
    async fn of(world: &World, caller: &Caller) -> anyhow::Result<Self> {
        let frameworks = world.teams.admin.operator().get_frameworks().await?.frameworks;
        let mut infos = frameworks.into_iter().map(|framework| framework.framework_info);
        let services = infos.find(|info| info.name == "services").and_then(|info| info.id);
        let endpoint = Endpoint::from_shared(format!("http://{}", world.teams.master))?;
        Ok(Self {
            client: OperatorClient::new(endpoint.connect().await?),
            token: format!("Bearer {}", caller.token().context("the caller has a token")?),
            framework_id: services.context("the services scheduler is registered")?,
        })
    }

    /// Waits for a change after an index, and returns the new one.
    async fn poll(&mut self, index: u64) -> anyhow::Result<u64> {
        let mut request = tonic::Request::new(Call {
            r#type: Some(call::Type::Ask.into()),
            ask: Some(call::Ask {
                framework_id: self.framework_id.clone(),
                method: "GET".to_owned(),
                path: format!("/v1/discovery?index={index}&wait=25"),
                ..call::Ask::default()
            }),
            ..Call::default()
        });
        request.metadata_mut().insert("authorization", self.token.parse()?);
        let response = self.client.submit(request).await?.into_inner().ask.unwrap_or_default();
        ensure!(response.status == 200, "{}", String::from_utf8_lossy(response.body()));
        let body: Value = serde_json::from_slice(response.body())?;
        body["index"].as_u64().context("the response has an index")
    }

    /// Follows the changes until a poll fails.
    async fn follow(mut self, mut index: u64) -> anyhow::Error {
        loop {
            match self.poll(index).await {
                Ok(next) => index = next,
                Err(error) => return error,
            }
        }
    }
}

async fn hold_long_polls(world: &World) -> anyhow::Result<Box<dyn Any>> {
    let mut discovery = Discovery::of(world, &world.teams.b).await?;
    let index = discovery.poll(0).await?;
    let mut watchers = FuturesUnordered::from_iter((0..=1024).map(|_| discovery.clone().follow(index)));
    let refusal = tokio::time::timeout(DEADLINE, watchers.next()).await?;
    let refusal = refusal.context("there are watchers")?.to_string();
    ensure!(
        refusal.contains("the team b uses 1024 of its share of 1024"),
        "{refusal}"
    );
    world.teams.b.succeed(&["service", "ls"]).await?;
    Ok(Box::new(watchers))
}

async fn event_stream(world: &World, caller: &Caller) -> anyhow::Result<Stream> {
    let request = caller.request("POST", &world.teams.master, "/api/v1");
    Ok(request.json(&json!({"type": "SUBSCRIBE"})).open().await?)
}

async fn live_page(world: &World, caller: &Caller) -> anyhow::Result<Stream> {
    let request = caller.request("GET", &world.teams.master, "/ui/live?page=/ui/offers");
    Ok(request.open().await?)
}

fn is_open(stream: Stream) -> anyhow::Result<()> {
    ensure!(stream.status == 200, "the stream is refused with {}", stream.status);
    Ok(())
}

/// Opens as many streams as the share, and checks that the next one is refused until one is closed.
async fn hold_streams(share: usize, open: impl AsyncFn() -> anyhow::Result<Stream>) -> anyhow::Result<Box<dyn Any>> {
    let mut streams = Vec::new();
    for _ in 0..=share {
        streams.push(open().await?);
    }
    let refusal = streams.pop().context("there are streams")?.rest(4096).await?;
    let refusal = String::from_utf8_lossy(&refusal);
    ensure!(
        refusal.contains(&format!("the team b uses {share} of its share")),
        "{refusal}"
    );
    streams.pop();
    let reopens = async || {
        streams.push(open().await?);
        Ok(streams.last().is_some_and(|stream| stream.status == 200))
    };
    proffer_tests::until("a closed stream to free its place", reopens).await?;
    Ok(Box::new(streams))
}

async fn fill_state(world: &World) -> anyhow::Result<Box<dyn Any>> {
    let state = State::of(world.teams.b.masters(), "services/bert").timeout(DEADLINE);
    let mut bytes = 1 << 20;
    for key in 0..100 {
        match state.put(key.to_string(), vec![0; bytes]).await {
            Ok(_) => {}
            Err(StateError::Full(_)) if bytes > 1 => bytes /= 16,
            Err(StateError::Full(refusal)) if refusal.contains("the team b uses") => {
                state.delete("0").await?;
                state.put("0", vec![0; 1 << 20]).await?;
                return Ok(Box::new(()));
            }
            Err(error) => return Err(error.into()),
        }
    }
    bail!("the team has no share")
}

/// Stores a key and a job in the team `a`.
async fn store_key_and_job(caller: &Caller) -> anyhow::Result<()> {
    let state = State::of(caller.masters(), "services/anna").timeout(DEADLINE);
    state.put(caller.name.replace(' ', "-"), vec![0; 100_000]).await?;
    let job = ["job", "run", "--role=a", "--cpus=0.1", "--mem=32", "--", "true"];
    caller.succeed(&job).await.map(drop)
}
