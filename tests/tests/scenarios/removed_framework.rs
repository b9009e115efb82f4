//! A scheduler program that starts after its framework was removed.

use proffer_sdk::program::{Config, Error, LeadershipTerm, Program, Start, listen};
use proffer_sdk::{Driver, Scheduler, State};
use proffer_tests::{Cluster, until};

struct Idle;

impl Scheduler for Idle {
    type Message = ();
}

impl Program for Idle {
    type Scheduler = Idle;
    type Remote = bool;
    type Error = Error;

    async fn begin(&mut self, term: &mut LeadershipTerm) -> Result<Start<Self>, Error> {
        Ok((Driver::new(Idle, term.options()), term.is_new_framework()))
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_new_process_learns_that_its_framework_was_removed() -> anyhow::Result<()> {
    let mut cluster = Cluster::builder("removed-framework").agents(0).start().await?;
    let administrator = cluster.administrator()?;
    let config = Config::new(administrator.masters(), "idle");
    let state = State::of(administrator.masters(), "idle");
    let stored_id = async || anyhow::Ok(state.get("framework-id").await?.map(|entry| entry.value));
    for _ in 0..2 {
        let handle = listen(config.clone(), Idle).await?.lead().await?;
        assert!(!handle.remote());
        until("the framework's id", async || Ok(stored_id().await?.is_some())).await?;
        handle.stop().await?;
    }
    let removed = stored_id().await?.unwrap_or_default();
    administrator
        .operator()
        .teardown(str::from_utf8(&removed)?.into())
        .await?;
    cluster.restart_master().await?;

    let handle = listen(config, Idle).await?.lead().await?;
    assert!(handle.remote());
    until("a new id", async || {
        Ok(stored_id().await?.is_some_and(|id| id != removed))
    })
    .await?;
    handle.stop().await?;
    cluster.stop().await
}
