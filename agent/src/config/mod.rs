//! The agent's flags, and their validation into a [`Config`].
//!
//! Precedence: flag > environment (`PROFFER_AGENT_…`) > file > default. No other part of the agent reads flags or the
//! environment. Checks that depend on this host run when the [`Config`] is built; all others run in the flag parsers.

mod address;
mod detect;
mod devices;
mod fetch;
mod images;
mod network;
mod ports;
mod privileges;
mod syntax;

use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::ArgAction;
use clap::builder::{BoolishValueParser, PossibleValuesParser, TypedValueParser};
use proffer_proto::internal::address::IPV6_ATTRIBUTE;
use proffer_proto::v1;
use proffer_settings::Origins;

use crate::container::isolators::ISOLATORS;
use crate::core::Timeouts;
use crate::spec::{LogLimits, Policy};
use crate::storage::checkpoint::layout::Layout;
use crate::storage::disk::{BACK_ENDS, BackEndChoice};

pub use devices::DiscoveryArgs;
pub(crate) use devices::check_offered;
pub use fetch::{Fetch, FetchArgs};
pub use images::{ImageArgs, Uids};
pub use network::NetworkArgs;

/// The name of the disk isolator in `--isolation`. Unlike the other isolators, it is not part of the containerizer.
const DISK: &str = "disk";

