//! The master's settings: flags, environment variables and the settings file, validated into a [`Config`].
//!
//! Each value is validated by its flag's parser, whatever its source: see `proffer-settings`.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use clap::builder::{BoolishValueParser, PossibleValuesParser, TypedValueParser};
use clap::{ArgAction, ValueEnum};
use proffer_master_core::LEVEL;
use proffer_master_core::allocator::{AgentOrder, Policy};
use proffer_pages::external_links::PageLinks;
use proffer_proto::domain;
use proffer_proto::v1::DomainInfo;
use proffer_settings::{Effective, OrNever, Origins};

use proffer_http::internal::stream_queue::QueueLimits;

/// The minimum length of `--page-code`, the code that logs a browser in. A shorter code could be guessed.
const PAGE_CODE_MIN: usize = 20;

/// A list of addresses. The alias makes clap treat it as a single value.
type Addresses = Vec<String>;

/// The flags of a master.
#[derive(Debug, Clone, clap::Args)]
pub struct Args {
    /// Address to listen on. Port 0 lets the kernel choose a port
    #[arg(
        long,
        env = "PROFFER_MASTER_LISTEN",
        value_name = "IP:PORT",
        default_value = "127.0.0.1:5050",
        value_parser = proffer_settings::listening_address
    )]
    pub listen: SocketAddr,
    /// Address advertised to agents, frameworks and other masters
    ///
    /// Defaults to the listen address, or to the host name if that is 0.0.0.0.
    #[arg(long, env = "PROFFER_MASTER_ADVERTISE", value_name = "HOST:PORT", value_parser = host_and_port)]
    pub advertise: Option<String>,
    /// Directory for the master's identity, log and snapshots
    #[arg(
        long,
        env = "PROFFER_MASTER_WORK_DIR",
        value_name = "DIR",
        default_value = "/var/lib/proffer/master"
    )]
    pub work_dir: PathBuf,
    /// All masters of a new group, including this one. Use the same list on each
    ///
    /// Once the group has formed, the list is only used to find the other masters.
    #[arg(
        long,
        env = "PROFFER_MASTER_PEERS",
        value_name = "HOST:PORT,...",
        value_parser = addresses,
        conflicts_with = "join"
    )]
    pub peers: Option<Addresses>,
    /// Masters of an existing group to join as a learner
    ///
    /// Once this master has joined, the list is only used to find the other masters.
    #[arg(long, env = "PROFFER_MASTER_JOIN", value_name = "HOST:PORT,...", value_parser = addresses)]
    pub join: Option<Addresses>,
    /// Join token, or `@FILE`, with which this master fetches the cluster key
    ///
    /// `proffer access join --masters` prints a token for one master. It is ignored once the master has the key.
    #[arg(long, env = "PROFFER_CREDENTIAL", hide_env_values = true, value_name = "TOKEN")]
    pub join_token: Option<String>,
    /// File with the cluster key, which all masters share; defaults to `cluster.key` in the work directory
    ///
    /// The first master of a new cluster generates it. Masters with the same `--peers` need copies of one file.
    #[arg(long, env = "PROFFER_MASTER_CLUSTER_KEY_FILE", value_name = "FILE")]
    pub cluster_key_file: Option<PathBuf>,
    /// Accept a cluster key that differs from the previous one
    ///
    /// Start all masters with this flag once, after replacing `cluster.key`. Agents then need a new join token, and
    /// users and programs need new tokens. Task secrets are preserved if the previous key is next to the new one, as
    /// `cluster.key.old`.
    #[arg(long, env = "PROFFER_MASTER_NEW_KEY", value_name = "BOOL", value_parser = BoolishValueParser::new(),
        action = ArgAction::Set, num_args = 0..=1, require_equals = true, default_missing_value = "true", default_value = "false")]
    pub new_key: bool,
    /// PEM certificate chain for browsers and third-party clients; reloaded when the file changes
    ///
    /// By default they get a certificate from the cluster's own CA, which `proffer access ca` prints. Proffer's own
    /// programs need neither.
    #[arg(long, env = "PROFFER_MASTER_TLS_CERT", value_name = "FILE", requires = "tls_key")]
    pub tls_cert: Option<PathBuf>,
    /// PEM private key for `--tls-cert`
    #[arg(long, env = "PROFFER_MASTER_TLS_KEY", value_name = "FILE", requires = "tls_cert")]
    pub tls_key: Option<PathBuf>,
    /// PEM certificate chain in which an external CA certifies the cluster's CA
    ///
    /// Browsers that trust the external CA then trust the master. `proffer access ca --request` prints the signing
    /// request.
    #[arg(
        long,
        env = "PROFFER_MASTER_CA_CERT",
        value_name = "FILE",
        conflicts_with = "tls_cert"
    )]
    pub ca_cert: Option<PathBuf>,
    /// Clients that may connect without TLS; defaults to local clients, or to all while authentication is optional
    ///
    /// Other clients are redirected to TLS. `/health` is always available.
    #[arg(
        long,
        alias = "plain",
        env = "PROFFER_MASTER_ALLOW_PLAINTEXT",
        value_name = "WHO",
        ignore_case = true
    )]
    pub allow_plaintext: Option<PlainHttp>,
    /// Audit log file for changes, scoped tokens and denied calls; by default these go to the master's log
    #[arg(long, env = "PROFFER_MASTER_AUDIT_FILE", value_name = "FILE")]
    pub audit_file: Option<PathBuf>,
    /// Rotate the audit file to `FILE.1` at 64 MiB
    ///
    /// With `false`, the master deletes no line, and another program can rotate the file.
    #[arg(long, env = "PROFFER_MASTER_AUDIT_ROTATION", value_name = "BOOL", value_parser = BoolishValueParser::new(),
        action = ArgAction::Set, num_args = 0..=1, require_equals = true, default_missing_value = "true", default_value = "true")]
    pub audit_rotation: bool,
    /// Highest registry format to use; defaults to the newest supported
    ///
    /// Set it during an upgrade to allow a rollback to the previous version.
    #[arg(long, env = "PROFFER_MASTER_COMPATIBILITY", value_name = "LEVEL", value_parser = level)]
    pub compatibility: Option<u32>,
    /// Display name of the cluster
    #[arg(long, env = "PROFFER_MASTER_CLUSTER", value_name = "NAME", default_value = "proffer")]
    pub cluster: String,
    /// Region and zone of this master. All masters must be in one region
    ///
    /// Agents in other regions are offered only to frameworks with the capability REGION_AWARE.
    #[arg(long, env = "PROFFER_MASTER_DOMAIN", value_name = "REGION/ZONE", value_parser = region_and_zone)]
    pub domain: Option<DomainInfo>,
    /// Time after which an unanswered offer is rescinded; `none` for never
    #[arg(
        long,
        env = "PROFFER_MASTER_OFFER_TIMEOUT",
        value_name = "DURATION",
        default_value = "5min",
        value_parser = proffer_settings::duration_or_none
    )]
    pub offer_timeout: OrNever,
    /// Time after which an unanswered offer is rescinded if another framework is waiting for its resources; `none` to
    /// use the offer timeout
    #[arg(
        long,
        alias = "offer-patience",
        env = "PROFFER_MASTER_CONTENDED_OFFER_TIMEOUT",
        value_name = "DURATION",
        default_value = "1s",
        value_parser = proffer_settings::duration_or_none
    )]
    pub contended_offer_timeout: OrNever,
    /// Longest time that a gang may hold resources while it waits for more
    #[arg(
        long,
        env = "PROFFER_MASTER_GANG_WAIT_MAX",
        value_name = "DURATION",
        default_value = "1h",
        value_parser = proffer_settings::longer_than_zero
    )]
    pub gang_wait_max: Duration,
    /// Time after which unused reserved and guaranteed resources are offered to other roles as revocable
    #[arg(
        long,
        env = "PROFFER_MASTER_IDLE_AFTER",
        value_name = "DURATION",
        default_value = "1min",
        value_parser = proffer_settings::longer_than_zero
    )]
    pub idle_after: Duration,
    /// Grace period for frameworks to stop revocable tasks before the master preempts them
    #[arg(
        long,
        env = "PROFFER_MASTER_REVOCABLE_GRACE",
        value_name = "DURATION",
        default_value = "10s",
        value_parser = proffer_settings::longer_than_zero
    )]
    pub revocable_grace: Duration,
    /// Allocation policy: `drf` for weighted dominant resource fairness, `priority` to serve the role with the largest
    /// weight first
    #[arg(
        long,
        env = "PROFFER_MASTER_ALLOCATOR",
        value_name = "POLICY",
        default_value = "drf",
        ignore_case = true,
        value_parser = policy()
    )]
    pub allocator: Policy,
    /// Order in which agents are offered: `slot` oldest first, `pack` fullest first, `spread` emptiest first
    #[arg(
        long,
        env = "PROFFER_MASTER_AGENT_ORDER",
        value_name = "ORDER",
        default_value = "slot",
        ignore_case = true,
        value_parser = agent_order()
    )]
    pub agent_order: AgentOrder,
    /// Interval between pings to an agent
    #[arg(
        long,
        env = "PROFFER_MASTER_AGENT_PING_INTERVAL",
        value_name = "DURATION",
        default_value = "15s",
        value_parser = proffer_settings::longer_than_zero
    )]
    pub agent_ping_interval: Duration,
    /// Number of consecutive missed pings after which an agent is marked unreachable
    #[arg(
        long,
        env = "PROFFER_MASTER_AGENT_PING_MISSES",
        value_name = "COUNT",
        default_value = "5",
        value_parser = count::<u32>
    )]
    pub agent_ping_misses: u32,
    /// Time for agents to reregister after an election before they are marked unreachable
    #[arg(
        long,
        env = "PROFFER_MASTER_AGENT_REREGISTER_TIMEOUT",
        value_name = "DURATION",
        default_value = "10min",
        value_parser = proffer_settings::longer_than_zero
    )]
    pub agent_reregister_timeout: Duration,
    /// Minimum time for frameworks to resubscribe after an election before they are removed
    #[arg(
        long,
        env = "PROFFER_MASTER_FRAMEWORK_RESUBSCRIBE_TIMEOUT",
        value_name = "DURATION",
        default_value = "1min",
        value_parser = proffer_settings::longer_than_zero
    )]
    pub framework_resubscribe_timeout: Duration,
    /// Number of registry changes after which a snapshot is taken
    ///
    /// A snapshot is also taken when the changes reach half the size of the registry, and at least 4 MiB.
    #[arg(
        long,
        env = "PROFFER_MASTER_SNAPSHOT_ENTRIES",
        value_name = "COUNT",
        default_value = "100000",
        value_parser = count::<u64>
    )]
    pub snapshot_entries: u64,
    /// Directory for daily backups, outside the work directory; those of the last 7 days are kept
    #[arg(long, env = "PROFFER_MASTER_BACKUP_DIR", value_name = "PATH")]
    pub backup_dir: Option<PathBuf>,
    /// Limit on the total replicated state, of which one team may use 7/16; at least 1MiB
    #[arg(
        long,
        env = "PROFFER_MASTER_STATE_BYTES_MAX",
        value_name = "SIZE",
        default_value = "300MiB",
        value_parser = state_bytes
    )]
    pub state_bytes_max: u64,
    /// Log level: error, warn, info, debug, trace, or directives such as `info,raft=debug`
    #[arg(
        long,
        env = "PROFFER_MASTER_LOG_LEVEL",
        value_name = "LEVEL",
        default_value = "info",
        value_parser = proffer_settings::log_level
    )]
    pub log_level: String,
    /// Log format
    #[arg(
        long,
        env = "PROFFER_MASTER_LOG_FORMAT",
        value_name = "FORMAT",
        default_value = "text",
        ignore_case = true
    )]
    pub log_format: LogFormat,
    /// File to which the master writes its `host:port` once it is serving
    #[arg(long, env = "PROFFER_MASTER_ADDRESS_FILE", value_name = "FILE")]
    pub address_file: Option<PathBuf>,
    /// Additional host names under which browsers and tools reach this master, besides the advertised name and the host
    /// name
    ///
    /// The master rejects cross-site requests, and HTTP requests for any other name that contains a dot. List the hosts
    /// of reverse proxies here. gRPC clients may use any name.
    #[arg(long, alias = "page-hosts", env = "PROFFER_MASTER_ALLOWED_HOSTS", value_name = "HOST,...", value_parser = hosts)]
    pub allowed_hosts: Option<Addresses>,
    /// Principals whose schedulers get only the fields and enum values of Mesos in JSON events; `all` for every one
    ///
    /// This is for frameworks that drop an event with an unknown field, such as mesos-compose.
    #[arg(long, env = "PROFFER_MASTER_STRICT_JSON", value_name = "PRINCIPAL,...", value_parser = principals)]
    pub strict_json: Option<Addresses>,
    /// Space-separated external links to show on the pages of agents, tasks, services and jobs
    ///
    /// For example `Grafana=https://g.example/d/x?var-task={task}&from={from}`. A link appears on each page that can
    /// fill in all of its placeholders: {agent}, {host}, {framework}, {task}, {service}, {job}. {from} and {to} are
    /// timestamps in milliseconds. An underscore in a name is shown as a space.
    #[arg(long, env = "PROFFER_MASTER_PAGE_LINK", value_name = "NAME=URL ...")]
    pub page_link: Option<PageLinks>,
    /// Whether the web UI can change the cluster
    #[arg(
        long,
        env = "PROFFER_MASTER_PAGES",
        value_name = "MODE",
        default_value = "full",
        ignore_case = true
    )]
    pub pages: Pages,
    /// Reusable code that logs a browser in as administrator at `/ui/login?code=CODE` while this master runs
    ///
    /// `proffer dev` prints a URL with such a code. Pass it in the environment, where other users cannot see it.
    #[arg(
        long,
        env = "PROFFER_MASTER_PAGE_CODE",
        hide_env_values = true,
        value_name = "CODE",
        value_parser = page_code
    )]
    pub page_code: Option<String>,
    /// The source of each setting
    #[arg(skip)]
    pub origins: Origins,
}

