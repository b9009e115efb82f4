//! Live updates of open pages, which must not disturb the reader.

use anyhow::ensure;
use proffer_pages::links;
use proffer_pages::model::AgentState;
use proffer_pages::sample::{healthy, troubled};
use proffer_proto::v1::TaskState;
use proffer_tests::pages::SyntheticSite;
use serde_json::json;

use super::browser::{Browser, require_browser};
use crate::until;

const LIVE: &str = "return document.querySelector('#fresh').textContent === 'Live'";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run browser"]
async fn rows_stay_under_the_pointer_and_selected_text_stays() -> anyhow::Result<()> {
    require_browser!();
    let served = SyntheticSite::serve(healthy(20, 20)).await?;
    let browser = Browser::start().await?;
    browser.open(&format!("{}/ui/tasks?sort=task", served.address)).await?;
    browser.until(LIVE).await?;
    let first = "return document.querySelector('tbody tr').dataset.key";
    let before = browser.run(first).await?;
    browser.point("tbody tr td").await?;
    served.change(|model| {
        let first = model.tasks.iter_mut().min_by(|one, other| one.id.cmp(&other.id));
        first.expect("there are tasks").resources.mem = 777_000;
        for id in ["a-000", "a-001"] {
            let mut task = model.tasks[0].clone();
            id.clone_into(&mut task.id);
            model.tasks.push(task);
        }
    });
    browser.until_text("2 changes").await?;
    browser.until_text("777 MiB").await?;
    ensure!(browser.run(first).await? == before, "the rows moved under the pointer");
    browser.point("h1").await?;
    browser.until_text("a-000").await?;
    ensure!(browser.run(first).await? != before);

    // Selected text is not replaced.
    browser
        .run("getSelection().selectAllChildren(document.querySelector('tbody td:nth-child(2)'))")
        .await?;
    served.change(|model| {
        for task in model.tasks.iter_mut() {
            task.state = TaskState::TaskKilling;
        }
    });
    browser.until_text("stopping").await?;
    ensure!(browser.run("return String(getSelection())").await? == "a-000");
    browser.stop().await
}

/// After any rate of changes, the live page equals a fresh load.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run browser"]
async fn thousands_of_changes_lead_to_the_page_as_it_is() -> anyhow::Result<()> {
    require_browser!();
    let served = SyntheticSite::serve(healthy(700, 700)).await?;
    let browser = Browser::start().await?;
    browser.open(&format!("{}/ui/", served.address)).await?;
    browser.until(LIVE).await?;
    for change in 0..5000_usize {
        served.change(|model| {
            let place = change * 31 % model.agents.len();
            let agent = &mut model.agents[place];
            agent.allocated.cpus = (change as u64 * 7919) % agent.total.cpus;
            agent.state = match change % 50 {
                0 => AgentState::Unreachable,
                _ => AgentState::Active,
            };
        });
        tokio::task::yield_now().await;
    }
    let same = "
        const done = arguments[arguments.length - 1];
        const content = (page) => ['#answer', '#finds', '#room', '#agents'].map((part) => page.querySelector(part)?.innerHTML);
        const parse = (html) => new DOMParser().parseFromString(html, 'text/html');
        fetch(location.href).then((answer) => answer.text()).then((html) =>
            done(JSON.stringify(content(parse(html))) === JSON.stringify(content(document))))";
    until("the page to be as the cluster is", async || {
        Ok(browser.run_later(same).await? == true)
    })
    .await?;
    browser.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run browser"]
async fn what_has_ended_while_a_page_had_no_stream_goes_from_it() -> anyhow::Result<()> {
    require_browser!();
    let mut served = SyntheticSite::serve(troubled(400, 4000)).await?;
    let browser = Browser::start().await?;
    browser.open(&format!("{}/ui/", served.address)).await?;
    browser.until(LIVE).await?;
    browser.until_text("are unresponsive").await?;
    served.stop();
    until("the stream to end", async || Ok(served.streams() == 0)).await?;
    served.change(|model| *model = healthy(40, 400));
    served.start().await?;
    browser.until_text("The cluster is healthy").await?;
    browser
        .until("return !document.querySelector('main').textContent.includes('are unresponsive')")
        .await?;
    browser.stop().await
}

/// The serving master stops. The page reports it, lists the other masters, disables actions, and reconnects
/// automatically.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run browser"]
async fn a_page_outlives_its_own_master() -> anyhow::Result<()> {
    require_browser!();
    let model = healthy(6, 10);
    let address = links::agent(&model.agents[0].id);
    let mut served = SyntheticSite::serve(model).await?;
    let browser = Browser::start().await?;
    browser.open(&format!("{}{address}", served.address)).await?;
    browser.until(LIVE).await?;
    let text = browser.text("main").await?;

    // The server computes ages, so a wrong browser clock has no effect.
    let wrong = "const now = Date.now; Date.now = () => now() + 10_000";
    browser
        .devtools("Page.addScriptToEvaluateOnNewDocument", json!({ "source": wrong }))
        .await?;
    browser.open(&format!("{}{address}", served.address)).await?;
    browser.until(LIVE).await?;
    ensure!(browser.text("main").await? == text);

    served.stop();
    browser
        .run("const before = Date.now; Date.now = () => before() + 20_000")
        .await?;
    browser.until_text("Reconnecting").await?;
    let others = browser
        .run("return document.querySelectorAll('#band a').length")
        .await?;
    ensure!(others == 2, "{others} links to other masters");
    browser.keep("stale-light-1440").await?;
    browser.click_text("Drain…").await?;
    ensure!(browser.run("return !!document.querySelector('dialog[open]')").await? == false);
    browser.run("window.stays = true").await?;
    served.start().await?;
    browser.until(LIVE).await?;
    browser.until("return document.querySelector('#band').hidden").await?;
    ensure!(
        browser.run("return window.stays").await? == true,
        "the page was loaded again"
    );
    browser.stop().await
}

/// Browsers allow six connections per server, so one stream per tab would block the seventh tab.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run browser"]
async fn seven_tabs_are_open_and_hidden_ones_hold_no_connection() -> anyhow::Result<()> {
    require_browser!();
    let served = SyntheticSite::serve(healthy(6, 10)).await?;
    let browser = Browser::start().await?;
    browser.open(&format!("{}/ui/", served.address)).await?;
    browser.until(LIVE).await?;
    for _ in 1..7 {
        browser.open_tab(&format!("{}/ui/", served.address)).await?;
        browser.until(LIVE).await?;
    }
    until("hidden tabs to close their streams", async || Ok(served.streams() == 1)).await?;
    browser.stop().await
}