/// The flags of the agent.
#[derive(Debug, Clone, clap::Args)]
pub struct Args {
    /// Masters of the cluster. The agent finds the leader
    #[arg(
        long,
        env = "PROFFER_AGENT_MASTER",
        value_delimiter = ',',
        required = true,
        value_name = "HOST:PORT,...",
        value_parser = host_port
    )]
    pub master: Vec<String>,
    /// Token for joining the cluster, or `@FILE`
    ///
    /// The first master of a cluster prints one, and `proffer access join` creates more. The agent exchanges it for a
    /// certificate, which it stores in the work directory. From then on it ignores the token and connects to masters
    /// only over TLS.
    #[arg(long, env = "PROFFER_CREDENTIAL", hide_env_values = true, value_name = "TOKEN")]
    pub join_token: Option<String>,
    /// Address to listen on. Port 0 lets the kernel choose a port
    #[arg(
        long,
        env = "PROFFER_AGENT_LISTEN",
        default_value = "127.0.0.1:5051",
        value_name = "IP:PORT",
        value_parser = proffer_settings::listening_address
    )]
    pub listen: SocketAddr,
    /// Address at which others reach this agent, if it differs from `--listen`
    #[arg(long, env = "PROFFER_AGENT_ADVERTISE", value_name = "HOST:PORT", value_parser = host_port)]
    pub advertise: Option<String>,
    /// Host name in offers, at which tasks of this agent are reached
    ///
    /// The default is the host of `--advertise`, or else the IP address of `--listen`. If that is 0.0.0.0, it is the
    /// system's host name.
    #[arg(long, env = "PROFFER_AGENT_HOSTNAME", value_name = "NAME")]
    pub hostname: Option<String>,
    /// Directory of the journal and the sandboxes
    #[arg(
        long,
        env = "PROFFER_AGENT_WORK_DIR",
        default_value = "/var/lib/proffer/agent",
        value_name = "DIR"
    )]
    pub work_dir: PathBuf,
    /// Directory of container state; under /run/proffer by default, or with `--rootless` in the work directory
    ///
    /// It must survive an agent restart, but not a reboot. A tmpfs is fastest. If it is mounted noexec, as `/run` often
    /// is, the shim binary goes to the work directory.
    #[arg(long, env = "PROFFER_AGENT_RUNTIME_DIR", value_name = "DIR")]
    pub runtime_dir: Option<PathBuf>,
    /// Resources to offer, such as `cpus:4;mem:8GiB;ports:[31000-31999]`. A plain number of mem or disk means MiB
    ///
    /// cpus, mem, disk and ports are detected unless specified. `disk(db):10240` is reserved for the role db.
    #[arg(
        long,
        env = "PROFFER_AGENT_RESOURCES",
        default_value = "",
        hide_default_value = true,
        value_name = "NAME:VALUE;...",
        value_parser = validated_by(syntax::resources)
    )]
    pub resources: String,
    /// Attributes that frameworks can choose agents by, such as `rack:r1;zone:a`
    #[arg(
        long,
        env = "PROFFER_AGENT_ATTRIBUTES",
        default_value = "",
        hide_default_value = true,
        value_name = "NAME:VALUE;...",
        value_parser = validated_by(syntax::attributes)
    )]
    pub attributes: String,
    /// Region and zone of this agent, for frameworks that spread their tasks
    #[arg(long, env = "PROFFER_AGENT_DOMAIN", value_name = "REGION/ZONE", value_parser = domain)]
    pub domain: Option<v1::DomainInfo>,
    /// Isolators to use; by default all that this host supports
    ///
    /// The agent does not start if an isolator that you name cannot be enforced.
    #[arg(
        long,
        env = "PROFFER_AGENT_ISOLATION",
        value_delimiter = ',',
        value_name = "NAME,...",
        value_parser = isolator
    )]
    pub isolation: Vec<String>,
    /// Disk quota back end for sandboxes; `auto` uses the first that the file system supports
    #[arg(
        long,
        env = "PROFFER_AGENT_DISK_ISOLATION",
        default_value = "auto",
        value_name = "NAME",
        value_parser = disk_isolation()
    )]
    pub disk_isolation: BackEndChoice,
    /// The agent's cgroup in each hierarchy; by default under `proffer-tasks.service` with systemd, else under
    /// `proffer`
    ///
    /// The agent removes unknown cgroups under it.
    #[arg(long, env = "PROFFER_AGENT_CGROUP_ROOT", value_name = "PATH", value_parser = cgroup_root)]
    pub cgroup_root: Option<String>,
    /// Run without root, for development: all tasks run as the agent's user, and some limits are not enforced
    ///
    /// The agent uses user namespaces and a delegated cgroup if the host has them, and logs what it cannot enforce.
    #[arg(long, env = "PROFFER_AGENT_ROOTLESS", value_name = "BOOL", value_parser = BoolishValueParser::new(), action = ArgAction::Set,
        num_args = 0..=1, require_equals = true, default_missing_value = "true", default_value = "false")]
    pub rootless: bool,
    /// Let tasks run as root
    #[arg(long, env = "PROFFER_AGENT_ALLOW_ROOT_TASKS", value_name = "BOOL", value_parser = BoolishValueParser::new(), action = ArgAction::Set,
        num_args = 0..=1, require_equals = true, default_missing_value = "true", default_value = "false")]
    pub allow_root_tasks: bool,
    /// Linux capabilities that tasks may request, such as `NET_RAW`, or `NET_ADMIN=ROLE` for one role
    #[arg(
        long,
        env = "PROFFER_AGENT_ALLOW_CAPABILITIES",
        value_delimiter = ',',
        value_name = "NAME,...",
        value_parser = validated_by(privileges::capability)
    )]
    pub allow_capabilities: Vec<String>,
    /// Highest rlimits that tasks may request, such as `memlock=unlimited,core=0`
    ///
    /// For the others, services, batch jobs and `proffer run` get at most the agent's own hard limits.
    #[arg(
        long,
        env = "PROFFER_AGENT_MAX_RLIMITS",
        value_delimiter = ',',
        value_name = "NAME=LIMIT,...",
        value_parser = validated_by(privileges::rlimit)
    )]
    pub max_rlimits: Vec<String>,
    /// Let tasks disable the seccomp filter
    #[arg(long, env = "PROFFER_AGENT_ALLOW_UNCONFINED_TASKS", value_name = "BOOL", value_parser = BoolishValueParser::new(), action = ArgAction::Set,
        num_args = 0..=1, require_equals = true, default_missing_value = "true", default_value = "false")]
    pub allow_unconfined_tasks: bool,
    /// Run tasks that request a privileged Docker container without privileges, instead of rejecting them
    ///
    /// Their Docker parameters `group-add`, and `volume` for the Docker socket, are ignored too.
    #[arg(long, env = "PROFFER_AGENT_DROP_PRIVILEGED", value_name = "BOOL", value_parser = BoolishValueParser::new(), action = ArgAction::Set,
        num_args = 0..=1, require_equals = true, default_missing_value = "true", default_value = "false")]
    pub drop_privileged: bool,
    /// Accept credentials for the masters, and exchange them there for scoped tokens
    ///
    /// Mesos tools need it for exec and attach. The agent's machine learns the credentials that callers send.
    #[arg(long, env = "PROFFER_AGENT_EXCHANGE_CREDENTIALS", value_name = "BOOL", value_parser = BoolishValueParser::new(), action = ArgAction::Set,
        num_args = 0..=1, require_equals = true, default_missing_value = "true", default_value = "false")]
    pub exchange_credentials: bool,
    /// Host directories that tasks may write to, if file permissions allow it
    ///
    /// Tasks can always write to their sandbox, their volumes, and their private `/tmp` and `/dev/shm`.
    #[arg(long, env = "PROFFER_AGENT_WRITABLE", value_delimiter = ',', value_name = "DIR,...")]
    pub writable: Vec<PathBuf>,
    /// Host directories under which tasks may mount volumes; `/` for all
    #[arg(
        long,
        env = "PROFFER_AGENT_HOST_VOLUMES",
        value_delimiter = ',',
        value_name = "DIR,..."
    )]
    pub host_volumes: Vec<PathBuf>,
    /// Host directory whose subdirectories tasks may mount by name, as Docker volumes of the driver `local`
    #[arg(long, env = "PROFFER_AGENT_DOCKER_VOLUMES", value_name = "DIR")]
    pub docker_volumes: Option<PathBuf>,
    /// Let tasks read each other's sandboxes, if file permissions allow it
    ///
    /// Use it only if all teams trust each other: by default their tasks run as the same user.
    #[arg(long, env = "PROFFER_AGENT_SHARED_SANDBOXES", value_name = "BOOL", value_parser = BoolishValueParser::new(), action = ArgAction::Set,
        num_args = 0..=1, require_equals = true, default_missing_value = "true", default_value = "false")]
    pub shared_sandboxes: bool,
    /// Devices to assign to one task at a time, such as `fpgas=/dev/fpga0`
    ///
    /// The name becomes a resource that counts the devices. Add further nodes of the same device after a `+`.
    /// `NAME=VENDOR/CLASS` or `NAME=VENDOR/CLASS=DEVICE` names CDI devices. If `gpus` are offered, and neither this flag
    /// nor CDI has any, the agent detects NVIDIA GPUs.
    #[arg(
        long,
        env = "PROFFER_AGENT_DEVICES",
        value_delimiter = ',',
        value_name = "NAME=NODE,..."
    )]
    pub devices: Vec<String>,
    #[command(flatten)]
    pub discovery: DiscoveryArgs,
    /// Per-task I/O limits on a disk, such as `/dev/sda:rbps=1000000:wiops=100`
    ///
    /// The limits are `rbps` and `wbps` in bytes per second, and `riops` and `wiops` in operations per second.
    #[arg(
        long,
        env = "PROFFER_AGENT_IO_MAX",
        value_delimiter = ',',
        value_name = "DISK:LIMITS,..."
    )]
    pub io_max: Vec<String>,
    /// User for tasks whose own user is empty or unknown on this host; without it such tasks fail
    #[arg(long, env = "PROFFER_AGENT_DEFAULT_USER", value_name = "USER")]
    pub default_user: Option<String>,
    /// Time between SIGTERM and SIGKILL when a task is killed, unless its kill policy says otherwise
    #[arg(
        long,
        visible_alias = "executor-shutdown-grace",
        env = "PROFFER_AGENT_KILL_GRACE",
        default_value = "5s",
        value_name = "DURATION",
        value_parser = proffer_settings::duration
    )]
    pub kill_grace: Duration,
    /// Timeout for an executor to subscribe after its start
    #[arg(
        long,
        env = "PROFFER_AGENT_EXECUTOR_REGISTRATION_TIMEOUT",
        default_value = "1min",
        value_name = "DURATION",
        value_parser = proffer_settings::duration
    )]
    pub executor_registration_timeout: Duration,
    /// Timeout for an executor to resubscribe after an agent restart
    #[arg(
        long,
        env = "PROFFER_AGENT_EXECUTOR_REREGISTRATION_TIMEOUT",
        default_value = "15s",
        value_name = "DURATION",
        value_parser = proffer_settings::duration
    )]
    pub executor_reregistration_timeout: Duration,
    /// How long executors try to reconnect to an agent that is down
    #[arg(
        long,
        env = "PROFFER_AGENT_RECOVERY_TIMEOUT",
        default_value = "15min",
        value_name = "DURATION",
        value_parser = proffer_settings::duration
    )]
    pub recovery_timeout: Duration,
    /// How long to keep the sandbox of a finished task; `none` keeps it while there is space
    ///
    /// The fuller the disk, the shorter the time: see `--gc-headroom`.
    #[arg(
        long,
        env = "PROFFER_AGENT_GC_DELAY",
        default_value = "7d",
        value_name = "DURATION",
        value_parser = proffer_settings::duration_or_forever
    )]
    pub gc_delay: Duration,
    /// Fraction of the disk to keep free, from 0 to 1
    ///
    /// If no more than this is free, sandboxes are removed five minutes after their tasks finish.
    #[arg(
        long,
        env = "PROFFER_AGENT_GC_HEADROOM",
        default_value = "0.1",
        value_name = "SHARE",
        value_parser = fraction
    )]
    pub gc_headroom: f64,
    /// Maximum size of each of a task's stdout and stderr; beyond it the oldest output is removed
    #[arg(
        long,
        env = "PROFFER_AGENT_MAX_LOG_BYTES",
        default_value = "100MiB",
        value_name = "SIZE",
        value_parser = proffer_settings::bytes
    )]
    pub max_log_bytes: u64,
    /// Number of rotated files for each of stdout and stderr, from 1 to 1000
    ///
    /// They are `stdout`, `stdout.1` and so on, the oldest last. Each holds at least 4096 bytes.
    #[arg(
        long,
        env = "PROFFER_AGENT_LOG_FILES",
        default_value = "5",
        value_name = "COUNT",
        value_parser = clap::value_parser!(u32).range(1..=1000)
    )]
    pub log_files: u32,
    /// How artifacts are fetched.
    #[command(flatten)]
    pub fetch: FetchArgs,
    /// How images are pulled and kept.
    #[command(flatten)]
    pub images: ImageArgs,
    /// Networks that containers can join.
    #[command(flatten)]
    pub network: NetworkArgs,
    /// Maximum number of processes and threads per task
    #[arg(
        long,
        env = "PROFFER_AGENT_PIDS_MAX",
        default_value = "4096",
        value_name = "COUNT",
        value_parser = clap::value_parser!(u64).range(1..)
    )]
    pub pids_max: u64,
    /// Kill all tasks and leave the cluster on SIGTERM and SIGINT; otherwise tasks keep running, and the next agent
    /// process recovers them
    ///
    /// SIGUSR1 always kills all tasks.
    #[arg(long, env = "PROFFER_AGENT_STOP_TASKS_ON_EXIT", value_name = "BOOL", value_parser = BoolishValueParser::new(), action = ArgAction::Set,
        num_args = 0..=1, require_equals = true, default_missing_value = "true", default_value = "false")]
    pub stop_tasks_on_exit: bool,
    /// Additional host names under which browsers and tools reach this agent
    ///
    /// The agent rejects HTTP requests for other names that contain a dot, and cross-site requests. List the hosts of
    /// reverse proxies here. gRPC clients may use any name.
    #[arg(
        long,
        alias = "page-hosts",
        env = "PROFFER_AGENT_ALLOWED_HOSTS",
        value_delimiter = ',',
        value_name = "HOST,...",
        value_parser = allowed_host
    )]
    pub allowed_hosts: Vec<String>,
    /// File to write this agent's address to, once it listens
    #[arg(long, env = "PROFFER_AGENT_ADDRESS_FILE", value_name = "FILE")]
    pub address_file: Option<PathBuf>,
    /// File with the token that `proffer exec` and `proffer attach` need; `token` in the work directory by default
    ///
    /// The agent creates the file if it is missing.
    #[arg(long, env = "PROFFER_AGENT_TOKEN_FILE", value_name = "FILE")]
    pub token_file: Option<PathBuf>,
    /// Log level: error, warn, info, debug, trace, or directives such as `info,proffer_agent=debug`
    #[arg(
        long,
        env = "PROFFER_AGENT_LOG_LEVEL",
        default_value = "info",
        value_name = "LEVEL",
        value_parser = proffer_settings::log_level
    )]
    pub log_level: String,
    /// Log format
    #[arg(
        long,
        env = "PROFFER_AGENT_LOG_FORMAT",
        default_value = "text",
        value_name = "FORMAT",
        ignore_case = true
    )]
    pub log_format: LogFormat,
    /// The settings file and line of each flag that a file set
    #[arg(skip)]
    pub origins: Origins,
}

