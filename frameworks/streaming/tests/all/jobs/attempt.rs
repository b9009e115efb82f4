//! A test harness in place of the scheduler: it runs attempts of real worker processes on loopback, fakes the masters'
//! state and queries worker 0.

use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::os::unix::process::ExitStatusExt as _;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::{Duration, Instant};

use proffer_sdk::state::{Outcome, State};
use proffer_sdk::testing::FakeMaster;
use proffer_streaming::assignment::{
    ASSIGNMENT_VARIABLE, Assignment, CommitEntry, Program, RESET_VARIABLE, SECRET_VARIABLE, Savepoint, Tuning,
    snapshot_key,
};
use proffer_streaming::report::{Exit, Status, WorkerError, worker_error_key};
use rustix::fs::{CWD, RenameFlags, renameat_with};
use rustix::process::{Pid, Signal, kill_process};
use serde::de::DeserializeOwned;
use serde_json::Value;
use tokio::runtime::Runtime;

use crate::jobs::bids::{self, Bids};
use crate::jobs::relay::Relay;

/// The timeout for expected events.
const DEADLINE: Duration = Duration::from_secs(60);
pub(crate) const BIDS_VARIABLE: &str = "PROFFER_TEST_BIDS";
const TOKEN: &str = "3f5c1d";

/// A job whose workers run in this test binary. They are killed on drop.
pub(crate) struct Job {
    pub(crate) bids: Bids,
    /// A SQL script for the standard worker, instead of the bids job.
    pub(crate) sql: Option<String>,
    pub(crate) epoch_ms: u64,
    pub(crate) tuning: Tuning,
    /// The snapshot store and the environment for it. Defaults to a temporary directory.
    pub(crate) store: Option<(String, Vec<(String, String)>)>,
    /// If set, each worker sees a different directory at the store's path.
    pub(crate) stores_apart: bool,
    /// The secret of each worker, if any.
    pub(crate) secrets: Vec<&'static str>,
    /// The workers' address. Defaults to one that no other test uses.
    pub(crate) host: Option<&'static str>,
    /// A relay between worker 0 and the others.
    pub(crate) relay: Option<Relay>,
    pub(crate) master: FakeMaster,
    pub(crate) attempt: u64,
    workers: Vec<Child>,
    peers: Vec<String>,
    state: State,
    pub(crate) runtime: Runtime,
    dir: tempfile::TempDir,
}

impl Job {
    pub(crate) fn new(rows: Option<u64>, rate: Option<u64>) -> Job {
        let dir = tempfile::tempdir().unwrap();
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        let master = runtime.block_on(FakeMaster::start());
        let out = dir.path().join("out");
        Job {
            bids: Bids { rows, rate, out },
            sql: None,
            epoch_ms: 50,
            tuning: Tuning::default(),
            store: None,
            stores_apart: false,
            secrets: Vec::new(),
            host: None,
            relay: None,
            state: State::of(master.masters(), "streaming"),
            master,
            attempt: 0,
            workers: Vec::new(),
            peers: Vec::new(),
            runtime,
            dir,
        }
    }

    /// Starts a new attempt from the last commit, as a scheduler does.
    pub(crate) fn begin(&mut self, workers: usize) {
        self.workers.clear();
        self.attempt += 1;
        self.peers = addresses(self.host, workers);
        if let Some(relay) = &self.relay {
            relay.lead_to(&self.peers[0]);
        }
        let (current, version) = self.take_over();
        for index in 0..workers {
            let child = self.spawn(index, &current, version);
            self.workers.push(child);
        }
    }

    /// Stores the attempt number, which fences all other attempts.
    pub(crate) fn take_over(&self) -> (CommitEntry, u64) {
        let key = snapshot_key("bids");
        self.runtime.block_on(async {
            loop {
                let entry = self.state.get(&*key).await.unwrap();
                let version = entry.as_ref().map_or(0, |entry| entry.version);
                let mut current: CommitEntry = entry.map_or_else(CommitEntry::default, |entry| {
                    serde_json::from_slice(&entry.value).unwrap()
                });
                current.attempt = self.attempt;
                let value = serde_json::to_vec(&current).unwrap();
                let written = self.state.compare_and_set(&*key, version, value).await.unwrap();
                if let Outcome::Done { version } = written {
                    return (current, version);
                }
            }
        })
    }

    /// Resets the masters' entry to an earlier value, like a restore from a backup.
    pub(crate) fn restore_backup(&mut self, backup: &CommitEntry) {
        let put = self
            .state
            .put(snapshot_key("bids"), serde_json::to_vec(backup).unwrap());
        self.runtime.block_on(put).unwrap();
        self.attempt = backup.attempt;
    }

