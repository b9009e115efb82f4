//! Open pages reload after a master is upgraded.

use std::path::Path;
use std::process::Command;

use anyhow::ensure;
use proffer_pages::links;
use proffer_proto::v1::TaskState;
use proffer_tests::{Cluster, require_isolation};

use super::browser::{Browser, ESCAPE, require_browser};
use crate::shell;

const BUILD: &str = "return document.body.dataset.build";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run browser"]
async fn pages_of_another_version_are_loaded_when_nothing_is_open() -> anyhow::Result<()> {
    require_browser!();
    require_isolation!();
    let mut cluster = Cluster::builder("pages-upgrade").start().await?;
    let next = cluster.local().directory().join("next-version");
    copy_with_other_style(&cluster.program(), &next)?;
    let mut first = cluster.framework("first").await?;
    let page = links::agent(&first.next_offer().await?.agent_id.value);
    drop(first);
    let browser = Browser::start().await?;
    browser.enter(&mut cluster, 0, &page).await?;
    browser.until_text("Live").await?;
    let before = browser.run(BUILD).await?;
    browser.run("window.stays = true").await?;
    browser.click_text("Drain…").await?;
    browser
        .until("return document.querySelector('dialog[open] form')")
        .await?;

    cluster.master().spec_mut().program = next;
    cluster.restart_master().await?;
    // After two visible updates, the page knows the new build id.
    let mut framework = cluster.framework("second").await?;
    for id in ["earlier-task", "later-task"] {
        let offer = framework.next_offer().await?;
        let task = framework.launch(offer, shell("sleep 1000").with_id(id)).await?;
        framework.wait_for(&task, TaskState::TaskRunning).await?;
        let is_listed = format!("return document.querySelector('main').textContent.includes('{id}')");
        browser.until(&is_listed).await?;
    }
    ensure!(
        browser.run("return window.stays").await? == true,
        "the page was loaded again"
    );
    ensure!(browser.run("return !!document.querySelector('dialog[open]')").await? == true);

    browser.press(ESCAPE).await?;
    browser.until(&format!("{BUILD} !== {before} && !window.stays")).await?;
    browser.until_text("Live").await?;
    browser.stop().await?;
    cluster.stop().await
}

/// Copies the program with a changed comment in its style sheet. Another process writes the copy, because a fork could
/// inherit a write descriptor of this one, which causes `ETXTBSY`.
fn copy_with_other_style(program: &Path, copy: &Path) -> anyhow::Result<()> {
    let script = r#"cp "$1" "$2" && at=$(LC_ALL=C grep -boaF -m 1 '/* Design tokens' "$2" | cut -d : -f 1) && [ -n "$at" ] &&
        printf '/* Values' | dd of="$2" bs=1 seek="$at" conv=notrunc status=none"#;
    let status = Command::new("sh")
        .args(["-c", script, "sh"])
        .args([program, copy])
        .status()?;
    ensure!(
        status.success(),
        "the style sheet was not found in {}",
        program.display()
    );
    Ok(())
}
