//! Apache Kafka for tests: brokers in KRaft mode on loopback, and Kafka's own Java clients.
//!
//! `PROFFER_KAFKA` names the directory that `fetch-jars` has filled. Without it, tests are skipped. All JVMs die with the test.

mod clients;
mod java;

use std::fs;
use std::hash::{BuildHasher, RandomState};
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::sync::Mutex;
use std::thread;
use std::time::Duration;

use proffer_skip::wait::Wait;
use tempfile::TempDir;

use self::clients::Clients;
pub use self::clients::Record;
use self::java::Java;
pub use self::java::Process;

/// The timeout for a condition. A JVM starts slowly on a busy machine.
const TIMEOUT: Duration = Duration::from_secs(240);
const WAIT: Wait = Wait::up_to(TIMEOUT).every_ms(200);
/// Ports lie below the ephemeral range, so that no connection takes one while its broker is down.
const FIRST_PORT: usize = 19_000;
const PORTS_PER_BROKER: usize = 100;
const REGISTRY_PORT: u16 = 19_981;
/// The listeners of every broker. Tests add others.
const CONTROLLER: usize = 0;
const PLAINTEXT: usize = 1;

/// The configuration of a cluster.
#[derive(Debug)]
pub struct Builder {
    host: Ipv4Addr,
    brokers: usize,
    /// Name and security protocol.
    listeners: Vec<(String, String)>,
    properties: Vec<String>,
    format_flags: Vec<String>,
    /// The subdirectory of `PROFFER_KAFKA` with the release.
    release: &'static str,
}

/// A running cluster. Its logs are kept if the test panics.
#[derive(Debug)]
pub struct Kafka {
    config: Builder,
    java: Java,
    brokers: Mutex<Vec<Option<Process>>>,
    clients: Mutex<Clients>,
    directory: TempDir,
}

impl Builder {
    /// Sets the number of brokers. Each is a controller too, and has a replica of every partition.
    #[must_use]
    pub fn brokers(mut self, count: usize) -> Builder {
        self.brokers = count;
        self
    }

    /// Selects Kafka 3 instead of the newest release.
    #[must_use]
    pub fn kafka_3(mut self) -> Builder {
        self.release = "kafka-3";
        self
    }

    /// Adds a listener with a security protocol such as `SASL_SSL`.
    #[must_use]
    pub fn listener(mut self, name: &str, protocol: &str) -> Builder {
        self.listeners.push((name.to_uppercase(), protocol.to_owned()));
        self
    }

    /// Sets a property of all brokers.
    #[must_use]
    pub fn property(mut self, key: &str, value: &str) -> Builder {
        self.properties.push(format!("{key}={value}"));
        self
    }

    /// Adds a flag of `kafka-storage format`, such as `--add-scram`.
    #[must_use]
    pub fn format_flag(mut self, flag: &str, value: &str) -> Builder {
        self.format_flags.extend([flag.to_owned(), value.to_owned()]);
        self
    }

    /// The loopback address of this cluster, which no other cluster has.
    pub fn host(&self) -> Ipv4Addr {
        self.host
    }

    /// Starts the brokers and waits for them. Returns `None`, and reports a skipped test, if the jars are missing.
    pub fn start(self) -> Option<Kafka> {
        let java = Java::find(self.release)?;
        let directory = TempDir::with_prefix("kafka-").unwrap();
        let clients = Clients::start(&java, &self.addresses(PLAINTEXT), directory.path());
        let kafka = Kafka {
            brokers: Mutex::new((0..self.brokers).map(|_| None).collect()),
            clients: Mutex::new(clients),
            config: self,
            java,
            directory,
        };
        kafka.start_brokers();
        Some(kafka)
    }

    fn address(&self, broker: usize, listener: usize) -> String {
        format!("{}:{}", self.host, FIRST_PORT + broker * PORTS_PER_BROKER + listener)
    }

    fn addresses(&self, listener: usize) -> String {
        join((0..self.brokers).map(|broker| self.address(broker, listener)))
    }

    fn properties(&self, broker: usize, data: &Path) -> String {
        let listeners = self.listeners.iter().enumerate();
        let urls = listeners.map(|(listener, (name, _))| format!("{name}://{}", self.address(broker, listener)));
        let protocols = self
            .listeners
            .iter()
            .map(|(name, protocol)| format!("{name}:{protocol}"));
        let voters = (0..self.brokers).map(|voter| format!("{voter}@{}", self.address(voter, CONTROLLER)));
        let (replicas, majority) = (self.brokers, self.brokers / 2 + 1);
        let computed = [
            format!("node.id={broker}"),
            format!("log.dirs={}", data.display()),
            format!("listeners={}", join(urls)),
            format!("listener.security.protocol.map={}", join(protocols)),
            format!("controller.quorum.voters={}", join(voters)),
            format!("default.replication.factor={replicas}"),
            format!("offsets.topic.replication.factor={replicas}"),
            format!("transaction.state.log.replication.factor={replicas}"),
            format!("transaction.state.log.num.partitions={replicas}"),
            format!("transaction.state.log.min.isr={majority}"),
            format!("min.insync.replicas={majority}"),
        ];
        let fixed = include_str!("broker.properties");
        format!("{fixed}{}\n{}\n", computed.join("\n"), self.properties.join("\n"))
    }
}

