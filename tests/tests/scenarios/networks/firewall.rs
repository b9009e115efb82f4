//! A firewall that is started while tasks run.

use std::process::Command;

use anyhow::Context as _;
use proffer_proto::v1::{Offer, TaskState};
use proffer_tests::{TestFramework, require_isolation};

use super::{TwoHosts, mapped, on_hosts, server};
use crate::until;

fn sh(script: &str) -> anyhow::Result<()> {
    anyhow::ensure!(Command::new("sh").args(["-c", script]).status()?.success(), "{script}");
    Ok(())
}

fn attribute<'a>(offer: &'a Offer, name: &str) -> Option<&'a str> {
    let attribute = offer.attributes.iter().find(|attribute| attribute.name == name)?;
    Some(&attribute.text.as_ref()?.value)
}

async fn offer_with_failure(framework: &mut TestFramework, has_failed: bool) -> anyhow::Result<Offer> {
    let fits = |offer: &Offer| attribute(offer, "default-network-failed").is_some() == has_failed;
    framework
        .until("an offer with the new attributes", |framework| {
            framework.take_offer(fits)
        })
        .await
}

#[test]
#[ignore = "run by .ci/run agent"]
fn the_agent_reports_a_new_firewall_and_recovers_after_the_remedy() -> anyhow::Result<()> {
    require_isolation!();
    on_hosts("firewall", async |scene: TwoHosts| {
        let mut cluster = scene.cluster("networks-firewall").start().await?;
        let mut framework = cluster.framework("firewall").await?;
        let offer = framework.next_offer_of(0.1, 64.0).await?;
        let (web, port) = mapped(&offer, server("web", 80), "default", 80)?;
        framework.launch_infos(&offer, vec![web.clone()]).await?;
        framework.wait_for(&web, TaskState::TaskRunning).await?;

        sh("nft 'table inet own { chain base { type filter hook forward priority 0; reject; }; }'")?;
        let offer = offer_with_failure(&mut framework, true).await?;
        let reason = attribute(&offer, "no-default-network").context("no reason")?;
        let (refused, _) = mapped(&offer, server("refused", 80), "default", 80)?;
        framework.launch_infos(&offer, vec![refused.clone()]).await?;
        let status = framework.wait_for(&refused, TaskState::TaskFailed).await?;
        assert!(status.message().contains(reason), "{status:?}");

        sh(reason.split_once("; run: ").context("no remedy")?.1)?;
        let offer = offer_with_failure(&mut framework, false).await?;
        assert_eq!(attribute(&offer, "no-default-network"), None);
        let outside = format!("{}:{port}", scene.host());
        until("the server that has run all along", async || {
            Ok(scene.asked_from_outside(&outside).as_deref() == Some("web"))
        })
        .await?;
        cluster.stop().await
    })
}
