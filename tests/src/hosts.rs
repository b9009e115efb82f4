//! Simulated hosts: network namespaces on one bridge, for tests of network partitions and power failures.
//!
//! No traffic reaches the machine's network: the bridge has its own namespace, and no host has another route. All hosts
//! share the machine's file system. Dropping [`Hosts`] kills their processes and removes the namespaces.

use std::fs::File;
use std::os::fd::AsFd as _;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

use anyhow::{Context as _, ensure};
use proffer::local::{LocalProcess, ProcessSpec};
use rustix::process::{Pid, Signal, kill_process};
use rustix::thread::{LinkNameSpaceType, move_into_link_name_space};

/// Numbers the networks of this process, since tests run concurrently.
static COUNT: AtomicU32 = AtomicU32::new(0);

/// An isolated network of simulated hosts.
#[derive(Debug)]
pub struct Hosts {
    /// Prefix of the namespace names.
    prefix: String,
    /// The first three bytes of each address. Concurrent tests need different ones, because commands find the administrator's token by
    /// the address of a master.
    subnet: String,
    names: Vec<String>,
    directory: PathBuf,
}

/// Returns true if this machine can create simulated hosts.
pub fn can_have_hosts() -> bool {
    for program in ["ip", "nft", "nsenter"] {
        if Command::new(program).arg("-V").output().is_err() {
            proffer_skip::skip!("no {program} here (Debian: iproute2, nftables, util-linux)");
            return false;
        }
    }
    true
}

impl Hosts {
    /// Creates hosts with these names, of at most ten letters. Their processes store files under `directory`.
    pub fn new(directory: &Path, names: &[&str]) -> anyhow::Result<Self> {
        let number = COUNT.fetch_add(1, Relaxed);
        let hosts = Self {
            prefix: format!("proffer-{}-{number}", std::process::id()),
            subnet: format!("10.76.{}", number % 256),
            names: names.iter().map(|name| (*name).to_owned()).collect(),
            directory: directory.to_owned(),
        };
        let switch = hosts.namespace("switch");
        run("ip", &["netns", "add", &switch])?;
        run("ip", &["-n", &switch, "link", "add", "bridge", "type", "bridge"])?;
        run("ip", &["-n", &switch, "link", "set", "bridge", "up"])?;
        for name in names {
            let host = hosts.namespace(name);
            let address = format!("{}/24", hosts.address(name));
            run("ip", &["netns", "add", &host])?;
            let link = [
                "link", "add", name, "type", "veth", "peer", "name", "eth0", "netns", &host,
            ];
            run("ip", &[&["-n", &switch], &link[..]].concat())?;
            run("ip", &["-n", &switch, "link", "set", name, "master", "bridge", "up"])?;
            run("ip", &["-n", &host, "address", "add", &address, "dev", "eth0"])?;
            run("ip", &["-n", &host, "link", "set", "lo", "up"])?;
            run("ip", &["-n", &host, "link", "set", "eth0", "up"])?;
        }
        Ok(hosts)
    }

    fn namespace(&self, name: &str) -> String {
        format!("{}-{name}", self.prefix)
    }

    /// The file of a host's network namespace, for `nsenter`.
    pub fn namespace_file(&self, name: &str) -> PathBuf {
        Path::new("/run/netns").join(self.namespace(name))
    }

    /// The IP address of a host.
    pub fn address(&self, name: &str) -> String {
        let number = self.names.iter().position(|known| known == name);
        format!("{}.{}", self.subnet, number.expect("a host of that name") + 1)
    }

    /// Starts a process on a host; `process` is its name there.
    pub fn start(&self, host: &str, process: &str, program: &Path, args: &[String]) -> anyhow::Result<LocalProcess> {
        Ok(LocalProcess::start(self.spec(host, process, program, args))?)
    }

    /// Describes such a process without starting it.
    pub(crate) fn spec(&self, host: &str, process: &str, program: &Path, args: &[String]) -> ProcessSpec {
        let enter = format!("--net={}", self.namespace_file(host).display());
        let program = program.display().to_string();
        let name = format!("{host}-{process}");
        ProcessSpec {
            program: "/usr/bin/nsenter".into(),
            args: [enter, program].into_iter().chain(args.iter().cloned()).collect(),
            environment: vec![("RUST_BACKTRACE".to_owned(), "1".to_owned())],
            directory: self.directory.join(&name),
            name,
        }
    }

