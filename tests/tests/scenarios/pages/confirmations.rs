//! Confirmation dialogs: an action happens only after it is confirmed.

use anyhow::ensure;
use proffer_pages::links;
use proffer_proto::v1::TaskState;
use proffer_tests::{Cluster, require_isolation};

use super::browser::{Browser, ESCAPE, require_browser};
use crate::{administer, shell};

const IS_OPEN: &str = "return document.querySelector('dialog[open] form')";
const IS_CLOSED: &str = "return !document.querySelector('dialog[open]')";

async fn ask(browser: &Browser, link: &str) -> anyhow::Result<()> {
    browser.until("return document.querySelector('#fresh i')").await?;
    browser.click_text(link).await?;
    browser.until(IS_OPEN).await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run browser"]
async fn an_agent_is_drained_by_the_button_or_the_command_and_by_nothing_else() -> anyhow::Result<()> {
    require_browser!();
    require_isolation!();
    let mut cluster = Cluster::builder("pages-drain").start().await?;
    let master = cluster.local().master_address().to_owned();
    let mut framework = cluster.framework("sitter").await?;
    let offer = framework.next_offer().await?;
    let page = links::agent(&offer.agent_id.value);
    let task = framework.launch(offer, shell("exec sleep 1000")).await?;
    framework.wait_for(&task, TaskState::TaskRunning).await?;
    let browser = Browser::start().await?;
    browser.enter(&mut cluster, 0, &page).await?;
    browser.until_text(&task.task_id.value).await?;

    ask(&browser, "Drain…").await?;
    browser.until_text("1 task ends: 1 of sitter.").await?;
    let command = browser.text("dialog code").await?;
    browser.press(ESCAPE).await?;
    browser.until(IS_CLOSED).await?;
    ask(&browser, "Drain…").await?;
    browser.click_text("Close").await?;
    browser.until(IS_CLOSED).await?;
    browser.click_twice("main a[href^='/ui/do/drain']").await?;
    browser.until(IS_OPEN).await?;
    let agents = cluster.operator().get_agents().await?.agents;
    ensure!(agents[0].drain_info.is_none(), "{agents:?}");

    browser.click("dialog button.main").await?;
    framework.wait_for(&task, TaskState::TaskKilled).await?;
    browser.until_text("is drained").await?;
    ask(&browser, "Reactivate…").await?;
    browser.click("dialog button.main").await?;
    browser.until_text("works").await?;
    let words: Vec<&str> = command.split(' ').skip(1).collect();
    administer(&master, &words).await?;
    browser.until_text("is drained").await?;
    browser.stop().await?;
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run browser"]
async fn a_framework_is_torn_down_when_its_name_is_typed() -> anyhow::Result<()> {
    require_browser!();
    let mut cluster = Cluster::builder("pages-tear-down").agents(0).start().await?;
    let mut framework = cluster.framework("doomed").await?;
    let browser = Browser::start().await?;
    browser
        .enter(&mut cluster, 0, &links::framework(&framework.id().value))
        .await?;
    ask(&browser, "Tear down…").await?;
    ensure!(browser.run("return document.activeElement.id").await? == "leave");
    let is_off = "return document.querySelector('dialog button').disabled";
    ensure!(browser.run(is_off).await? == true);
    browser.write("dialog input[name=name]", "doome").await?;
    ensure!(browser.run(is_off).await? == true);
    browser.write("dialog input[name=name]", "d").await?;
    browser.keep("dialog-light-1440").await?;
    browser.click_text("Tear down doomed").await?;
    framework.wait_for_error().await?;
    browser.until("return location.pathname === '/ui/frameworks'").await?;
    browser.stop().await?;
    cluster.stop().await
}
