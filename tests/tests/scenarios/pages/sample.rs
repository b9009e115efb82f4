//! Layout, accessibility and navigation of the web pages, on large and small synthetic clusters.

use anyhow::ensure;
use proffer_pages::actions::{Action, WorkloadAction};
use proffer_pages::links;
use proffer_pages::sample::{healthy, troubled};
use proffer_pages::{Model, text};
use proffer_tests::pages::SyntheticSite;
use serde_json::json;

use super::axe;
use super::browser::{Browser, ENTER, ESCAPE, require_browser};

pub(super) fn addresses(model: &Model) -> Vec<(&'static str, String)> {
    let task = &model.tasks[7];
    vec![
        ("cluster", "/ui/".to_owned()),
        ("agents", "/ui/agents".to_owned()),
        ("agent", links::agent(&model.agents[5].id)),
        ("tasks", "/ui/tasks".to_owned()),
        ("task", links::task(&task.framework_id, &task.id)),
        ("frameworks", "/ui/frameworks".to_owned()),
        ("framework", links::framework(&model.frameworks[0].id)),
        ("roles", "/ui/roles".to_owned()),
        ("role", links::role("shop")),
        ("services", "/ui/services".to_owned()),
        ("service", links::workload(&model.workloads[0])),
        ("streaming", "/ui/streaming".to_owned()),
        ("job", links::workload(&model.workloads[2])),
        ("jobs", "/ui/jobs".to_owned()),
        ("batch-job", links::workload(&model.workloads[3])),
        ("offers", "/ui/offers".to_owned()),
        ("masters", "/ui/masters".to_owned()),
        ("maintenance", "/ui/maintenance".to_owned()),
        ("events", "/ui/events".to_owned()),
        ("find", "/ui/find?q=ch".to_owned()),
        ("keys", "/ui/keys".to_owned()),
        (
            "scale",
            Action::on_workload(WorkloadAction::Scale, &model.workloads[0]).page() + "&instances=6",
        ),
        (
            "drain",
            format!("/ui/do/drain?agent={}", text::encoded(&model.agents[5].id, "")),
        ),
    ]
}

/// In both colour schemes and at both widths, no page overflows and axe finds no violation.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run browser"]
async fn pages_fit_every_window_and_everybody() -> anyhow::Result<()> {
    require_browser!();
    let model = troubled(400, 4000);
    let addresses = addresses(&model);
    let served = SyntheticSite::serve(model).await?;
    let browser = Browser::start().await?;
    let mut problems = Vec::new();
    for (width, is_dark) in [(1440, false), (1440, true), (390, false), (390, true)] {
        browser.window(width, is_dark).await?;
        for (name, address) in &addresses {
            browser.open(&format!("{}{address}", served.address)).await?;
            let colours = if is_dark { "dark" } else { "light" };
            browser.keep(&format!("{name}-{colours}-{width}")).await?;
            let wide = browser.run("return document.documentElement.scrollWidth").await?;
            if wide.as_u64() > Some(width.into()) {
                problems.push(format!("{name} is {wide} pixels wide in a window of {width}"));
            }
            // Check each page once per width and once per colour scheme.
            if is_dark == (width == 1440) {
                continue;
            }
            let found = axe::check(&browser).await?;
            problems.extend(
                found
                    .iter()
                    .map(|problem| format!("{name}, {colours}, {width}: {problem}")),
            );
        }
    }
    ensure!(problems.is_empty(), "{}", problems.join("\n"));
    browser.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run browser"]
async fn ten_thousand_agents_are_drawn_at_once() -> anyhow::Result<()> {
    require_browser!();
    let served = SyntheticSite::serve(troubled(10_000, 20_000)).await?;
    let browser = Browser::start().await?;
    browser.open(&format!("{}/ui/", served.address)).await?;
    let paint = "return Math.round(performance.getEntriesByName('first-contentful-paint')[0]?.startTime ?? 0)";
    browser.until(&paint.replace("return ", "return 0 < ")).await?;
    println!("10,000 agents: first paint after {} ms", browser.run(paint).await?);
    let elements = browser.run("return document.querySelectorAll('*').length").await?;
    ensure!(elements.as_u64() < Some(1500), "{elements} elements");
    let bytes = browser
        .run("return performance.getEntriesByType('navigation')[0].decodedBodySize")
        .await?;
    ensure!(bytes.as_u64() < Some(300 << 10), "{bytes} bytes");
    for (width, name) in [(1440, "large-1440"), (390, "large-390")] {
        browser.window(width, false).await?;
        browser.keep(name).await?;
    }
    browser.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run browser"]
async fn lists_are_sorted_filtered_and_read_on_without_scripts() -> anyhow::Result<()> {
    require_browser!();
    let served = SyntheticSite::serve(healthy(400, 4000)).await?;
    let browser = Browser::start().await?;
    browser.scripts(false).await?;
    browser.open(&format!("{}/ui/agents", served.address)).await?;
    browser.click("th a[href*='sort=agent']").await?;
    ensure!(browser.address().await?.ends_with("/ui/agents?sort=agent"));
    browser.click("a[rel=next]").await?;
    ensure!(browser.text(".place").await?.starts_with("101–200 of 400"));
    browser.click("a[rel=prev]").await?;
    ensure!(browser.text(".place").await?.starts_with("1–100 of 400"));
    browser.write(".filters input[name=q]", &format!("a-00{ENTER}")).await?;
    let address = browser.address().await?;
    ensure!(address.ends_with("/ui/agents?sort=agent&q=a-00"), "{address}");
    let rows = browser
        .run("return document.querySelectorAll('tbody tr').length")
        .await?;
    ensure!(rows.as_u64() == Some(40), "{rows} rows");
    browser.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run browser"]
async fn keys_and_the_search_lead_everywhere() -> anyhow::Result<()> {
    require_browser!();
    let model = healthy(400, 4000);
    let agent = model.agents[7].clone();
    let served = SyntheticSite::serve(model).await?;
    let browser = Browser::start().await?;
    browser.open(&format!("{}/ui/", served.address)).await?;
    browser.until("return document.querySelector('#fresh i')").await?;
    browser.press("/").await?;
    browser.until("return document.activeElement.id === 'find'").await?;
    // Shortcuts are disabled while a text field has the focus.
    browser.press("?g").await?;
    ensure!(browser.run("return document.activeElement.value").await? == "?g");
    browser.press(ESCAPE).await?;
    browser.until("return document.activeElement === document.body").await?;
    browser.press("ga").await?;
    browser.until("return location.pathname === '/ui/agents'").await?;
    browser.write("#find", &format!("{}{ENTER}", agent.host)).await?;
    browser
        .until(&format!(
            "return location.pathname === {}",
            json!(links::agent(&agent.id))
        ))
        .await?;
    ensure!(
        browser
            .text("h1")
            .await?
            .starts_with(&format!("{} is active", agent.host))
    );
    browser.stop().await
}