/// The mode of the web UI.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub enum Pages {
    /// View and change the cluster.
    #[default]
    Full,
    /// View only.
    ReadOnly,
}

/// The clients that may connect without TLS.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum PlainHttp {
    /// No clients
    No,
    /// Clients on this host
    Loopback,
    /// All clients
    All,
}

/// The log format.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// Human-readable text
    Text,
    /// One JSON object per line
    Json,
}

/// How a master without a cluster bootstraps.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Bootstrap {
    /// Create a single-master cluster.
    #[default]
    Alone,
    /// Form a group with these masters, which include this one.
    Peers(Vec<String>),
    /// Join the group of these masters.
    Join(Vec<String>),
}

/// Validated settings.
#[derive(Debug, Clone)]
pub struct Config {
    pub listen: SocketAddr,
    /// The advertised address; the listen address if unset.
    pub advertise: Option<String>,
    /// The directory for durable state.
    pub work_dir: PathBuf,
    /// How to bootstrap if the master has no cluster yet.
    pub bootstrap: Bootstrap,
    /// A join token, or `@FILE`.
    pub join_token: Option<String>,
    /// The cluster key file; in the work directory if unset.
    pub cluster_key_file: Option<PathBuf>,
    /// Accept a cluster key that differs from the previous one.
    pub new_key: bool,
    /// The certificate and private key for browsers and third-party clients; issued by the cluster's CA if unset.
    pub tls_files: Option<(PathBuf, PathBuf)>,
    /// The certificate chain from the cluster's CA to an external CA.
    pub ca_cert: Option<PathBuf>,
    /// The clients that may connect without TLS.
    pub plaintext: Option<PlainHttp>,
    /// The audit log file; the master's log if unset.
    pub audit_file: Option<PathBuf>,
    /// True if the master rotates the audit file.
    pub audit_rotation: bool,
    /// The settings of the state machine. The server adds the description of this master.
    pub core: proffer_master_core::Config,
    pub cluster: String,
    /// The master's fault domain.
    pub domain: Option<DomainInfo>,
    /// The directory for daily backups.
    pub backup_dir: Option<PathBuf>,
    /// The number of changes between snapshots.
    pub snapshot_entries: u64,
    /// The log filter.
    pub log_level: String,
    pub log_format: LogFormat,
    /// The file to which the master writes its address once it is serving.
    pub address_file: Option<PathBuf>,
    /// Additional host names under which browsers reach the master.
    pub allowed_hosts: Vec<String>,
    /// The principals whose schedulers get only the fields of Mesos in JSON.
    pub strict_json: Vec<String>,
    /// External links in the web UI.
    pub page_links: PageLinks,
    pub pages: Pages,
    /// A reusable administrator login code.
    pub page_code: Option<String>,
    /// The effective settings, for display.
    pub settings: Vec<Effective>,
    /// The queue limits beyond which a stream's slow reader is disconnected.
    pub stream_limits: QueueLimits,
}

