//! Settings: from flags, the environment and a file to one validated [`Config`].
//!
//! Each value is checked by the parser of its flag, wherever it comes from: see `proffer-settings`.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::str::FromStr;
use std::time::Duration;

use clap::builder::{BoolishValueParser, PossibleValuesParser, TypedValueParser};
use clap::{ArgAction, ValueEnum};
use proffer_master_core::LEVEL;
use proffer_master_core::allocator::{AgentOrder, Policy};
use proffer_pages::elsewhere::PageLinks;
use proffer_proto::domain;
use proffer_proto::v1::DomainInfo;
use proffer_settings::{Effective, OrNever, Origins};

use crate::stream_queue::Bounds;

/// Whoever knows a shorter code may have guessed it.
const PAGE_CODE_MIN: usize = 20;

/// Addresses of masters. As an alias clap takes them for one value.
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
    /// Address at which others reach this master, if it is not the address to listen on
    ///
    /// The default is the address to listen on. If that is 0.0.0.0, the default is the host's name.
    #[arg(long, env = "PROFFER_MASTER_ADVERTISE", value_name = "HOST:PORT", value_parser = host_and_port)]
    pub advertise: Option<String>,
    /// Directory of the master's identity, log and snapshots
    #[arg(
        long,
        env = "PROFFER_MASTER_WORK_DIR",
        value_name = "DIR",
        default_value = "/var/lib/proffer/master"
    )]
    pub work_dir: PathBuf,
    /// Masters that form a new group, this one included. Give all of them the same list
    ///
    /// When the group has formed, the list only says where to find the other masters.
    #[arg(
        long,
        env = "PROFFER_MASTER_PEERS",
        value_name = "HOST:PORT,...",
        value_parser = addresses,
        conflicts_with = "join"
    )]
    pub peers: Option<Addresses>,
    /// Masters of a group that this master joins as a learner
    ///
    /// When it has joined, the list only says where to find the other masters.
    #[arg(long, env = "PROFFER_MASTER_JOIN", value_name = "HOST:PORT,...", value_parser = addresses)]
    pub join: Option<Addresses>,
    /// Token with which this master joins, or `@FILE`: it gets the key of the cluster for it
    ///
    /// `proffer access join --masters` prints one, which is valid for one master. It is not used once the master has the key.
    #[arg(long, env = "PROFFER_CREDENTIAL", hide_env_values = true, value_name = "TOKEN")]
    pub join_token: Option<String>,
    /// File of the key that all masters of the cluster share; `cluster.key` in the work directory by default
    ///
    /// The first master of a new cluster makes it. Masters with the same `--peers` need copies of one file.
    #[arg(long, env = "PROFFER_MASTER_CLUSTER_KEY_FILE", value_name = "FILE")]
    pub cluster_key_file: Option<PathBuf>,
    /// Accept another key than the one that this cluster had
    ///
    /// Start all masters with it once, after `cluster.key` was replaced. Agents then need a new join token, and people and programs new
    /// tokens. Secrets of tasks are kept if the earlier key is beside the new one, as `cluster.key.old`.
    #[arg(long, env = "PROFFER_MASTER_NEW_KEY", value_name = "BOOL", value_parser = BoolishValueParser::new(),
        action = ArgAction::Set, num_args = 0..=1, require_equals = true, default_missing_value = "true", default_value = "false")]
    pub new_key: bool,
    /// Certificate that browsers and other programs get, with its chain, as PEM. It is read again when it has changed
    ///
    /// Without it they get one of the cluster's own authority, which `proffer access ca` prints. Programs of Proffer need neither.
    #[arg(long, env = "PROFFER_MASTER_TLS_CERT", value_name = "FILE", requires = "tls_key")]
    pub tls_cert: Option<PathBuf>,
    /// Private key of the certificate in `--tls-cert`, as PEM
    #[arg(long, env = "PROFFER_MASTER_TLS_KEY", value_name = "FILE", requires = "tls_cert")]
    pub tls_key: Option<PathBuf>,
    /// Certificate with which another authority has certified that of the cluster, with its chain, as PEM
    ///
    /// Browsers that trust the other authority then trust the master. `proffer access ca --request` prints what that authority wants.
    #[arg(
        long,
        env = "PROFFER_MASTER_CA_CERT",
        value_name = "FILE",
        conflicts_with = "tls_cert"
    )]
    pub ca_cert: Option<PathBuf>,
    /// Who may call without TLS; by default callers on this host, and everybody while the cluster is open
    ///
    /// Others are led to TLS. `/health` answers everybody.
    #[arg(
        long,
        alias = "plain",
        env = "PROFFER_MASTER_ALLOW_PLAINTEXT",
        value_name = "WHO",
        ignore_case = true
    )]
    pub allow_plaintext: Option<PlainHttp>,
    /// File for a line about each change, each pass for an agent and each refused call; they are in the log by default
    ///
    /// At 64 MiB it is put aside as `FILE.1`.
    #[arg(long, env = "PROFFER_MASTER_AUDIT_FILE", value_name = "FILE")]
    pub audit_file: Option<PathBuf>,
    /// Newest format of the registry that this master uses; the newest that it knows by default
    ///
    /// Set it during an upgrade to be able to go back to the older version.
    #[arg(long, env = "PROFFER_MASTER_COMPATIBILITY", value_name = "LEVEL", value_parser = level)]
    pub compatibility: Option<u32>,
    /// Name of the cluster, for people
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
    /// Time after which an unanswered offer is rescinded if another framework waits for its resources; `none` for the offer timeout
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
    /// Time after which reserved and guaranteed resources that their role does not want are lent to others, as revocable
    #[arg(
        long,
        env = "PROFFER_MASTER_IDLE_AFTER",
        value_name = "DURATION",
        default_value = "1min",
        value_parser = proffer_settings::longer_than_zero
    )]
    pub idle_after: Duration,
    /// Time that frameworks have to end revocable tasks before the master kills them to get their resources back
    #[arg(
        long,
        env = "PROFFER_MASTER_REVOCABLE_GRACE",
        value_name = "DURATION",
        default_value = "10s",
        value_parser = proffer_settings::longer_than_zero
    )]
    pub revocable_grace: Duration,
    /// Role that gets the next offer: `drf` chooses by weighted fair shares, `priority` the role with the largest weight
    #[arg(
        long,
        env = "PROFFER_MASTER_ALLOCATOR",
        value_name = "POLICY",
        default_value = "drf",
        ignore_case = true,
        value_parser = policy()
    )]
    pub allocator: Policy,
    /// Agent that is offered next: `slot` the longest known, `pack` the fullest, `spread` the emptiest
    #[arg(
        long,
        env = "PROFFER_MASTER_AGENT_ORDER",
        value_name = "ORDER",
        default_value = "slot",
        ignore_case = true,
        value_parser = agent_order()
    )]
    pub agent_order: AgentOrder,
    /// Time between two pings of an agent
    #[arg(
        long,
        env = "PROFFER_MASTER_AGENT_PING_INTERVAL",
        value_name = "DURATION",
        default_value = "15s",
        value_parser = proffer_settings::longer_than_zero
    )]
    pub agent_ping_interval: Duration,
    /// Number of pings that an agent misses in a row before it counts as unreachable
    #[arg(
        long,
        env = "PROFFER_MASTER_AGENT_PING_MISSES",
        value_name = "COUNT",
        default_value = "5",
        value_parser = count::<u32>
    )]
    pub agent_ping_misses: u32,
    /// Time that agents have to register again after an election before they count as unreachable
    #[arg(
        long,
        env = "PROFFER_MASTER_AGENT_REREGISTER_TIMEOUT",
        value_name = "DURATION",
        default_value = "10min",
        value_parser = proffer_settings::longer_than_zero
    )]
    pub agent_reregister_timeout: Duration,
    /// Least time that frameworks have to subscribe again after an election before they are removed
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
    /// A snapshot is also taken when the changes have half as many bytes as the registry, and at least 4 MiB.
    #[arg(
        long,
        env = "PROFFER_MASTER_SNAPSHOT_ENTRIES",
        value_name = "COUNT",
        default_value = "100000",
        value_parser = count::<u64>
    )]
    pub snapshot_entries: u64,
    /// Size of the replicated state that all frameworks may have together, from 1MiB
    #[arg(
        long,
        env = "PROFFER_MASTER_STATE_BYTES_MAX",
        value_name = "SIZE",
        default_value = "128MiB",
        value_parser = state_bytes
    )]
    pub state_bytes_max: u64,
    /// What to log: error, warn, info, debug, trace, or directives such as `info,raft=debug`
    #[arg(
        long,
        env = "PROFFER_MASTER_LOG_LEVEL",
        value_name = "LEVEL",
        default_value = "info",
        value_parser = proffer_settings::log_level
    )]
    pub log_level: String,
    /// Format of the log
    #[arg(
        long,
        env = "PROFFER_MASTER_LOG_FORMAT",
        value_name = "FORMAT",
        default_value = "text",
        ignore_case = true
    )]
    pub log_format: LogFormat,
    /// File to write this master's `host:port` to, once it serves
    #[arg(long, env = "PROFFER_MASTER_ADDRESS_FILE", value_name = "FILE")]
    pub address_file: Option<PathBuf>,
    /// Names under which browsers and tools reach this master, if they are not the advertised name or the host's name
    ///
    /// The port refuses HTTP requests for other names that have a dot, and requests of web pages from elsewhere. Name the hosts of
    /// reverse proxies here. Clients of gRPC may use any name.
    #[arg(long, alias = "page-hosts", env = "PROFFER_MASTER_ALLOWED_HOSTS", value_name = "HOST,...", value_parser = hosts)]
    pub allowed_hosts: Option<Addresses>,
    /// Links to other programs on the pages of agents, tasks, services and jobs, with spaces between them
    ///
    /// Such as `Grafana=https://g.example/d/x?var-task={task}&from={from}`. A link is on the pages that know all that it names: {agent},
    /// {host}, {framework}, {task}, {service}, {job}. {from} and {to} are times in milliseconds. An underscore in a name is a space.
    #[arg(long, env = "PROFFER_MASTER_PAGE_LINK", value_name = "NAME=URL ...")]
    pub page_link: Option<PageLinks>,
    /// What people can do on the web pages
    #[arg(
        long,
        env = "PROFFER_MASTER_PAGES",
        value_name = "MODE",
        default_value = "full",
        ignore_case = true
    )]
    pub pages: Pages,
    /// Code with which browsers are logged in as administrator at `/ui/login?code=CODE`, as long as this master runs
    ///
    /// `proffer dev` prints an address with one. Give it in the environment, where other users do not see it.
    #[arg(
        long,
        env = "PROFFER_MASTER_PAGE_CODE",
        hide_env_values = true,
        value_name = "CODE",
        value_parser = page_code
    )]
    pub page_code: Option<String>,
    /// Which of these a file has set
    #[arg(skip)]
    pub origins: Origins,
}

