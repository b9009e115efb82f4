//! Offer timeouts: an unanswered offer is rescinded at its deadline, or earlier if another framework is waiting.

use std::time::Duration;

use anyhow::ensure;
use proffer_proto::v1::task_status::Reason;
use proffer_proto::v1::{Offer, TaskState};
use proffer_sdk::offers::{deadline, soft_deadline};
use proffer_tests::{Cluster, require_isolation};
use rustix::process::Signal;

use crate::{shell, succeed};

fn held_apart(offer: &Offer) -> bool {
    deadline(offer).is_some() && soft_deadline(offer) < deadline(offer)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_offer_that_is_not_answered_goes_to_who_waits() -> anyhow::Result<()> {
    require_isolation!();
    let builder = Cluster::builder("hoarding").master_arg("--offer-patience=200ms");
    let mut cluster = builder.start().await?;
    let masters = cluster.masters().to_string();
    let mut sitter = cluster.framework("sitter").await?;
    let held = sitter.next_offer().await?;
    ensure!(held_apart(&held), "{held:?}");

    // Its deadline is minutes away.
    let mut worker = cluster.framework("worker").await?;
    let offer = worker.next_offer().await?;
    sitter.wait_for_rescind(&held.id).await?;
    let (table, beside) = succeed(&masters, &["why", "sitter"]).await?;
    ensure!(
        table.contains("in the offers of worker (*, 1 offers, held for"),
        "{table}"
    );
    ensure!(beside.contains("is served last for"), "{beside}");

    // An ACCEPT that crossed the RESCIND.
    let late = sitter.launch(held, shell("true")).await?;
    let status = sitter.until("the task to be dropped", |sitter| {
        let mut updates = sitter.updates().iter();
        updates.find(|status| status.task_id == late.task_id).cloned()
    });
    let status = status.await?;
    ensure!(
        status.state() == TaskState::TaskDropped && status.reason() == Reason::InvalidOffers,
        "{status:?}"
    );
    let task = worker.launch(offer, shell("true")).await?;
    worker.wait_for(&task, TaskState::TaskFinished).await?;
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run master"]
async fn an_answer_that_waits_for_the_master_is_in_time() -> anyhow::Result<()> {
    require_isolation!();
    let builder = Cluster::builder("paused-master").master_arg("--offer-patience=3s");
    let mut cluster = builder.start().await?;
    let mut first = cluster.framework("first").await?;
    let offer = first.next_offer().await?;
    let mut second = cluster.framework("second").await?;

    cluster.master().signal(Signal::STOP);
    let pause = async {
        let listened = second.listen_for(Duration::from_millis(3500)).await;
        cluster.master().signal(Signal::CONT);
        listened
    };
    let (task, paused) = tokio::join!(first.launch(offer.clone(), shell("true")), pause);
    paused?;
    first.wait_for(&task?, TaskState::TaskFinished).await?;
    ensure!(!first.rescinded().contains(&offer.id));
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn an_offer_ends_at_its_deadline() -> anyhow::Result<()> {
    require_isolation!();
    let builder = Cluster::builder("deadline").master_arg("--offer-timeout=300ms");
    let mut cluster = builder.start().await?;
    let mut sitter = cluster.framework("sitter").await?;
    let first = sitter.next_offer().await?;
    sitter.wait_for_rescind(&first.id).await?;
    // No other framework is subscribed.
    let next = sitter.next_offer().await?;
    ensure!(next.id != first.id && deadline(&next) > deadline(&first));
    cluster.stop().await
}
