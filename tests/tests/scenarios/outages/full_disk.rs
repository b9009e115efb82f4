//! Full disks of agents and masters.

use std::io::Write as _;
use std::os::unix::process::ExitStatusExt as _;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context as _, ensure};
use proffer_tests::site::{Layout, MASTER_PORT, ROLE, Site};

use crate::{proffer, succeed, until};

const ONE_MACHINE: Layout = Layout {
    name: "full-agent",
    hosts: &[("n1", &["m1", "a1"])],
    master_flags: &[],
};

const THREE_MASTERS: Layout = Layout {
    name: "full-masters",
    hosts: &[("n1", &["m1", "a1", "s1"]), ("n2", &["m2"]), ("n3", &["m3"])],
    master_flags: &[],
};

/// A small tmpfs.
struct Mounted(PathBuf);

impl Drop for Mounted {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

/// Restarts a process with its work directory and its standard error on a new tmpfs.
async fn move_to_small_disk(site: &mut Site, process: &str, options: &str) -> anyhow::Result<Mounted> {
    let disk = Mounted(site.directory.join(format!("disk-{process}")));
    std::fs::create_dir(&disk.0)?;
    let mount = ["-t", "tmpfs", "-o", "mode=755", "-o", options, "proffer-test"];
    ensure!(Command::new("mount").args(mount).arg(&disk.0).status()?.success());
    site.process(process).kill();
    let work = site.directory.join(process).join("work");
    ensure!(Command::new("cp").arg("-a").arg(&work).arg(&disk.0).status()?.success());
    let spec = site.process(process).spec_mut();
    spec.args.retain(|arg| !arg.starts_with("--work-dir"));
    spec.args.push(format!("--work-dir={}/work", disk.0.display()));
    let log = site.process(process).log_file();
    std::fs::remove_file(&log)?;
    std::os::unix::fs::symlink(disk.0.join("log"), log)?;
    site.restart(process).await?;
    Ok(disk)
}

#[test]
fn an_agent_with_a_full_disk_is_a_finding_and_gets_no_tasks() -> anyhow::Result<()> {
    ONE_MACHINE.run(scenario)
}

async fn scenario(site: &mut Site) -> anyhow::Result<()> {
    let masters = site.masters.clone();
    let disk = move_to_small_disk(site, "a1", "size=16m").await?;
    ensure!(succeed(&masters, &["run", "--", "echo", "hi"]).await?.0 == "hi\n");

    let path = disk.0.join("filler");
    let mut filler = std::fs::File::create(&path)?;
    while filler.write_all(&[1; 4096]).is_ok() {}
    drop(filler);
    let status_has = async |text: &str, code: i32| {
        let has = async || {
            let output = proffer(&masters, &["status"]).await?;
            Ok(output.status.code() == Some(code) && String::from_utf8_lossy(&output.stdout).contains(text))
        };
        until(text, has).await
    };
    status_has(&format!("The disk is full on {}", site.ip("a1")), 7).await?;

    let free = async {
        let explained = async || {
            let output = proffer(&masters, &["why", ROLE]).await?;
            Ok(String::from_utf8_lossy(&output.stdout).contains("disks are full"))
        };
        until("the reason why the command waits", explained).await?;
        anyhow::Ok(std::fs::remove_file(&path)?)
    };
    let (ran, ()) = tokio::try_join!(succeed(&masters, &["run", "--", "echo", "hi"]), free)?;
    ensure!(ran.0 == "hi\n", "{ran:?}");
    status_has("The cluster is healthy", 0).await
}

#[test]
#[ignore = "run by .ci/run master"]
fn masters_with_full_disks_report_them_restart_and_commit_a_removal() -> anyhow::Result<()> {
    THREE_MASTERS.run(full_masters)
}

async fn full_masters(site: &mut Site) -> anyhow::Result<()> {
    let file = site.directory.join("app.yaml").display().to_string();
    std::fs::write(&file, "{id: app, command: exec sleep 1000}")?;
    site.user.succeed(&["service", "run", &file]).await?;

    // The writers take any space that becomes free, until their directory is moved away.
    let bytes = "cat /dev/zero >>data";
    let inodes = "seq 500 | xargs touch";
    let mut disks = Vec::new();
    for (master, fill) in [("m1", bytes), ("m2", bytes), ("m3", inodes)] {
        let disk = move_to_small_disk(site, master, "size=96m,nr_inodes=500").await?;
        until_healthy(site).await?;
        disks.push((master, fill, disk));
    }
    for (master, fill, disk) in &disks {
        let filler = disk.0.join("filler").display().to_string();
        let script = format!("mkdir {filler}; while cd {filler}; do {fill} 2>&-; sleep 0.1; done; rm -r {filler}.old");
        site.shell("client", &format!("fill-{master}"), &script)?;
        let sentence = format!("The disk of the master {} is low", site.address(master, MASTER_PORT));
        until(&sentence, async || {
            Ok(site.user.run(&["status"]).await?.stdout.contains(&sentence))
        })
        .await?;
    }
    let status = site.user.run(&["status"]).await?;
    ensure!(status.code == 7, "{}", status.text());

    // This is enough for several segments and a snapshot.
    let value = "x".repeat(100_000);
    for _ in 0..50 {
        site.admin.retry(&["state", "put", "test", "key", &value]).await?;
    }
    for (master, ..) in &disks {
        let exit = site.process(master).kill().context("an exit status")?;
        ensure!(exit.signal() == Some(9), "{master} has stopped by itself: {exit}");
        site.restart(master).await?;
    }
    site.user.retry(&["service", "show", "app"]).await?;
    site.user.retry(&["service", "rm", "app", "--wait"]).await?;

    for (.., disk) in &disks {
        std::fs::rename(disk.0.join("filler"), disk.0.join("filler.old"))?;
    }
    until_healthy(site).await?;
    ensure!(site.admin.succeed(&["state", "get", "test", "key"]).await?.trim() == value);
    Ok(())
}

async fn until_healthy(site: &Site) -> anyhow::Result<()> {
    site.user.retry(&["status", "--strict"]).await.map(drop)
}
