//! The page of a service: live updates and actions.

use anyhow::ensure;
use proffer_pages::links;
use proffer_tests::{Cluster, require_isolation, until};
use serde_json::json;

use super::browser::{Browser, require_browser};
use crate::services::{AGENTS, Services, kill_instance};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run browser"]
async fn a_service_is_followed_and_scaled_on_its_page() -> anyhow::Result<()> {
    require_browser!();
    require_isolation!();
    let mut cluster = Cluster::builder("pages-services").agents(AGENTS).start().await?;
    let services = Services::start(&mut cluster).await?;
    services.scale(2).await?;
    let first = services.running(2).await?;
    let browser = Browser::start().await?;
    browser.enter(&mut cluster, 0, "/ui/services").await?;
    browser.until_text("1 service").await?;
    browser.keep("real-services-light-1440").await?;
    browser.click_text("web").await?;
    browser.until_text("web has 2 of 2 instances").await?;
    browser.until_text("current").await?;
    browser.until_text(&first[&1]).await?;
    browser.run("window.stays = true").await?;

    // A replacement instance appears without a reload.
    kill_instance(&mut cluster, &first[&1]).await?;
    let second = services.running_without(2, &first[&1]).await?;
    browser.until_text(&second[&1]).await?;
    ensure!(
        browser.run("return window.stays").await? == true,
        "the page was loaded again"
    );
    browser.keep("real-service-light-1440").await?;

    browser.click_text("Scale…").await?;
    browser
        .until("return document.querySelector('dialog[open] input[name=instances]')")
        .await?;
    browser
        .run("document.querySelector('dialog[open] input[name=instances]').value = '3'")
        .await?;
    browser.click_text("Scale web").await?;
    services.running(3).await?;
    browser.until_text("web has 3 of 3 instances").await?;

    // Another user changes the service while the dialog is open.
    browser.click_text("Scale…").await?;
    browser
        .until("return document.querySelector('dialog[open] input[name=instances]')")
        .await?;
    services.scale(1).await?;
    browser.click_text("Scale web").await?;
    browser.until_text("changed concurrently").await?;
    services.running(1).await?;

    // Navigate from the output of one instance to that of the other.
    services.scale(2).await?;
    let last = services.running(2).await?;
    let frameworks = cluster.operator().get_frameworks().await?.frameworks;
    let framework = frameworks[0].framework_info.id.clone().unwrap_or_default().value;
    let [one, other] = [0, 1].map(|index| links::file(&framework, &last[&index], "stdout"));
    until("a link to the other instance", async || {
        browser.enter(&mut cluster, 0, &one).await?;
        Ok(browser
            .run("return document.querySelector('#others a')?.getAttribute('href')")
            .await?
            == other)
    })
    .await?;
    browser.keep("real-instance-output-light-1440").await?;
    browser.stop().await?;
    services.stop().await?;
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run browser"]
async fn a_canary_that_fails_is_shown_with_the_way_back() -> anyhow::Result<()> {
    require_browser!();
    require_isolation!();
    let mut cluster = Cluster::builder("pages-canary").start().await?;
    let services = Services::start(&mut cluster).await?;
    let put = async |command: &str| {
        let update = json!({"canary": {"count": 1, "watch_seconds": 600}});
        let spec = json!({"id": "web", "command": command, "instances": 2, "mem": 32, "update": update});
        services.put("web", &spec).await
    };
    put("exec sleep 100000").await?;
    let first = services.running(2).await?;
    let browser = Browser::start().await?;
    browser.enter(&mut cluster, 0, "/ui/services").await?;
    browser.click_text("web").await?;
    browser.until_text("web has 2 of 2 instances").await?;
    put("sleep 0.3; exit 7").await?;
    browser.until_text("An update of web was rolled back").await?;
    browser.until_text("exited or lost readiness").await?;
    ensure!(services.running(2).await? == first, "nobody else noticed");
    browser.keep("real-reverted-light-1440").await?;

    // The failed version, how it differs, and the task that crashed.
    browser.click_text("Version 2").await?;
    browser.until_text("from version 1 to 2").await?;
    let changes = browser.text("#changes").await?;
    ensure!(
        changes.contains("- exec sleep 100000\n+ sleep 0.3; exit 7"),
        "{changes}"
    );
    ensure!(
        browser
            .text("#specification")
            .await?
            .contains("command: sleep 0.3; exit 7")
    );
    let versions =
        "return [...document.querySelectorAll('#instances tbody tr')].map((row) => row.cells[5].textContent)";
    browser.until(&format!("{versions}.join() === '1,1'")).await?;
    browser.enter(&mut cluster, 0, "/ui/tasks?state=failed").await?;
    browser.click("#list tbody a").await?;
    browser.until_text("exited with code 7").await?;
    ensure!(browser.text("#command pre").await? == "sleep 0.3; exit 7");
    browser.click("#about a[href^='/ui/services/']").await?;
    browser.until_text("An update of web was rolled back").await?;
    browser.click_text("Roll back…").await?;
    browser.until_text("Roll back web?").await?;
    browser.stop().await?;
    services.stop().await?;
    cluster.stop().await
}
