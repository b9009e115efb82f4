//! Agent startup and shutdown: creates the components, recovers the tasks of the previous agent process, and starts the
//! servers.
//!
//! The *core* is the agent's state machine, and the *driver* is the event loop that runs it. The *link* is the
//! connection to the master. Each container has a *supervisor* process, which outlives the agent.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4};
use std::os::unix::fs::PermissionsExt;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use proffer_errors::with_causes;
use proffer_files::atomic;
use proffer_http::guard::Hosts;
use proffer_http::internal::learned_addresses::LearnedAddresses;
use proffer_network::Networks;
use proffer_proto::v1;
use proffer_units::unix_time;
use tokio::net::{TcpListener, UnixListener};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;
use tokio::task::{JoinHandle, JoinSet};

use crate::api::executor_api;
use crate::api::mesos_paths;
use crate::api::server;
use crate::api::sessions::agent_token::AgentToken;
use crate::auth::access::Access;
use crate::auth::caller::Caller;
use crate::auth::exchange::Exchange;
use crate::auth::identity;
use crate::auth::identity::Identity;
use crate::auth::listener::DualListener;
use crate::config::{self, Args, Config};
use crate::container::containerizer::{self, Containerizer};
use crate::container::images::Images;
use crate::container::networks;
use crate::container::private_ports::{self, PrivatePorts};
use crate::core::{Core, Effect, Input, Settings, capacity};
use crate::dns::{self, TaskDns};
use crate::driver::{Clock, Driver, RandomIds};
use crate::event::Event;
use crate::launch::launcher::{Endpoint, LaunchMetrics, Launcher, results};
use crate::launch::persistent_volumes::PersistentVolumes;
use crate::launch::task_spec;
use crate::link::{self, history::HistoryService};
use crate::logging;
use crate::monitor::{batch_priority, discovery, housekeeping, network};
use crate::shares::Shares;
use crate::spec::{ContainerId, Recovered};
use crate::storage::checkpoint::layout::Layout;
use crate::storage::checkpoint::state::SavedState;
use crate::storage::checkpoint::{self, Checkpoint, journal, record};
use crate::storage::disk::{Disk, overlay};
use crate::storage::fetcher::Fetcher;
use crate::storage::file_modes;
use crate::storage::history::History;
use crate::storage::results::Results;

/// The capacity of the driver's event queue.
const EVENTS_MAX: usize = 4096;
/// The directory of containers' network files, in the runtime directory.
const NETWORKS: &str = "networks";
/// The file in the runtime directory of a rootless agent that lists the isolators that it does not enforce, one a line.
/// It is written before the agent listens.
pub const NOT_ENFORCED_FILE: &str = "not-enforced";
/// How long a stopping agent waits for its last messages to reach the master.
const SHUTDOWN_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stop {
    /// The tasks keep running, and the next agent process recovers them.
    KeepTasks,
    /// The tasks are killed and the agent leaves the cluster.
    KillTasks,
}

/// A fatal error of the agent.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error(transparent)]
    Config(#[from] config::Error),
    #[error(transparent)]
    Checkpoint(#[from] checkpoint::Error),
    /// The containerizer failed to start or to recover.
    #[error(transparent)]
    Containerizer(#[from] containerizer::Error),
    #[error("failed to listen on {address}")]
    Listen { address: SocketAddr, source: io::Error },
    #[error(
        "failed to start the DNS forwarder on {address}; if another DNS server on this host listens on all addresses, \
         bind that server to specific addresses. Alternatively, remove --service-dns and let that server forward the \
         service domain"
    )]
    Dns { address: SocketAddrV4, source: io::Error },
    #[error(transparent)]
    Identity(#[from] identity::Error),
    #[error("failed to {action}")]
    System {
        /// The operation that failed, as a verb phrase.
        action: String,
        source: io::Error,
    },
    /// The configured resources do not cover the running tasks.
    #[error("insufficient resources: {0}")]
    Resources(capacity::InsufficientResources),
    #[error("the journal failed; tasks keep running and are recovered when the agent restarts")]
    Journal(#[from] journal::Error),
}

/// The agent's `main` function: sets up logging, the async runtime and signal handling, and runs the agent.
pub fn main_with(args: Args) -> ExitCode {
    file_modes::set_umask();
    logging::start(&args);
    let stop_tasks = args.stop_tasks_on_exit;
    if !args.rootless && !rustix::process::geteuid().is_root() {
        tracing::warn!("an agent needs root to isolate tasks; for development, use `proffer dev` or --rootless");
    }
    let result = Config::resolve(args).map_err(Error::from).and_then(|config| {
        // The link, the core and the supervisors' pipes share one thread, so a task's status reaches the master without
        // a thread switch. Blocking work (launches, removals, file access) runs on other threads.
        let runtime = tokio::runtime::Builder::new_current_thread()
            .max_blocking_threads(16)
            .thread_stack_size(512 << 10)
            .enable_all()
            .build()
            .map_err(system_error("start the runtime"))?;
        let outcome = runtime.block_on(async {
            let stop = handle_signals(stop_tasks).map_err(system_error("install signal handlers"))?;
            run(config, stop).await
        });
        runtime.shutdown_timeout(SHUTDOWN_TIMEOUT);
        outcome
    });
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!("{}", with_causes(&error));
            ExitCode::FAILURE
        }
    }
}

