//! Web pages of real clusters: live updates and actions.

use anyhow::{Context as _, ensure};
use proffer_http::client::Request;
use proffer_pages::links;
use proffer_proto::v1::TaskState;
use proffer_tests::{Cluster, credential, require_isolation};
use serde_json::Value;

use super::browser::{Browser, require_browser};
use crate::{proffer, shell, until};

/// Navigates from the overview to a task's output, which then updates live.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run browser"]
async fn the_way_from_the_cluster_to_live_output() -> anyhow::Result<()> {
    require_browser!();
    require_isolation!();
    let mut cluster = Cluster::builder("pages").start().await?;
    let browser = Browser::start().await?;
    // The address that `proffer dev` would print leads to the overview.
    let address = cluster.local().pages(0);
    browser.open(&address).await?;
    let master = cluster.local().master_address().to_owned();
    ensure!(browser.address().await? == format!("http://{master}/ui/"));
    browser.until_text("The cluster is healthy").await?;
    browser.until_text("Live").await?;

    // A framework and its task appear without a reload.
    browser.run("window.stays = true").await?;
    let mut framework = cluster.framework("talker").await?;
    let offer = framework.next_offer().await?;
    let line = "echo first line; while [ ! -e go ]; do sleep 0.05; done; echo second line; exec sleep 1000";
    let task = framework.launch(offer, shell(line).with_id("talk.0")).await?;
    framework.wait_for(&task, TaskState::TaskRunning).await?;
    browser.until_text("1 task is running").await?;
    ensure!(
        browser.run("return window.stays").await? == true,
        "the page was loaded again"
    );
    browser.keep("real-cluster-light-1440").await?;

    browser.click("nav a[href='/ui/tasks']").await?;
    browser.until_text("talk.0").await?;
    browser.click_text("talk.0").await?;
    browser.until_text("first line").await?;
    browser.keep("real-task-light-1440").await?;
    browser.click_text("Output").await?;
    browser
        .until("return document.querySelector('.log').textContent === 'first line\\n'")
        .await?;
    let sandbox = cluster.local().agent_work_directory(0).join("sandboxes");
    let go = std::process::Command::new("find")
        .arg(&sandbox)
        .args(["-name", "stdout", "-printf", "%h\\n"])
        .output()?;
    let folder = String::from_utf8(go.stdout)?;
    std::fs::write(std::path::Path::new(folder.trim()).join("go"), "")?;
    browser
        .until("return document.querySelector('.log').textContent === 'first line\\nsecond line\\n'")
        .await?;
    browser.keep("real-output-light-1440").await?;

    // The sandbox, and the whole file.
    browser
        .open(&format!(
            "http://{master}{}",
            links::file(&task_framework(&framework), "talk.0", "")
        ))
        .await?;
    browser.until_text("stdout").await?;
    let file = links::file(&task_framework(&framework), "talk.0", "stdout") + "?download";
    let token = credential::token(&master).context("the cluster has a key")?;
    let file = Request::get(&master, file).token(&token).send().await?;
    ensure!(&*file.body == b"first line\nsecond line\n", "{}", file.text());

    // A kill needs a second click.
    browser
        .open(&format!(
            "http://{master}{}",
            links::task(&task_framework(&framework), "talk.0")
        ))
        .await?;
    browser.until("return document.querySelector('#fresh i')").await?;
    browser.click_text("Kill…").await?;
    browser
        .until("return document.querySelector('dialog[open] form')")
        .await?;
    browser.click_text("Close").await?;
    browser.until("return !document.querySelector('dialog[open]')").await?;
    browser.click_text("Kill…").await?;
    browser
        .until("return document.querySelector('dialog[open] form')")
        .await?;
    browser.click_text("Kill talk.0").await?;
    framework.wait_for(&task, TaskState::TaskKilled).await?;
    browser.until_text("talk.0 killed").await?;
    browser.stop().await?;
    cluster.stop().await
}

fn task_framework(framework: &proffer_tests::TestFramework) -> String {
    framework.id().value.clone()
}

