//! Live task output on the web pages: log rotation, agent restarts, and floods of output.

use anyhow::ensure;
use proffer_pages::links;
use proffer_proto::v1::TaskState;
use proffer_tests::{Cluster, require_isolation};

use super::browser::{Browser, require_browser};
use crate::shell;

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run browser"]
async fn each_line_is_shown_once_over_rotations_and_a_restart_of_the_agent() -> anyhow::Result<()> {
    require_browser!();
    require_isolation!();
    let builder = Cluster::builder("pages-output")
        .agent_arg("--max-log-bytes=80KiB")
        .agent_arg("--log-files=10");
    let mut cluster = builder.start().await?;
    let orders = cluster.local().directory().to_owned();
    let mut framework = cluster.framework("writer").await?;
    let offer = framework.next_offer().await?;
    // Each part is longer than a file.
    let line = format!(
        "echo 0; for part in 1 2 3; do until [ -e {}/part-$part ]; do sleep 0.05; done; seq $((part * 3000 - 2999)) $((part * 3000)); done",
        orders.display()
    );
    let task = framework.launch(offer, shell(&line).with_id("writer")).await?;
    framework.wait_for(&task, TaskState::TaskRunning).await?;
    let browser = Browser::start().await?;
    let page = links::file(&framework.id().value, "writer", "stdout");
    browser.enter(&mut cluster, 0, &page).await?;
    browser.until_text("Following").await?;
    for part in 1..=3 {
        if part == 2 {
            cluster.restart_agent(0).await?;
        }
        std::fs::write(orders.join(format!("part-{part}")), "")?;
        let last = part * 3_000;
        browser
            .until(&format!(
                "return document.querySelector('.log').textContent.includes('{last}\\n')"
            ))
            .await?;
        let shown = browser.run("return document.querySelector('.log').textContent").await?;
        ensure!(
            shown == (0..=last).map(|line| format!("{line}\n")).collect::<String>(),
            "part {part}: {shown}"
        );
    }
    framework.wait_for(&task, TaskState::TaskFinished).await?;
    browser.enter(&mut cluster, 0, &page).await?;
    browser.until_text("8999").await?;
    browser.stop().await?;
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run browser"]
async fn output_is_followed_until_somebody_reads_above() -> anyhow::Result<()> {
    require_browser!();
    require_isolation!();
    let mut cluster = Cluster::builder("pages-follow").start().await?;
    let orders = cluster.local().directory().to_owned();
    let mut framework = cluster.framework("writer").await?;
    let offer = framework.next_offer().await?;
    let line = format!(
        "echo '<h1>This is text</h1>'; for part in 1 2; do until [ -e {}/part-$part ]; do sleep 0.05; done; \
         seq -f \"$(printf '\\033[32mline\\033[m') %g\" $((part * 300 - 299)) $((part * 300)); done; sleep 1000",
        orders.display()
    );
    let task = framework.launch(offer, shell(&line).with_id("writer")).await?;
    framework.wait_for(&task, TaskState::TaskRunning).await?;
    let browser = Browser::start().await?;
    let page = links::file(&framework.id().value, "writer", "stdout");
    browser.enter(&mut cluster, 0, &page).await?;
    browser.until_text("Following").await?;
    browser.until_text("<h1>This is text</h1>").await?;
    ensure!(browser.text(".log").await?.starts_with("<h1>This is text</h1>"));

    let at_end =
        "const log = document.querySelector('.log'); return log.scrollHeight - log.scrollTop - log.clientHeight < 24";
    std::fs::write(orders.join("part-1"), "")?;
    browser.until_text("line 300").await?;
    browser.until(at_end).await?;
    browser.run("document.querySelector('.log').scrollTop = 0").await?;
    browser
        .until("return document.querySelector('.log-tools button').textContent === 'Follow'")
        .await?;
    std::fs::write(orders.join("part-2"), "")?;
    browser.until_text("300 new lines below").await?;
    ensure!(browser.run("return document.querySelector('.log').scrollTop").await? == 0);
    browser.keep("log-light-1440").await?;
    browser.click_text("Follow").await?;
    browser.until(at_end).await?;
    ensure!(!browser.text(".log-tools").await?.contains("new lines"));
    let coloured = "return document.querySelectorAll('.log .green').length";
    ensure!(browser.run(coloured).await? == 600);

    // The search ignores case and colours.
    browser
        .run("const field = document.querySelector('#log input[name=q]'); field.value = 'LINE 59'; field.form.submit()")
        .await?;
    browser.until_text("11 matching lines.").await?;
    ensure!(browser.text(".log").await?.starts_with("line 59\nline 590\n"));
    browser.stop().await?;
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run browser"]
async fn a_flood_passes_by_and_an_agent_that_is_away_is_named() -> anyhow::Result<()> {
    require_browser!();
    require_isolation!();
    let builder = Cluster::builder("pages-flood").master_arg("--agent-ping-interval=1s");
    let mut cluster = builder.master_arg("--agent-ping-misses=5").start().await?;
    let mut framework = cluster.framework("writer").await?;
    let offer = framework.next_offer().await?;
    let flood = shell(
        "for turn in $(seq 600); do yes 'one of very many lines, which nobody reads' | head -c 500000; sleep 0.2; done",
    );
    let task = framework.launch(offer, flood.with_id("flood")).await?;
    framework.wait_for(&task, TaskState::TaskRunning).await?;
    let browser = Browser::start().await?;
    let id = &framework.id().value;
    browser
        .enter(&mut cluster, 0, &links::file(id, "flood", "stdout"))
        .await?;
    browser.until_text("skipped").await?;

    browser.enter(&mut cluster, 0, &links::task(id, "flood")).await?;
    cluster.agent(0).kill();
    browser
        .until_text("Its files are available again when it reconnects")
        .await?;
    ensure!(browser.text("h1").await?.contains("flood"));
    cluster.restart_agent(0).await?;
    browser.until_text("which nobody reads").await?;
    browser.stop().await?;
    cluster.stop().await
}