/// Runs the agent until `stop` delivers a request or the agent fails. Dropping the sender does not stop it.
pub async fn run(mut config: Config, stop: mpsc::Receiver<Stop>) -> Result<(), Error> {
    for (name, value) in config.flags() {
        tracing::info!(name, value, "setting");
    }
    let layout = Layout::new(&config.work_dir);
    let (commit_sender, commits) = mpsc::unbounded_channel();
    let (checkpoint, saved) = Checkpoint::open(&layout, commit_sender)?;
    let history = History::new(layout.clone(), checkpoint.history());
    if let Err(error) = history.adopt_sandboxes(&saved) {
        tracing::warn!(%error, "failed to read the finished tasks");
    }
    let access_file = layout.access_policy();
    let access = Access::open(access_file.clone()).map_err(system_error(format!("read {}", access_file.display())))?;
    let identity = Identity::open(layout.certificate(), config.join_token.as_deref(), access.clone())?;
    let (containerizer, not_enforced) = open_containerizer(&config, &layout)?;
    let private_ports = open_private_ports(&config, &layout, &containerizer, !not_enforced.contains(&"ports"));
    config.fetch.connection.filter = private_ports.download_filter();
    config::check_offered(&config.resources, &config.policy, |name| {
        containerizer.device_count(name)
    })?;
    let disk = open_disk(&config, &layout)?;
    if config.policy.rootless {
        write_not_enforced(&config, not_enforced, &disk)?;
    }
    let volumes = PersistentVolumes::open(&layout, config.disk, saved.volumes.as_ref());
    let action = format!("set up persistent volumes in {}", layout.work_dir().display());
    let (persistent, found_volumes) = volumes.map_err(system_error(action))?;
    let (listener, address) = listen(&config)?;

    let layers = layout.image_store();
    let settings = config.images.settings(&layers, &config.fetch, containerizer.boot_id());
    let images = Images::open(&layers, settings).map_err(system_error(format!("open {}", layers.display())))?;

    let config = Arc::new(config);
    let cluster = saved.agent.cluster.clone();
    let dns_forwarder = dns::address(&config);
    let networks = create_networks(&config, &layout, address, dns_forwarder);
    let cpu_count = std::thread::available_parallelism().map_or(2, usize::from) as u64;
    let shares = Arc::new(Shares::new(config.fetch.parallel, (cpu_count * 2).max(4)));
    let masters = LearnedAddresses::open(config.masters.clone(), Some(layout.masters()));
    let dns_file = config.network.learns_dns_servers().then(|| layout.dns_servers());
    let dns_servers = LearnedAddresses::open(config.network.configured_dns_servers(), dns_file);
    let dns = dns_forwarder.map(|address| {
        let started = TaskDns::start(
            &config,
            address,
            dns_servers.clone(),
            &shares,
            &containerizer,
            &networks,
        );
        started.map_err(|source| Error::Dns { address, source })
    });
    let dns = dns.transpose()?;
    let (mut core, mut initial_effects) = recover(
        &config,
        address.port(),
        saved,
        &containerizer,
        &networks,
        &private_ports,
    )
    .await?;
    let recovered = private_ports.recover(crate::launch::launcher::private_ports::recovered(&core, &networks));
    recovered.map_err(system_error(format!("enforce {}", layout.private_ports().display())))?;
    let adjust_priorities = batch_priority::recover(&config, &core, &containerizer);
    let discovered = discovery::offered(&config, &containerizer);
    start_core(&mut core, found_volumes, &discovered, &images, &mut initial_effects)?;
    let fetch_cache = layout.fetch_cache();
    let fetcher = Fetcher::open(config.fetch.settings(fetch_cache.clone()));
    let disk_bytes = task_spec::disk_bytes(&config.resources).ok().flatten();
    let results = Results::open(&layout, disk_bytes, config.gc_headroom);
    let results = results.map_err(system_error(format!("open {}", layout.results().display())))?;
    let hide_sandboxes = config.policy.hidden_sandboxes.is_some();
    file_modes::repair_modes(&layout, &config.runtime_dir, &core.live_containers(), hide_sandboxes);
    if !config.policy.rootless {
        warn_of_inaccessible_directories(&layout);
    }
    let socket = executor_socket(&layout);
    let endpoint = executor_endpoint(&layout, address, socket.as_ref());
    let launcher = Arc::new(Launcher {
        config: Arc::clone(&config),
        endpoint,
        layout,
        containerizer,
        disk,
        persistent: Arc::new(persistent),
        networks,
        private_ports: private_ports.clone(),
        masters: masters.clone(),
        dns,
        shares,
        fetcher: fetcher.map_err(system_error(format!("open {}", fetch_cache.display())))?,
        images,
        results,
        launches: LaunchMetrics::default(),
        cancellations: Mutex::default(),
        pod_lock: Mutex::default(),
    });
    let (events, inbox) = mpsc::channel(EVENTS_MAX);
    let driver = Driver::new(core, Arc::clone(&launcher), checkpoint, events.clone(), Clock::start());

    let (server, socket_server) = start_servers(&launcher, &driver, &events, access, listener, socket)?;
    if let Some(path) = &config.address_file {
        atomic::write_atomically(path, address.to_string())
            .map_err(system_error(format!("write {}", path.display())))?;
    }
    tracing::info!(%address, "listening");
    let mut background = start_housekeeping(&launcher, &events, &history, discovered);
    background.spawn(adjust_priorities);
    let history = HistoryService::new(history, events.clone());
    background.spawn(history.clone().remove_old_records());
    background.spawn(forward_stop_requests(stop, events.clone()));
    let handlers = link::Handlers {
        masters,
        dns_servers: config.network.learns_dns_servers().then_some(dns_servers),
        history,
        private_ports,
    };
    let mut link = tokio::spawn(link::run(identity, cluster, events, handlers));
    let outcome = driver.run(inbox, commits, initial_effects).await;
    launcher.cancel_all();
    if let Ok(Some(_departure)) = &outcome {
        leave_cluster(&launcher, &mut link).await;
    }
    background.abort_all();
    link.abort();
    server.abort();
    socket_server.iter().for_each(JoinHandle::abort);
    tracing::info!("stopped");
    outcome.map(drop).map_err(Error::from)
}