    fn spawn(&self, index: usize, begin: &CommitEntry, version: u64) -> Child {
        let own = || (self.store_directory().display().to_string(), Vec::new());
        let (mut store, environment) = self.store.clone().unwrap_or_else(own);
        if self.stores_apart {
            store.push_str(&format!("-{index}"));
        }
        let mut peers = self.peers.clone();
        if let Some(relay) = self.relay.as_ref().filter(|_| index > 0) {
            peers[0].clone_from(&relay.address);
        }
        let assignment = Assignment {
            job: "bids".to_owned(),
            attempt: self.attempt,
            index,
            peers,
            token: TOKEN.to_owned(),
            program: self.sql.clone().map_or(Program::Own, Program::Sql),
            epoch_ms: self.epoch_ms,
            store,
            masters: self.master.address().to_string(),
            namespace: "streaming".to_owned(),
            begin: begin.clone(),
            version,
            tuning: self.tuning,
        };
        let log = File::create(self.dir.path().join(format!("log-{}-{index}", self.attempt))).unwrap();
        let mut command = match &self.sql {
            Some(_) => Command::new(env!("CARGO_BIN_EXE_proffer-stream-worker")),
            None => {
                let mut command = Command::new(std::env::current_exe().unwrap());
                command.args(["jobs::worker_process", "--exact", "--ignored", "--nocapture"]);
                command
            }
        };
        command
            .envs(environment)
            .envs(self.secrets.get(index).map(|secret| (SECRET_VARIABLE, secret)))
            .env(ASSIGNMENT_VARIABLE, serde_json::to_string(&assignment).unwrap())
            .env(RESET_VARIABLE, "0")
            .env(BIDS_VARIABLE, serde_json::to_string(&self.bids).unwrap())
            .env("PROFFER_STREAM_LOG_LEVEL", "debug,hyper=info,h2=info,tower=info")
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(log)
            .spawn()
            .unwrap()
    }

    /// Links the job's store into a worker's separate directory.
    pub(crate) fn show_store(&self, worker: usize) {
        let [link, seen] = ["link", "store"].map(|name| self.dir.path().join(format!("{name}-{worker}")));
        std::os::unix::fs::symlink("store", &link).unwrap();
        // A worker creates a missing directory.
        fs::create_dir_all(&seen).unwrap();
        renameat_with(CWD, &link, CWD, &seen, RenameFlags::EXCHANGE).unwrap();
    }

    /// Returns the workers' resident pages of files, in bytes. They vary with the build and with the page cache.
    pub(crate) fn mapped_file_bytes(&self) -> u64 {
        let kibibytes = |worker: &Child| -> u64 {
            let status = std::fs::read_to_string(format!("/proc/{}/status", worker.id())).unwrap();
            let line = status.lines().find_map(|line| line.strip_prefix("RssFile:")).unwrap();
            line.trim_end_matches("kB").trim().parse().unwrap()
        };
        self.workers.iter().map(kibibytes).sum::<u64>() << 10
    }

    pub(crate) fn signal(&self, worker: usize, signal: Signal) {
        kill_process(Pid::from_child(&self.workers[worker]), signal).unwrap();
    }

