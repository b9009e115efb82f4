use std::pin::pin;

use axum::extract::FromRequestParts as _;
use axum::response::IntoResponse as _;
use futures_util::FutureExt as _;
use proffer_proto::access::Grants;
use proffer_proto::internal::shares::limit_for_share;
use proffer_proto::secrets::NAMESPACE;
use proffer_proto::v1::master::response::get_agents::Agent;

use super::*;
use crate::offers::TaskShape;
use crate::operations::scalar;
use crate::testing::FakeMaster;
use crate::wait_reason::{ClusterSnapshot, WaitingTasks};
use crate::{Caller, Context, Driver, Framework, Options, Publisher, Scheduler, State};

struct Counter(u32);

impl Scheduler for Counter {
    type Message = Call<Self>;

    async fn message(&mut self, context: &mut Context<Call<Self>>, call: Call<Self>) {
        call.run(self, context).await;
    }
}

#[tokio::test]
async fn an_abandoned_call_is_skipped_and_a_stopped_loop_is_an_error() {
    let master = FakeMaster::start().await;
    let driver = Driver::new(Counter(0), Options::new(master.masters(), Framework::new("counter")));
    let sender = driver.sender();
    let increment = || {
        call(&sender, |counter: &mut Counter, _| {
            counter.0 += 1;
            async { Ok(()) }.boxed()
        })
    };
    assert!(increment().now_or_never().is_none());

    let running = tokio::spawn(driver.run());
    increment().await.unwrap();
    assert_eq!(read(&sender, |counter: &Counter| Ok(counter.0)).await.unwrap(), 1);

    running.abort();
    assert!(running.await.is_err());
    assert_eq!(increment().await.unwrap_err().into_response().status(), 503);
}

#[tokio::test(start_paused = true)]
async fn a_team_at_its_share_waits_while_others_are_served() {
    let permits = Permits::new("the requests", limit_for_share(16));
    let publisher = Publisher::default();
    let [anna, bob] = ["anna", "bob"].map(|name| Caller::new(name, Grants::default()));
    let mut held = Vec::from_iter((0..100).map_while(|_| permits.try_acquire(&tenant_of(&bob), 1).ok()));
    let refusal = permits.acquire(&bob, &publisher).await.unwrap_err().to_string();
    assert!(refusal.contains("bob uses 16 of its share of 16"), "{refusal}");

    let mut waiting = pin!(permits.acquire(&bob, &publisher));
    assert!(waiting.as_mut().now_or_never().is_none());
    for other in [anna, Caller::unrestricted()] {
        permits.acquire(&other, &publisher).await.unwrap();
    }
    held.pop();
    assert!(permits.try_acquire(&tenant_of(&bob), 1).is_err(), "the waiter is first");
    waiting.await.unwrap();
}

#[tokio::test]
async fn an_id_belongs_to_one_path_and_body() {
    let parse = async |uri: &str, body: &str| {
        let (mut parts, ()) = http::Request::post(uri).body(()).unwrap().into_parts();
        let parsed = RequestId::from_request_parts(&mut parts, &()).await;
        parsed.map(|id| id.with_body(body.as_bytes()))
    };
    let first = parse("/a?request_id=1", "x").await.unwrap();
    assert_eq!(parse("/a?by=anna&request_id=1", "x").await.unwrap(), first);
    assert_eq!(
        parse("/a?b=1&c=2&request_id=1", "x").await.unwrap(),
        parse("/a?request_id=1&c=2&b=1", "x").await.unwrap()
    );
    for (uri, body) in [
        ("/b?request_id=1", "x"),
        ("/a?request_id=1", "y"),
        ("/a?request_id=1&destroy_volumes=true", "x"),
    ] {
        let refusal = parse(uri, body).await.unwrap().check_repeats(first.checksum);
        assert_eq!(refusal.unwrap_err().into_response().status(), 409);
    }
    for id in ["", "a%20b", "1&request_id=2", &"x".repeat(65)] {
        let refusal = parse(&format!("/a?request_id={id}"), "").await.unwrap_err();
        assert_eq!(refusal.into_response().status(), 400, "{id}");
    }
    assert_ne!(parse("/a", "").await.unwrap(), parse("/a", "").await.unwrap());
}

#[tokio::test]
async fn a_secret_must_exist_and_belong_to_the_role() {
    let master = FakeMaster::start().await;
    for name in ["web/key", "db/key"] {
        State::of(master.masters(), NAMESPACE).put(name, "x").await.unwrap();
    }
    let names = ["web/key", "web/typo", "db/key", "db/typo"].map(str::to_owned);
    let admission = Admission::new(master.masters());
    let unusable = admission.unusable_secrets("web/shop", names.into()).await.unwrap();
    assert_eq!(Vec::from_iter(unusable.keys()), ["db/key", "db/typo", "web/typo"]);
    assert_eq!(
        unusable["db/key"].problem.replace("key", "typo"),
        unusable["db/typo"].problem
    );
}

#[test]
fn a_busy_or_inactive_agent_counts_with_its_total_resources() {
    let mut cluster = ClusterSnapshot::default();
    cluster.agents.push(Agent {
        total_resources: vec![scalar("cpus", 2.0)],
        allocated_resources: vec![scalar("cpus", 2.0)],
        ..Agent::default()
    });
    cluster.agents[0].agent_info.id = Some("a1".into());
    for (cpus, fits) in [(2.0, true), (3.0, false)] {
        let shape = TaskShape::default().cpus(cpus);
        assert_eq!(never_fits(&cluster, &WaitingTasks::new("web", &shape)).is_none(), fits);
    }
}