/// The format of log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum LogFormat {
    /// Human-readable text
    Text,
    /// One JSON object per line
    Json,
}

/// The validated settings.
#[derive(Debug, Clone)]
pub struct Config {
    /// `HOST:PORT` of the masters.
    pub masters: Vec<String>,
    pub join_token: Option<String>,
    pub listen: SocketAddr,
    /// The host name in offers.
    pub hostname: String,
    /// The IP address of the host, which tasks share.
    pub address: IpAddr,
    /// The addresses of this host that `hostname` resolved to at startup.
    pub published_addresses: Vec<IpAddr>,
    pub allowed_hosts: Vec<String>,
    /// The port in offers, if it differs from the listening port.
    pub advertise_port: Option<u16>,
    /// The absolute path of the work directory.
    pub work_dir: PathBuf,
    /// The absolute path of the runtime directory.
    pub runtime_dir: PathBuf,
    /// The agent's cgroup, without a leading or trailing slash.
    pub cgroup_root: String,
    /// The agent's resources, without those that devices and modules add.
    pub resources: Vec<v1::Resource>,
    /// True if `disk` was auto-detected.
    pub disk_is_detected: bool,
    pub attributes: Vec<v1::Attribute>,
    pub domain: Option<v1::DomainInfo>,
    /// The containerizer's isolators in use.
    pub isolation: Vec<String>,
    pub disk: BackEndChoice,
    pub allow_root_tasks: bool,
    pub exchange_credentials: bool,
    pub policy: Policy,
    /// The user for tasks whose own user does not exist.
    pub default_user: Option<String>,
    pub kill_grace: Duration,
    pub executors: Timeouts,
    pub gc_delay: Duration,
    pub gc_headroom: f64,
    /// See [`Args::max_log_bytes`] and [`Args::log_files`].
    pub logs: LogLimits,
    pub fetch: Fetch,
    pub images: ImageArgs,
    pub network: NetworkArgs,
    pub pids_max: u64,
    pub stop_tasks_on_exit: bool,
    pub address_file: Option<PathBuf>,
    /// An absolute path.
    pub token_file: PathBuf,
}

