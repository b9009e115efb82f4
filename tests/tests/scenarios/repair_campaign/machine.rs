//! Simulated machines with their own disk, clock and processes, on which the commands of the manual run as written.
//!
//! A machine's `/var/lib` is a loop file system, and all machines share `/srv`. The script `machine/boot` has the other
//! mounts. Machines stop and their disks thaw when a pipe from the test closes, so also if the test is killed.

use std::fs;
use std::io::{BufRead as _, BufReader};
use std::os::unix::fs::{FileExt as _, PermissionsExt as _, symlink};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::sync::Mutex;

use anyhow::{Context as _, ensure};
use proffer_tests::hosts::Hosts;

use super::retry;

const PATH: &str = "/usr/local/bin:/usr/sbin:/usr/bin:/sbin:/bin";
const MASTERS: &str = "n1:5050,n2:5050,n3:5050";
const SCRIPTS: [(&str, &str); 3] = [
    ("boot", include_str!("machine/boot")),
    ("ssh", include_str!("machine/ssh")),
    ("systemctl", include_str!("machine/systemctl")),
];

/// The exit code and the output of a script.
#[derive(Debug)]
pub(super) struct Outcome {
    pub(super) code: Option<i32>,
    pub(super) stdout: String,
    pub(super) stderr: String,
}

impl Outcome {
    fn of(command: &mut Command) -> anyhow::Result<Self> {
        let output = command.stdin(Stdio::null()).output()?;
        Ok(Self {
            code: output.status.code(),
            stdout: String::from_utf8_lossy(&output.stdout).into_owned(),
            stderr: String::from_utf8_lossy(&output.stderr).into_owned(),
        })
    }

    /// Returns the standard output of a script that has succeeded.
    pub(super) fn success(self) -> anyhow::Result<String> {
        let Self { code, stdout, stderr } = self;
        ensure!(code == Some(0), "exit code {code:?}: {stdout}{stderr}");
        Ok(stdout)
    }
}

/// A process that undoes its work and exits when its standard input closes. Dropping it waits for that.
#[derive(Debug)]
pub(super) struct Guard(Child);

impl Guard {
    /// Starts the process, and waits for its first line. Its own process group protects it from Ctrl-C.
    fn start(command: &mut Command) -> anyhow::Result<Self> {
        command.stdin(Stdio::piped()).stdout(Stdio::piped()).process_group(0);
        let mut guard = Self(command.spawn()?);
        let output = guard.0.stdout.take().context("the output is a pipe")?;
        ensure!(BufReader::new(output).lines().next().is_some(), "{command:?} failed");
        Ok(guard)
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        // This closes its standard input first.
        let _ = self.0.wait();
    }
}

/// The machines of one test, on a private network.
#[derive(Debug)]
pub(super) struct Machines {
    pub(super) directory: PathBuf,
    pub(super) network: Hosts,
    running: Mutex<Vec<(String, Guard)>>,
}

impl Machines {
    /// Creates machines with empty disks and `program` as `proffer`. They are powered off.
    pub(super) fn new(directory: &Path, names: &[&str], program: &Path) -> anyhow::Result<Self> {
        let bin = directory.join("bin");
        fs::create_dir_all(&bin)?;
        fs::create_dir(directory.join("shared"))?;
        symlink(program, bin.join("proffer"))?;
        for (name, text) in SCRIPTS {
            fs::write(bin.join(name), text)?;
            fs::set_permissions(bin.join(name), fs::Permissions::from_mode(0o755))?;
        }
        fs::write(bin.join("clock.c"), include_str!("machine/clock.c"))?;
        local(&bin, "gcc -O2 -shared -fPIC -o clock.so clock.c -ldl")?;

        let network = Hosts::new(directory, names)?;
        let mut hosts = String::from("127.0.0.1 localhost\n");
        for name in names {
            hosts += &format!("{} {name}\n", network.address(name));
            let home = directory.join(name);
            fs::create_dir(&home)?;
            fs::write(home.join("clock"), 0_i64.to_ne_bytes())?;
            local(&home, "mkdir etc overlay disk root backups log; mkfifo ssh")?;
            local(&home, "truncate -s 4G disk.img; mkfs.ext4 -q -m 0 -N 50000 disk.img")?;
            // An existing partition is what `power_on` heals.
            network.cut(name, &[])?;
        }
        fs::write(directory.join("hosts"), hosts)?;
        Ok(Self {
            directory: directory.to_owned(),
            network,
            running: Mutex::default(),
        })
    }

    /// Boots a machine with a new boot id. It starts no unit.
    pub(super) fn power_on(&self, host: &str) -> anyhow::Result<()> {
        // A mount would reuse a loop device that is still attached, with its failed file system.
        retry("the release of the disk", || {
            let devices = local(&self.directory.join(host), "losetup --associated disk.img")?;
            ensure!(devices.is_empty(), "{devices}");
            Ok(())
        })?;
        self.network.heal(host)?;
        let mut command = Command::new("nsenter");
        command
            .arg(format!("--net={}", self.network.namespace_file(host).display()))
            .args(["unshare", "--mount", "--uts", "--pid", "--fork", "--mount-proc", "bash"])
            .args([&self.directory.join("bin/boot"), &self.directory])
            .arg(host)
            .env_clear()
            .env("PATH", PATH);
        let init = Guard::start(&mut command)?;
        self.running.lock().unwrap().push((host.to_owned(), init));
        Ok(())
    }

