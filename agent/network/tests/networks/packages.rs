//! Runs Debian's firewalls and resolvers on a simulated host. Their files and sockets exist only in its mount
//! namespace.

use std::path::Path;
use std::process::{Child, Command, Stdio};

use crate::host::{Host, sh, wait_until};

/// Where `fetch-packages` unpacks them.
const UNPACKED: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../target/debian-packages");

/// Gives the host its own `/etc`, `/usr`, `/run` and `/var/log`.
pub(crate) fn isolate_files(host: &Host) {
    let layers = host.directory.path().join("layers");
    sh(&format!(
        "mkdir {layers}; mount -t tmpfs none {layers}; cd {layers}
         for top in etc usr; do
             mkdir $top $top.work
             mount -t overlay -o lowerdir=/$top,upperdir=$PWD/$top,workdir=$PWD/$top.work none /$top
         done
         mount -t tmpfs none /run; mount -t tmpfs none /var/log
         rm -rf /etc/resolv.conf /etc/ufw /etc/firewalld; echo nameserver 127.0.0.1 >/etc/resolv.conf",
        layers = layers.display()
    ));
}

/// Installs the packages on the host. Returns false if the test must be skipped.
pub(crate) fn install(host: &Host) -> bool {
    if !Path::new(UNPACKED).exists() || !Path::new("/usr/sbin/dnsmasq").exists() {
        proffer_skip::skip!(
            "no firewalls and resolvers here (agent/network/tests/fetch-packages; Debian: dnsmasq-base)"
        );
        return false;
    }
    isolate_files(host);
    sh(&format!(
        "cd {UNPACKED}; cp -a etc usr /; [ ! -d lib ] || cp -a lib /usr
         cp /usr/share/ufw/iptables/*.rules /usr/share/ufw/ufw.conf /etc/ufw"
    ));
    true
}

/// A process that is killed when the test ends.
pub(crate) struct Daemon(Child);

impl Daemon {
    /// Starts a command, and waits until another one succeeds.
    pub(crate) fn start(command: &str, is_ready: &str) -> Self {
        let shell = |script: &str| {
            let mut shell = Command::new("sh");
            shell.args(["-c", script]).stdin(Stdio::null()).stdout(Stdio::null());
            shell
        };
        let mut daemon = Daemon(shell(&format!("exec {command} 2>>/run/daemons.log")).spawn().unwrap());
        wait_until(|| {
            let log = || std::fs::read_to_string("/run/daemons.log").unwrap_or_default();
            assert_eq!(daemon.0.try_wait().unwrap(), None, "{command}: {}", log());
            let is_ready = shell(is_ready).output().unwrap().status.success();
            is_ready
                .then_some(())
                .ok_or_else(|| format!("{command} is not ready: {}", log()))
        });
        daemon
    }
}

impl Drop for Daemon {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