/// An invalid setting.
#[derive(Debug)]
pub struct Error {
    /// Empty for a setting that has no flag.
    flag: &'static str,
    problem: String,
    /// The file and line, if a settings file set it.
    location: Option<String>,
}

impl Error {
    pub(crate) fn new(flag: &'static str, problem: impl Into<String>) -> Self {
        Self {
            flag,
            problem: problem.into(),
            location: None,
        }
    }

    fn with_origin(self, origins: &Origins) -> Self {
        Self {
            location: origins.place(self.flag),
            ..self
        }
    }
}

impl fmt::Display for Error {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match &self.location {
            Some(location) => write!(f, "{location}: {}: {}", self.flag, self.problem),
            None if self.flag.is_empty() => f.write_str(&self.problem),
            None => write!(f, "--{}: {}", self.flag, self.problem),
        }
    }
}

impl std::error::Error for Error {}

impl Config {
    /// Validates the flags, detects the unspecified values, and creates the work directory.
    pub fn resolve(args: Args) -> Result<Self, Error> {
        let origins = args.origins.clone();
        Self::resolve_on_host(args).map_err(|error| error.with_origin(&origins))
    }

    fn resolve_on_host(args: Args) -> Result<Self, Error> {
        let advertise = args.advertise.as_ref().and_then(|text| text.rsplit_once(':'));
        let advertise = advertise.map(|(host, port)| (host.to_owned(), port.parse().unwrap_or(0)));
        let listen_ip = args.listen.ip();
        let hostname = args
            .hostname
            .or_else(|| advertise.as_ref().map(|(host, _)| host.clone()));
        let hostname = hostname.unwrap_or_else(|| default_hostname(listen_ip));
        let work_dir = std::fs::create_dir_all(&args.work_dir)
            .and_then(|()| args.work_dir.canonicalize())
            .map_err(|error| {
                Error::new(
                    "work-dir",
                    format!("failed to create {}: {error}", args.work_dir.display()),
                )
            })?;
        let isolation: Vec<String> = args.isolation.into_iter().filter(|name| !name.is_empty()).collect();
        let explicit_isolators = !isolation.is_empty();
        let disk = match args.disk_isolation {
            // The other back ends need root.
            BackEndChoice::Auto if args.rootless => BackEndChoice::parse("du").unwrap_or_default(),
            chosen => chosen,
        };
        let (isolation, disk) = isolators(isolation, disk);
        let writable = existing_paths("writable", args.writable)?;
        let has_own_mounts = isolation.iter().any(|name| name == "filesystem");
        if has_own_mounts {
            check_visible_to_tasks(&work_dir, &writable)?;
        }
        let mut resources = syntax::resources(&args.resources)?;
        let disk_is_detected = detect::add_missing(&mut resources, &work_dir)?;
        let (devices, discovery) = devices::resolve(&args.devices, &args.discovery, &resources)?;
        let policy = Policy {
            explicit_isolators,
            rootless: args.rootless,
            capabilities: privileges::capabilities(&args.allow_capabilities)?,
            rlimits_max: args
                .max_rlimits
                .iter()
                .map(|text| privileges::rlimit(text))
                .collect::<Result<_, _>>()?,
            unconfined: args.allow_unconfined_tasks,
            drop_privileged: args.drop_privileged,
            writable,
            host_volumes: existing_paths("host-volumes", args.host_volumes)?,
            docker_volumes: existing_paths("docker-volumes", Vec::from_iter(args.docker_volumes))?.pop(),
            hidden_sandboxes: (has_own_mounts && !args.shared_sandboxes).then(|| Layout::new(&work_dir).sandboxes()),
            devices,
            discovery,
            io_max: devices::io_max(&args.io_max)?,
            task_address: args.network.task_address(),
        };
        if isolation.iter().any(|name| name == "ports") {
            ports::check(&resources)?;
        }
        if let Some(address) = policy.task_address
            && let Err(error) = std::net::UdpSocket::bind((address, 0))
        {
            return Err(Error::new("task-address", format!("failed to bind {address}: {error}")));
        }
        let token_file = args.token_file.unwrap_or_else(|| work_dir.join("token"));
        let instance = format!("agent-{:08x}", crc32c::crc32c(work_dir.as_os_str().as_encoded_bytes()));
        let runtime_dir = args.runtime_dir.unwrap_or_else(|| match args.rootless {
            true => work_dir.join("run"),
            false => PathBuf::from("/run/proffer").join(&instance),
        });
        let names = [advertise.as_ref().map(|(host, _)| host.as_str()), Some(&hostname)];
        let published_addresses = address::published_addresses(&hostname);
        if advertise.is_none() {
            address::warn_of_loopback(args.listen, &args.master);
        }
        let address = address::detect_address(names, &published_addresses, listen_ip, &args.master);
        let mut attributes = syntax::attributes(&args.attributes)?;
        if address.is_ipv6() && attributes.iter().all(|attribute| attribute.name != IPV6_ATTRIBUTE) {
            attributes.push(crate::container::networks::text(IPV6_ATTRIBUTE, address.to_string()));
        }
        if !args.rootless && isolation.iter().any(|name| name == "capabilities") {
            attributes.extend(privileges::capabilities_attribute(&args.allow_capabilities));
        }
        if isolation.iter().any(|name| name == "rlimits") {
            attributes.push(privileges::rlimits_attribute(&policy.rlimits_max)?);
        }
        Ok(Self {
            address,
            published_addresses,
            allowed_hosts: args.allowed_hosts.into_iter().filter(|name| !name.is_empty()).collect(),
            masters: args.master,
            join_token: args.join_token,
            listen: args.listen,
            hostname,
            advertise_port: advertise.map(|(_, port)| port),
            runtime_dir: std::path::absolute(&runtime_dir)
                .map_err(|error| Error::new("runtime-dir", error.to_string()))?,
            cgroup_root: args
                .cgroup_root
                .unwrap_or_else(|| crate::container::cgroups::default_root(&instance)),
            resources,
            disk_is_detected,
            attributes,
            domain: args.domain,
            isolation,
            disk,
            allow_root_tasks: args.allow_root_tasks,
            exchange_credentials: args.exchange_credentials,
            policy,
            default_user: args.default_user,
            kill_grace: args.kill_grace,
            executors: Timeouts {
                registration: args.executor_registration_timeout,
                reregistration: args.executor_reregistration_timeout,
                recovery: args.recovery_timeout,
                shutdown_grace: args.kill_grace,
            },
            gc_delay: args.gc_delay,
            gc_headroom: args.gc_headroom,
            logs: log_limits(args.max_log_bytes, args.log_files)?,
            fetch: Fetch::resolve(args.fetch)?,
            images: args.images.validate()?,
            network: args.network,
            pids_max: args.pids_max,
            stop_tasks_on_exit: args.stop_tasks_on_exit,
            address_file: args.address_file,
            token_file: std::path::absolute(&token_file)
                .map_err(|error| Error::new("token-file", error.to_string()))?,
            work_dir,
        })
    }