/// Every master serves the pages. When the leader is killed, a follower's page continues with the new leader.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run browser"]
async fn a_page_outlives_the_leader() -> anyhow::Result<()> {
    require_browser!();
    let mut cluster = Cluster::builder("pages-failover").masters(3).agents(0).start().await?;
    let leader = cluster.leader().await?;
    let masters = cluster.local().master_addresses().to_vec();
    let follower = masters[(leader + 1) % 3].clone();
    let browser = Browser::start().await?;
    browser.enter(&mut cluster, (leader + 1) % 3, "/ui/masters").await?;
    browser
        .until_text("3 masters are in sync; the group can lose one")
        .await?;
    browser.until_text(&format!("served by {follower}")).await?;
    browser.until_text("Live").await?;
    browser.run("window.stays = true").await?;
    cluster.kill_leader().await?;
    browser
        .until_text("2 of 3 masters are in sync; the group can lose none")
        .await?;
    browser.until_text("Live").await?;
    ensure!(
        browser.run("return window.stays").await? == true,
        "the page was loaded again"
    );
    browser.keep("real-masters-light-1440").await?;

    // `proffer status` reports the same, also in its exit code.
    let all = masters.join(",");
    until("the status to know", async || {
        let status = proffer(&all, &["status", "--json"]).await?;
        let report: Value = serde_json::from_slice(&status.stdout).unwrap_or_default();
        let is_bad = report["findings"][0]["kind"] == "no-spare-master";
        Ok(is_bad && status.status.code() == Some(7))
    })
    .await?;
    let known = proffer(&all, &["status", "--ignore", "no-spare-master"]).await?;
    ensure!(known.status.success(), "{}", String::from_utf8_lossy(&known.stdout));
    let rest = masters
        .iter()
        .position(|master| *master == follower)
        .unwrap_or_default();
    cluster.local().kill_master(
        (0..3)
            .find(|index| *index != leader && *index != rest)
            .unwrap_or_default(),
    );
    until("the status to tell that nobody leads", async || {
        let status = proffer(&follower, &["status"]).await?;
        Ok(status.stdout.starts_with(b"The cluster has no leader") && status.status.code() == Some(7))
    })
    .await?;
    browser.open(&format!("http://{follower}/ui/")).await?;
    browser.until_text("The cluster has no leader").await?;
    browser.keep("real-leaderless-light-1440").await?;
    browser.stop().await?;
    let nobody = proffer("127.0.0.1:1", &["status", "--timeout", "1"]).await?;
    ensure!(nobody.status.code() == Some(3));
    for index in 0..3 {
        if !cluster.local().master_at(index).is_running() {
            cluster.local().restart_master(index).await?;
        }
    }
    cluster.stop().await
}

/// The serving master stops. The page lists the others, and reconnects when its master returns.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run browser"]
async fn a_page_waits_for_its_own_master() -> anyhow::Result<()> {
    require_browser!();
    let mut cluster = Cluster::builder("pages-own").masters(3).agents(0).start().await?;
    let own = (cluster.leader().await? + 1) % 3;
    let browser = Browser::start().await?;
    browser.enter(&mut cluster, own, "/ui/masters").await?;
    browser.until_text("3 masters are in sync").await?;
    browser.until_text("Live").await?;
    browser.run("window.stays = true").await?;
    cluster.local().kill_master(own);
    browser.until_text("Reconnecting").await?;
    let others = browser.run("return [...document.querySelectorAll('#band a')].map((link) => link.host).sort()");
    let mut masters = cluster.local().master_addresses().to_vec();
    masters.remove(own);
    masters.sort();
    ensure!(others.await? == serde_json::json!(masters));
    cluster.local().restart_master(own).await?;
    browser
        .until("return window.stays && document.querySelector('#band').hidden")
        .await?;
    browser.until_text("Live").await?;
    browser.stop().await?;
    cluster.stop().await
}

