//! PgBouncer in transaction mode, in front of a test server.

use std::fs::{self, File};
use std::io::Write as _;
use std::net::{Ipv4Addr, TcpListener};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use proffer_test_kafka::wait_for;
use rustix::process::geteuid;
use tempfile::TempDir;

use crate::{NOBODY, Postgres, make_private, output};

const PROGRAM: &str = "/usr/sbin/pgbouncer";
const POOL_SIZE: usize = 2;

/// The state of a session that outlives its transactions. PgBouncer itself sets the excluded settings for each client.
const LEFTOVERS: &str = "
    SELECT name || ' = ' || setting FROM pg_settings
    WHERE source = 'session' AND name NOT IN ('application_name', 'client_encoding') AND setting <> reset_val
    UNION ALL SELECT 'statement ' || statement FROM pg_prepared_statements
    UNION ALL SELECT 'table ' || relname FROM pg_class WHERE relnamespace = pg_my_temp_schema()
    UNION ALL SELECT 'advisory lock' FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()";

/// A running pooler. It has two server connections and uses them in turn, so that consecutive transactions of a client
/// run in different sessions.
#[derive(Debug)]
pub struct PgBouncer {
    host: Ipv4Addr,
    port: u16,
    psql: PathBuf,
    process: Child,
    directory: TempDir,
}

impl PgBouncer {
    /// Returns `None`, and reports a skipped test, if Debian's package `pgbouncer` is not installed. The server must
    /// require neither TLS nor a password.
    pub fn start(postgres: &Postgres) -> Option<PgBouncer> {
        if !Path::new(PROGRAM).exists() {
            proffer_skip::skip!("no PgBouncer in /usr/sbin");
            return None;
        }
        let (host, directory) = (postgres.host, TempDir::with_prefix_in("pgbouncer-", "/tmp").unwrap());
        let port = TcpListener::bind((host, 0)).unwrap().local_addr().unwrap().port();
        let (config, log) = (directory.path().join("pgbouncer.ini"), directory.path().join("log"));
        let settings = format!(
            "[databases]\npostgres = host={host} port={} user=postgres\n\
             [pgbouncer]\nlisten_addr = {host}\nlisten_port = {port}\nunix_socket_dir =\nauth_type = any\n\
             pool_mode = transaction\ndefault_pool_size = {POOL_SIZE}\nserver_round_robin = 1\n",
            postgres.port
        );
        fs::write(&config, settings).unwrap();
        make_private(directory.path());
        make_private(&config);
        let mut command = Command::new("setpriv");
        if geteuid().is_root() {
            command.args([format!("--reuid={NOBODY}"), format!("--regid={NOBODY}")]);
            command.arg("--clear-groups");
        }
        command.args(["--pdeathsig=KILL", PROGRAM]).arg(&config);
        let mut pooler = PgBouncer {
            host,
            port,
            psql: postgres.psql().get_program().into(),
            process: command.stderr(File::create(&log).unwrap()).spawn().unwrap(),
            directory,
        };
        wait_for("the start of PgBouncer", || {
            let exited = pooler.process.try_wait().unwrap();
            assert!(exited.is_none(), "{}", fs::read_to_string(&log).unwrap());
            let probe = pooler.psql().args(["-c", "SELECT 1"]).output().unwrap();
            probe.status.success().then_some(())
        });
        // This also opens all server connections.
        assert_eq!(pooler.leftovers(), "");
        Some(pooler)
    }

    /// The options of a `WITH` clause that reach the server through the pooler, except `table`.
    pub fn options(&self) -> String {
        let PgBouncer { host, port, .. } = self;
        format!("connector = 'postgres', host = '{host}', port = {port}, database = 'postgres', user = 'postgres'")
    }

    /// Lists the settings, prepared statements, temporary tables and advisory locks that clients have left on the
    /// server connections.
    pub fn leftovers(&self) -> String {
        // Each client keeps its transaction open until its input is closed, so the next gets another connection.
        let occupy = |count: usize| {
            let mut client = self
                .psql()
                .stdin(Stdio::piped())
                .stdout(Stdio::piped())
                .spawn()
                .unwrap();
            let marker = self.directory.path().join(format!("client-{count}"));
            let _ = fs::remove_file(&marker);
            let script = format!("BEGIN; {LEFTOVERS};\n\\o {}\n", marker.display());
            client.stdin.as_ref().unwrap().write_all(script.as_bytes()).unwrap();
            wait_for("a pooled connection", || {
                assert!(client.try_wait().unwrap().is_none(), "psql has failed");
                marker.exists().then_some(())
            });
            client
        };
        let clients: Vec<Child> = (1..POOL_SIZE).map(occupy).collect();
        let mut found = output(self.psql().args(["-c", LEFTOVERS]));
        for client in clients {
            client.stdin.as_ref().unwrap().write_all(b"COMMIT;\n").unwrap();
            found.push_str(&String::from_utf8(client.wait_with_output().unwrap().stdout).unwrap());
        }
        found
    }

    fn psql(&self) -> Command {
        let mut psql = Command::new(&self.psql);
        psql.args(["-XqAt", "-v", "ON_ERROR_STOP=1", "-U", "postgres"]);
        psql.args(["-h", &self.host.to_string(), "-p", &self.port.to_string()]);
        psql
    }
}

impl Drop for PgBouncer {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}