/// What people can do on the web pages.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, ValueEnum)]
pub enum Pages {
    /// See the cluster and change it.
    #[default]
    Full,
    /// See the cluster.
    ReadOnly,
}

/// Who may call without TLS.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum PlainHttp {
    /// Nobody
    No,
    /// Callers on this host
    Loopback,
    /// Everybody
    All,
}

/// How log lines look.
#[derive(Debug, Clone, Copy, PartialEq, Eq, ValueEnum)]
pub enum LogFormat {
    /// For people
    Text,
    /// For programs: one JSON object a line
    Json,
}

/// How a master without a cluster finds one.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub enum Begin {
    /// It makes one of its own.
    #[default]
    Alone,
    /// It forms one with the masters at these addresses, its own among them.
    Peers(Vec<String>),
    /// It joins the one of the masters at these addresses.
    Join(Vec<String>),
}

/// Validated settings.
#[derive(Debug, Clone)]
pub struct Config {
    /// Where to listen.
    pub listen: SocketAddr,
    /// Where others reach this master; where it listens if unset.
    pub advertise: Option<String>,
    /// Where it keeps what it must not forget.
    pub work_dir: PathBuf,
    /// How it finds a cluster, as long as it has none.
    pub begin: Begin,
    /// A token to join with, or `@FILE`.
    pub join_token: Option<String>,
    /// The key of the cluster; in the work directory if unset.
    pub cluster_key_file: Option<PathBuf>,
    /// Whether it may be another one than before.
    pub new_key: bool,
    /// The certificate for browsers and other programs, and its private key; one of the cluster's authority if unset.
    pub tls_files: Option<(PathBuf, PathBuf)>,
    /// What leads from the cluster's authority to another one.
    pub ca_cert: Option<PathBuf>,
    /// Who may call without TLS.
    pub plain: Option<PlainHttp>,
    /// Where it is written who did what; in the log if unset.
    pub audit_file: Option<PathBuf>,
    /// The newest format of the registry that it takes part in.
    pub level: u32,
    /// The cluster's name.
    pub cluster: String,
    /// The fault domain that the master is in.
    pub domain: Option<DomainInfo>,
    /// After how long offers are rescinded.
    pub offer_timeout: Option<Duration>,
    /// After how long they are when somebody waits for them.
    pub offer_patience: Option<Duration>,
    /// How long gangs may wait.
    pub gang_wait_max: Duration,
    /// What nobody may want for so long is lent.
    pub idle_after: Duration,
    /// After how long what is lent is taken back by force.
    pub revocable_grace: Duration,
    /// Who is served first.
    pub allocator: Policy,
    /// Which agents are given away first.
    pub agent_order: AgentOrder,
    /// How often agents are pinged.
    pub agent_ping_interval: Duration,
    /// How many pings an agent may miss.
    pub agent_ping_misses: u32,
    /// How long agents may take to come back after an election.
    pub agent_reregister_timeout: Duration,
    /// How long frameworks may take to come back after an election.
    pub framework_resubscribe_timeout: Duration,
    /// After how many changes a snapshot is taken.
    pub snapshot_entries: u64,
    /// How many bytes of the frameworks' state are taken.
    pub state_bytes_max: u64,
    /// What is logged.
    pub log_level: String,
    /// How it is logged.
    pub log_format: LogFormat,
    /// A file that gets the address once the master serves.
    pub address_file: Option<PathBuf>,
    /// Names under which browsers reach the master, beside those that it knows by itself.
    pub page_hosts: Vec<String>,
    /// Links to pages of other programs.
    pub page_links: PageLinks,
    /// What people can do on the web pages.
    pub pages: Pages,
    /// Logs browsers in as administrator.
    pub page_code: Option<String>,
    /// All settings as they were written, for people.
    pub settings: Vec<Effective>,
    /// How much may wait for the reader of a stream before it is cut off.
    pub stream_bounds: Bounds,
}

