//! The findings, map and links of the overview page.

use anyhow::ensure;
use proffer_pages::findings::findings;
use proffer_pages::model::AgentState;
use proffer_pages::sample::{NOW, full, healthy, troubled, with_every_finding};
use proffer_tests::pages::SyntheticSite;
use serde_json::json;

use super::browser::{Browser, require_browser};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run browser"]
async fn each_finding_appears_leads_to_its_page_and_ends_with_its_cause() -> anyhow::Result<()> {
    require_browser!();
    let served = SyntheticSite::serve(healthy(40, 400)).await?;
    let overview = format!("{}/ui/", served.address);
    let browser = Browser::start().await?;
    let says = |text: &str| {
        let text = json!(text.to_lowercase());
        format!("document.querySelector('main').textContent.toLowerCase().includes({text})")
    };
    for cluster in with_every_finding() {
        let found = findings(&cluster, NOW);
        browser.open(&overview).await?;
        served.change(|model| *model = cluster);
        for finding in &found {
            let sentence = says(finding.sentence.trim_end_matches('.'));
            browser.until(&format!("return {sentence}")).await?;
            browser
                .click(&format!("#finds a[href={}]", json!(finding.page)))
                .await?;
            let page = format!("{}{}", served.address, finding.page);
            browser
                .until(&format!("return location.href === {}", json!(page)))
                .await?;
            let name = finding.names.first().map_or("", String::as_str);
            browser.until(&format!("return {}", says(name))).await?;
            browser.open(&overview).await?;
        }
        served.change(|model| *model = healthy(40, 400));
        for finding in &found {
            browser.until(&format!("return !{}", says(&finding.sentence))).await?;
        }
        browser.until_text("The cluster is healthy").await?;
    }

    // Batch work that waits for capacity is not a finding.
    served.change(|model| *model = full());
    browser.until_text("shop is at its limit for cpus.").await?;
    ensure!(browser.text("h1").await? == "The cluster is healthy");
    let troubles = "return document.querySelectorAll('#finds .st.bad, #finds .st.warn').length";
    ensure!(browser.run(troubles).await? == 0);
    browser.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run browser"]
async fn the_map_has_the_numbers_of_the_table_and_its_tiles_open_their_agents() -> anyhow::Result<()> {
    require_browser!();
    let model = troubled(10_000, 20_000);
    let silent = model.count_agents(AgentState::Unreachable);
    let served = SyntheticSite::serve(model).await?;
    let browser = Browser::start().await?;
    browser.open(&format!("{}/ui/", served.address)).await?;
    browser.click_text(&format!("{silent} unresponsive")).await?;
    let rows = format!("return document.querySelectorAll('tr[data-key]').length === {silent}");
    browser
        .until(&format!("{rows} && location.pathname === '/ui/agents'"))
        .await?;

    served.change(|model| *model = healthy(60, 60));
    browser.open(&format!("{}/ui/", served.address)).await?;
    let tile = ".tiles a:nth-of-type(3)";
    browser.point(tile).await?;
    let title = browser
        .run("return document.querySelector('.tiles a:hover > title').textContent")
        .await?;
    browser.click(tile).await?;
    browser
        .until("return location.pathname.startsWith('/ui/agents/')")
        .await?;
    let heading = browser.text("h1").await?;
    let host = heading.split(' ').next().unwrap_or_default();
    ensure!(
        title.as_str().is_some_and(|title| title.starts_with(host)),
        "{title} {heading}"
    );
    browser.stop().await
}
