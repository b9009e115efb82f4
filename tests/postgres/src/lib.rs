//! A PostgreSQL server with logical replication, on a loopback address. The superuser is `postgres`.

mod pooler;
mod recovery;

use std::fs::{self, File};
use std::net::{Ipv4Addr, TcpListener};
use std::os::unix::fs::{PermissionsExt as _, chown};
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::sync::atomic::{AtomicU8, Ordering};

pub use proffer_identity::pem::encode as pem;
use proffer_test_kafka::wait_for;
use rustix::process::{Pid, Signal, geteuid, kill_process};
use tempfile::TempDir;

pub use self::pooler::PgBouncer;
pub use self::recovery::Backup;

/// The user and group `nobody`. PostgreSQL does not run as root.
const NOBODY: u32 = 65_534;
/// The programs that `.ci/install` adds. They lie outside the checkout, which the server's user may be unable to read.
const VERSION_17: &str = "/opt/postgresql-17/bin";

/// The settings of a server that is yet to start.
#[derive(Debug)]
pub struct Builder {
    host: Ipv4Addr,
    has_tls: bool,
    password: Option<String>,
    settings: Vec<String>,
}

/// A running server. It stops when this is dropped, or when the thread that started it dies.
#[derive(Debug)]
pub struct Postgres {
    pub host: Ipv4Addr,
    pub port: u16,
    builder: Builder,
    programs: PathBuf,
    server: Option<Child>,
    directory: TempDir,
}

impl Builder {
    pub fn host(mut self, host: Ipv4Addr) -> Builder {
        self.host = host;
        self
    }

    /// Accepts TCP connections only with TLS. The certificate is self-signed.
    pub fn tls(mut self) -> Builder {
        self.has_tls = true;
        self.setting("ssl=on")
    }

    /// Requires SCRAM authentication for TCP connections, and sets the password of the superuser.
    pub fn password(mut self, password: &str) -> Builder {
        self.password = Some(password.to_owned());
        self
    }

    /// Adds a setting such as `wal_sender_timeout=1s`.
    pub fn setting(mut self, setting: &str) -> Builder {
        self.settings.push(setting.to_owned());
        self
    }

    /// Returns `None`, and reports a skipped test, if Debian's package `postgresql` is not installed.
    pub fn start(self) -> Option<Postgres> {
        let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
        let programs = versions.map(|version| version.path().join("bin"));
        let Some(programs) = programs.filter(|programs| programs.join("postgres").exists()).max() else {
            proffer_skip::skip!("no PostgreSQL in /usr/lib/postgresql");
            return None;
        };
        Some(self.create(programs).initialized())
    }

    /// Starts PostgreSQL 17, which has failover slots. Returns `None`, and reports a skipped test, if it is missing.
    pub fn start_version_17(self) -> Option<Postgres> {
        let candidates = ["/usr/lib/postgresql/17/bin", VERSION_17].map(PathBuf::from);
        let Some(programs) = candidates.into_iter().find(|path| path.join("postgres").exists()) else {
            proffer_skip::skip!("no PostgreSQL 17 in /usr/lib/postgresql or /opt");
            return None;
        };
        Some(self.create(programs).initialized())
    }

    /// Returns a server without data, which does not run yet.
    fn create(self, programs: PathBuf) -> Postgres {
        let directory = TempDir::with_prefix_in("postgres-", "/tmp").unwrap();
        make_private(directory.path());
        Postgres {
            host: self.host,
            port: TcpListener::bind((self.host, 0)).unwrap().local_addr().unwrap().port(),
            builder: self,
            programs,
            server: None,
            directory,
        }
    }
}

impl Postgres {
    /// The default host is a loopback address of this server alone, so that its port stays free while it is down.
    pub fn builder() -> Builder {
        static SERVERS: AtomicU8 = AtomicU8::new(0);
        let [.., high, low] = std::process::id().to_be_bytes();
        Builder {
            host: Ipv4Addr::new(127, 128 + SERVERS.fetch_add(1, Ordering::Relaxed) % 127, high, low),
            has_tls: false,
            password: None,
            settings: vec!["wal_level=logical".into(), "timezone=UTC".into(), "fsync=off".into()],
        }
    }

    /// Starts a server without TLS and passwords.
    pub fn start() -> Option<Postgres> {
        Postgres::builder().start()
    }

    /// The connector options that reach this server, except `table`.
    pub fn option_pairs(&self) -> Vec<(&'static str, String)> {
        let path = |name: &str| self.directory.path().join(name).display().to_string();
        let mut pairs = vec![("host", self.host.to_string()), ("port", self.port.to_string())];
        pairs.extend(["connector", "database", "user"].map(|key| (key, "postgres".to_owned())));
        if self.builder.password.is_some() {
            pairs.push(("password_file", path("password")));
        }
        if self.builder.has_tls {
            pairs.extend([("tls", "true".to_owned()), ("tls.ca", path("data/server.crt"))]);
        }
        pairs
    }