    /// Returns the effective settings as names and values.
    pub fn flags(&self) -> Vec<(&'static str, String)> {
        let mut flags = vec![
            ("master", self.masters.join(",")),
            ("listen", self.listen.to_string()),
            ("hostname", self.hostname.clone()),
            ("allowed-hosts", self.allowed_hosts.join(",")),
            ("work-dir", self.work_dir.display().to_string()),
            ("runtime-dir", self.runtime_dir.display().to_string()),
            ("cgroup-root", self.cgroup_root.clone()),
            ("resources", syntax::format_resources(&self.resources)),
            ("attributes", syntax::format_attributes(&self.attributes)),
            (
                "domain",
                self.domain
                    .as_ref()
                    .map(proffer_proto::domain::show)
                    .unwrap_or_default(),
            ),
            ("isolation", self.isolation.join(",")),
            ("disk-isolation", self.disk.to_string()),
            ("rootless", self.policy.rootless.to_string()),
            ("allow-root-tasks", self.allow_root_tasks.to_string()),
            ("allow-capabilities", Policy::names(self.policy.capabilities)),
            ("allow-unconfined-tasks", self.policy.unconfined.to_string()),
            ("drop-privileged", self.policy.drop_privileged.to_string()),
            ("exchange-credentials", self.exchange_credentials.to_string()),
            ("writable", paths(&self.policy.writable)),
            ("host-volumes", paths(&self.policy.host_volumes)),
            ("docker-volumes", paths(self.policy.docker_volumes.as_slice())),
            ("shared-sandboxes", self.policy.hidden_sandboxes.is_none().to_string()),
            ("io-max", self.policy.io_max.len().to_string()),
            ("default-user", self.default_user.clone().unwrap_or_default()),
            ("kill-grace", seconds(self.kill_grace)),
            ("executor-registration-timeout", seconds(self.executors.registration)),
            (
                "executor-reregistration-timeout",
                seconds(self.executors.reregistration),
            ),
            ("recovery-timeout", seconds(self.executors.recovery)),
            ("gc-delay", seconds(self.gc_delay)),
            ("gc-headroom", self.gc_headroom.to_string()),
            ("max-log-bytes", self.logs.bytes_max.to_string()),
            ("log-files", self.logs.files.to_string()),
            ("pids-max", self.pids_max.to_string()),
            ("token-file", self.token_file.display().to_string()),
            ("stop-tasks-on-exit", self.stop_tasks_on_exit.to_string()),
        ];
        flags.extend(devices::flags(&self.policy));
        flags.extend(self.fetch.flags());
        flags.extend(self.images.flags());
        flags.extend(self.network.flags());
        flags
    }
}