/// Cross-site links can open pages, but other cross-site requests are rejected. Every response has the security
/// headers.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn pages_are_guarded() -> anyhow::Result<()> {
    let mut cluster = Cluster::builder("pages-guard").agents(0).start().await?;
    let master = cluster.local().master_address().to_owned();
    let html = ("Accept", "text/html");
    let stranger = head(&master, "GET", "/ui/tasks", &[html]).await?;
    ensure!(stranger.contains("location: /ui/login?back=/ui/tasks"), "{stranger}");
    ensure!(
        head(&master, "GET", "/ui/tasks", &[])
            .await?
            .starts_with("http/1.1 401")
    );
    let token = credential::token(&master).context("the cluster has a key")?;
    let token = format!("Bearer {token}");
    let known = ("Authorization", &*token);
    for path in ["/ui/", "/ui/nothing", "/ui/agents/none", "/ui/theme/dark"] {
        let head = head(&master, "GET", path, &[known]).await?;
        for header in [
            "content-security-policy: default-src 'none'",
            "x-content-type-options: nosniff",
            "cache-control: no-store",
        ] {
            ensure!(head.contains(header), "{path}: no {header} in {head}");
        }
    }
    let foreign = ("Sec-Fetch-Site", "cross-site");
    let link = [
        known,
        foreign,
        ("Sec-Fetch-Mode", "navigate"),
        ("Sec-Fetch-Dest", "document"),
    ];
    ensure!(head(&master, "GET", "/ui/", &link).await?.starts_with("http/1.1 200"));
    ensure!(
        head(&master, "GET", "/ui/", &[known, foreign])
            .await?
            .starts_with("http/1.1 403")
    );
    ensure!(
        head(&master, "GET", "/", &[known, html])
            .await?
            .contains("location: /ui/")
    );
    ensure!(head(&master, "GET", "/", &[known]).await?.starts_with("http/1.1 404"));
    let form = ("Content-Type", "application/x-www-form-urlencoded");
    let evil = [known, form, ("Origin", "http://evil.example")];
    ensure!(
        head(&master, "POST", "/ui/do/kill", &evil)
            .await?
            .starts_with("http/1.1 403")
    );
    ensure!(
        head(&master, "POST", "/ui/do/kill", &[known, form])
            .await?
            .starts_with("http/1.1 415")
    );
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run browser"]
async fn read_only_pages_change_nothing_and_a_wrong_clock_does_not_age_them() -> anyhow::Result<()> {
    require_browser!();
    let builder = Cluster::builder("pages-read-only").agents(0);
    let mut cluster = builder.master_arg("--pages=read-only").start().await?;
    let framework = cluster.framework("kept").await?;
    let browser = Browser::start().await?;
    let ahead = serde_json::json!({"source": "{ const now = Date.now; Date.now = () => now() + 10000; }"});
    browser.devtools("Page.addScriptToEvaluateOnNewDocument", ahead).await?;
    browser
        .enter(&mut cluster, 0, &links::framework(&framework.id().value))
        .await?;
    browser.until_text("kept").await?;
    browser.until_text("Live").await?;
    ensure!(
        browser
            .run("return document.querySelector('a[href^=\"/ui/do/\"]')")
            .await?
            .is_null()
    );
    let post = "const post = new XMLHttpRequest(); post.open('POST', '/ui/do/kill', false);
        post.setRequestHeader('content-type', 'application/x-www-form-urlencoded');
        post.send('framework=f&task=t'); return post.status";
    ensure!(browser.run(post).await? == 403);
    browser.stop().await?;
    cluster.stop().await
}

/// Commands report the same as the pages.
#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn commands_lead_to_the_pages_and_say_the_same() -> anyhow::Result<()> {
    let mut cluster = Cluster::builder("pages-commands").agents(0).start().await?;
    let master = cluster.local().master_address().to_owned();
    // The URL has a single-use login token.
    let (address, _) = crate::succeed(&master, &["open", "--print"]).await?;
    let page = address.trim_end().strip_prefix(&format!("http://{master}"));
    let page = page.with_context(|| format!("another address: {address}"))?;
    let entered = head(&master, "GET", page, &[]).await?;
    ensure!(
        entered.lines().any(|line| line == "location: /ui/") && entered.contains("set-cookie: proffer-"),
        "{entered}"
    );
    let again = head(&master, "GET", page, &[]).await?;
    ensure!(
        again.starts_with("http/1.1 401") && !again.contains("set-cookie"),
        "{again}"
    );
    for command in ["status", "top"] {
        let (said, _) = crate::succeed(&master, &[command]).await?;
        ensure!(
            said.starts_with("The cluster is healthy\nNo agents are registered"),
            "{command}: {said}"
        );
    }
    // The first list is printed at once, and an update follows.
    let mut watching = tokio::process::Command::new(proffer_tests::cluster::built("proffer-under-test")?)
        .args(["masters", "ls", "--watch=1", "-m", &master])
        .stdout(std::process::Stdio::piped())
        .kill_on_drop(true)
        .spawn()?;
    let lines = watching.stdout.take().expect("piped");
    let mut lines = tokio::io::AsyncBufReadExt::lines(tokio::io::BufReader::new(lines));
    let mut titles = 0;
    while titles < 2 {
        let line = tokio::time::timeout(proffer_tests::DEADLINE, lines.next_line()).await??;
        titles += usize::from(line.expect("it goes on").starts_with("ID"));
    }
    watching.kill().await?;
    cluster.stop().await
}

/// The response head in lower case.
async fn head(master: &str, method: &str, path: &str, headers: &[(&str, &str)]) -> anyhow::Result<String> {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    let mut stream = tokio::net::TcpStream::connect(master).await?;
    let headers: String = headers
        .iter()
        .map(|(name, value)| format!("{name}: {value}\r\n"))
        .collect();
    let request = format!(
        "{method} {path} HTTP/1.1\r\nHost: {master}\r\nConnection: close\r\nContent-Length: 0\r\n{headers}\r\n"
    );
    stream.write_all(request.as_bytes()).await?;
    let mut answer = Vec::new();
    stream.read_to_end(&mut answer).await?;
    let answer = String::from_utf8_lossy(&answer).to_lowercase();
    Ok(answer.split("\r\n\r\n").next().unwrap_or_default().to_owned())
}
