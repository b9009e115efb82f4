//! Tasks of a group share their executor's network, unless they specify their own.

use proffer_proto::v1::{CommandInfo, NetworkInfo, TaskInfo, TaskState};
use proffer_sdk::offers::Matcher;
use proffer_sdk::{Pod, Task};
use proffer_tests::require_isolation;

use super::{TwoHosts, container, get, on_hosts, server};
use crate::{shell, until};

fn default() -> NetworkInfo {
    NetworkInfo {
        name: Some("default".into()),
        ..NetworkInfo::default()
    }
}

#[test]
#[ignore = "run by .ci/run agent"]
fn tasks_of_a_group_share_127_0_0_1() -> anyhow::Result<()> {
    require_isolation!();
    on_hosts("pods", async |scene: TwoHosts| {
        let mut cluster = scene.cluster("networks-pods").start().await?;
        let mut framework = cluster.framework("pods").await?;
        let offer = framework.next_offer_of(0.3, 256.0).await?;
        let ask = "until python3 -c \"import urllib.request as u; u.urlopen('http://127.0.0.1:8000', timeout=1)\" 2>/dev/null; do sleep 0.1; done";
        let beside = shell(ask).mem(64.0);
        // Nothing listens on the port in its own network.
        let apart = Task::from(lonely()).cpus(0.1).mem(64.0);
        let web = server("pod", 8000).port("http");
        let pod = Pod::new("pod", web)
            .networks(vec![default()])
            .sidecar(beside)
            .independent_sidecar(apart);
        let placement = Matcher::new([&offer])
            .place(&pod.shape())
            .expect("the offer is large enough");
        let port = placement.ports[0];
        let operations = pod.at(&placement);
        let groups = operations
            .iter()
            .filter_map(|operation| operation.launch_group.as_ref());
        let tasks: Vec<_> = groups.flat_map(|group| group.task_group.tasks.clone()).collect();
        framework.accept(&offer, operations).await?;
        framework.wait_for(&tasks[0], TaskState::TaskRunning).await?;
        framework.wait_for(&tasks[1], TaskState::TaskFinished).await?;
        framework.wait_for(&tasks[2], TaskState::TaskFinished).await?;
        // The host port maps to the same container port, on which nothing listens.
        assert!(scene.asked_from_outside(&format!("{}:{port}", scene.host())).is_none());
        framework.kill(&tasks[0], None).await?;
        framework.wait_for(&tasks[0], TaskState::TaskKilled).await?;
        until("the pod's network to end", async || {
            let links = std::process::Command::new("ip").args(["-o", "link"]).output()?;
            Ok(!String::from_utf8_lossy(&links.stdout).contains(": proffer"))
        })
        .await?;
        assert!(get("127.0.0.1:8000", "/").is_err(), "the host has nothing there");
        cluster.stop().await
    })
}

/// A task that succeeds only if it cannot reach the other tasks' port.
fn lonely() -> TaskInfo {
    let script = "import socket; s = socket.socket(); s.settimeout(3); raise SystemExit(0 if s.connect_ex(('127.0.0.1', 8000)) else 1)";
    TaskInfo {
        name: "lonely".into(),
        task_id: "lonely".into(),
        command: Some(CommandInfo {
            value: Some(format!("exec python3 -c \"{script}\"")),
            ..CommandInfo::default()
        }),
        container: Some(container(vec![default()])),
        ..TaskInfo::default()
    }
}
