//! The stop signal reaches the same processes as with `podman stop`.

use anyhow::ensure;
use proffer_proto::v1::TaskState;
use proffer_sdk::Task;
use proffer_tests::images::{ImageRegistry, has};
use proffer_tests::{Cluster, place, require_isolation};

use crate::{grace, proffer, until};

/// Waits for its worker, which finishes only after the main process has received the signal.
const QUEUE: &str = "trap 'echo signal $0; touch /tmp/stop; wait; exit' $0; \
                     sh -c 'echo up; until test -e /tmp/stop; do sleep 0.05; done; echo job finished' & wait";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run agent"]
async fn only_the_main_process_gets_the_stop_signal() -> anyhow::Result<()> {
    require_isolation!();
    if !has(&["podman", "runc", "tini-static"]) {
        return Ok(());
    }
    let workshop = ImageRegistry::open()?;
    workshop.tool(
        "sh",
        &[
            "-c",
            "tar -C $(dirname $(command -v tini-static)) -cf tini.tar tini-static",
        ],
    )?;
    let mut cluster = Cluster::builder("image_stop").start().await?;
    let master = cluster.masters().to_string();
    let mut framework = cluster.framework("stopper").await?;
    for (name, configuration, signal) in [
        ("term", &[][..], "15"),
        ("realtime", &["--config.stopsignal", "SIGRTMIN+3"], "37"),
        (
            "tini",
            &["--config.entrypoint=/tini-static", "--config.entrypoint=--"],
            "15",
        ),
    ] {
        let command = ["sh", "-c", QUEUE, signal].map(|word| format!("--config.cmd={word}"));
        let command = command.each_ref().map(String::as_str);
        let image = workshop.image_with(name, &["tini.tar"], &[configuration, &command].concat())?;

        workshop.podman_run(&image, &["--detach", "--name", name, "--log-driver", "k8s-file"], &[])?;
        let logs = || workshop.ask_podman(&["logs", name]);
        let started = until("podman's container", async || Ok(logs()?.contains("up"))).await;
        workshop.ask_podman(&["stop", "--time", "30", name])?;
        let theirs = logs();
        workshop.ask_podman(&["rm", name])?;
        let theirs = started.and(theirs)?;
        ensure!(
            theirs == format!("up\nsignal {signal}\njob finished\n"),
            "{name}: podman: {theirs:?}"
        );

        let offer = framework.next_offer().await?;
        let task = Task::from_image(name, &image, [""; 0])
            .with_id(name)
            .cpus(0.5)
            .mem(32.0);
        let task = task.clone().at(&place(&offer, &task)?);
        framework.launch_infos(&offer, vec![task.clone()]).await?;
        let logs = async || anyhow::Ok(proffer(&master, &["logs", name]).await?.stdout);
        until("the task", async || Ok(logs().await?.starts_with(b"up"))).await?;
        // A restarted agent must recover which process to signal.
        cluster.restart_agent(0).await?;
        framework.kill(&task, Some(grace(3_600_000))).await?;
        framework.wait_for(&task, TaskState::TaskKilled).await?;
        let ours = String::from_utf8(logs().await?)?;
        ensure!(ours == theirs, "{name}: {ours:?}, and podman says {theirs:?}");
    }
    cluster.stop().await
}
