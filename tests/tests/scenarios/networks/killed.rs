//! Crashes the agent at every step of network setup and teardown.

use std::io::{Read as _, Write as _};
use std::net::TcpStream;
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use anyhow::Context as _;
use proffer_faults::Failpoint;
use proffer_network::faults::*;
use proffer_proto::v1::{NetworkInfo, TaskInfo, TaskState, network_info};
use proffer_tests::{Cluster, DEADLINE, TestFramework, faults, require_isolation};

use super::{TwoHosts, mapped, on_hosts, server, traces};
use crate::{shell, until};

/// Each step is a failpoint and a hit count. The container joins a network of three plugins and the default network,
/// and leaves them in reverse order.
const STEPS: [(Failpoint, u64); 14] = [
    (RECORDED, 1),
    // The earlier hits are the version queries of the plugins.
    (PLUGIN_STARTED, 6),
    (PLUGIN_FINISHED, 1),
    (PLUGIN_FINISHED, 3),
    (RECORDED, 2),
    (RECORDED, 3),
    (LINKED, 1),
    (JOINED, 1),
    (DISCONNECTING, 1),
    (DISCONNECTED, 1),
    (PLUGIN_FINISHED, 4),
    (PLUGIN_FINISHED, 6),
    (DISCONNECTED, 2),
    (FILES_REMOVED, 1),
];

/// A CNI plugin that creates a marker file for each container, optionally after a delay.
const MARKING: &str = r#"#!/bin/sh
case $CNI_COMMAND in
VERSION) echo '{"cniVersion": "1.0.0", "supportedVersions": ["1.0.0"]}' ;;
ADD) [ ! -e DIRECTORY/late ] || sleep 3; : >DIRECTORY/marks/$CNI_CONTAINERID ;;
DEL) rm -f DIRECTORY/marks/$CNI_CONTAINERID ;;
esac
"#;

#[test]
fn every_place_is_a_step() {
    let is_step = |place: &&Failpoint| STEPS.iter().any(|(step, _)| step == *place);
    assert_eq!(ALL.iter().filter(is_step).count(), ALL.len());
}

