//! Accessibility of the web pages: no JavaScript, keyboard only, zoom, and forced colours.

use anyhow::ensure;
use proffer_pages::links;
use proffer_pages::sample::{healthy, troubled};
use proffer_tests::pages::SyntheticSite;
use serde_json::json;

use super::browser::{Browser, ENTER, LEFT, RIGHT, require_browser};
use super::sample::addresses;

/// Headings, rows and links of the content.
const CONTENT: &str = "
    const all = (selector, value) => [...document.querySelectorAll(selector)].map(value);
    return JSON.stringify([
        all('main h1, main h2', (heading) => heading.textContent),
        all('main tr[data-key]', (row) => row.dataset.key),
        all('main a', (link) => link.getAttribute('href')),
    ])";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run browser"]
async fn pages_have_the_same_content_without_scripts() -> anyhow::Result<()> {
    require_browser!();
    let model = troubled(40, 400);
    let addresses = addresses(&model);
    let served = SyntheticSite::serve(model).await?;
    let browser = Browser::start().await?;
    for (name, address) in addresses {
        let address = format!("{}{address}", served.address);
        browser.open(&address).await?;
        let with = browser.run(CONTENT).await?;
        browser.scripts(false).await?;
        browser.open(&address).await?;
        let without = browser.run(CONTENT).await?;
        browser.scripts(true).await?;
        ensure!(with == without, "{name}\nwith scripts: {with}\nwithout: {without}");
    }
    browser.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run browser"]
async fn arrows_lead_over_the_map_and_keys_can_be_turned_off() -> anyhow::Result<()> {
    require_browser!();
    let model = healthy(60, 60);
    let ids: Vec<String> = model.agents.iter().map(|agent| links::agent(&agent.id)).collect();
    let served = SyntheticSite::serve(model).await?;
    let browser = Browser::start().await?;
    browser.open(&format!("{}/ui/", served.address)).await?;
    browser.until("return document.querySelector('#fresh i')").await?;
    let here = "return document.activeElement.getAttribute('href')";
    browser
        .run("document.querySelector('.tiles a[tabindex=\"0\"]').focus()")
        .await?;
    let first = browser.run(here).await?;
    browser.press(RIGHT).await?;
    let second = browser.run(here).await?;
    ensure!(
        first != second && ids.iter().any(|id| second == *id),
        "{first} {second}"
    );
    let title = browser.run("return document.activeElement.textContent").await?;
    ensure!(
        title.as_str().is_some_and(|title| title.contains("allocated")),
        "{title}"
    );
    browser.press(LEFT).await?;
    ensure!(browser.run(here).await? == first);
    browser.press(ENTER).await?;
    browser.until(&format!("return location.pathname === {first}")).await?;

    browser.open(&format!("{}/ui/keys", served.address)).await?;
    browser.click_text("Disable shortcuts").await?;
    browser.run("document.activeElement.blur()").await?;
    browser.press("/").await?;
    ensure!(browser.run("return document.activeElement.id").await? != "find");
    browser.click_text("Enable shortcuts").await?;
    browser.run("document.activeElement.blur()").await?;
    browser.press("/").await?;
    browser.until("return document.activeElement.id === 'find'").await?;
    browser.stop().await
}

/// With forced colours, states keep distinct shapes. At 400 % zoom, nothing is wider than the window.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run browser"]
async fn pages_can_be_magnified_and_have_other_colours() -> anyhow::Result<()> {
    require_browser!();
    let model = troubled(40, 400);
    let addresses = addresses(&model);
    let served = SyntheticSite::serve(model).await?;
    let browser = Browser::start().await?;
    // A window of 1,280 pixels at 400 %.
    browser.window(320, false).await?;
    let features = json!([
        { "name": "forced-colors", "value": "active" },
        { "name": "prefers-reduced-motion", "value": "reduce" },
    ]);
    browser
        .devtools("Emulation.setEmulatedMedia", json!({ "features": features }))
        .await?;
    let mut problems = Vec::new();
    for (name, address) in &addresses {
        browser.open(&format!("{}{address}", served.address)).await?;
        let wide = browser.run("return document.documentElement.scrollWidth").await?;
        if wide.as_u64() > Some(320) {
            problems.push(format!("{name} is {wide} pixels wide"));
        }
        let unseen = "
            const has_ground = (style) => style.backgroundImage !== 'none' || !/^rgba\\(.*, 0\\)$/.test(style.backgroundColor);
            return [...document.querySelectorAll('main .st')].map((shape) => getComputedStyle(shape))
                .filter((style) => !has_ground(style) && style.borderTopWidth === '0px').length";
        let unseen = browser.run(unseen).await?;
        if unseen != 0 {
            problems.push(format!("{name}: {unseen} states have no shape"));
        }
    }
    browser.keep("forced-colours-320").await?;
    ensure!(problems.is_empty(), "{}", problems.join("\n"));
    browser.stop().await
}