    /// The same options for a `WITH` clause.
    pub fn options(&self) -> String {
        let pairs = self.option_pairs().into_iter();
        let pairs: Vec<String> = pairs.map(|(key, value)| format!("'{key}' = '{value}'")).collect();
        pairs.join(", ")
    }

    /// Runs statements as one transaction, and returns the rows, one on each line, with `|` between the values.
    pub fn run(&self, statements: &str) -> String {
        output(self.psql().args(["-c", statements]))
    }

    /// A `psql` command that connects as the superuser, through the Unix socket.
    pub fn psql(&self) -> Command {
        let mut psql = Command::new(self.programs.join("psql"));
        psql.args([
            "-XqAt",
            "-v",
            "ON_ERROR_STOP=1",
            "-U",
            "postgres",
            "-p",
            &self.port.to_string(),
            "-h",
        ]);
        psql.arg(self.directory.path()).env("PGCLIENTENCODING", "UTF8");
        psql
    }

    /// Stops all processes of the server at once, without a checkpoint. The next start is a crash recovery.
    pub fn kill(&mut self) {
        if let Some(mut server) = self.server.take() {
            let _ = kill_process(Pid::from_child(&server), Signal::QUIT);
            let _ = server.wait();
        }
    }

    /// Kills the server if it runs, starts it on the same port, and waits until it accepts connections.
    pub fn restart(&mut self) {
        self.kill();
        let log = self.directory.path().join("postgres.log");
        let mut command = self.unprivileged("postgres");
        command.args([
            "-D",
            "data",
            "-h",
            &self.host.to_string(),
            "-p",
            &self.port.to_string(),
            "-k",
        ]);
        command.arg(self.directory.path()).stderr(File::create(&log).unwrap());
        command.args(self.builder.settings.iter().flat_map(|setting| ["-c", setting]));
        self.server = Some(command.spawn().unwrap());
        wait_for("the start of PostgreSQL", || {
            let exited = self.server.as_mut()?.try_wait().unwrap();
            assert!(exited.is_none(), "{}", fs::read_to_string(&log).unwrap());
            let probe = self.psql().args(["-c", "SELECT 1"]).output().unwrap();
            probe.status.success().then_some(())
        });
    }

    fn initialized(mut self) -> Postgres {
        let mut initdb = self.unprivileged("initdb");
        initdb.args([
            "--no-sync",
            "--auth=trust",
            "--username=postgres",
            "--no-locale",
            "--encoding=UTF8",
        ]);
        let mut method = "trust";
        if let Some(password) = &self.builder.password {
            self.write("password", password);
            initdb.arg("--pwfile=password");
            method = "scram-sha-256";
        }
        output(initdb.arg("data"));
        let mut transport = "host";
        if self.builder.has_tls {
            let certified = rcgen::generate_simple_self_signed([self.host.to_string()]).unwrap();
            self.write("data/server.crt", &pem("CERTIFICATE", certified.cert.der()));
            self.write(
                "data/server.key",
                &pem("PRIVATE KEY", &certified.signing_key.serialize_der()),
            );
            transport = "hostssl";
        }
        let rules =
            format!("local all all trust\nlocal replication all trust\n{transport} all all 127.0.0.0/8 {method}\n");
        self.write("data/pg_hba.conf", &rules);
        self.restart();
        self
    }

    fn write(&self, name: &str, text: &str) {
        let path = self.directory.path().join(name);
        fs::write(&path, text).unwrap();
        make_private(&path);
    }

    fn unprivileged(&self, program: &str) -> Command {
        let mut command = Command::new("setpriv");
        if geteuid().is_root() {
            command.args([format!("--reuid={NOBODY}"), format!("--regid={NOBODY}")]);
            command.arg("--clear-groups");
        }
        command.arg("--pdeathsig=QUIT").arg(self.programs.join(program));
        command.current_dir(&self.directory);
        command
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        self.kill();
    }
}

/// Restricts a file or directory to the server's user.
fn make_private(path: &Path) {
    fs::set_permissions(path, fs::Permissions::from_mode(0o700)).unwrap();
    if geteuid().is_root() {
        chown(path, Some(NOBODY), Some(NOBODY)).unwrap();
    }
}

fn output(command: &mut Command) -> String {
    let output = command.output().unwrap();
    let errors = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success(), "{command:?}: {errors}");
    String::from_utf8(output.stdout).unwrap()
}
