//! Protection against XSS and CSRF: user text is escaped, and cross-site forms have no effect.

use anyhow::ensure;
use proffer_pages::links;
use proffer_pages::sample::{healthy, named};
use proffer_proto::v1::TaskState;
use proffer_tests::pages::SyntheticSite;
use proffer_tests::{Cluster, require_isolation};

use super::browser::{Browser, require_browser};
use crate::shell;

const MARKUP: &str = "<script>window.ran = 1</script>\"'><img src=x onerror=\"window.ran = 1\">";
/// A script that returns true if the markup was injected into the page.
const HARMED: &str = "return Boolean(window.ran || document.body.textContent.includes('\\u202e')
    || document.querySelector('main img, main script, [onerror], [href^=\"javascript:\"]'))";
const IS_SHOWN: &str = "return document.querySelector('main').textContent.includes('<script>')";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run browser"]
async fn names_stay_text_in_pages_and_in_their_streams() -> anyhow::Result<()> {
    require_browser!();
    let served = SyntheticSite::serve(healthy(6, 40)).await?;
    let browser = Browser::start().await?;
    browser.window(1440, false).await?;
    let mut too_wide = Vec::new();
    for text in [
        format!("{MARKUP}\u{202e}\n\nevent: part"),
        format!("{MARKUP}{}", "x".repeat(10_000)),
    ] {
        let model = named(&text);
        let task = &model.tasks[0];
        let lists = ["", "agents", "tasks", "frameworks", "services", "streaming", "events"];
        for list in lists {
            served.change(|known| *known = healthy(6, 40));
            browser.open(&format!("{}/ui/{list}", served.address)).await?;
            served.change(|known| *known = model.clone());
            browser.until(IS_SHOWN).await?;
            ensure!(browser.run(HARMED).await? == false, "the stream of /ui/{list}");
        }
        let single = [
            links::agent(&model.agents[0].id),
            links::task(&task.framework_id, &task.id),
            links::framework(&model.frameworks[0].id),
            links::workload(&model.workloads[0]),
            links::workload(&model.workloads[2]),
            links::workload(&model.workloads[3]),
        ];
        for page in lists.map(|list| format!("/ui/{list}")).into_iter().chain(single) {
            browser.open(&format!("{}{page}", served.address)).await?;
            browser.until(IS_SHOWN).await?;
            ensure!(browser.run(HARMED).await? == false, "{page:.60}");
            let wide = browser.run("return document.documentElement.scrollWidth").await?;
            if wide.as_u64() > Some(1440) {
                too_wide.push(format!("{page:.60} is {wide} pixels wide"));
            }
        }
    }
    ensure!(too_wide.is_empty(), "{too_wide:#?}");
    browser.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run browser"]
async fn files_of_a_task_stay_text_and_a_form_of_another_site_kills_nothing() -> anyhow::Result<()> {
    require_browser!();
    require_isolation!();
    let mut cluster = Cluster::builder("pages-text").start().await?;
    let master = cluster.local().master_address().to_owned();
    let mut framework = cluster.framework("writer").await?;
    let offer = framework.next_offer().await?;
    let line = "echo '<script>window.ran = 1</script>' > x.html; touch '<img src=x>'; exec sleep 1000";
    let task = framework.launch(offer, shell(line).with_id("writer")).await?;
    framework.wait_for(&task, TaskState::TaskRunning).await?;
    let id = framework.id().value.clone();
    let browser = Browser::start().await?;
    crate::until("the files to be listed", async || {
        browser.enter(&mut cluster, 0, &links::file(&id, "writer", "")).await?;
        Ok(browser.text("main").await?.contains("<img src=x>"))
    })
    .await?;
    ensure!(browser.run(HARMED).await? == false);
    browser.click_text("x.html").await?;
    browser.until(IS_SHOWN).await?;
    ensure!(browser.run(HARMED).await? == false);

    // The browser is logged in, and visits another site.
    let form = format!(
        "data:text/html,<form method=post action='http://{master}/ui/do/kill'>\
         <input name=framework value='{id}'><input name=task value=writer><button>Win</button></form>"
    );
    browser.open(&form).await?;
    browser.click("button").await?;
    browser
        .until("return performance.getEntriesByType('navigation')[0].responseStatus === 403")
        .await?;
    browser.enter(&mut cluster, 0, &links::task(&id, "writer")).await?;
    browser.until_text("writer has been running").await?;
    browser.stop().await?;
    cluster.stop().await
}