/// An invalid setting.
#[derive(Debug, thiserror::Error)]
#[error("{setting} is {value:?}: {problem}")]
pub struct Error {
    /// The setting's name.
    pub setting: &'static str,
    /// Its value.
    pub value: String,
    /// The reason, or the accepted values.
    pub problem: String,
}

impl Config {
    /// Returns default settings for a work directory, with an ephemeral loopback port.
    pub fn in_directory(work_dir: &Path) -> Self {
        use clap::{Args as _, FromArgMatches as _};
        let command = Args::augment_args(clap::Command::new("master")).mut_args(|arg| arg.env(None::<&str>));
        let args = Args::from_arg_matches(&command.get_matches_from(["master"]));
        let defaults = Self::from_args(args.expect("no flag is required"));
        Self {
            listen: SocketAddr::from(([127, 0, 0, 1], 0)),
            work_dir: work_dir.to_path_buf(),
            ..defaults.expect("the default flags are valid")
        }
    }

    /// Builds the settings from parsed flags.
    ///
    /// # Errors
    /// Two settings conflict.
    pub fn from_args(args: Args) -> Result<Self, Error> {
        let core = proffer_master_core::Config {
            ping_interval: args.agent_ping_interval,
            ping_misses: args.agent_ping_misses,
            agent_timeout: args.agent_ping_interval.saturating_mul(args.agent_ping_misses),
            agent_reregister_timeout: args.agent_reregister_timeout,
            framework_resubscribe_timeout: args.framework_resubscribe_timeout,
            offer_timeout: args.offer_timeout,
            contended_offer_timeout: args.contended_offer_timeout,
            gang_wait_max: args.gang_wait_max,
            idle_after: args.idle_after,
            revocable_grace: args.revocable_grace,
            allocator: args.allocator,
            agent_order: args.agent_order,
            state_bytes_max: args.state_bytes_max,
            level: args.compatibility.unwrap_or(LEVEL),
            ..proffer_master_core::Config::default()
        };
        Ok(Self {
            listen: args.listen,
            advertise: args.advertise,
            work_dir: args.work_dir,
            bootstrap: bootstrap(args.peers, args.join)?,
            join_token: args.join_token,
            cluster_key_file: args.cluster_key_file,
            new_key: args.new_key,
            tls_files: args.tls_cert.zip(args.tls_key),
            ca_cert: args.ca_cert,
            plaintext: args.allow_plaintext,
            audit_file: args.audit_file,
            audit_rotation: args.audit_rotation,
            core,
            cluster: args.cluster,
            domain: args.domain,
            backup_dir: args.backup_dir,
            snapshot_entries: args.snapshot_entries,
            log_level: args.log_level,
            log_format: args.log_format,
            address_file: args.address_file,
            allowed_hosts: args.allowed_hosts.unwrap_or_default(),
            strict_json: args.strict_json.unwrap_or_default(),
            page_links: args.page_link.unwrap_or_default(),
            pages: args.pages,
            page_code: args.page_code,
            settings: args.origins.settings().to_vec(),
            stream_limits: QueueLimits::default(),
        })
    }
}