fn default_hostname(listen: IpAddr) -> String {
    if listen.is_unspecified() {
        rustix::system::uname().nodename().to_string_lossy().into_owned()
    } else {
        listen.to_string()
    }
}

/// Wraps a parser as a clap validator that keeps the original text.
fn validated_by<T: 'static>(parse: fn(&str) -> Result<T, Error>) -> impl Fn(&str) -> Result<String, String> + Clone {
    move |text| parse(text).map(|_| text.to_owned()).map_err(|error| error.problem)
}

fn host_port(text: &str) -> Result<String, String> {
    let accepted = || "HOST:PORT with a port from 1 to 65535 is accepted".to_owned();
    let (host, port) = text.trim().rsplit_once(':').ok_or_else(accepted)?;
    let port: u16 = port.parse().map_err(|_| accepted())?;
    let is_valid_host = !host.is_empty() && !host.contains(['/', ' ', '@']);
    (is_valid_host && port > 0)
        .then(|| format!("{host}:{port}"))
        .ok_or_else(accepted)
}

/// Validates a host name with an optional port.
fn allowed_host(text: &str) -> Result<String, String> {
    let text = text.trim();
    let host = text.rsplit_once(':').map_or(text, |(host, _)| host);
    let is_name = |letter: char| letter.is_ascii_alphanumeric() || "-_.".contains(letter);
    let is_host = host.chars().all(is_name) && (host == text || host_port(text).is_ok());
    let accepted = || "host names, such as proffer.example.org,agent1.example.org:5051, are accepted".to_owned();
    is_host.then(|| text.to_owned()).ok_or_else(accepted)
}

fn disk_isolation() -> impl TypedValueParser<Value = BackEndChoice> {
    let names = std::iter::once("auto").chain(BACK_ENDS);
    PossibleValuesParser::new(names).map(|name| BackEndChoice::parse(&name).unwrap_or_default())
}

fn isolator(name: &str) -> Result<String, String> {
    let name = name.trim();
    let is_known = name.is_empty() || name == DISK || ISOLATORS.contains(&name);
    let accepted = || format!("{}, {DISK} are accepted", ISOLATORS.join(", "));
    is_known.then(|| name.to_owned()).ok_or_else(accepted)
}

