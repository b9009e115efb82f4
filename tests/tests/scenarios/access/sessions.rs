//! Login sessions of the web pages.

use anyhow::{Context as _, ensure};
use proffer_sdk::operator::AccessClient;
use proffer_tests::{Cluster, DEADLINE};

use super::permissions::{add, administrator_file, raw};
use crate::until;

/// The response head for a request with this cookie.
async fn page(master: &str, path: &str, cookie: &str) -> anyhow::Result<String> {
    let request = format!(
        "GET {path} HTTP/1.1\r\nhost: localhost\r\naccept: text/html\r\ncookie: {cookie}\r\nconnection: close\r\n\r\n"
    );
    let answer = raw(master, &request).await?;
    Ok(answer.split("\r\n\r\n").next().unwrap_or_default().to_owned())
}

/// Logs in as the login page does, and returns the cookie.
async fn log_in(master: &str, token: &str) -> anyhow::Result<String> {
    let form = format!("token={token}");
    let request = format!(
        "POST /ui/do/log-in HTTP/1.1\r\nhost: localhost\r\nsec-fetch-site: same-origin\r\n\
         content-type: application/x-www-form-urlencoded\r\ncontent-length: {}\r\nconnection: close\r\n\r\n{form}",
        form.len()
    );
    let answer = raw(master, &request).await?;
    let mut headers = answer.lines().filter_map(|line| line.split_once(": "));
    let cookie = headers.find(|(name, _)| name.eq_ignore_ascii_case("set-cookie"));
    let (cookie, _) = cookie
        .and_then(|(_, value)| value.split_once(';'))
        .with_context(|| answer.clone())?;
    Ok(cookie.to_owned())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run teams"]
async fn a_cookie_is_good_at_a_new_leader_and_ends_with_its_credential() -> anyhow::Result<()> {
    let mut cluster = Cluster::builder("cookies")
        .as_administrator()
        .masters(3)
        .agents(0)
        .start()
        .await?;
    let administrator = administrator_file(&mut cluster);
    let masters = cluster.masters();
    let mut access = AccessClient::new(masters.clone()).timeout(DEADLINE);
    let rights = ["--grant=list=all", "--grant=read=all"];
    let anna = add(&masters, &administrator, &[&["anna"][..], &rights].concat()).await?;
    let bob = add(&masters, &administrator, &[&["bob"][..], &rights].concat()).await?;
    access.close(true).await?;

    let leader = cluster.leader().await?;
    let addresses = cluster.local().master_addresses().to_vec();
    let cookie = log_in(&addresses[leader], &anna).await?;
    let other = log_in(&addresses[leader], &bob).await?;
    let is_page = |answer: &str| answer.starts_with("HTTP/1.1 200 ");
    for address in &addresses {
        let shown = page(address, "/ui/agents", &cookie).await?;
        ensure!(is_page(&shown), "{shown}");
        // The cookie is valid only for web pages.
        let refused = page(address, "/state", &cookie).await?;
        ensure!(refused.starts_with("HTTP/1.1 401 "), "{refused}");
    }

    cluster.local().kill_master(leader);
    let next = cluster.leader().await?;
    ensure!(next != leader, "nobody else leads");
    let shown = page(&addresses[next], "/ui/agents", &cookie).await?;
    ensure!(is_page(&shown), "{shown}");

    access.remove("anna").await?;
    for address in addresses.iter().filter(|address| **address != addresses[leader]) {
        // A follower applies the revocation a moment later.
        until("the cookie to end", async || {
            let sent = page(address, "/ui/agents", &cookie).await?;
            Ok(sent.to_lowercase().contains("location: /ui/login"))
        })
        .await?;
        let shown = page(address, "/ui/agents", &other).await?;
        ensure!(is_page(&shown), "{shown}");
    }
    cluster.local().restart_master(leader).await?;
    cluster.stop().await
}