fn policy() -> impl TypedValueParser<Value = Policy> {
    PossibleValuesParser::new(["drf", "priority"]).map(|name| match name.to_lowercase().as_str() {
        "priority" => Policy::Priority,
        _ => Policy::Drf,
    })
}

fn agent_order() -> impl TypedValueParser<Value = AgentOrder> {
    PossibleValuesParser::new(["slot", "pack", "spread"]).map(|name| match name.to_lowercase().as_str() {
        "pack" => AgentOrder::Pack,
        "spread" => AgentOrder::Spread,
        _ => AgentOrder::Slot,
    })
}

fn count<T: FromStr + PartialOrd + From<u8>>(value: &str) -> Result<T, String> {
    let count = value.trim().parse().ok().filter(|count| *count >= T::from(1));
    count.ok_or_else(|| "expected a whole number of at least 1".to_owned())
}

fn page_code(value: &str) -> Result<String, String> {
    let is_code = value.len() >= PAGE_CODE_MIN && value.bytes().all(|byte| byte.is_ascii_alphanumeric());
    is_code
        .then(|| value.to_owned())
        .ok_or_else(|| format!("expected at least {PAGE_CODE_MIN} random letters and digits"))
}

fn state_bytes(value: &str) -> Result<u64, String> {
    let bytes = proffer_settings::bytes(value)?;
    let is_enough = bytes >= 1 << 20;
    is_enough
        .then_some(bytes)
        .ok_or_else(|| "expected a size of at least 1MiB".to_owned())
}