/// A setting is wrong.
#[derive(Debug, thiserror::Error)]
#[error("{setting} is {value:?}: {problem}")]
pub struct Error {
    /// Which setting.
    pub setting: &'static str,
    /// Its value.
    pub value: String,
    /// What would be accepted.
    pub problem: String,
}

impl Config {
    /// Settings for a master in a directory, everything else by default, on a port of the kernel's choice.
    pub fn in_directory(work_dir: &Path) -> Self {
        Self {
            listen: SocketAddr::from(([127, 0, 0, 1], 0)),
            advertise: None,
            work_dir: work_dir.to_path_buf(),
            begin: Begin::Alone,
            join_token: None,
            cluster_key_file: None,
            new_key: false,
            tls_files: None,
            ca_cert: None,
            plain: None,
            audit_file: None,
            level: LEVEL,
            cluster: "proffer".to_owned(),
            domain: None,
            offer_timeout: Some(Duration::from_secs(300)),
            offer_patience: Some(Duration::from_secs(1)),
            gang_wait_max: Duration::from_secs(3600),
            idle_after: Duration::from_secs(60),
            revocable_grace: Duration::from_secs(10),
            allocator: Policy::default(),
            agent_order: AgentOrder::default(),
            agent_ping_interval: Duration::from_secs(15),
            agent_ping_misses: 5,
            agent_reregister_timeout: Duration::from_secs(600),
            framework_resubscribe_timeout: Duration::from_secs(60),
            snapshot_entries: 100_000,
            state_bytes_max: 128 << 20,
            log_level: "info".to_owned(),
            log_format: LogFormat::Text,
            address_file: None,
            page_hosts: Vec::new(),
            page_links: PageLinks::default(),
            pages: Pages::default(),
            page_code: None,
            settings: Vec::new(),
            stream_bounds: Bounds::default(),
        }
    }