/// Opens the containerizer and logs the state of each isolator. Also returns the isolators that are not enforced.
fn open_containerizer(config: &Config, layout: &Layout) -> Result<(Containerizer, Vec<&'static str>), Error> {
    let (containerizer, notes) = Containerizer::open(containerizer::Config {
        runtime_dir: config.runtime_dir.clone(),
        fallback_shim_dir: layout.shim_dir(),
        cgroup_root: config.cgroup_root.clone(),
        isolation: config.isolation.clone(),
        pids_max_default: config.pids_max,
        policy: config.policy.clone(),
        logs: config.logs,
    })?;
    let not_enforced = notes.iter().filter(|note| !note.enforced).map(|note| note.isolator);
    let not_enforced: Vec<&'static str> = not_enforced.collect();
    for note in notes {
        match note.enforced {
            true => tracing::info!(isolator = note.isolator, text = note.text, "isolation"),
            false => tracing::warn!(isolator = note.isolator, text = note.text, "isolation is not enforced"),
        }
    }
    Ok((containerizer, not_enforced))
}

/// Sets up disk isolation, and logs whether it is enforced.
fn open_disk(config: &Config, layout: &Layout) -> Result<Disk, Error> {
    let disk = Disk::open(&layout.sandboxes(), layout.sandbox_images(), config.disk);
    let disk = disk.map_err(system_error(format!(
        "set up --disk-isolation in {}",
        layout.work_dir().display()
    )))?;
    if !config.policy.rootless && overlay::is_on_overlay(layout.work_dir()) {
        tracing::warn!("{}", overlay::UNSUPPORTED);
    }
    match disk.is_enforced() {
        true => tracing::info!(isolator = "disk", text = disk.note(), "isolation"),
        false => tracing::warn!(isolator = "disk", text = disk.note(), "isolation is not enforced"),
    }
    Ok(disk)
}