/// Parses `host:port`.
pub(crate) fn host_and_port(value: &str) -> Result<String, String> {
    let hint = "expected a host and a port, such as master1.example.org:5050";
    let authority = http::uri::Authority::from_str(value).ok();
    let is_address = |authority: &http::uri::Authority| {
        let has_port = authority.port_u16().is_some_and(|port| port > 0);
        has_port && !authority.host().is_empty() && !value.contains('@')
    };
    authority
        .filter(is_address)
        .map(|authority| authority.to_string())
        .ok_or_else(|| hint.to_owned())
}

/// Parses and sorts a list of master addresses.
fn addresses(value: &str) -> Result<Vec<String>, String> {
    let hint = "expected a list of distinct masters, such as master1:5050,master2:5050,master3:5050";
    let addresses: Result<Vec<String>, String> = value.split(',').map(|item| host_and_port(item.trim())).collect();
    let mut addresses = addresses.map_err(|_| hint.to_owned())?;
    addresses.sort();
    if addresses.windows(2).any(|pair| pair[0] == pair[1]) {
        return Err(hint.to_owned());
    }
    Ok(addresses)
}

/// Parses a list of host names with optional ports.
fn principals(value: &str) -> Result<Vec<String>, String> {
    let names = Vec::from_iter(value.split(',').map(|name| name.trim().to_owned()));
    match names.iter().any(String::is_empty) {
        true => Err("expected a list of principals, such as compose,reports, or `all`".to_owned()),
        false => Ok(names),
    }
}

