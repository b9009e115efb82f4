//! A power cut of all hosts of a [`Site`], followed by a reboot.
//!
//! Every process is killed, each persistent volume loses the writes that were not synced, and the agents return with a
//! new boot id and without their runtime directories. The work directories are on the machine's own file system, so
//! they keep unsynced writes.

use std::fs;
use std::path::Path;

use anyhow::Context as _;

use crate::hosts::run;
use crate::site::Site;

impl Site {
    /// Cuts the power of all hosts at once, and boots them again. Returns the number of volumes that were mounted.
    pub async fn power_cycle(&mut self) -> anyhow::Result<usize> {
        let hosts = self.layout.hosts;
        let volumes = mounted_volumes(&self.directory)?;
        hosts.iter().try_for_each(|(host, _)| self.hosts.cut(host, &[]))?;
        hosts.iter().try_for_each(|(host, _)| self.hosts.power_off(host))?;
        for (image, mount_point) in &volumes {
            discard_unsynced_writes(image, mount_point)?;
        }
        for agent in self.layout.all('a') {
            self.prepare_reboot(agent)?;
        }
        hosts.iter().try_for_each(|(host, _)| self.hosts.heal(host))?;
        for kind in ['m', 'a', 's', 'j'] {
            for process in self.layout.all(kind) {
                self.restart(process).await?;
            }
        }
        self.user.retry(&["agents"]).await?;
        self.wait_for_agents().await?;
        Ok(volumes.len())
    }

    fn prepare_reboot(&mut self, agent: &str) -> anyhow::Result<()> {
        let home = self.directory.join(agent);
        for (_, mount_point) in mounts(&home)?.iter().rev() {
            run("umount", &["--lazy", mount_point])?;
        }
        fs::remove_dir_all(home.join("run"))?;
        let boot_id = home.join("boot_id");
        fs::write(&boot_id, format!("{}\n", uuid::Uuid::new_v4()))?;
        self.bind_mount(agent, &boot_id, Path::new("/proc/sys/kernel/random/boot_id"));
        Ok(())
    }
}

/// Returns the device and the mount point of each mount below `directory`, parents first.
fn mounts(directory: &Path) -> anyhow::Result<Vec<(String, String)>> {
    let table = fs::read_to_string("/proc/thread-self/mounts")?;
    let entries = table.lines().filter_map(|line| {
        let mut fields = line.split(' ').map(str::to_owned);
        fields.next().zip(fields.next())
    });
    Ok(entries
        .filter(|(_, point)| Path::new(point).starts_with(directory))
        .collect())
}

/// Returns the image and the mount point of each persistent volume below `directory`.
fn mounted_volumes(directory: &Path) -> anyhow::Result<Vec<(String, String)>> {
    let mut volumes = Vec::new();
    for (device, mount_point) in mounts(directory)? {
        if let Some(number) = device.strip_prefix("/dev/loop")
            && mount_point.contains("/volumes/")
        {
            let image = fs::read_to_string(format!("/sys/block/loop{number}/loop/backing_file"));
            let image = image.with_context(|| format!("find the image of {device}"))?;
            volumes.push((image.trim().to_owned(), mount_point));
        }
    }
    Ok(volumes)
}

/// Stops the file system without a flush of its journal or page cache.
fn discard_unsynced_writes(image: &str, mount_point: &str) -> anyhow::Result<()> {
    run("xfs_io", &["-x", "-c", "shutdown", mount_point])?;
    // Another mount namespace may keep the loop device attached. A reboot detaches it, and so does a new inode.
    let copy = format!("{image}.copy");
    run("cp", &["--preserve=all", "--sparse=always", image, &copy])?;
    Ok(fs::rename(copy, image)?)
}