/// Writes [`NOT_ENFORCED_FILE`].
fn write_not_enforced(config: &Config, mut not_enforced: Vec<&str>, disk: &Disk) -> Result<(), Error> {
    not_enforced.extend((!disk.is_enforced()).then_some("disk"));
    let path = config.runtime_dir.join(NOT_ENFORCED_FILE);
    atomic::write_atomically(&path, not_enforced.join("\n")).map_err(system_error(format!("write {}", path.display())))
}

/// Binds the agent's TCP port, and returns the bound address too.
fn listen(config: &Config) -> Result<(TcpListener, SocketAddr), Error> {
    let listener = proffer_http::listen(config.listen);
    let listener = listener.map_err(|source| Error::Listen {
        address: config.listen,
        source,
    })?;
    let address = listener
        .local_addr()
        .map_err(system_error("read the listening address"))?;
    Ok((listener, address))
}

fn create_networks(
    config: &Config,
    layout: &Layout,
    address: SocketAddr,
    dns_forwarder: Option<SocketAddrV4>,
) -> Networks {
    let network_settings = config.network.settings(
        layout.networks(),
        config.runtime_dir.join(NETWORKS),
        format!(
            "proffer-{:08x}",
            crc32c::crc32c(config.work_dir.as_os_str().as_encoded_bytes())
        ),
        address,
    );
    Networks::new(proffer_network::Settings {
        dns_forwarder,
        ..network_settings
    })
}

/// Starts the recovered core: feeds it the host's volumes, resources and images in use, and checks its capacity.
fn start_core(
    core: &mut Core,
    found_volumes: Vec<record::Volume>,
    discovered: &BTreeMap<String, f64>,
    images: &Images,
    effects: &mut Vec<Effect>,
) -> Result<(), Error> {
    let clock = Clock::start();
    core.step(
        clock.now(),
        Input::Started(uuid::Uuid::new_v4().as_u64_pair().1),
        effects,
    );
    core.step(clock.now(), Input::VolumesFound(found_volumes), effects);
    core.step(clock.now(), Input::Discovered(discovered.clone()), effects);
    capacity::check(core).map_err(Error::Resources)?;
    let images_in_use = images
        .recover(&core.live_containers())
        .map_err(system_error("recover the images in use"))?;
    for (container, digest) in images_in_use {
        core.step(clock.now(), Input::Prepared(container, digest), effects);
    }
    Ok(())
}

/// Serves the agent's API on the TCP port, and the executor API also on the Unix socket. Returns the two servers.
fn start_servers(
    launcher: &Arc<Launcher>,
    driver: &Driver,
    events: &mpsc::Sender<Event>,
    access: Access,
    listener: TcpListener,
    socket: Option<UnixListener>,
) -> Result<(JoinHandle<()>, Option<JoinHandle<()>>), Error> {
    let config = &launcher.config;
    let token_file = &config.token_file;
    let agent_token =
        AgentToken::open(token_file).map_err(system_error(format!("use {} as the token", token_file.display())))?;
    let containerizer = launcher.containerizer.clone();
    let executor_api = executor_api::router(events.clone(), containerizer, launcher.networks.clone(), access.clone());
    let api = server::Api {
        launcher: Arc::clone(launcher),
        events: events.clone(),
        sessions: Arc::default(),
        inputs: Arc::default(),
        start_time: unix_time::now().as_secs_f64(),
        hosts: Hosts::new(config.allowed_hosts.iter().chain([&config.hostname])),
        agent_token,
        exchange: config
            .exchange_credentials
            .then(|| Exchange::new(launcher.masters.clone(), access.clone())),
        access: access.clone(),
        usage_sampler: driver.usage_sampler(),
    };
    let executor_router = mesos_paths::with_aliases(executor_api.clone());
    let socket_server =
        socket.map(|socket| proffer_http::serve(socket, executor_router, |stream, _| Caller::from_unix_socket(stream)));
    let router = server::router(api, executor_api);
    tracing::debug!(target: "proffer::routes", ?router, "serving routes");
    let router = mesos_paths::with_aliases(router);
    let port = DualListener::open(listener, access).map_err(system_error("read the listening address"))?;
    let server = proffer_http::serve(port, router, Caller::from_tcp);
    Ok((server, socket_server))
}