/// Splits `--isolation` into the containerizer's isolators and the disk quota choice.
fn isolators(mut names: Vec<String>, disk: BackEndChoice) -> (Vec<String>, BackEndChoice) {
    if names.is_empty() {
        return (ISOLATORS.iter().map(|name| (*name).to_owned()).collect(), disk);
    }
    let has_disk = names.extract_if(.., |name| name == DISK).count() > 0;
    (names, if has_disk { disk } else { BackEndChoice::None })
}

fn existing_paths(flag: &'static str, paths: Vec<PathBuf>) -> Result<Vec<PathBuf>, Error> {
    let mut resolved = Vec::new();
    for path in paths.into_iter().filter(|path| !path.as_os_str().is_empty()) {
        if !path.is_absolute() || !path.exists() {
            let problem = format!("{} must be an absolute path that exists", path.display());
            return Err(Error::new(flag, problem));
        }
        resolved.push(path);
    }
    Ok(resolved)
}

/// Rejects directories that containers hide, because no task could then start.
fn check_visible_to_tasks(work_dir: &Path, writable: &[PathBuf]) -> Result<(), Error> {
    if let Some(private) = ["/dev", "/proc", "/sys"].iter().find(|path| work_dir.starts_with(path)) {
        let problem = format!(
            "{} is in {private}, and tasks have their own {private}",
            work_dir.display()
        );
        return Err(Error::new("work-dir", problem));
    }
    // These exist in every task's `/dev`.
    let provided = ["/dev/shm", "/dev/pts", "/dev/mqueue"];
    for path in writable {
        let canonical = path.canonicalize().unwrap_or_else(|_| path.clone());
        let private = ["/tmp", "/dev"]
            .iter()
            .find(|private| canonical.starts_with(private) && canonical != Path::new(private));
        if let Some(private) = private
            && !work_dir.starts_with(&canonical)
            && !provided.iter().any(|provided| canonical == Path::new(provided))
        {
            let problem = format!(
                "{} is in {private}, and tasks have their own {private}: choose a directory elsewhere",
                path.display()
            );
            return Err(Error::new("writable", problem));
        }
    }
    Ok(())
}

fn check_exists(flag: &'static str, path: Option<&Path>) -> Result<(), Error> {
    let Some(path) = path else { return Ok(()) };
    let found = path.metadata().map(drop);
    found.map_err(|error| Error::new(flag, format!("{}: {error}", path.display())))
}

fn seconds(duration: Duration) -> String {
    duration.as_secs_f64().to_string()
}

fn paths(paths: &[PathBuf]) -> String {
    let texts: Vec<_> = paths.iter().map(|path| path.display().to_string()).collect();
    texts.join(",")
}

fn cgroup_root(path: &str) -> Result<String, String> {
    let path = path.trim_matches('/');
    let is_bad = path.is_empty() || path.split('/').any(|part| matches!(part, "" | "." | ".."));
    match is_bad {
        true => Err("expected a path below the root of the cgroup hierarchy, such as proffer/agent".to_owned()),
        false => Ok(path.to_owned()),
    }
}

fn domain(text: &str) -> Result<v1::DomainInfo, String> {
    proffer_proto::domain::parse(text).map_err(|rejection| format!("{} is accepted", rejection.accepted))
}

fn fraction(text: &str) -> Result<f64, String> {
    let fraction = text.trim().parse().ok().filter(|value| (0.0..=1.0).contains(value));
    fraction.ok_or_else(|| "a number from 0 to 1, such as 0.1, is accepted".to_owned())
}

fn log_limits(bytes_max: u64, files: u32) -> Result<LogLimits, Error> {
    let bytes_max = at_least("max-log-bytes", bytes_max, 4096 * u64::from(files))?;
    Ok(LogLimits { bytes_max, files })
}

