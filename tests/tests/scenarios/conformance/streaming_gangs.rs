//! Streaming jobs whose workers need several agents at once.

use proffer_proto::v1::TaskState;
use proffer_sdk::operator::OperatorClient;
use proffer_tests::{Cluster, require_isolation, until};
use serde_json::json;

use super::schedulers::{Kind, Server};
use crate::{administer, succeed};

const SLEEP: &str = "exec sleep 600";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run frameworks"]
async fn a_wide_job_starts_beside_another_role_within_its_quota_and_among_small_tasks() -> anyhow::Result<()> {
    require_isolation!();
    let builder = Cluster::builder("streaming_gangs").agents(2).cpus(2.0);
    let builder = builder.role("streaming").role("jobs").role("other");
    let mut cluster = builder.default_offer_patience().start().await?;
    let (masters, mut operator) = (cluster.addresses(), cluster.operator());
    let streaming = Server::start(&mut cluster, Kind::Streaming, "streaming", "streaming").await?;
    let submit = async |name: &str, role: &str, workers: usize| {
        let fields = json!({"role": role, "workers": workers, "cpus": 1});
        streaming.submit(name, SLEEP, &fields).await
    };

    // Jobs of two roles wait for the whole cluster, which then becomes idle.
    submit("first", "streaming", 4).await?;
    until_running(&mut operator, "first", 4).await?;
    submit("left", "streaming", 4).await?;
    submit("right", "other", 4).await?;
    streaming.remove("first").await?;
    let mut order = ["left", "right"];
    until("one of the jobs to start", async || {
        order.reverse();
        Ok(running(&mut operator, order[0]).await? == 4)
    })
    .await?;
    streaming.remove(order[0]).await?;
    until_running(&mut operator, order[1], 4).await?;
    streaming.remove(order[1]).await?;

    // A job beyond the limit does not block a later one that is exactly at the limit.
    administer(&masters, &["quota", "set", "other", "--limit", "cpus:3"]).await?;
    submit("beyond", "other", 4).await?;
    submit("within", "other", 3).await?;
    until_running(&mut operator, "within", 3).await?;
    until("the quota to be named", async || {
        let (shown, _) = succeed(&masters, &["stream", "show", "beyond"]).await?;
        Ok(shown.contains("the quota of role other has 3 cpus, and the 4 workers need 4"))
    })
    .await?;
    streaming.remove("beyond").await?;
    streaming.remove("within").await?;

    // The small tasks never finish at the same time.
    let jobs = Server::start(&mut cluster, Kind::Jobs, "jobs", "jobs").await?;
    let sweep = json!({"cpus": 0.5, "array": "1-100000"});
    until("the sweep to be accepted", async || {
        let line = "exec sleep 0.$((JOB_INDEX % 5 + 3))7";
        Ok(jobs.submit("sweep", line, &sweep).await.is_ok())
    })
    .await?;
    until("a full cluster", async || {
        Ok(running(&mut operator, "sweep").await? >= 7)
    })
    .await?;
    submit("wide", "streaming", 4).await?;
    until_running(&mut operator, "wide", 4).await?;
    jobs.remove("sweep").await?;
    streaming.remove("wide").await?;
    until_running(&mut operator, "wide", 0).await?;
    jobs.stop().await?;
    streaming.stop().await?;
    cluster.stop().await
}

async fn running(operator: &mut OperatorClient, job: &str) -> anyhow::Result<usize> {
    let tasks = operator.get_tasks().await?.tasks.into_iter();
    let running = tasks.filter(|task| task.state() == TaskState::TaskRunning);
    Ok(running.filter(|task| task.name.starts_with(job)).count())
}

async fn until_running(operator: &mut OperatorClient, job: &str, workers: usize) -> anyhow::Result<()> {
    let what = format!("{workers} running workers of {job}");
    until(&what, async || Ok(running(operator, job).await? == workers)).await
}
