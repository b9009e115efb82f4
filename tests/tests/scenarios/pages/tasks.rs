//! The task pages explain terminations and pending tasks, and show resource usage.

use anyhow::ensure;
use proffer_pages::links;
use proffer_proto::v1::TaskState;
use proffer_sdk::Framework;
use proffer_tests::{Cluster, TestFramework, cluster, require_isolation};

use super::browser::{Browser, require_browser};
use crate::{administer, shell, succeed, until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run browser"]
async fn pages_say_why_tasks_end_and_do_not_start() -> anyhow::Result<()> {
    require_browser!();
    require_isolation!();
    let mut cluster = Cluster::builder("pages-reasons")
        .role("ads")
        .master_arg("--agent-ping-interval=200ms")
        .start()
        .await?;
    let master = cluster.local().master_address().to_owned();
    let info = Framework::new("talker").role("ads").build();
    let mut framework = TestFramework::subscribe(cluster.masters(), info).await?;
    let id = framework.id().value.clone();
    let browser = Browser::start().await?;
    browser.open(&cluster.local().pages(0)).await?;
    let open = async |page: &str| browser.open(&format!("http://{master}{page}")).await;

    // A task that exceeded its memory limit, with the end of its output.
    let offer = framework.next_offer().await?;
    let probe = cluster::built("proffer-probe")?;
    let greedy = format!("echo reading the whole file >&2; {} hog 200", probe.display());
    let greedy = framework.launch(offer, shell(&greedy).with_id("greedy")).await?;
    framework.wait_for(&greedy, TaskState::TaskFailed).await?;
    open(&links::task(&id, "greedy")).await?;
    browser.until_text("it exceeded its memory limit of 32 MiB").await?;
    browser.until_text("reading the whole file").await?;

    // A running task, with its usage.
    let offer = framework.next_offer().await?;
    let busy = framework
        .launch(offer, shell("while :; do :; done").with_id("busy"))
        .await?;
    framework.wait_for(&busy, TaskState::TaskRunning).await?;
    open(&links::task(&id, "busy")).await?;
    browser.until_text("Memory in use").await?;
    browser
        .until("return document.querySelector('.chart .held') && /in use/.test(document.querySelector('.facts').textContent)")
        .await?;
    browser.keep("real-usage-light-1440").await?;
    open("/ui/roles").await?;
    browser.until("return document.querySelector('.bar .used')").await?;

    // A pending task, with the same reason as the command reports.
    administer(&master, &["quota", "set", "ads", "--limit", "cpus:0.1"]).await?;
    let said = async || {
        let (said, _) = succeed(&master, &["why", "talker", "-o", "json"]).await?;
        let rows: serde_json::Value = serde_json::from_str(&said)?;
        Ok::<_, anyhow::Error>(rows[0]["detail"].as_str().unwrap_or_default().to_owned())
    };
    let limit = "the limit of ads for cpus is reached";
    until("the limit to be the reason", async || Ok(said().await? == limit)).await?;
    open(&links::task(&id, "not-yet")).await?;
    browser.until_text("has not launched it yet").await?;
    browser.until_text(limit).await?;
    open(&links::framework(&id)).await?;
    browser.until_text(limit).await?;

    // The dialog previews the effect of a quota.
    open("/ui/do/quota?role=ads").await?;
    browser
        .run("document.querySelector('input[name=guarantee]').value = 'cpus:100000'")
        .await?;
    browser.click_text("Preview").await?;
    browser.until_text("Accepted: ").await?;
    ensure!(browser.address().await?.contains("/ui/do/quota"));
    browser.stop().await?;
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run browser"]
async fn a_framework_hears_who_holds_it_up_and_that_it_wants_nothing() -> anyhow::Result<()> {
    require_browser!();
    require_isolation!();
    let builder = Cluster::builder("pages-why").master_arg("--offer-patience=10m");
    let mut cluster = builder.start().await?;
    let master = cluster.local().master_address().to_owned();
    let mut sitter = cluster.framework("sitter").await?;
    sitter.next_offer().await?;
    let waiter = cluster.framework("waiter").await?;
    let browser = Browser::start().await?;
    let page = links::framework(&waiter.id().value);
    for reason in ["in the offers of sitter", "it wants no offers (SUPPRESS)"] {
        until(reason, async || {
            Ok(succeed(&master, &["why", "waiter"]).await?.0.contains(reason))
        })
        .await?;
        browser.enter(&mut cluster, 0, &page).await?;
        browser.until_text(reason).await?;
        waiter.calls().suppress(Vec::new()).await?;
    }
    browser.stop().await?;
    cluster.stop().await
}
