//! Every user of a container can use its files and volumes, and no other user of the host can.

use std::os::unix::process::CommandExt as _;
use std::process::Command;

use anyhow::ensure;
use proffer_tests::images::{ImageRegistry, has};
use proffer_tests::{Cluster, require_isolation};
use serde_json::json;

use crate::services::Services;
use crate::{succeed, until};

/// The entry point of a database: it starts as root and switches to `app`.
const ENTRY: &str = r#"
    stat -c '%a %u:%g' /data
    if ! test -e /data/db; then mkdir /data/db; chown app /data/db; busybox chmod 775 /data; fi
    su app -c 'echo row >>/data/db/marker; cat /data/db/marker'
"#;
/// The files that `app` must be able to read.
const READ: &str =
    "cd /mnt/mesos/sandbox; su app -c 'cat conf/relative /etc/hostname /etc/new/absolute /data/inner artifact; ls own'";
const READY: &str = "touch /mnt/mesos/sandbox/marker; exec sleep 1000";

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
#[ignore = "run by .ci/run agent"]
async fn files_and_volumes_are_usable_after_su_and_closed_to_the_host() -> anyhow::Result<()> {
    require_isolation!();
    if !has(&["podman", "runc"]) {
        return Ok(());
    }
    let workshop = ImageRegistry::open()?;
    workshop.tool(
        "sh",
        &[
            "-c",
            "mkdir -m 1777 data; tar --owner=100 --group=101 -cf data.tar data",
        ],
    )?;
    let image = workshop.image_with("db", &["data.tar"], &[])?;
    let theirs = || workshop.podman(&image, &["--volume", "data:/data"], &["sh", "-c", ENTRY]);
    let artifacts = tempfile::tempdir_in("/var/tmp")?;
    std::fs::set_permissions(&artifacts, std::os::unix::fs::PermissionsExt::from_mode(0o755))?;
    let artifact = artifacts.path().join("artifact");
    std::fs::write(&artifact, "e\n")?;

    let mut cluster = Cluster::builder("image_users").role("db").start().await?;
    let master = cluster.masters().to_string();
    let services = Services::start_with(&mut cluster, "services", &["--role", "db", "--user", "nobody"]).await?;
    let mut spec = json!({
        "id": "web", "image": image, "mem": 32, "kill_grace_seconds": 0,
        "arguments": ["sh", "-c", format!("({ENTRY} {READ}) >/tmp/report 2>&1; {READY}")],
        "readiness": {"command": "test -e $MESOS_SANDBOX/marker", "interval_seconds": 0.1},
        "volumes": [{"persistent": {"size": 16}, "path": "/data"}, {"persistent": {"size": 16}, "path": "own"}],
        "files": [
            {"path": "conf/relative", "content": "a"},
            {"path": "/etc/hostname", "content": "b"},
            {"path": "/etc/new/absolute", "content": "c"},
            {"path": "/data/inner", "content": "d"},
        ],
        "artifacts": [{"uri": artifact}],
    });
    let mut task = String::new();
    // The second run is in a pod, and finds the volume as the first left it.
    for in_pod in [false, true] {
        if in_pod {
            let line = "cd $MESOS_SANDBOX && touch shared/marker && exec sleep 1000";
            spec["sidecars"] = json!([{"name": "plain", "command": line}]);
        }
        services.put("web", &spec).await?;
        task = services.running_without(1, &task).await?[&0].clone();
        let exec = async |line: &str| succeed(&master, &["exec", &task, "--", "sh", "-c", line]).await;
        let (ours, theirs) = (exec("cat /tmp/report").await?.0, theirs()?);
        ensure!(
            ours == format!("{theirs}abcde\n"),
            "{ours:?}, and podman says {theirs:?}"
        );
        ensure!(exec("su app -c 'echo reopened >/dev/stdout'").await?.0 == "reopened\n");
        if in_pod {
            let line = "cd $MESOS_SANDBOX/shared && ls marker && su app -c 'touch written'";
            until("the sidecar's file", async || Ok(exec(line).await.is_ok())).await?;
        }

        let directory = cluster.local().directory().display().to_string();
        let markers = workshop.tool("find", &[&directory, "-name", "marker", "-type", "f"])?;
        ensure!(
            markers.contains("/volumes/") && markers.contains("/sandboxes/"),
            "{markers}"
        );
        for (uid, path) in [33, 100, 65_534]
            .into_iter()
            .flat_map(|uid| markers.lines().map(move |path| (uid, path)))
        {
            let can_read = |path: &str| Command::new("test").args(["-r", path]).uid(uid).gid(uid).status();
            let (work_dir, _) = path
                .split_once("/sandboxes/")
                .or(path.split_once("/volumes/"))
                .unwrap_or_default();
            ensure!(can_read(work_dir)?.success(), "{work_dir} hides what is tested");
            ensure!(!can_read(path)?.success(), "uid {uid} of the host can read {path}");
        }
    }
    services.stop().await?;
    cluster.stop().await
}