impl Kafka {
    /// Returns the configuration of one broker with a plaintext listener.
    pub fn builder() -> Builder {
        let [a, b, c, ..] = RandomState::new().hash_one(std::process::id()).to_le_bytes();
        let listener = |name: &str| (name.to_owned(), "PLAINTEXT".to_owned());
        Builder {
            host: Ipv4Addr::new(127, 64 + a % 128, b, 1 + c % 254),
            brokers: 1,
            listeners: vec![listener("CONTROLLER"), listener("PLAINTEXT")],
            properties: Vec::new(),
            format_flags: Vec::new(),
            release: "",
        }
    }

    /// The plaintext addresses of all brokers, separated by commas.
    pub fn bootstrap(&self) -> String {
        self.config.addresses(PLAINTEXT)
    }

    /// The addresses of a listener on all brokers, separated by commas.
    pub fn listener(&self, name: &str) -> String {
        let mut listeners = self.config.listeners.iter();
        let listener = listeners.position(|(known, _)| known.eq_ignore_ascii_case(name));
        self.config.addresses(listener.expect("the listener was configured"))
    }

    /// The directory with the logs. Tests may add files.
    pub fn directory(&self) -> &Path {
        self.directory.path()
    }

    /// The value for `plugin.path` of Kafka Connect.
    pub fn plugin_path(&self) -> PathBuf {
        self.java.jars.join("plugins")
    }

    /// The directory that `fetch-jars --avro` fills.
    pub fn avro_path(&self) -> PathBuf {
        self.java.jars.join("avro")
    }

    /// The loopback address of this cluster.
    pub fn host(&self) -> Ipv4Addr {
        self.config.host
    }

    /// Starts Apicurio Registry with its in-memory storage, and waits for it. Returns its process and its URL.
    pub fn start_apicurio(&self) -> (Process, String) {
        let directory = self.avro_path().join("registry");
        assert!(directory.exists(), "run tests/kafka/fetch-jars --avro");
        let (host, log) = (self.host(), self.directory().join("registry.log"));
        let properties = [
            format!("-Dquarkus.http.host={host}"),
            format!("-Dquarkus.http.port={REGISTRY_PORT}"),
        ];
        let main_class = "io.quarkus.runner.GeneratedMain";
        let mut process = self.java.spawn_application(&directory, &properties, main_class, &log);
        wait_for("the start of the registry", || {
            process.assert_running();
            std::net::TcpStream::connect((host, REGISTRY_PORT)).ok()
        });
        (process, format!("http://{host}:{REGISTRY_PORT}"))
    }

    /// Runs a main class of Kafka's jars. Its output is appended to `NAME.log` in [`Kafka::directory`].
    pub fn java(&self, name: &str, main_class: &str, args: &[&str]) -> Process {
        let log = self.directory().join(format!("{name}.log"));
        self.java.spawn(main_class, args, &log)
    }

    /// Kills a broker with SIGKILL.
    pub fn kill_broker(&self, broker: usize) {
        self.brokers.lock().unwrap()[broker] = None;
    }

    /// Starts all brokers that do not run, and waits until they have joined the cluster.
    pub fn start_brokers(&self) {
        let mut brokers = self.brokers.lock().unwrap();
        for (broker, process) in brokers.iter_mut().enumerate() {
            process.get_or_insert_with(|| self.spawn_broker(broker));
        }
        wait_for("the start of the brokers", || {
            brokers.iter_mut().flatten().for_each(Process::assert_running);
            let listens = |broker| std::net::TcpStream::connect(self.config.address(broker, PLAINTEXT)).is_ok();
            ((0..brokers.len()).all(listens) && self.live_brokers() == Some(brokers.len())).then_some(())
        });
    }

    fn spawn_broker(&self, broker: usize) -> Process {
        let name = format!("broker-{broker}");
        let file = self.directory().join(format!("{name}.properties"));
        fs::write(&file, self.config.properties(broker, &self.directory().join(&name))).unwrap();
        let mut args = vec![file.to_str().unwrap(), "--cluster-id", "cHJvZmZlci10ZXN0LWthZg"];
        args.extend(self.config.format_flags.iter().map(String::as_str));
        self.java(&name, "Broker", &args)
    }
}

impl Drop for Kafka {
    fn drop(&mut self) {
        if thread::panicking() {
            self.directory.disable_cleanup(true);
            eprintln!("the logs of Kafka are in {}", self.directory().display());
        }
    }
}

/// Polls until `poll` returns a value.
#[track_caller]
pub fn wait_for<T>(what: &str, poll: impl FnMut() -> Option<T>) -> T {
    WAIT.blocking(what, poll)
}

fn join(parts: impl Iterator<Item = String>) -> String {
    parts.collect::<Vec<_>>().join(",")
}
