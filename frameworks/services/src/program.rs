//! The command-line arguments and entry point of the services scheduler.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use anyhow::Context as _;
use proffer_sdk::program;

use crate::startup::{Standby, listen_with};
use crate::{Config, DnsConfig, Error, ServiceSpec, StateLocation};

/// Run the services scheduler
#[derive(Clone, Debug, clap::Parser)]
#[command(
    name = "proffer-services",
    version,
    mut_args(program::workload_help("services", "instances"))
)]
pub struct Args {
    /// The flags that all schedulers share.
    #[command(flatten)]
    pub program: program::Args,
    /// Local directory for the scheduler's state; by default the masters store it
    #[arg(long, env = "PROFFER_SERVICES_STATE_DIR", value_name = "DIR")]
    pub state_dir: Option<PathBuf>,
    /// UDP and TCP address of the DNS server for service discovery; disabled by default
    #[arg(
        long,
        env = "PROFFER_SERVICES_DNS",
        value_name = "IP:PORT",
        value_parser = proffer_settings::listening_address
    )]
    pub dns: Option<SocketAddr>,
    /// DNS zone for service names
    #[arg(
        long,
        env = "PROFFER_SERVICES_DNS_DOMAIN",
        value_name = "NAME",
        default_value = "proffer"
    )]
    pub dns_domain: String,
    /// TTL of DNS records
    #[arg(
        long,
        env = "PROFFER_SERVICES_DNS_TTL",
        value_name = "DURATION",
        default_value = "5s",
        value_parser = proffer_settings::whole_seconds
    )]
    pub dns_ttl: u32,
    /// Allow unauthenticated discovery requests from other hosts, even if the cluster requires authentication
    #[arg(long, env = "PROFFER_SERVICES_OPEN_DISCOVERY", value_name = "BOOL", action = clap::ArgAction::Set,
        num_args = 0..=1, require_equals = true, default_missing_value = "true", default_value = "false")]
    pub open_discovery: bool,
    /// Service specifications to apply at start-up, in YAML or JSON. Repeat the flag, or separate the files by commas
    #[arg(long = "service", env = "PROFFER_SERVICES_SERVICE", value_name = "FILE,...")]
    pub services: Vec<PathBuf>,
}

/// Runs the scheduler on a new runtime until SIGTERM or SIGINT. Instances keep running after it exits.
///
/// Logs to stderr, unless the process has set up logging before.
pub fn main_with(args: Args) -> anyhow::Result<()> {
    let specs = load_specs(&args)?;
    program::main(&args.program, start_standby(build_config(&args), specs))?;
    Ok(())
}

async fn start_standby(config: Config, specs: Vec<ServiceSpec>) -> Result<Standby, Error> {
    let program::Config {
        masters, name, role, ..
    } = &config.program;
    tracing::info!(%masters, name, role, "starting the services scheduler");
    listen_with(config, specs).await
}

fn load_specs(args: &Args) -> anyhow::Result<Vec<ServiceSpec>> {
    let paths = args.services.iter().flat_map(|path| split_paths(path));
    paths.map(|path| read_spec(&path)).collect()
}

/// Splits an argument at commas, unless a file with that exact name exists.
fn split_paths(argument: &Path) -> Vec<PathBuf> {
    match argument.to_str() {
        Some(names) if names.contains(',') && !argument.exists() => names.split(',').map(PathBuf::from).collect(),
        _ => vec![argument.to_owned()],
    }
}

fn build_config(args: &Args) -> Config {
    let state = match &args.state_dir {
        Some(directory) => StateLocation::Directory(directory.clone()),
        None => StateLocation::replicated(&args.program.name),
    };
    let mut config = Config::with_state(args.program.config(), state);
    config.program.opens_to_hosts = args.open_discovery;
    config.dns = args.dns.map(|address| DnsConfig {
        address,
        domain: args.dns_domain.clone(),
        ttl_seconds: args.dns_ttl,
    });
    config
}

fn read_spec(path: &Path) -> anyhow::Result<ServiceSpec> {
    let text = std::fs::read_to_string(path).with_context(|| format!("failed to read {}", path.display()))?;
    ServiceSpec::from_yaml(&text).with_context(|| format!("{}", path.display()))
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;
    use proffer_sdk::proto::v1::scheduler::call;
    use proffer_sdk::testing::{self, FakeMaster};

    use super::*;

    #[tokio::test]
    async fn a_scheduler_whose_framework_was_removed_registers_again_and_starts_all_services() {
        let mut master = FakeMaster::start().await;
        let directory = tempfile::tempdir().unwrap();
        let file = directory.path().join("web.yaml");
        std::fs::write(&file, "{id: web, command: x}").unwrap();
        let address = master.address().to_string();
        let start = |more: &[&str]| {
            let args = Args::parse_from(["services", "--master", &address].iter().chain(more));
            let specs = load_specs(&args).unwrap();
            program::run(None, start_standby(build_config(&args), specs))
        };
        let offer = |id: &str| vec![testing::offer(id, "a1", 1.0, 1024.0, 31_000..=31_009)];
        tokio::select! {
            ended = start(&["--service", file.to_str().unwrap()]) => panic!("{ended:?}"),
            () = async {
                master.call(call::Type::Request).await;
                master.offers(offer("o1"));
                master.accept().await;
            } => {}
        }
        master.calls_so_far(call::Type::Subscribe);
        master.refuse(
            call::Type::Subscribe,
            tonic::Status::invalid_argument("Framework has been removed"),
        );
        tokio::select! {
            ended = start(&[]) => panic!("{ended:?}"),
            () = async {
                while master.subscribe().await.framework_info.id.is_some() {}
                master.offers(offer("o2"));
                let launch = master.accept().await.operations[0].launch.clone().unwrap();
                assert!(launch.task_infos[0].task_id.value.starts_with("web.0."));
            } => {}
        }
    }
}