fn hosts(value: &str) -> Result<Vec<String>, String> {
    let hint = "expected a list of host names, such as proffer.example.org,master1.example.org:5050";
    let host = |item: &str| {
        let authority = http::uri::Authority::from_str(item.trim()).ok();
        let is_host = |authority: &http::uri::Authority| {
            let rest = authority.as_str().strip_prefix(authority.host());
            let has_port = rest == Some("") || authority.port_u16().is_some_and(|port| port > 0);
            has_port && !authority.host().is_empty() && !item.contains('@')
        };
        authority.filter(is_host).map(|authority| authority.to_string())
    };
    let hosts: Option<Vec<String>> = value.split(',').map(host).collect();
    hosts.ok_or_else(|| hint.to_owned())
}

fn bootstrap(peers: Option<Vec<String>>, join: Option<Vec<String>>) -> Result<Bootstrap, Error> {
    match (peers, join) {
        (None, None) => Ok(Bootstrap::Alone),
        (Some(peers), None) => Ok(Bootstrap::Peers(peers)),
        (None, Some(join)) => Ok(Bootstrap::Join(join)),
        (Some(_), Some(join)) => Err(Error {
            setting: "join",
            value: join.join(","),
            problem: "peers is set too. Set peers to form a new group, or join to enter an existing one".to_owned(),
        }),
    }
}

