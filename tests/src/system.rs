//! Test hosts that run systemd as pid 1, for installing packages and starting units.
//!
//! `system/boot` defines what they share with this machine. Dropping [`Systems`] kills their processes and removes
//! their files.

use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, ensure};
use proffer::local::cgroups_left;
use rustix::process::{Pid, Signal, kill_process};

use crate::DEADLINE;
use crate::cluster::built;
use crate::hosts::Hosts;

/// The timeout of a script.
const SCRIPT_SECONDS: &str = "180";
const PATH: &str = "/usr/sbin:/usr/bin:/sbin:/bin:/usr/local/bin:/root/.cargo/bin";
/// Dropbear is the server because its package has no service that would start on this machine.
const START_SSH: &str = "
    install -D -m 600 -t /root/.ssh /mnt/id_ed25519
    install -m 600 /mnt/id_ed25519.pub /root/.ssh/authorized_keys
    printf 'StrictHostKeyChecking no\\nLogLevel ERROR\\n' > /root/.ssh/config
    dropbearkey -t ed25519 -f /run/host-key
    systemd-run --unit dropbear dropbear -F -W 1000000 -r /run/host-key";

/// Running systemd hosts on a private network.
#[derive(Debug)]
pub struct Systems {
    /// The name of the directory, and the prefix of the cgroups.
    prefix: String,
    directory: PathBuf,
    systems: Vec<System>,
    network: Hosts,
}

#[derive(Debug)]
struct System {
    host: String,
    process: Child,
}

/// The missing prerequisite for booting them, if any.
pub fn missing() -> Option<String> {
    let programs = [
        ("/lib/systemd/systemd", "systemd"),
        ("/usr/bin/dpkg-deb", "dpkg"),
        ("/usr/bin/nsenter", "util-linux"),
        ("/sbin/ip", "iproute2"),
        ("/usr/sbin/dropbear", "dropbear-bin"),
        ("/usr/lib/sftp-server", "openssh-sftp-server"),
        ("/usr/sbin/nginx", "nginx-light"),
        ("/usr/bin/curl", "curl"),
    ];
    let (program, package) = programs.iter().find(|(program, _)| !Path::new(program).exists())?;
    Some(format!("{program} is not here (on Debian: apt-get install {package})"))
}

/// Like [`missing`], for hosts with this root file system.
pub fn missing_for(root: &Path) -> Option<String> {
    missing().or_else(|| (!root.exists()).then(|| format!("{} is not here (.ci/install tools)", root.display())))
}

/// The root file system that `system/fetch-debian` creates.
pub fn debian_13() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../target/debian-13")
}

/// The text of a script in `tests/system`.
pub fn script(name: &str) -> std::io::Result<String> {
    std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("system").join(name))
}

impl Systems {
    /// Boots hosts that resolve each other's names. Only the journal runs on them.
    pub fn boot(name: &str, hosts: &[&str]) -> anyhow::Result<Self> {
        Self::boot_from(Path::new("/"), name, hosts)
    }

    /// Like [`Self::boot`], with another root file system than this machine's.
    pub fn boot_from(root: &Path, name: &str, hosts: &[&str]) -> anyhow::Result<Self> {
        let prefix = format!("proffer-{name}-{}-", std::process::id());
        let directory = PathBuf::from(format!("/var/tmp/{prefix}systems"));
        let mut systems = Systems {
            network: Hosts::new(&directory, hosts)?,
            prefix,
            directory,
            systems: Vec::new(),
        };
        std::fs::create_dir(&systems.directory)?;
        let mut names = String::from("127.0.0.1 localhost\n");
        for host in hosts {
            names += &format!("{} {host}\n", systems.network.address(host));
        }
        std::fs::write(systems.directory.join("hosts"), names)?;
        for host in hosts {
            systems.start(host, root)?;
        }
        for host in hosts {
            let booted = systems.until(host, "systemctl is-active test.target");
            let log = systems.directory.join(format!("{host}.log"));
            booted.with_context(|| std::fs::read_to_string(log).unwrap_or_default())?;
        }
        Ok(systems)
    }

    fn start(&mut self, host: &str, root: &Path) -> anyhow::Result<()> {
        let log = std::fs::File::create(self.directory.join(format!("{host}.log")))?;
        let process = Command::new("nsenter")
            .arg(format!("--net={}", self.network.namespace_file(host).display()))
            .arg(Path::new(env!("CARGO_MANIFEST_DIR")).join("system/boot"))
            .arg(&self.directory)
            .args([host, &format!("{}{host}", self.prefix)])
            .arg(root)
            .stdin(Stdio::null())
            .stdout(log.try_clone()?)
            .stderr(log)
            .spawn()?;
        let host = host.to_owned();
        self.systems.push(System { host, process });
        Ok(())
    }

    /// The directory that each host has as `/mnt`.
    pub fn directory(&self) -> &Path {
        &self.directory
    }

    /// Packs the program that was built with the tests. Returns the path of the Debian package on the hosts.
    pub fn build_package(&self) -> anyhow::Result<String> {
        Ok(format!("/mnt/{}", package("deb", &self.directory)?))
    }

