//! Secrets reach only authorized tasks, and appear nowhere else.

use std::path::Path;
use std::process::Stdio;

use anyhow::{Context as _, ensure};
use proffer_http::client::Request;
use proffer_identity::Authority;
use proffer_proto::v1::TaskState;
use proffer_sdk::Framework;
use proffer_tests::cluster::built;
use proffer_tests::proxies::ProxiedCluster;
use proffer_tests::{Cluster, DEADLINE, TestFramework, credential, require_isolation};
use tokio::io::AsyncWriteExt as _;

use crate::{proffer, shell, succeed, until};

const VALUE: &str = "swordfish-7351";

/// Stores a secret from a file.
pub(crate) async fn put(masters: &str, name: &str, value: &str) -> anyhow::Result<()> {
    let mut command = tokio::process::Command::new(built("proffer-under-test")?)
        .args(["secret", "put", name])
        .envs(credential::environment(masters))
        .stdin(Stdio::piped())
        .spawn()?;
    let mut input = command.stdin.take().context("piped")?;
    input.write_all(value.as_bytes()).await?;
    drop(input);
    ensure!(command.wait().await?.success());
    Ok(())
}

/// Finds these texts in the masters' files and in all logs. The agent's own task data is excluded.
fn leaks(directory: &Path, texts: &[String], found: &mut Vec<String>) -> anyhow::Result<()> {
    for entry in std::fs::read_dir(directory)? {
        let (entry, name) = entry.map(|entry| (entry.path(), entry.file_name().to_string_lossy().into_owned()))?;
        let is_agents = name == "work" && directory.ends_with("agent-0");
        if entry.is_dir() && !is_agents && name != "run" {
            leaks(&entry, texts, found)?;
        } else if entry.is_file() && !["cluster.key", "admin"].contains(&&*name) {
            let bytes = std::fs::read(&entry)?;
            let has = |text: &String| bytes.windows(text.len()).any(|part| part == text.as_bytes());
            found.extend(texts.iter().any(has).then(|| entry.display().to_string()));
        }
    }
    Ok(())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_task_gets_the_secret_that_it_names() -> anyhow::Result<()> {
    require_isolation!();
    // Snapshot the registry constantly.
    let builder = Cluster::builder("secrets")
        .as_administrator()
        .master_arg("--snapshot-entries=3");
    let mut cluster = builder.start().await?;
    let masters = cluster.masters().to_string();
    put(&masters, "web/password", "an earlier one").await?;
    put(&masters, "web/password", VALUE).await?;
    let (names, _) = succeed(&masters, &["secret", "ls", "-o", "json"]).await?;
    ensure!(names.contains("web/password") && !names.contains(VALUE), "{names}");

    let task =
        || shell(&format!("test \"$PASSWORD\" = {}$((7350 + 1))", &VALUE[..10])).secret("PASSWORD", "web/password");
    let info = |role: &str| Framework::new(role).role(role).build();
    let mut other = TestFramework::subscribe(cluster.masters(), info("db")).await?;
    let offer = other.next_offer().await?;
    let refused = other.launch(offer, task()).await?;
    let refused = other.wait_for(&refused, TaskState::TaskError).await?;
    ensure!(refused.message().contains("not a secret of role db"), "{refused:?}");
    // It would hold its offer, and delay the next framework.
    drop(other);
    let mut web = TestFramework::subscribe(cluster.masters(), info("web/shop")).await?;
    let offer = web.next_offer().await?;
    let told = web.launch(offer, task()).await?;
    web.wait_for(&told, TaskState::TaskFinished).await?;

    // The secret survives a master restart.
    cluster.restart_master().await?;
    let mut web = web.fail_over().await?;
    let offer = web.next_offer().await?;
    let told = web.launch(offer, task()).await?;
    web.wait_for(&told, TaskState::TaskFinished).await?;

    let work = cluster.local().master_work_directory(0);
    let key = std::fs::read_to_string(work.join("cluster.key"))?;
    let token = std::fs::read_to_string(work.join("admin"))?;
    ensure!(Authority::from_pem(&key).is_ok());
    let line = key.lines().nth(1).context("a key has lines")?.to_owned();
    let texts = [VALUE.to_owned(), token.trim().to_owned(), line];
    let mut found = Vec::new();
    leaks(cluster.local().directory(), &texts, &mut found)?;
    ensure!(found.is_empty(), "readable in {found:?}");
    let state = format!("{:?}", cluster.operator().get_state().await?);
    ensure!(!state.contains(VALUE), "{state}");
    let (kept, _) = succeed(
        &masters,
        &["state", "get", "proffer/secrets", "web/password", "-o", "json"],
    )
    .await?;
    ensure!(!kept.contains(VALUE), "{kept}");

    succeed(&masters, &["secret", "rm", "web/password"]).await?;
    let gone = proffer(&masters, &["secret", "rm", "web/password"]).await?;
    ensure!(gone.status.code() == Some(4), "{gone:?}");
    cluster.stop().await
}

/// Crawls all pages that are reachable from the menu.
async fn pages(master: &str) -> anyhow::Result<Vec<(String, String)>> {
    let token = credential::token(master).context("the administrator has a token")?;
    let mut waiting = vec!["/ui/".to_owned()];
    let mut pages: Vec<(String, String)> = Vec::new();
    while let Some(path) = waiting.pop() {
        let is_page = !["/ui/static/", "/ui/theme/", "/ui/live", "/ui/do/"]
            .iter()
            .any(|other| path.starts_with(other));
        if !is_page || pages.iter().any(|(known, _)| *known == path) {
            continue;
        }
        let answer = Request::get(master, &path)
            .token(&token)
            .within(DEADLINE)
            .send()
            .await?;
        let text = answer.text();
        let links = text.split("href=\"").skip(1).filter_map(|rest| rest.split('"').next());
        let own = links.filter(|link| link.starts_with("/ui/") && !link.contains(['?', '#']));
        waiting.extend(own.map(str::to_owned));
        pages.push((path, text));
    }
    Ok(pages)
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run teams"]
async fn a_service_gets_the_secret_that_its_specification_names() -> anyhow::Result<()> {
    require_isolation!();
    let mut front = ProxiedCluster::start(
        Cluster::builder("service-secret").as_administrator().start().await?,
        &["--role=web"],
    )
    .await?;
    let masters = front.cluster().masters().to_string();
    put(&masters, "web/password", VALUE).await?;
    put(&masters, "db/password", VALUE).await?;
    let spec = |id: &str, secret: &str| {
        // The value is split in two, so that it appears in no specification.
        let check = format!("test \"$PASSWORD\" = {}$((7350 + 1))", &VALUE[..10]);
        serde_json::from_value(serde_json::json!({
            "id": id,
            "command": format!("{check} && touch got && exec sleep 1000"),
            "env": { "PASSWORD": secret },
            "mem": 32,
            "update": { "min_ready_seconds": 0 },
            "readiness": { "command": "test -e got", "interval_seconds": 0.1 },
        }))
    };
    front.put(&spec("shop", "{{secret.web/password}}")?).await?;
    let service = front.updated("shop").await?;
    ensure!(
        service["spec"]["env"]["PASSWORD"] == "{{secret.web/password}}",
        "{service}"
    );
    // A secret of another role is denied, with a visible reason.
    front.put(&spec("thief", "{{secret.db/password}}")?).await?;
    until("the reason why it does not start", async || {
        let (shown, _) = succeed(&masters, &["service", "show", "thief"]).await?;
        Ok(shown.contains("not a secret of role web"))
    })
    .await?;

    for args in [
        &["service", "show", "shop"][..],
        &["service", "show", "shop", "-o", "json"],
        &["service", "versions", "shop", "-o", "json"],
        &["service", "ls", "-o", "json"],
        &["tasks", "--all", "-o", "json"],
    ] {
        let (shown, _) = succeed(&masters, args).await?;
        ensure!(!shown.is_empty() && !shown.contains(VALUE), "{args:?}: {shown}");
    }
    let address = front.cluster().local().master_address().to_owned();
    let pages = pages(&address).await?;
    ensure!(
        pages.iter().any(|(path, _)| path.contains("shop")),
        "no page of the service"
    );
    for (path, text) in pages {
        ensure!(!text.contains(VALUE), "{path}: {text}");
    }
    let state = format!("{:?}", front.cluster().operator().get_state().await?);
    ensure!(!state.contains(VALUE), "{state}");
    let mut found = Vec::new();
    leaks(front.cluster().local().directory(), &[VALUE.to_owned()], &mut found)?;
    ensure!(found.is_empty(), "readable in {found:?}");
    front.stop().await
}