fn start_housekeeping(
    launcher: &Arc<Launcher>,
    events: &mpsc::Sender<Event>,
    history: &History,
    discovered: BTreeMap<String, f64>,
) -> JoinSet<()> {
    let mut background = JoinSet::new();
    background.spawn(launcher.private_ports.clone().run());
    background.spawn(housekeeping::collect_garbage(
        Arc::clone(launcher),
        history.clone(),
        events.clone(),
    ));
    background.spawn(housekeeping::watch_disks(Arc::clone(launcher), events.clone()));
    background.spawn(housekeeping::inspect_volumes(Arc::clone(launcher)));
    background.spawn(network::run(Arc::clone(launcher), events.clone()));
    background.spawn(discovery::run(Arc::clone(launcher), events.clone(), discovered));
    background
}

/// Releases what only a running agent needs, after all its tasks have stopped.
async fn leave_cluster(launcher: &Launcher, link: &mut JoinHandle<()>) {
    // The link exits once its last messages are sent and the master has closed the stream.
    let _ = tokio::time::timeout(SHUTDOWN_TIMEOUT, link).await;
    launcher.persistent.release_mounts();
    if let Err(error) = launcher.networks.tear_down() {
        tracing::warn!(%error, "failed to remove the default network's nftables rules and links");
    }
}

/// Passes stop requests to the driver.
async fn forward_stop_requests(mut stop: mpsc::Receiver<Stop>, events: mpsc::Sender<Event>) {
    while let Some(stop_mode) = stop.recv().await {
        let event = match stop_mode {
            Stop::KeepTasks => Event::Stop,
            Stop::KillTasks => Event::Input(Input::Leave),
        };
        let _ = events.send(event).await;
    }
}

/// Returns an empty handle, and logs the reason, if the agent cannot enforce private ports.
fn open_private_ports(
    config: &Config,
    layout: &Layout,
    containerizer: &Containerizer,
    has_ports: bool,
) -> PrivatePorts {
    let settings = private_ports::Settings {
        file: layout.private_ports(),
        boot_id: containerizer.boot_id(),
        task_address: config.policy.task_address,
        container_subnet: config.network.container_subnet,
    };
    let opened = match containerizer.hierarchy().filter(|_| has_ports) {
        Some(hierarchy) => PrivatePorts::open(hierarchy, settings),
        None => Err(io::Error::other("they need root, and the isolator `ports`")),
    };
    opened.unwrap_or_else(|reason| {
        match has_ports {
            true => tracing::warn!(%reason, "this agent neither runs nor reaches private ports"),
            false => tracing::info!(%reason, "this agent neither runs nor reaches private ports"),
        }
        PrivatePorts::default()
    })
}

/// Binds the Unix socket of the executor API. Returns `None` if that fails, for example because the path is too long.
fn executor_socket(layout: &Layout) -> Option<UnixListener> {
    let path = layout.executors_socket();
    // A killed agent leaves its socket behind. The work directory's lock makes removing it safe.
    let _ = std::fs::remove_file(&path);
    let bound = UnixListener::bind(&path).and_then(|listener| {
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o666))?;
        Ok(listener)
    });
    bound
        .inspect_err(|error| {
            tracing::warn!(
                path = %path.display(),
                %error,
                "failed to create the executor socket; executors connect to the agent's TCP port instead"
            )
        })
        .ok()
}

/// Returns the addresses at which executors reach the agent.
fn executor_endpoint(layout: &Layout, address: SocketAddr, socket: Option<&UnixListener>) -> Endpoint {
    Endpoint {
        address: connectable_address(address).to_string(),
        socket: socket
            .map(|_| layout.executors_socket())
            // Containers have their own /tmp.
            .filter(|path| !path.starts_with("/tmp")),
    }
}

/// Replaces a wildcard address by the loopback address.
fn connectable_address(address: SocketAddr) -> SocketAddr {
    let ip = match address.ip() {
        IpAddr::V4(ip) if ip.is_unspecified() => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(ip) if ip.is_unspecified() => Ipv6Addr::LOCALHOST.into(),
        ip => ip,
    };
    SocketAddr::new(ip, address.port())
}