#[test]
#[ignore = "run by .ci/run agent"]
fn an_agent_killed_in_any_step_leaves_nothing_and_breaks_no_connection() -> anyhow::Result<()> {
    require_isolation!();
    if !Path::new("/usr/lib/cni/bridge").exists() {
        proffer_skip::skip!("no CNI plugins here (Debian: containernetworking-plugins, iptables)");
        return Ok(());
    }
    on_hosts("killed", async |scene: TwoHosts| {
        let path = |name: &str| scene.directory.join(name);
        for directory in ["marks", "bin", "net.d"] {
            std::fs::create_dir_all(path(directory))?;
        }
        let program = path("bin/marking");
        std::fs::write(
            &program,
            MARKING.replace("DIRECTORY", &scene.directory.display().to_string()),
        )?;
        std::fs::set_permissions(&program, PermissionsExt::from_mode(0o755))?;
        let network = serde_json::json!({"cniVersion": "1.0.0", "name": "office", "plugins": [
            {"type": "bridge", "bridge": "cni0", "isGateway": true, "ipam": {"type": "host-local", "dataDir": path("data"),
                "ranges": [[{"subnet": "10.88.0.0/16"}]]}},
            {"type": "portmap", "capabilities": {"portMappings": true}},
            {"type": "marking"}]});
        std::fs::write(path("net.d/office.conflist"), network.to_string())?;
        std::fs::write("/proc/sys/net/ipv4/ip_forward", "1")?;
        let plugins = format!("--cni-plugin-dir={}:/usr/lib/cni", path("bin").display());
        let cluster = scene.cluster("networks-killed").faults().agent_arg(plugins);
        let mut cluster = cluster.start().await?;
        let mut framework = cluster.framework("killed").await?;

        let offer = framework.next_offer_of(0.1, 64.0).await?;
        let (web, port) = mapped(&offer, server("web", 80), "default", 80)?;
        framework.launch_infos(&offer, vec![web.clone()]).await?;
        framework.wait_for(&web, TaskState::TaskRunning).await?;
        let outside = format!("{}:{port}", scene.host());
        until("the server", async || Ok(scene.asked_from_outside(&outside).is_some())).await?;
        let mut open = scene.outside(|| Ok(TcpStream::connect(&outside)?))?;

        // The first launch creates the permanent objects, such as the bridge.
        let first = launch(&mut framework).await?;
        framework.wait_for(&first, TaskState::TaskFinished).await?;
        let directories = [path("marks"), path("data/office")];
        let mut before = String::new();
        until("the first container to leave its networks", async || {
            let last = std::mem::replace(&mut before, traces(&mut cluster, &directories)?);
            let links = std::process::Command::new("ip").args(["-o", "link"]).output()?;
            let links = String::from_utf8_lossy(&links.stdout).into_owned();
            let is_gone = links.matches(": proffer").count() == 1 && !links.contains(": veth");
            Ok(is_gone && before.contains("records 1,") && before == last)
        })
        .await?;

        for (place, hit) in STEPS {
            let step = || format!("killed at {}, hit {hit}", place.0);
            if place == PLUGIN_STARTED {
                std::fs::write(path("late"), "")?;
            }
            let ends = faults::ends_at(cluster.agent(0), place);
            faults::arm(cluster.agent(0), &format!("{}@{hit}", faults::end_at(place)))?;
            let task = launch(&mut framework).await?;
            faults::ended_at(cluster.agent(0), place, ends).await?;
            assert_eq!(scene.asked_from_outside(&outside).as_deref(), Some("web"), "{}", step());
            restart(&mut cluster).await.with_context(step)?;
            ended(&mut framework, &task).await.with_context(step)?;
            let mut now = String::new();
            let gone = until("nothing to be left", async || {
                now = traces(&mut cluster, &directories)?;
                Ok(now == before)
            });
            let gone = gone.await;
            gone.with_context(|| format!("{}: there is {now}, and was {before}", step()))?;
            let _ = std::fs::remove_file(path("late"));
        }
        open.write_all(b"GET / HTTP/1.0\r\n\r\n")?;
        let mut answer = String::new();
        open.read_to_string(&mut answer)?;
        assert!(answer.trim_end().ends_with("\r\n\r\nweb"), "{answer}");
        cluster.stop().await
    })
}

/// Launches a short task in both networks.
async fn launch(framework: &mut TestFramework) -> anyhow::Result<TaskInfo> {
    let offer = framework.next_offer_of(0.1, 32.0).await?;
    let (mut task, port) = mapped(&offer, shell("true"), "office", 80)?;
    let mapping = network_info::PortMapping {
        host_port: port.into(),
        container_port: 80,
        protocol: Some("udp".into()),
    };
    task.container.get_or_insert_default().network_infos.push(NetworkInfo {
        name: Some("default".into()),
        port_mappings: vec![mapping],
        ..NetworkInfo::default()
    });
    framework.launch_infos(&offer, vec![task.clone()]).await?;
    Ok(task)
}

async fn restart(cluster: &mut Cluster) -> anyhow::Result<()> {
    let agent = cluster.agent(0);
    agent.restart()?;
    agent.address(DEADLINE).await?;
    Ok(())
}

/// Waits until a task is terminal. It may never have started.
async fn ended(framework: &mut TestFramework, task: &TaskInfo) -> anyhow::Result<()> {
    let is_end = |framework: &mut TestFramework| {
        let mut updates = framework.updates().iter();
        let end = updates.find(|status| status.task_id == task.task_id && proffer_sdk::is_terminal(status.state()));
        end.map(drop)
    };
    framework.until("the end of the task", is_end).await
}