fn at_least(flag: &'static str, value: u64, minimum: u64) -> Result<u64, Error> {
    if value < minimum {
        return Err(Error::new(
            flag,
            format!("{value} is too small: {minimum} or more is accepted"),
        ));
    }
    Ok(value)
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Command {
        #[command(flatten)]
        args: Args,
    }

    fn resolve(arguments: &[&str]) -> Result<Config, String> {
        let directory = tempfile::tempdir().unwrap();
        let fixed = [
            "agent",
            "--master",
            "127.0.0.1:5050",
            "--work-dir",
            directory.path().to_str().unwrap(),
        ];
        let command = Command::try_parse_from(fixed.iter().chain(arguments)).map_err(|error| error.to_string())?;
        Config::resolve(command.args).map_err(|error| error.to_string())
    }

    #[test]
    fn what_is_left_open_is_detected() {
        let config = resolve(&["--resources", "cpus:0.5;ports:[31000-31009]"]).unwrap();
        let texts = syntax::format_resources(&config.resources);
        assert!(texts.starts_with("cpus:0.5;disk:"), "{texts}");
        assert!(
            texts.contains(";mem:") && texts.ends_with(";ports:[31000-31009]"),
            "{texts}"
        );
        // If the disk is reserved, no unreserved disk is detected.
        let config = resolve(&["--resources", "disk(db):100"]).unwrap();
        assert!(syntax::format_resources(&config.resources).contains("disk(db):100;mem:"));
        assert!(!config.disk_is_detected);
        assert_eq!(config.hostname, "127.0.0.1");
        assert_eq!(config.kill_grace, Duration::from_secs(5));
        let config = resolve(&["--allow-capabilities", "cap_net_raw=a,CAP_CHOWN"]).unwrap();
        assert_eq!(config.policy.capabilities, 1 << 13 | 1);
    }

    #[test]
    fn what_is_given_as_nothing_is_not_detected() {
        let json = r#"[{"name":"disk","type":"SCALAR","scalar":{"value":0}}]"#;
        for (given, name) in [
            ("cpus:1;disk:0", "disk"),
            ("mem:0MiB", "mem"),
            ("cpus:0", "cpus"),
            (json, "disk"),
            ("ports:[]", "ports"),
        ] {
            let texts = syntax::format_resources(&resolve(&["--resources", given]).unwrap().resources);
            assert!(
                !texts.contains(name) && texts.split(';').count() == 3,
                "{given}: {texts}"
            );
        }
    }

    #[test]
    fn a_directory_that_no_task_would_see_is_refused() {
        let below_tmp = tempfile::tempdir_in("/tmp").unwrap();
        let elsewhere = tempfile::tempdir_in("/var/tmp").unwrap();
        let writable = |path: &Path| resolve(&["--writable", path.to_str().unwrap()]);
        let refused = writable(below_tmp.path()).unwrap_err();
        assert!(refused.contains("tasks have their own"), "{refused}");
        for good in [elsewhere.path(), Path::new("/tmp"), Path::new("/dev/shm")] {
            assert_eq!(writable(good).unwrap().policy.writable, [good.to_owned()]);
        }
        let link = elsewhere.path().join("link");
        std::os::unix::fs::symlink(below_tmp.path(), &link).unwrap();
        assert!(writable(&link).is_err());
        let work_dir = check_visible_to_tasks(Path::new("/dev/shm/proffer"), &[])
            .unwrap_err()
            .to_string();
        assert!(work_dir.starts_with("--work-dir"), "{work_dir}");
    }

    #[test]
    fn a_bad_flag_is_named_with_what_would_be_accepted() {
        for (arguments, flag) in [
            (["--resources", "cpus:-1"], "--resources"),
            (["--resources", "ports:[9-3]"], "--resources"),
            (["--kill-grace", "NaN"], "--kill-grace"),
            (["--isolation", "magic"], "--isolation"),
            (["--disk-isolation", "magic"], "--disk-isolation"),
            (["--advertise", "nowhere"], "--advertise"),
            (["--cgroup-root", "../x"], "--cgroup-root"),
            (["--max-log-bytes", "1"], "--max-log-bytes"),
            (["--max-rlimits", "nofile=unlimited"], "--max-rlimits"),
            (["--allow-capabilities", "FLY"], "--allow-capabilities"),
            (["--writable", "somewhere"], "--writable"),
            (["--host-volumes", "/no/such"], "--host-volumes"),
            (["--log-files", "0"], "--log-files"),
            (["--gc-headroom", "1.1"], "--gc-headroom"),
            (["--allowed-hosts", "http://agents.example.org"], "--allowed-hosts"),
            (["--allowed-hosts", "agents.example.org:http"], "--allowed-hosts"),
            (["--fetch-ca-file", "/no/such/file"], "--fetch-ca-file"),
        ] {
            let error = resolve(&arguments).unwrap_err();
            assert!(error.contains(flag), "{arguments:?}: {error}");
        }
    }

    #[test]
    fn plain_numbers_are_seconds_and_bytes() {
        let config = resolve(&[
            "--gc-delay=604800",
            "--kill-grace=0.5",
            "--max-log-bytes=104857600",
            "--fetch-bytes-max=10GB",
            "--recovery-timeout=1h",
        ]);
        let config = config.unwrap();
        assert_eq!(
            (config.gc_delay.as_secs(), config.kill_grace.as_millis()),
            (604_800, 500)
        );
        assert_eq!(
            (config.logs.bytes_max, config.fetch.bytes_max),
            (100 << 20, 10_000_000_000)
        );
        assert_eq!(config.executors.recovery, Duration::from_secs(3600));
    }

    #[test]
    fn a_flag_switches_off_what_a_file_switches_on() {
        let is_allowed = |flags: &[&str]| resolve(flags).unwrap().allow_root_tasks;
        let flags = [&["--allow-root-tasks"][..], &["--allow-root-tasks=false"], &[]];
        assert_eq!(flags.map(is_allowed), [true, false, false]);
    }

    #[test]
    fn what_is_wrong_on_this_host_is_named_with_its_line() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("agent.toml");
        let work_dir = directory.path().join("work");
        let text = format!("master = 'a:1'\nwork-dir = {work_dir:?}\n\nwritable = ['/no/such']\n");
        std::fs::write(&path, text).unwrap();
        let arguments = ["agent", "--config", path.to_str().unwrap()].map(Into::into);
        let command = proffer_settings::with_config(<Command as clap::CommandFactory>::command().name("agent"));
        let (command, origins) = proffer_settings::with_file(command, &arguments).unwrap();
        let matches = command.get_matches_from(arguments);
        let mut args = <Command as clap::FromArgMatches>::from_arg_matches(&matches)
            .unwrap()
            .args;
        args.origins = origins;
        let error = Config::resolve(args).unwrap_err().to_string();
        assert!(
            error.contains("agent.toml, line 4: writable: /no/such must be"),
            "{error}"
        );
    }
}