    /// Cuts the power of machines at once. Their disks and volumes lose all writes that were not synced.
    pub(super) fn cut_power(&self, hosts: &[&str]) -> anyhow::Result<()> {
        hosts.iter().try_for_each(|host| self.network.cut(host, &[]))?;
        hosts.iter().try_for_each(|host| self.fail_disk(host))?;
        hosts.iter().try_for_each(|host| self.halt(host))
    }

    fn halt(&self, host: &str) -> anyhow::Result<()> {
        let mut running = self.running.lock().unwrap();
        let position = running.iter().position(|(name, _)| name == host);
        let init = running.remove(position.with_context(|| format!("{host} is powered off"))?);
        drop(running);
        drop(init);
        let root = self.cgroup_root(host);
        let remove = format!(
            "for root in {root} */{root}; do [ ! -d $root ] || find $root -depth -type d -exec rmdir {{}} +; done"
        );
        retry("the removal of cgroups", || local("/sys/fs/cgroup".as_ref(), &remove)).map(drop)
    }

    /// The cgroup for the tasks of a machine.
    pub(super) fn cgroup_root(&self, host: &str) -> String {
        format!("{}-{host}", self.directory.file_name().unwrap_or_default().display())
    }

    /// Stops the file system without a flush. All further I/O fails.
    pub(super) fn fail_disk(&self, host: &str) -> anyhow::Result<()> {
        let mut command = self.on_disk(host, r#"xfs_io -x -c shutdown "$0""#)?;
        Outcome::of(&mut command)?.success().map(drop)
    }

    /// Blocks all writes to the disk until the guard is dropped.
    pub(super) fn freeze_disk(&self, host: &str) -> anyhow::Result<Guard> {
        let script = r#"fsfreeze --freeze "$0" && { trap '' PIPE; echo frozen; read -r _; fsfreeze --unfreeze "$0"; }"#;
        Guard::start(&mut self.on_disk(host, script)?)
    }

    /// A script whose `$0` exists only on the loop file system of a machine, so it cannot affect another one.
    fn on_disk(&self, host: &str, script: &str) -> anyhow::Result<Command> {
        let mut command = Command::new("nsenter");
        command
            .arg(format!("--mount=/proc/{}/ns/mnt", self.pid(host)?))
            .args(["sh", "-c", script])
            .arg(self.directory.join(host).join("disk/lost+found"))
            .env("PATH", PATH);
        Ok(command)
    }

    /// Replaces the disk of a machine that is powered off by a snapshot of another one's.
    pub(super) fn copy_disk(&self, from: &str, to: &str) -> anyhow::Result<()> {
        let _frozen = self.freeze_disk(from)?;
        let copy = format!("cp --sparse=always --remove-destination {from}/disk.img {to}/disk.img");
        local(&self.directory, &copy).map(drop)
    }

    /// Sets the error of the wall clock, for the units of a machine.
    pub(super) fn set_clock(&self, host: &str, seconds_ahead: i64) -> anyhow::Result<()> {
        let file = fs::File::options()
            .write(true)
            .open(self.directory.join(host).join("clock"))?;
        Ok(file.write_all_at(&seconds_ahead.to_ne_bytes(), 0)?)
    }

    /// Runs a script as root, for at most `seconds`.
    pub(super) fn run(&self, host: &str, seconds: u32, script: &str) -> anyhow::Result<Outcome> {
        let pid = self.pid(host)?;
        let mut command = Command::new("nsenter");
        command
            .args(["--target", &pid.to_string(), "--mount", "--uts", "--net"])
            .arg(format!("--pid=/proc/{pid}/ns/pid_for_children"))
            .args(["timeout", "--kill-after=2", &seconds.to_string()])
            .args(["bash", "-euo", "pipefail", "-c", &format!("umask 022; cd\n{script}")])
            .env_clear()
            .envs([("PATH", PATH), ("HOME", "/root"), ("PROFFER_MASTER", MASTERS)]);
        Outcome::of(&mut command)
    }

    /// The log of a unit, over all boots.
    pub(super) fn log(&self, host: &str, unit: &str) -> String {
        let bytes = fs::read(self.directory.join(format!("{host}/log/proffer-{unit}.log")));
        String::from_utf8_lossy(&bytes.unwrap_or_default()).into_owned()
    }

    fn pid(&self, host: &str) -> anyhow::Result<u32> {
        let running = self.running.lock().unwrap();
        let found = running.iter().find(|(name, _)| name == host);
        Ok(found.with_context(|| format!("{host} is powered off"))?.1.0.id())
    }
}

impl Drop for Machines {
    fn drop(&mut self) {
        let hosts: Vec<String> = self
            .running
            .lock()
            .unwrap()
            .iter()
            .map(|(host, _)| host.clone())
            .collect();
        for host in hosts {
            if let Err(error) = self.halt(&host) {
                println!("failed to halt {host}: {error:#}");
            }
        }
        let _ = local(&self.directory, "rm */disk.img");
    }
}

/// Runs a script outside the machines.
fn local(directory: &Path, script: &str) -> anyhow::Result<String> {
    let mut command = Command::new("sh");
    command.args(["-ec", script]).current_dir(directory).env("PATH", PATH);
    Outcome::of(&mut command)?.success().with_context(|| script.to_owned())
}
