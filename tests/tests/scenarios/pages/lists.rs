//! Sorting, filtering, pagination and search in lists.

use std::collections::BTreeSet;

use anyhow::{Context as _, ensure};
use proffer_pages::links;
use proffer_pages::sample::{healthy, troubled};
use proffer_tests::pages::SyntheticSite;
use serde_json::json;

use super::browser::{Browser, ENTER, require_browser};

/// The keys of the rows, in their order.
async fn rows(browser: &Browser) -> anyhow::Result<Vec<String>> {
    let keys = "return [...document.querySelectorAll('tr[data-key]')].map((row) => row.dataset.key)";
    Ok(serde_json::from_value(browser.run(keys).await?)?)
}

/// Clicks on a link, and waits for its page.
async fn follow(browser: &Browser, selector: &str) -> anyhow::Result<()> {
    browser.run("window.stays = true").await?;
    browser.click(selector).await?;
    browser
        .until("return !window.stays && document.readyState === 'complete'")
        .await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run browser"]
async fn each_column_sorts_both_ways_and_the_order_survives_a_reload() -> anyhow::Result<()> {
    require_browser!();
    let served = SyntheticSite::serve(troubled(40, 90)).await?;
    let browser = Browser::start().await?;
    for list in ["agents", "tasks"] {
        browser.open(&format!("{}/ui/{list}", served.address)).await?;
        let all: BTreeSet<String> = rows(&browser).await?.into_iter().collect();
        let sortable = "return [...document.querySelectorAll('th a')].map((link) => link.parentNode.cellIndex + 1)";
        let columns: Vec<usize> = serde_json::from_value(browser.run(sortable).await?)?;
        ensure!(columns.len() > 5, "{list}: {columns:?}");
        for column in columns {
            let heading = format!("th:nth-child({column})");
            let mut ways = BTreeSet::new();
            for _ in 0..2 {
                follow(&browser, &format!("{heading} a")).await?;
                let way = format!("return document.querySelector('{heading}').getAttribute('aria-sort')");
                ways.extend(browser.run(&way).await?.as_str().map(str::to_owned));
            }
            ensure!(ways.iter().eq(["ascending", "descending"]), "{list} {column}: {ways:?}");
            let sorted = rows(&browser).await?;
            ensure!(
                sorted.iter().cloned().collect::<BTreeSet<_>>() == all,
                "{list} {column}"
            );
            browser.open(&browser.address().await?).await?;
            ensure!(rows(&browser).await? == sorted, "{list} {column}");
        }
    }
    browser.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run browser"]
async fn filters_go_together_and_the_empty_list_leads_back() -> anyhow::Result<()> {
    require_browser!();
    let model = healthy(60, 60);
    let agent = model.agents[7].clone();
    let served = SyntheticSite::serve(model).await?;
    let browser = Browser::start().await?;
    let zone = format!("{}/ui/agents?zone={}", served.address, agent.zone());
    browser.open(&zone).await?;
    let in_zone = rows(&browser).await?;
    follow(&browser, ".chip[href*='state=works']").await?;
    browser
        .write(".filters input[name=q]", &format!("{}{ENTER}", agent.host))
        .await?;
    browser
        .until("return document.querySelectorAll('tr[data-key]').length === 1")
        .await?;
    ensure!(in_zone.len() > 1 && in_zone.contains(&rows(&browser).await?[0]));

    follow(&browser, ".chip:not([href*='zone='])").await?;
    let address = browser.address().await?;
    ensure!(
        address.contains("state=works") && address.contains("q=") && !address.contains("zone="),
        "{address}"
    );
    browser
        .write(".filters input[name=q]", &format!("nothing{ENTER}"))
        .await?;
    browser.until_text("None of 60 agents matches.").await?;
    follow(&browser, ".empty a[href='/ui/agents']").await?;
    ensure!(rows(&browser).await?.len() == 60);
    browser.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run browser"]
async fn no_task_of_100_000_is_shown_twice_or_missed_while_others_come_and_go() -> anyhow::Result<()> {
    require_browser!();
    let mut model = healthy(100, 100_000);
    for (number, task) in model.tasks.iter_mut().enumerate() {
        task.id = format!("t{number:06}");
    }
    let served = SyntheticSite::serve(model).await?;
    let browser = Browser::start().await?;
    browser.open(&format!("{}/ui/tasks?sort=task", served.address)).await?;
    let shows = async |first: usize| {
        let ids = rows(&browser).await?;
        let ids: Vec<&str> = ids.iter().filter_map(|key| key.split('/').next()).collect();
        let wanted: Vec<String> = (first..first + 100).map(|number| format!("t{number:06}")).collect();
        ensure!(ids == wanted, "from {first}: {ids:?}");
        Ok(())
    };
    for (link, first) in [
        ("next", 100),
        ("next", 200),
        ("next", 300),
        ("prev", 200),
        ("prev", 100),
    ] {
        follow(&browser, &format!("a[rel={link}]")).await?;
        shows(first).await?;
        // Remove a task of the first page, and insert two at the front.
        served.change(|model| {
            let place = model.tasks.iter().position(|task| task.id.starts_with('t'));
            let mut task = model.tasks.remove(place.expect("there are tasks"));
            for _ in 0..2 {
                task.id.insert(0, 'a');
                model.tasks.push(task.clone());
            }
        });
    }
    browser.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run browser"]
async fn parts_of_names_and_ids_lead_to_what_they_fit() -> anyhow::Result<()> {
    require_browser!();
    let mut model = healthy(30, 100);
    model.agents[7].id += "-and-more";
    let (agent, task) = (model.agents[7].clone(), model.tasks[77].clone());
    let beginning = agent.id.strip_suffix("more").context("it was just added")?;
    let served = SyntheticSite::serve(model).await?;
    let browser = Browser::start().await?;
    let leads_to = async |page: &str| {
        browser
            .until(&format!("return location.pathname === {}", json!(page)))
            .await
    };
    for (typed, page) in [
        (beginning, links::agent(&agent.id)),
        (&task.id[1..], links::task(&task.framework_id, &task.id)),
        ("drain an", "/ui/agents".to_owned()),
    ] {
        browser.open(&format!("{}/ui/", served.address)).await?;
        browser.write("#find", &format!("{typed}{ENTER}")).await?;
        leads_to(&page).await?;
    }
    browser
        .open(&format!("{}{}", served.address, links::agent(beginning)))
        .await?;
    leads_to(&links::agent(&agent.id)).await?;
    browser
        .open(&format!("{}/ui/agents/5f1c9a-8-A0001", served.address))
        .await?;
    ensure!(rows(&browser).await?.len() == 10, "an id that fits several lists them");
    browser.stop().await
}
