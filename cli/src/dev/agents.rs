//! The settings of the agents of a local cluster.

use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::ops::RangeInclusive;
use std::time::Duration;

use proffer_sdk::operator::OperatorClient;

use super::DevArgs;
use super::addresses::Subnet;
use crate::exit::Failure;
use crate::local::{AgentOptions, ClusterProcesses};
use crate::preflight;

/// A directory that tasks may write to besides their sandboxes, because streaming jobs often write their results there.
const WRITABLE: &str = "/var/tmp";
/// The ports that every agent offers, for tasks that request a port by number. The last range is for the `ingress` package.
const FIXED_PORTS: &str = "80-80,443-443,1024-30999,31980-31999";
/// Without root, tasks cannot bind privileged ports, and the agents share one set of ports. So only the first agent
/// offers these ports.
const ROOTLESS_FIXED_PORTS: &str = "1024-30999";
/// The default of `--ports`. With another range, the agents offer no fixed ports.
const DYNAMIC_PORTS: RangeInclusive<u16> = 31_000..=31_999;
const DNS_PORT: u16 = 53;
/// The timeout for listing the agents at shutdown.
const LIST_TIMEOUT: Duration = Duration::from_secs(5);

/// Returns the options of all agents.
pub(super) fn options(args: &DevArgs, subnet: &Subnet) -> Result<Vec<AgentOptions>, Failure> {
    if args.ports.len() < usize::from(args.agents) {
        return Err(Failure::usage("--ports must have at least one port for each agent"));
    }
    let is_rootless = preflight::is_rootless();
    // A minimal container may lack the directory.
    let shared = std::path::Path::new(WRITABLE).is_dir();
    let mut flags = Vec::from_iter(shared.then(|| format!("--writable={WRITABLE}")));
    flags.extend(args.allow_root_tasks.then(|| "--allow-root-tasks".to_owned()));
    let writable = args.writable.iter();
    flags.extend(writable.map(|path| format!("--writable={}", path.display())));
    let image_dir = args.image_dir.iter();
    flags.extend(image_dir.map(|path| format!("--image-dir={}", path.display())));
    flags.extend(args.agent_flags.iter().cloned());
    let has_flag = |name: &str| args.agent_flags.iter().any(|flag| flag.split('=').next() == Some(name));
    if args.has_dns() && !has_flag("--service-dns") && can_forward_dns(subnet.agent(0)) {
        flags.push(format!("--service-dns={}", subnet.dns()));
    }
    let agent = |index| {
        let address = subnet.agent(index);
        let task_address = (!has_flag("--task-address") && !is_rootless).then(|| format!("--task-address={address}"));
        AgentOptions {
            address: Some(address),
            resources: Some(resources(args, index, is_rootless)),
            attributes: None,
            args: task_address.into_iter().chain(flags.iter().cloned()).collect(),
        }
    };
    Ok((0..args.agents).map(agent).collect())
}

pub(super) fn parse_ports(text: &str) -> Result<RangeInclusive<u16>, String> {
    let ends = text.split_once('-');
    let ports = ends.and_then(|(first, last)| Some(first.parse().ok()?..=last.parse().ok()?));
    let ports = ports.filter(|ports: &RangeInclusive<u16>| !ports.is_empty() && *ports.start() > 0);
    ports.ok_or_else(|| "expected a range of ports, such as 31000-31999".to_owned())
}

/// Returns false, with a warning, if the DNS port cannot be bound, as when the host's resolver listens on all
/// addresses.
fn can_forward_dns(address: Ipv4Addr) -> bool {
    let bound = UdpSocket::bind((address, DNS_PORT)).and_then(|_| TcpListener::bind((address, DNS_PORT)));
    bound
        .inspect_err(|error| {
            eprintln!("tasks cannot resolve service names: failed to bind {address}:{DNS_PORT}: {error}")
        })
        .is_ok()
}

/// Returns the addresses of the agents that have persistent volumes or reservations. If the masters do not answer, any
/// agent may have some.
pub(super) async fn stateful_addresses(cluster: &ClusterProcesses) -> Vec<Ipv4Addr> {
    let mut operator = OperatorClient::new(cluster.masters()).timeout(LIST_TIMEOUT);
    let Ok(response) = operator.get_agents().await else {
        let addresses = cluster.agent_addresses().iter();
        return addresses
            .filter_map(|address| address.split(':').next()?.parse().ok())
            .collect();
    };
    let agents = response.agents.into_iter();
    agents
        .filter(|agent| (agent.total_resources.iter()).any(|resource| !resource.reservations.is_empty()))
        .filter_map(|agent| agent.agent_info.hostname.parse().ok())
        .collect()
}

fn resources(args: &DevArgs, index: u8, is_rootless: bool) -> String {
    let amounts = args.resources.clone().unwrap_or_else(|| share_of_machine(args.agents));
    if amounts.contains("ports") {
        return amounts;
    }
    let share = args.ports.len() / usize::from(args.agents);
    let first = usize::from(*args.ports.start()) + usize::from(index) * share;
    let fixed = match (args.ports == DYNAMIC_PORTS, is_rootless, index) {
        (true, false, _) => format!("{FIXED_PORTS},"),
        (true, true, 0) => format!("{ROOTLESS_FIXED_PORTS},"),
        _ => String::new(),
    };
    format!("{amounts};ports:[{fixed}{first}-{}]", first + share - 1)
}

/// An even share of the cores, of three quarters of the memory, and of 10 GiB of disk. An agent has at least one
/// CPU, which is the default request of a task.
fn share_of_machine(agents: u8) -> String {
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get) as f64;
    let memory_mib = rustix::system::sysinfo().totalram as f64 / (1024.0 * 1024.0) * 0.75;
    let agents = f64::from(agents);
    format!(
        "cpus:{:.3};mem:{};disk:{}",
        (cores / agents).max(1.0),
        (memory_mib / agents) as u64,
        (10_240.0 / agents) as u64
    )
}