    /// Puts the settings together.
    ///
    /// # Errors
    /// Two settings exclude each other.
    pub fn from_args(args: Args) -> Result<Self, Error> {
        Ok(Self {
            listen: args.listen,
            advertise: args.advertise,
            work_dir: args.work_dir,
            begin: begin(args.peers, args.join)?,
            join_token: args.join_token,
            cluster_key_file: args.cluster_key_file,
            new_key: args.new_key,
            tls_files: args.tls_cert.zip(args.tls_key),
            ca_cert: args.ca_cert,
            plain: args.allow_plaintext,
            audit_file: args.audit_file,
            level: args.compatibility.unwrap_or(LEVEL),
            cluster: args.cluster,
            domain: args.domain,
            offer_timeout: args.offer_timeout,
            offer_patience: args.contended_offer_timeout,
            gang_wait_max: args.gang_wait_max,
            idle_after: args.idle_after,
            revocable_grace: args.revocable_grace,
            allocator: args.allocator,
            agent_order: args.agent_order,
            agent_ping_interval: args.agent_ping_interval,
            agent_ping_misses: args.agent_ping_misses,
            agent_reregister_timeout: args.agent_reregister_timeout,
            framework_resubscribe_timeout: args.framework_resubscribe_timeout,
            snapshot_entries: args.snapshot_entries,
            state_bytes_max: args.state_bytes_max,
            log_level: args.log_level,
            log_format: args.log_format,
            address_file: args.address_file,
            page_hosts: args.allowed_hosts.unwrap_or_default(),
            page_links: args.page_link.unwrap_or_default(),
            pages: args.pages,
            page_code: args.page_code,
            settings: args.origins.settings().to_vec(),
            stream_bounds: Bounds::default(),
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
    count.ok_or_else(|| "a whole number of at least 1 is accepted".to_owned())
}

fn page_code(value: &str) -> Result<String, String> {
    let is_code = value.len() >= PAGE_CODE_MIN && value.bytes().all(|byte| byte.is_ascii_alphanumeric());
    is_code
        .then(|| value.to_owned())
        .ok_or_else(|| format!("at least {PAGE_CODE_MIN} letters and digits that nobody can guess are accepted"))
}

fn state_bytes(value: &str) -> Result<u64, String> {
    let bytes = proffer_settings::bytes(value)?;
    let is_enough = bytes >= 1 << 20;
    is_enough
        .then_some(bytes)
        .ok_or_else(|| "a size of at least 1MiB is accepted".to_owned())
}

/// A host and a port, and nothing else.
pub(crate) fn host_and_port(value: &str) -> Result<String, String> {
    let accepted = "a host and a port, such as master1.example.org:5050, is accepted";
    let authority = http::uri::Authority::from_str(value).ok();
    let is_address = |authority: &http::uri::Authority| {
        let has_port = authority.port_u16().is_some_and(|port| port > 0);
        has_port && !authority.host().is_empty() && !value.contains('@')
    };
    authority
        .filter(is_address)
        .map(|authority| authority.to_string())
        .ok_or_else(|| accepted.to_owned())
}

/// Addresses of masters, sorted.
fn addresses(value: &str) -> Result<Vec<String>, String> {
    let accepted = "a list of different masters, such as master1:5050,master2:5050,master3:5050, is accepted";
    let addresses: Result<Vec<String>, String> = value.split(',').map(|one| host_and_port(one.trim())).collect();
    let mut addresses = addresses.map_err(|_| accepted.to_owned())?;
    addresses.sort();
    if addresses.windows(2).any(|pair| pair[0] == pair[1]) {
        return Err(accepted.to_owned());
    }
    Ok(addresses)
}

/// Names of hosts, each with or without a port.
fn hosts(value: &str) -> Result<Vec<String>, String> {
    let accepted = "a list of host names, such as proffer.example.org,master1.example.org:5050, is accepted";
    let host = |one: &str| {
        let authority = http::uri::Authority::from_str(one.trim()).ok();
        let is_host = |authority: &http::uri::Authority| {
            let rest = authority.as_str().strip_prefix(authority.host());
            let has_port = rest == Some("") || authority.port_u16().is_some_and(|port| port > 0);
            has_port && !authority.host().is_empty() && !one.contains('@')
        };
        authority.filter(is_host).map(|authority| authority.to_string())
    };
    let hosts: Option<Vec<String>> = value.split(',').map(host).collect();
    hosts.ok_or_else(|| accepted.to_owned())
}

fn begin(peers: Option<Vec<String>>, join: Option<Vec<String>>) -> Result<Begin, Error> {
    match (peers, join) {
        (None, None) => Ok(Begin::Alone),
        (Some(peers), None) => Ok(Begin::Peers(peers)),
        (None, Some(join)) => Ok(Begin::Join(join)),
        (Some(_), Some(join)) => Err(Error {
            setting: "join",
            value: join.join(","),
            problem: "peers is set too. Set peers to form a new group, or join to enter one".to_owned(),
        }),
    }
}

fn region_and_zone(value: &str) -> Result<DomainInfo, String> {
    domain::parse(value).map_err(|rejection| format!("{} is accepted", rejection.accepted))
}

fn level(value: &str) -> Result<u32, String> {
    let accepted = || format!("a level of the registry from 1 to {LEVEL} is accepted");
    let level = value.parse().map_err(|_| accepted())?;
    (1..=LEVEL).contains(&level).then_some(level).ok_or_else(accepted)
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
            (config.listen.port(), config.offer_timeout),
            (5050, Some(Duration::from_secs(300)))
        );
        let plain = Config {
            listen: config.listen,
            ..Config::in_directory(Path::new("/var/lib/proffer/master"))
        };
        assert_eq!(format!("{config:?}"), format!("{plain:?}"));
    }

    #[test]
    fn the_allocator_is_chosen_by_name() {
        let config = read(&["--allocator", "priority", "--agent-order", "pack"]).unwrap();
        assert_eq!(
            (config.allocator, config.agent_order),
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
        assert_eq!(config.begin, Begin::Peers(list.to_vec()));
        assert_eq!((config.level, config.state_bytes_max), (1, 2 << 30));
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
            (config.offer_timeout, config.offer_patience),
            (Some(Duration::from_secs(30)), None)
        );
        assert_eq!(config.begin, Begin::Peers(vec!["a:1".to_owned(), "b:1".to_owned()]));
        assert_eq!((config.state_bytes_max, config.snapshot_entries), (64 << 20, 7));
        assert_eq!(
            (config.agent_ping_interval.as_secs(), config.agent_ping_misses),
            (90, 5)
        );
        std::fs::write(&path, "\nlissen = 1\n").unwrap();
        let refused = read(&["--config", path.to_str().unwrap()]).unwrap_err();
        assert!(
            refused.ends_with("master.conf, line 2: `lissen` is not a setting; did you mean `listen`?"),
            "{refused}"
        );
    }

    #[test]
    fn a_wrong_setting_is_named_with_what_would_be_accepted() {
        for (flag, value, accepted) in [
            ("listen", "localhost", "an IP address and a port"),
            ("agent-ping-interval", "-3s", "a duration longer than 0"),
            ("agent-ping-misses", "0", "at least 1"),
            ("peers", "", "a list of different masters, such as"),
            ("peers", "a:1,", "a list of different masters"),
            ("peers", "a:1,a:1", "a list of different masters"),
            ("peers", "http://a:1", "a list of different masters"),
            ("peers", "a", "a list of different masters"),
            ("compatibility", "0", "a level of the registry from 1 to 4"),
            ("compatibility", "5", "a level of the registry from 1 to 4"),
            ("domain", "eu-west", "a region and a zone, such as eu-west/a"),
            ("state-bytes-max", "12KiB", "at least 1MiB"),
            ("allowed-hosts", "http://proffer.example.org", "a list of host names"),
            ("allowed-hosts", "a.example.org,,b.example.org", "a list of host names"),
            ("allowed-hosts", "a.example.org:http", "a list of host names"),
        ] {
            let refused = refusal(flag, value);
            assert!(
                refused.contains(&format!("--{flag} ")) && refused.contains(accepted),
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