/// Restores the core from the journal, and feeds it the recovered state of its containers.
async fn recover(
    config: &Config,
    port: u16,
    saved: SavedState,
    containerizer: &Containerizer,
    networks: &Networks,
    private_ports: &PrivatePorts,
) -> Result<(Core, Vec<Effect>), Error> {
    let settings = Settings {
        agent: v1::AgentInfo {
            hostname: config.hostname.clone(),
            resources: config.resources.clone(),
            attributes: networks::attributes(
                &config.attributes,
                networks,
                &config.network.network_roles,
                private_ports.host(),
            ),
            domain: config.domain.clone(),
            port: Some(i32::from(config.advertise_port.unwrap_or(port))),
            ..v1::AgentInfo::default()
        },
        address: config.address,
        boot_id: containerizer.boot_id().to_owned(),
        kill_grace: config.kill_grace,
        executors: config.executors,
    };
    let mut effects = Vec::new();
    let (mut core, alive) = Core::recover(settings, Box::new(RandomIds), saved, &mut effects);
    let found = containerizer.recover(&alive).await?;
    let id_if_running =
        |(id, found): &(ContainerId, Recovered)| matches!(found, Recovered::Running { .. }).then(|| id.clone());
    let running: Vec<ContainerId> = found.iter().filter_map(id_if_running).collect();
    let pods: Vec<ContainerId> = running.iter().filter_map(ContainerId::pod).collect();
    let joined = networks.recover(|container| {
        let mut live_ids = running.iter().chain(&pods);
        live_ids.any(|live_ids| live_ids.as_str() == container)
    });
    let (clock, tasks) = (Clock::start(), alive.len());
    for (container, network) in joined.map_err(system_error("recover the networks of containers"))? {
        let joined = Input::Joined(ContainerId(container), networks::infos(&network));
        core.step(clock.now(), joined, &mut effects);
    }
    for (container, recovered) in found {
        let recovered = results::defer_exit(&core, &container, recovered);
        core.step(clock.now(), Input::Recovered(container, recovered), &mut effects);
    }
    if config.disk_is_detected {
        capacity::raise_disk(&mut core);
    }
    if tasks > 0 {
        let running = core.tasks().filter(|(_, task)| task.is_alive()).count();
        tracing::info!(tasks, running, "recovered");
    }
    Ok((core, effects))
}

/// Turns signals into stop requests. A second TERM or INT leaves the remaining tasks running. The first does not
/// interrupt a shutdown that USR1 began, because systemd sends it to stop the unit.
fn handle_signals(stop_tasks: bool) -> io::Result<mpsc::Receiver<Stop>> {
    let (stop, stops) = mpsc::channel(4);
    let mut terminate = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut leave = signal(SignalKind::user_defined1())?;
    tokio::spawn(async move {
        let mut is_leaving = false;
        let mut terminations = 0_u32;
        loop {
            let is_termination = tokio::select! {
                biased;
                _ = leave.recv() => false,
                _ = terminate.recv() => true,
                _ = interrupt.recv() => true,
            };
            terminations += u32::from(is_termination);
            let stop_mode = match (is_termination, terminations) {
                (true, 1) if is_leaving => continue,
                (true, count) if count > 1 || !stop_tasks => Stop::KeepTasks,
                _ => Stop::KillTasks,
            };
            is_leaving = stop_mode == Stop::KillTasks;
            let tasks = match stop_mode {
                Stop::KillTasks => "end",
                Stop::KeepTasks => "run on",
            };
            tracing::info!(tasks, "received a stop signal");
            if stop.send(stop_mode).await.is_err() {
                return;
            }
        }
    });
    Ok(stops)
}

/// Warns if tasks, which run as their own users, cannot reach their sandboxes.
fn warn_of_inaccessible_directories(layout: &Layout) {
    use std::os::unix::fs::MetadataExt;
    let sandboxes = layout.sandboxes();
    for directory in sandboxes.ancestors() {
        if directory.metadata().is_ok_and(|metadata| metadata.mode() & 0o001 == 0) {
            tracing::warn!(
                directory = %directory.display(),
                "a parent directory of the sandboxes lacks the permission o+x, so tasks of other users cannot reach \
                 their sandboxes by path"
            );
        }
    }
}

fn system_error(action: impl Into<String>) -> impl FnOnce(io::Error) -> Error {
    let action = action.into();
    move |source| Error::System { action, source }
}