    /// Puts a host's `/var/lib/proffer` on this machine's disk, instead of the overlay.
    pub fn mount_disk(&self, host: &str) -> anyhow::Result<()> {
        let paths = format!("/mnt/{host}.disk /var/lib/proffer");
        self.run(host, &format!("mkdir -p {paths}; mount --bind {paths}"))
            .map(drop)
    }

    /// Disconnects a host, and kills all its processes.
    pub fn power_off(&self, host: &str) -> anyhow::Result<()> {
        self.network.cut(host, &[])?;
        kill_process(self.init(host).context("the host has not booted")?, Signal::KILL)?;
        Ok(std::fs::remove_file(self.directory.join(format!("{host}.pid")))?)
    }

    /// Lets root of each host log in to all of them.
    pub fn start_ssh(&self) -> anyhow::Result<()> {
        let key = self.directory.join("id_ed25519");
        output(
            Command::new("ssh-keygen")
                .args(["-t", "ed25519", "-N", "", "-f"])
                .arg(key),
        )?;
        for System { host, .. } in &self.systems {
            self.run(host, START_SSH)?;
            self.until(host, &format!("ssh {host} true"))?;
        }
        Ok(())
    }

    /// Runs a script on a host, as root in `/root`, and returns its standard output.
    pub fn run(&self, host: &str, script: &str) -> anyhow::Result<String> {
        let init = self.init(host).context("the host has not booted")?;
        let mut command = Command::new("timeout");
        command
            .args([
                SCRIPT_SECONDS,
                "nsenter",
                "--all",
                "--target",
                &init.as_raw_nonzero().to_string(),
            ])
            .args(["bash", "-euo", "pipefail", "-c", &format!("umask 022; cd\n{script}")])
            .env_clear()
            .envs([("PATH", PATH), ("HOME", "/root")]);
        output(&mut command).with_context(|| format!("on {host}: {script}"))
    }

    /// Repeats a script until it succeeds, and returns its standard output.
    pub fn until(&self, host: &str, script: &str) -> anyhow::Result<String> {
        let end = Instant::now() + DEADLINE;
        loop {
            match self.run(host, script) {
                Err(_) if Instant::now() < end => std::thread::sleep(Duration::from_millis(100)),
                result => return result,
            }
        }
    }

    /// Runs a test, and prints the end of each host's journal if it fails.
    pub fn with_journals(&self, test: impl FnOnce(&Self) -> anyhow::Result<()>) -> anyhow::Result<()> {
        test(self).inspect_err(|_| {
            for System { host, .. } in &self.systems {
                let journal = self.run(
                    host,
                    "journalctl --no-pager | grep -v ' setting \\| audit: \\|dropbear' | tail -n 80",
                );
                println!("---- journal of {host}\n{}", journal.unwrap_or_default());
            }
        })
    }

    fn init(&self, host: &str) -> Option<Pid> {
        let text = std::fs::read_to_string(self.directory.join(format!("{host}.pid"))).ok()?;
        Pid::from_raw(text.strip_suffix('\n')?.parse().ok()?)
    }
}

impl Drop for Systems {
    fn drop(&mut self) {
        for mut system in std::mem::take(&mut self.systems) {
            // The exit of process 1 completes when all other processes of its namespace are gone.
            let _ = match (system.process.try_wait(), self.init(&system.host)) {
                (Ok(None), Some(init)) => kill_process(init, Signal::KILL).map_err(std::io::Error::from),
                _ => system.process.kill(),
            };
            let _ = system.process.wait();
        }
        for cgroup in cgroups_left(&self.prefix) {
            remove_cgroup(&cgroup);
        }
        let _ = std::fs::remove_dir_all(&self.directory);
    }
}

/// Packages the program that was built with the tests, as a `kind` of `packaging/build`. Returns the name of the new file.
pub fn package(kind: &str, directory: &Path) -> anyhow::Result<String> {
    let program = directory.join("proffer");
    // Stripped and uncompressed, it packs and installs much faster.
    let built = built("proffer-under-test")?;
    output(Command::new("strip").arg("-o").arg(&program).arg(built))?;
    let package = output(
        Command::new(Path::new(env!("CARGO_MANIFEST_DIR")).join("../packaging/build"))
            .args([kind, "--binary"])
            .arg(&program)
            .arg("--out")
            .arg(directory)
            .env("DPKG_DEB_COMPRESSOR_TYPE", "none"),
    )?;
    let (_, name) = package.trim().rsplit_once('/').context("no package was built")?;
    Ok(name.to_owned())
}

fn output(command: &mut Command) -> anyhow::Result<String> {
    let output = command.stdin(Stdio::null()).output();
    let output = output.with_context(|| format!("cannot run {}", command.get_program().display()))?;
    let [out, errors] = [output.stdout, output.stderr].map(|bytes| String::from_utf8_lossy(&bytes).into_owned());
    ensure!(output.status.success(), "{}\n{out}{errors}", output.status);
    Ok(out)
}

fn remove_cgroup(path: &Path) {
    for entry in std::fs::read_dir(path).into_iter().flatten().flatten() {
        if entry.file_type().is_ok_and(|kind| kind.is_dir()) {
            remove_cgroup(&entry.path());
        }
    }
    let _ = std::fs::remove_dir(path);
}