    /// Waits for a worker to exit. Returns `None` if a signal killed it.
    pub(crate) fn exit(&mut self, worker: usize) -> Option<Exit> {
        let until = Instant::now() + DEADLINE;
        loop {
            if let Some(status) = self.workers[worker].try_wait().unwrap() {
                if status.signal().is_some() {
                    return None;
                }
                let code = status.code().unwrap();
                return Some(Exit::from_code(code).unwrap_or_else(|| panic!("code {code}\n{}", self.logs())));
            }
            assert!(Instant::now() < until, "worker {worker} does not end\n{}", self.logs());
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    pub(crate) fn exits(&mut self) -> Vec<Option<Exit>> {
        (0..self.workers.len()).map(|worker| self.exit(worker)).collect()
    }

    pub(crate) fn has_ended(&mut self, worker: usize) -> bool {
        self.workers[worker].try_wait().unwrap().is_some()
    }

    pub(crate) fn wait(&self, what: &str, mut done: impl FnMut(&Job) -> bool) {
        let until = Instant::now() + DEADLINE;
        while !done(self) {
            assert!(Instant::now() < until, "waited in vain for {what}\n{}", self.logs());
            std::thread::sleep(Duration::from_millis(2));
        }
    }

    /// Waits until this attempt commits a non-empty snapshot.
    pub(crate) fn wait_for_output(&self) {
        let before = self.rows().len();
        self.wait("output", |job| job.rows().len() > before);
    }

    pub(crate) fn current(&self) -> CommitEntry {
        let entry = self.runtime.block_on(self.state.get(snapshot_key("bids"))).unwrap();
        serde_json::from_slice(&entry.expect("the job's entry").value).unwrap()
    }

    pub(crate) fn worker_error(&self) -> Option<WorkerError> {
        let entry = self.runtime.block_on(self.state.get(worker_error_key("bids"))).unwrap();
        entry.map(|entry| serde_json::from_slice(&entry.value).unwrap())
    }

    pub(crate) fn rows(&self) -> Vec<String> {
        bids::rows(&self.bids.out)
    }

    pub(crate) fn store_directory(&self) -> PathBuf {
        self.dir.path().join("store")
    }

    /// The names of all objects in the store.
    pub(crate) fn objects(&self) -> Vec<String> {
        let store = self.store_directory();
        let mut directories = vec![store.clone()];
        let mut objects = Vec::new();
        while let Some(directory) = directories.pop() {
            for entry in fs::read_dir(directory).into_iter().flatten() {
                let path = entry.unwrap().path();
                match path.is_dir() {
                    true => directories.push(path),
                    false => objects.push(path.strip_prefix(&store).unwrap().display().to_string()),
                }
            }
        }
        objects
    }

    pub(crate) fn connect(&self, worker: usize) -> std::io::Result<TcpStream> {
        let stream = TcpStream::connect(&*self.peers[worker])?;
        stream.set_read_timeout(Some(DEADLINE))?;
        Ok(stream)
    }

    /// Sends an HTTP request to a worker. Returns the status and the body, or `None` if it is unreachable.
    pub(crate) fn ask(
        &self,
        worker: usize,
        method: &str,
        path: &str,
        token: &str,
        body: &str,
    ) -> Option<(u16, String)> {
        let mut stream = self.connect(worker).ok()?;
        let length = body.len();
        let request = format!(
            "{method} {path} HTTP/1.1\r\nHost: worker\r\nConnection: close\r\nAuthorization: Bearer {token}\r\nContent-Length: {length}\r\n\r\n{body}"
        );
        stream.write_all(request.as_bytes()).ok()?;
        let mut answer = String::new();
        stream.read_to_string(&mut answer).ok()?;
        let (head, body) = answer.split_once("\r\n\r\n")?;
        Some((head.split(' ').nth(1)?.parse().ok()?, body.to_owned()))
    }

    pub(crate) fn status(&self, worker: usize) -> Option<Status> {
        let (code, body) = self.ask(worker, "GET", "/v1/status", TOKEN, "")?;
        assert_eq!(code, 200, "{body}");
        Some(parse(&body))
    }

    /// Sends a command to worker 0 and expects success.
    pub(crate) fn tell(&self, path: &str, body: &str) -> Value {
        let (code, answer) = self.ask(0, "POST", path, TOKEN, body).unwrap();
        assert!(matches!(code, 200 | 202), "{code} {answer}\n{}", self.logs());
        parse(&answer)
    }

    pub(crate) fn savepoint(&self) -> Savepoint {
        serde_json::from_value(self.tell("/v1/savepoint", "")).unwrap()
    }

    pub(crate) fn logs(&self) -> String {
        let read = |index| {
            let path = self.dir.path().join(format!("log-{}-{index}", self.attempt));
            format!("--- worker {index}\n{}", fs::read_to_string(path).unwrap_or_default())
        };
        (0..self.peers.len()).map(read).collect()
    }
}

impl Drop for Job {
    fn drop(&mut self) {
        for worker in &mut self.workers {
            let _ = worker.kill();
            let _ = worker.wait();
        }
    }
}

fn parse<T: DeserializeOwned>(text: &str) -> T {
    serde_json::from_str(text).unwrap_or_else(|error| panic!("{error}: {text}"))
}

/// Free ports on the given address, or on one that no other test uses.
fn addresses(host: Option<&str>, count: usize) -> Vec<String> {
    static NEXT: AtomicU8 = AtomicU8::new(1);
    let pid = std::process::id();
    let own = || {
        let number = NEXT.fetch_add(1, Ordering::Relaxed);
        format!("127.{}.{}.{number}", 1 + (pid >> 8) % 254, pid & 255)
    };
    let host = host.map_or_else(own, str::to_owned);
    let listeners: Vec<_> = (0..count)
        .map(|_| TcpListener::bind((host.as_str(), 0)).unwrap())
        .collect();
    let address = |listener: &TcpListener| listener.local_addr().unwrap().to_string();
    listeners.iter().map(address).collect()
}
