//! The differences between Linux, macOS and Windows: the identity of this process and host, signals and Unix sockets.

use std::io;

pub(crate) use self::host::{network_id, process_user};
pub(crate) use self::native::connect_unix;
use self::native::{Interrupt, Terminate, listen};

/// SIGTERM and SIGINT, or Ctrl-Break and Ctrl-C on Windows.
#[cfg_attr(not(feature = "program"), allow(dead_code))]
pub(crate) struct ShutdownSignals(Terminate, Interrupt);

#[cfg_attr(not(feature = "program"), allow(dead_code))]
impl ShutdownSignals {
    pub(crate) fn new() -> io::Result<Self> {
        listen().map(|(terminate, interrupt)| Self(terminate, interrupt))
    }

    pub(crate) async fn recv(&mut self) {
        tokio::select! {
            _ = self.0.recv() => {}
            _ = self.1.recv() => {}
        }
    }
}

/// Returns the name of this host, or an empty string if it is unknown.
pub fn host_name() -> String {
    cfg_select! {
        target_os = "linux" => {
            let name = std::fs::read_to_string("/proc/sys/kernel/hostname");
            name.unwrap_or_default().trim().to_owned()
        }
        target_os = "macos" => rustix::system::uname().nodename().to_string_lossy().into_owned(),
        windows => std::env::var("COMPUTERNAME").unwrap_or_default(),
    }
}

/// Returns this process's user id, if there is a proc file system.
#[cfg_attr(not(any(target_os = "linux", feature = "program")), allow(dead_code))]
pub(crate) fn proc_uid() -> Option<u32> {
    proffer_files::platform::owner(&std::fs::metadata("/proc/self").ok()?)
}

/// Returns this process's limit on open files, if there is a proc file system.
pub(crate) fn open_files_max() -> Option<usize> {
    let limits = std::fs::read_to_string("/proc/self/limits").ok()?;
    let values = limits.lines().find_map(|line| line.strip_prefix("Max open files"))?;
    values.split_whitespace().next()?.parse().ok()
}

#[cfg(target_os = "linux")]
mod host {
    use std::fs;

    /// Returns this process's user name, or its uid if it has no name.
    pub(crate) fn process_user() -> String {
        let uid = super::proc_uid().unwrap_or(0);
        let users = fs::read_to_string("/etc/passwd").unwrap_or_default();
        let name = users.lines().find_map(|line| {
            let mut fields = line.split(':');
            let name = fields.next()?;
            (fields.nth(1)?.parse() == Ok(uid)).then(|| name.to_owned())
        });
        name.or_else(name_from_name_service).unwrap_or_else(|| uid.to_string())
    }

    /// Finds a user from LDAP or a similar service, whose modules a static program cannot load.
    fn name_from_name_service() -> Option<String> {
        let output = std::process::Command::new("id").arg("-un").output().ok()?;
        let name = String::from_utf8(output.stdout).ok()?;
        output.status.success().then(|| name.trim().to_owned())
    }

    /// Identifies this boot and network namespace, which determine what 127.0.0.1 refers to.
    pub(crate) fn network_id() -> String {
        let boot = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
        let namespace = fs::read_link("/proc/self/ns/net").unwrap_or_default();
        format!("{} {}", boot.trim(), namespace.display())
    }
}

#[cfg(not(target_os = "linux"))]
mod host {
    /// Returns the login name, or `nobody` if the environment has none.
    pub(crate) fn process_user() -> String {
        let variable = if cfg!(windows) { "USERNAME" } else { "USER" };
        std::env::var(variable).unwrap_or_else(|_| "nobody".to_owned())
    }

    /// Identifies what 127.0.0.1 refers to. A host has only one loopback network.
    pub(crate) fn network_id() -> String {
        super::host_name()
    }
}

#[cfg(unix)]
mod native {
    use std::io;
    use std::path::Path;

    use tokio::net::UnixStream;
    pub(super) use tokio::signal::unix::{Signal as Interrupt, Signal as Terminate};
    use tokio::signal::unix::{SignalKind, signal};

    pub(super) fn listen() -> io::Result<(Terminate, Interrupt)> {
        Ok((signal(SignalKind::terminate())?, signal(SignalKind::interrupt())?))
    }

    pub(crate) async fn connect_unix(path: &Path) -> io::Result<UnixStream> {
        UnixStream::connect(path).await
    }
}

#[cfg(windows)]
mod native {
    use std::io;
    use std::path::Path;

    pub(super) use tokio::signal::windows::{CtrlBreak as Terminate, CtrlC as Interrupt};
    use tokio::signal::windows::{ctrl_break, ctrl_c};

    pub(super) fn listen() -> io::Result<(Terminate, Interrupt)> {
        Ok((ctrl_break()?, ctrl_c()?))
    }

    pub(crate) async fn connect_unix(_path: &Path) -> io::Result<tokio::net::TcpStream> {
        Err(io::Error::new(
            io::ErrorKind::Unsupported,
            "Unix sockets are not supported on Windows",
        ))
    }
}