fn region_and_zone(value: &str) -> Result<DomainInfo, String> {
    domain::parse(value).map_err(|rejection| format!("expected {}", rejection.accepted))
}

fn level(value: &str) -> Result<u32, String> {
    let hint = || format!("expected a registry format level from 1 to {LEVEL}");
    let level = value.parse().map_err(|_| hint())?;
    (1..=LEVEL).contains(&level).then_some(level).ok_or_else(hint)
}

#[cfg(test)]
mod tests {
    use clap::{Args as _, FromArgMatches as _};
    use proffer_settings::{with_config, with_file};

    use super::*;

    fn read(flags: &[&str]) -> Result<Config, String> {
        let arguments: Vec<_> = ["master"].iter().chain(flags).map(Into::into).collect();
        let command = with_config(Args::augment_args(clap::Command::new("master")));
        let (command, _) = with_file(command, &arguments).map_err(|error| error.to_string())?;
        let matches = command
            .try_get_matches_from(arguments)
            .map_err(|error| error.to_string())?;
        Config::from_args(Args::from_arg_matches(&matches).unwrap()).map_err(|error| error.to_string())
    }

    fn refusal(flag: &str, value: &str) -> String {
        read(&[&format!("--{flag}={value}")]).unwrap_err()
    }

    #[test]
    fn the_defaults_are_those_of_masters_in_tests() {
        let config = read(&[]).unwrap();
        assert_eq!(
            (config.listen.port(), config.core.offer_timeout),
            (5050, Some(Duration::from_secs(300)))
        );
        let durations = [
            config.core.gang_wait_max,
            config.core.idle_after,
            config.core.revocable_grace,
            config.core.ping_interval,
            config.core.agent_reregister_timeout,
            config.core.framework_resubscribe_timeout,
        ];
        assert_eq!(durations, [3600, 60, 10, 15, 600, 60].map(Duration::from_secs));
        assert_eq!(config.core.contended_offer_timeout, Some(Duration::from_secs(1)));
        assert_eq!((config.core.ping_misses, config.snapshot_entries), (5, 100_000));
        assert_eq!((config.core.state_bytes_max, config.core.level), (300 << 20, LEVEL));
        assert_eq!((&*config.cluster, &*config.log_level), ("proffer", "info"));
        let plaintext = Config {
            listen: config.listen,
            ..Config::in_directory(Path::new("/var/lib/proffer/master"))
        };
        assert_eq!(format!("{config:?}"), format!("{plaintext:?}"));
    }

