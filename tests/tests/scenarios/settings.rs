//! Agents that are configured by a settings file, and static reservations.

use anyhow::{Context, ensure};
use proffer_proto::resources::Resources;
use proffer_proto::v1::{Offer, TaskState};
use proffer_sdk::offers::Placement;
use proffer_sdk::{Framework, operations};
use proffer_tests::{Cluster, TestFramework, require_isolation};

use crate::shell;

fn is_reserved(offer: &Offer) -> bool {
    let mut resources = offer.resources.iter();
    resources.any(|resource| !resource.reservations.is_empty())
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn what_an_agent_reserves_for_a_role_is_offered_to_that_role_alone() -> anyhow::Result<()> {
    require_isolation!();
    let directory = tempfile::tempdir()?;
    let file = directory.path().join("agent.toml");
    std::fs::write(&file, "kill_grace = '1s'\r\nattributes = { rack = 'r1' }\r\n")?;
    let builder = Cluster::builder("static-reservations")
        .role("db")
        .more_resources("mem(db):256;disk(db):512");
    let builder = builder.agent_arg(format!("--config={}", file.display()));
    let mut cluster = builder.start().await?;

    let info = Framework::new("db").role("db").build();
    let mut db = TestFramework::subscribe(cluster.masters(), info).await?;
    let take = |framework: &mut TestFramework| framework.take_offer(is_reserved);
    let offer = db.until("an offer of what is reserved", take).await?;
    let offered = Resources::from_wire(&offer.resources)?.to_string();
    ensure!(
        offered.contains("disk(db){allocated to db}:512") && offered.contains("mem(db){allocated to db}:256"),
        "{offered}"
    );
    ensure!(
        offer.attributes.iter().any(|attribute| attribute.name == "rack"),
        "{offer:?}"
    );

    let reserved = offer
        .resources
        .iter()
        .find(|resource| resource.name == "mem" && !resource.reservations.is_empty());
    let placement = Placement {
        offer_ids: vec![offer.id.clone()],
        agent_id: offer.agent_id.clone(),
        hostname: offer.hostname.clone(),
        resources: vec![
            operations::scalar("cpus", 0.1),
            reserved.context("memory is reserved")?.clone(),
        ],
        ports: Vec::new(),
    };
    let task = shell("true").at(&placement);
    db.launch_infos(&offer, vec![task.clone()]).await?;
    db.wait_for(&task, TaskState::TaskFinished).await?;

    let mut other = cluster.framework("other").await?;
    loop {
        // The other framework gets what this one declines.
        while let Some(offer) = db.take_offer(|_| true) {
            db.decline(offer, 3600.0).await?;
        }
        db.listen_for(std::time::Duration::from_millis(50)).await?;
        if let Some(offer) = other.take_offer(|_| true) {
            ensure!(!is_reserved(&offer), "{offer:?}");
            break;
        }
        other.listen_for(std::time::Duration::from_millis(50)).await?;
    }
    cluster.stop().await
}

#[tokio::test]
async fn a_setting_with_a_shared_variable_also_follows_the_naming_rule() -> anyhow::Result<()> {
    let caller = proffer_tests::Caller::new("anonymous", "127.0.0.1:1", None)?;
    let mut command = caller.command(&["config", "show", "agent"]);
    command
        .env("PROFFER_AGENT_MASTER", "127.0.0.1:1")
        .env("PROFFER_AGENT_JOIN_TOKEN", "hunter2");
    let output = command.output().await?;
    let text = String::from_utf8_lossy(&output.stdout);
    ensure!(
        text.contains("PROFFER_AGENT_JOIN_TOKEN") && !text.contains("hunter2"),
        "{output:?}"
    );
    Ok(())
}
