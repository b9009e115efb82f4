//! The page of a streaming job identifies its bottleneck operator.

use anyhow::ensure;
use proffer_tests::{Cluster, cluster, require_isolation};
use tokio::process::Command;

use super::browser::{Browser, require_browser};
use crate::streaming::Jobs;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run browser"]
async fn a_slow_step_is_marked_and_named_until_it_has_more_workers() -> anyhow::Result<()> {
    require_browser!();
    require_isolation!();
    let mut cluster = Cluster::builder("pages-jobs").start().await?;
    let jobs = Jobs::start(&mut cluster).await?;
    let specification = cluster.local().directory().join("slow.yaml").display().to_string();
    let said = Command::new(cluster::built("proffer-harness")?)
        .arg("slow-job")
        .output()
        .await?;
    std::fs::write(&specification, said.stdout)?;
    jobs.ask(&["run", &specification, "--workers", "1", "--detach"]).await?;
    let browser = Browser::start().await?;
    browser.enter(&mut cluster, 0, "/ui/streaming").await?;
    browser.click_text("slow").await?;
    let marked = "return document.querySelector('g.slow > title')?.textContent";
    browser.until(&format!("{marked} === 'ponder'")).await?;
    browser.until_text("The step ponder takes").await?;
    browser.keep("real-job-light-1440").await?;

    browser.click_text("Rescale…").await?;
    let field = "document.querySelector('dialog[open] input[name=workers]')";
    browser.until(&format!("return {field}")).await?;
    browser.run(&format!("{field}.value = '3'")).await?;
    browser.click_text("Rescale slow").await?;
    browser
        .until(
            "const text = document.querySelector('main').innerText;
             return document.querySelectorAll('#workers tbody tr').length === 3 && /[1-9][0-9] % busy/.test(text)
                 && !document.querySelector('g.slow') && !text.includes('The step ponder')",
        )
        .await?;
    // Every worker has its own metrics.
    browser
        .until(
            "const rows = [...document.querySelectorAll('#workers tbody tr')];
             return rows.every((row) => /[1-9][0-9]* %/.test(row.innerText) && /MiB/.test(row.innerText))
                 && document.querySelector('#snapshots tbody tr')",
        )
        .await?;
    ensure!(browser.text("h1").await? == "slow is keeping up");
    browser.stop().await?;
    jobs.stop().await?;
    cluster.stop().await
}