    #[test]
    fn the_allocator_is_chosen_by_name() {
        let config = read(&["--allocator", "priority", "--agent-order", "pack"]).unwrap();
        assert_eq!(
            (config.core.allocator, config.core.agent_order),
            (Policy::Priority, AgentOrder::Pack)
        );
        assert!(refusal("allocator", "fair").contains("drf, priority"));
        assert!(refusal("agent-order", "random").contains("slot, pack, spread"));
    }

    #[test]
    fn the_group_of_masters_is_a_sorted_list() {
        let config = read(&[
            "--peers",
            "b:1, a:1,[::1]:5050",
            "--compatibility=1",
            "--state-bytes-max=2GiB",
        ])
        .unwrap();
        let list = ["[::1]:5050", "a:1", "b:1"].map(str::to_owned);
        assert_eq!(config.bootstrap, Bootstrap::Peers(list.to_vec()));
        assert_eq!((config.core.level, config.core.state_bytes_max), (1, 2 << 30));
    }

    #[test]
    fn files_of_earlier_versions_are_read() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().join("master.conf");
        let text = "# mine\nlisten = 0.0.0.0:6000\ncluster = \"blue\" # name\noffer-timeout=30secs\noffer-patience=none\n\
                    peers = b:1, a:1\nstate-bytes-max = 64MiB\nagent-ping-interval = 1.5min\nsnapshot-entries = 7\n";
        std::fs::write(&path, text).unwrap();
        let config = read(&["--config", path.to_str().unwrap(), "--cluster", "red"]).unwrap();
        assert_eq!((config.listen.port(), config.cluster.as_str()), (6000, "red"));
        assert_eq!(
            (config.core.offer_timeout, config.core.contended_offer_timeout),
            (Some(Duration::from_secs(30)), None)
        );
        assert_eq!(
            config.bootstrap,
            Bootstrap::Peers(vec!["a:1".to_owned(), "b:1".to_owned()])
        );
        assert_eq!((config.core.state_bytes_max, config.snapshot_entries), (64 << 20, 7));
        assert_eq!((config.core.ping_interval.as_secs(), config.core.ping_misses), (90, 5));
        std::fs::write(&path, "\nlissen = 1\n").unwrap();
        let refused = read(&["--config", path.to_str().unwrap()]).unwrap_err();
        assert!(
            refused.ends_with("master.conf, line 2: `lissen` is not a setting; did you mean `listen`?"),
            "{refused}"
        );
    }

    #[test]
    fn a_wrong_setting_is_named_with_what_would_be_accepted() {
        for (flag, value, hint) in [
            ("listen", "localhost", "an IP address and a port"),
            ("agent-ping-interval", "-3s", "a duration longer than 0"),
            ("agent-ping-misses", "0", "at least 1"),
            ("peers", "", "expected a list of distinct masters, such as"),
            ("peers", "a:1,", "expected a list of distinct masters"),
            ("peers", "a:1,a:1", "expected a list of distinct masters"),
            ("peers", "http://a:1", "expected a list of distinct masters"),
            ("peers", "a", "expected a list of distinct masters"),
            ("compatibility", "0", "expected a registry format level from 1 to 5"),
            ("compatibility", "6", "expected a registry format level from 1 to 5"),
            ("domain", "eu-west", "a region and a zone, such as eu-west/a"),
            ("state-bytes-max", "12KiB", "at least 1MiB"),
            ("allowed-hosts", "http://proffer.example.org", "a list of host names"),
            ("allowed-hosts", "a.example.org,,b.example.org", "a list of host names"),
            ("allowed-hosts", "a.example.org:http", "a list of host names"),
        ] {
            let refused = refusal(flag, value);
            assert!(
                refused.contains(&format!("--{flag} ")) && refused.contains(hint),
                "{refused}"
            );
        }
        assert!(
            read(&["--peers=a:1", "--join=b:1"])
                .unwrap_err()
                .contains("cannot be used with")
        );
    }
}