    /// Moves the calling thread into a host's network namespace.
    pub fn enter(&self, host: &str) -> anyhow::Result<()> {
        let path = self.namespace_file(host);
        let namespace = File::open(&path).with_context(|| format!("open {}", path.display()))?;
        move_into_link_name_space(namespace.as_fd(), Some(LinkNameSpaceType::Network))?;
        Ok(())
    }

    /// Partitions a host from `others`, or from all hosts if the list is empty. Packets are dropped silently.
    pub fn cut(&self, host: &str, others: &[&str]) -> anyhow::Result<()> {
        let rule = |chain: &str, link: &str, side: &str| match others {
            [] => format!("add rule inet cut {chain} {link} != \"lo\" drop\n"),
            others => {
                let addresses: Vec<String> = others.iter().map(|other| self.address(other)).collect();
                format!(
                    "add rule inet cut {chain} ip {side} {{ {} }} drop\n",
                    addresses.join(", ")
                )
            }
        };
        let rules = format!(
            "add table inet cut\nflush table inet cut\n\
             add chain inet cut in {{ type filter hook input priority 0; }}\n\
             add chain inet cut out {{ type filter hook output priority 0; }}\n{}{}",
            rule("in", "iifname", "saddr"),
            rule("out", "oifname", "daddr"),
        );
        let path = self.directory.join(format!("{host}.nft"));
        std::fs::write(&path, rules)?;
        self.run_on(host, "nft", &["-f", &path.display().to_string()])
    }

    /// Removes the partition of a host.
    pub fn heal(&self, host: &str) -> anyhow::Result<()> {
        self.run_on(host, "nft", &["delete", "table", "inet", "cut"])
    }

    /// Simulates a power failure: kills all processes of a host. It stays partitioned until it is healed.
    pub fn power_off(&self, host: &str) -> anyhow::Result<()> {
        self.cut(host, &[])?;
        self.kill_all(host);
        Ok(())
    }

    /// Sends SIGKILL to the processes of a host that have this command name. Returns their number.
    pub fn kill(&self, host: &str, command: &str) -> anyhow::Result<usize> {
        let namespace = std::fs::metadata(self.namespace_file(host))?;
        let mut found = processes_in(std::os::unix::fs::MetadataExt::ino(&namespace));
        found.retain(|pid| {
            let name = std::fs::read_to_string(format!("/proc/{}/comm", pid.as_raw_nonzero()));
            name.is_ok_and(|name| name.trim() == command)
        });
        found.iter().try_for_each(|pid| kill_process(*pid, Signal::KILL))?;
        Ok(found.len())
    }

    /// Repeats the scan, to catch processes that were forked meanwhile.
    fn kill_all(&self, host: &str) {
        let Ok(own) = std::fs::metadata(self.namespace_file(host)) else {
            return;
        };
        for _ in 0..100 {
            let found: Vec<Pid> = processes_in(std::os::unix::fs::MetadataExt::ino(&own));
            if found.is_empty() {
                return;
            }
            for pid in found {
                // It may have exited meanwhile.
                let _ = kill_process(pid, Signal::KILL);
            }
        }
    }

    fn run_on(&self, host: &str, program: &str, args: &[&str]) -> anyhow::Result<()> {
        let enter = format!("--net={}", self.namespace_file(host).display());
        run("nsenter", &[&[enter.as_str(), program], args].concat())
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        for name in self.names.iter().map(String::as_str).chain(["switch"]) {
            self.kill_all(name);
            // Fails if the namespace was never created.
            let _ = Command::new("ip")
                .args(["netns", "delete", &self.namespace(name)])
                .output();
        }
    }
}

/// The processes in the network namespace with this inode, except zombies.
fn processes_in(namespace: u64) -> Vec<Pid> {
    let wanted = format!("net:[{namespace}]");
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    entries
        .filter(|entry| {
            let link = std::fs::read_link(entry.path().join("ns/net"));
            link.is_ok_and(|link| link.as_os_str() == wanted.as_str())
        })
        .filter_map(|entry| Pid::from_raw(entry.file_name().to_str()?.parse().ok()?))
        // A thread of the test itself may have entered the namespace.
        .filter(|pid| *pid != rustix::process::getpid())
        .collect()
}

pub(crate) fn run(program: &str, args: &[&str]) -> anyhow::Result<()> {
    let output = Command::new(program).args(args).output().context(program.to_owned())?;
    let said = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{program} {}: {said}", args.join(" "));
    Ok(())
}
