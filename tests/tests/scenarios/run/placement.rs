//! Placement of `proffer run` commands, and the message while no agent fits.

use std::path::Path;

use anyhow::ensure;
use proffer::local::AgentOptions;
use proffer_tests::images::{ImageRegistry, has};
use proffer_tests::{Cluster, require_isolation};

use super::Running;
use crate::succeed;

const SMALL: [&str; 3] = ["run", "--cpus=0.1", "--mem=32MiB"];

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run agent"]
async fn a_waiting_command_names_what_no_agent_has() -> anyhow::Result<()> {
    require_isolation!();
    let mut cluster = Cluster::builder("run_unmet").cpus(1.8).start().await?;
    let master = cluster.addresses();
    let (first, last) = cluster.ports(0);
    let mut holder = cluster.framework("holder").await?;
    holder.next_offer().await?;
    let ports = format!("does not offer port 80 (it offers {first}-{last})");
    for (flag, reason) in [
        ("--attribute=rack=r9", "does not have rack=r9"),
        ("--constraint=rack:LIKE:r[12]", "does not meet [rack, LIKE, r[12]]"),
        ("--publish=80:80", &ports),
        ("--gpus=1", "less than 1 gpus free (largest 0); no agent is that large"),
        ("--resource=licenses=2", "less than 2 licenses"),
        ("--cpus=2", "less than 2 cpus free (largest 1.8)"),
    ] {
        Running::with(&master, &[flag, "--", "true"])?
            .error_with(reason)
            .await?;
    }
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run agent"]
async fn a_network_is_a_placement_constraint() -> anyhow::Result<()> {
    require_isolation!();
    if !Path::new("/usr/lib/cni/loopback").exists() {
        proffer_skip::skip!("no CNI plugins here (Debian: containernetworking-plugins)");
        return Ok(());
    }
    let mut cluster = Cluster::builder("run_network").agents(2).start().await?;
    let master = cluster.addresses();
    let files = tempfile::tempdir()?;
    let network = r#"{"cniVersion": "1.0.0", "name": "office", "plugins": [{"type": "loopback"}]}"#;
    std::fs::write(files.path().join("office.conflist"), network)?;
    let office = AgentOptions {
        address: None,
        resources: Some("cpus:1;mem:256".to_owned()),
        attributes: None,
        args: vec![
            format!("--cni-config-dir={}", files.path().display()),
            "--allow-root-tasks".to_owned(),
        ],
    };
    cluster.local().add_agent(office).await?;
    crate::until("the third agent", async || {
        Ok(succeed(&master, &["agents"]).await?.0.contains("office"))
    })
    .await?;
    for _ in 0..4 {
        succeed(&master, &[&SMALL[..], &["--network=office", "--", "true"]].concat()).await?;
    }
    cluster.stop().await
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run agent"]
async fn arguments_go_to_the_entry_point_of_an_image() -> anyhow::Result<()> {
    require_isolation!();
    if !has(&[]) {
        return Ok(());
    }
    let workshop = ImageRegistry::open()?;
    let entry = [
        "--config.entrypoint=echo",
        "--config.entrypoint=entry",
        "--config.cmd=own",
    ];
    let image = format!("--image={}", workshop.image("entry", &entry)?);
    let cluster = Cluster::builder("run_arguments").start().await?;
    let cases: [(&[&str], &str); 4] = [
        (&[], "entry own\n"),
        (&["--", "--appendonly", "yes"], "entry --appendonly yes\n"),
        (&["--args", "--", "echo", "a"], "entry echo a\n"),
        (&["--", "echo", "a"], "a\n"),
    ];
    for (arguments, expected) in cases {
        let arguments = [&SMALL[..], &[&image, "--network=host"], arguments].concat();
        let (output, _) = succeed(&cluster.addresses(), &arguments).await?;
        ensure!(output == expected, "{arguments:?}: {output}");
    }
    cluster.stop().await
}
