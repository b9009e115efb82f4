//! An agent whose disk is full is reported, and gets no tasks until it has space.

use std::io::Write as _;
use std::path::PathBuf;
use std::process::Command;

use anyhow::ensure;
use proffer_tests::site::{Layout, ROLE, Site};

use crate::{proffer, succeed, until};

const ONE_MACHINE: Layout = Layout {
    name: "full-agent",
    hosts: &[("n1", &["m1", "a1"])],
    master_flags: &[],
};

/// A small tmpfs.
struct Mounted(PathBuf);

impl Drop for Mounted {
    fn drop(&mut self) {
        let _ = Command::new("umount").arg("--lazy").arg(&self.0).status();
    }
}

#[test]
fn an_agent_with_a_full_disk_is_a_finding_and_gets_no_tasks() -> anyhow::Result<()> {
    ONE_MACHINE.run(scenario)
}

async fn scenario(site: &mut Site) -> anyhow::Result<()> {
    let masters = site.masters.clone();
    let disk = Mounted(site.directory.join("disk"));
    std::fs::create_dir(&disk.0)?;
    let mount = ["-t", "tmpfs", "-o", "size=16m,mode=755", "proffer-test"];
    ensure!(Command::new("mount").args(mount).arg(&disk.0).status()?.success());
    // Move the agent's work directory there, with its identity.
    site.process("a1").kill();
    let work = site.directory.join("a1/work");
    ensure!(Command::new("mv").arg(&work).arg(&disk.0).status()?.success());
    let args = &mut site.process("a1").spec_mut().args;
    args.retain(|arg| !arg.starts_with("--work-dir"));
    args.push(format!("--work-dir={}/work", disk.0.display()));
    site.restart("a1").await?;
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
