//! A PostgreSQL server with logical replication, on a loopback address.

use std::fs::{self, File};
use std::net::Ipv4Addr;
use std::os::unix::fs::chown;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};

use proffer_test_kafka::wait_for;
use rustix::process::{Pid, Signal, geteuid, kill_process};
use tempfile::TempDir;

pub(super) const PORT: &str = "19932";
/// The user and group `nobody`. PostgreSQL does not run as root.
const NOBODY: u32 = 65_534;

/// A running server. It stops when this is dropped, or when the test's thread dies.
pub(super) struct Postgres {
    programs: PathBuf,
    server: Child,
    directory: TempDir,
}

impl Postgres {
    /// Returns `None`, and reports a skipped test, if Debian's package `postgresql` is not installed.
    pub(super) fn start(host: Ipv4Addr) -> Option<Postgres> {
        let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
        let programs = versions.map(|version| version.path().join("bin"));
        let Some(programs) = programs.filter(|programs| programs.join("postgres").exists()).max() else {
            proffer_skip::skip!("no PostgreSQL in /usr/lib/postgresql");
            return None;
        };
        let directory = TempDir::with_prefix_in("postgres-", "/tmp").unwrap();
        if geteuid().is_root() {
            chown(&directory, Some(NOBODY), Some(NOBODY)).unwrap();
        }
        let mut initdb = unprivileged(&programs.join("initdb"), directory.path());
        output(initdb.args([
            "--no-sync",
            "--auth=trust",
            "--username=postgres",
            "--no-locale",
            "--encoding=UTF8",
            "data",
        ]));
        let log = directory.path().join("postgres.log");
        let mut server = unprivileged(&programs.join("postgres"), directory.path());
        server
            .args(["-D", "data", "-F", "-h", &host.to_string(), "-p", PORT, "-k"])
            .arg(directory.path());
        server
            .args(["-c", "wal_level=logical", "-c", "timezone=UTC"])
            .stderr(File::create(&log).unwrap());
        let mut postgres = Postgres {
            server: server.spawn().unwrap(),
            programs,
            directory,
        };
        wait_for("the start of PostgreSQL", || {
            let exited = postgres.server.try_wait().unwrap();
            assert!(exited.is_none(), "{}", fs::read_to_string(&log).unwrap());
            postgres
                .psql("SELECT 1")
                .output()
                .unwrap()
                .status
                .success()
                .then_some(())
        });
        Some(postgres)
    }

    /// Runs statements as one transaction, and returns the rows, one on each line.
    pub(super) fn run(&self, statements: &str) -> String {
        output(&mut self.psql(statements))
    }

    fn psql(&self, statements: &str) -> Command {
        let mut psql = Command::new(self.programs.join("psql"));
        psql.args(["-XqAt", "-U", "postgres", "-p", PORT, "-h"])
            .arg(self.directory.path());
        psql.args(["-c", statements]).env("PGCLIENTENCODING", "UTF8");
        psql
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        let _ = kill_process(Pid::from_child(&self.server), Signal::QUIT);
        let _ = self.server.wait();
    }
}

fn unprivileged(program: &Path, directory: &Path) -> Command {
    let mut command = Command::new("setpriv");
    if geteuid().is_root() {
        command
            .args([format!("--reuid={NOBODY}"), format!("--regid={NOBODY}")])
            .arg("--clear-groups");
    }
    command.arg("--pdeathsig=QUIT").arg(program).current_dir(directory);
    command
}

fn output(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert!(
        output.status.success(),
        "{command:?}: {}",
        String::from_utf8_lossy(&output.stderr)
    );
    String::from_utf8(output.stdout).unwrap()
}
