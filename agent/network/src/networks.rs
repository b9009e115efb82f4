//! The life cycle of container networks: connect, recover, reconcile and disconnect.
//!
//! Each container has a record, a file that lists its networks. Each entry is called an *attachment*. An attachment is
//! added to the record before it is set up, and the record is removed after the container is disconnected. A failed or
//! interrupted setup is rolled back from the record.

mod disconnect;

use std::collections::HashMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, json};

use self::disconnect::DisconnectBatch;
use crate::cni::{self, AttachTarget, Chain, CniResult, Configuration, DnsConfig};
use crate::default_network::{ConntrackState, DEFAULT, DefaultNetwork};
use crate::dns::{self, Resolver};
use crate::error::{Error, system};
use crate::faults;
use crate::namespace::{self, Namespace, NamespacePool};
use crate::ports::PortMapping;
use crate::record::{Attachment, Plugins, Record, Records};
use crate::settings::Settings;

/// How long to wait for CNI plugins to disconnect a terminated container, when another container needs its host ports
/// or the agent shuts down.
const DISCONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Marathon's name for its bridge network. It is an alias of the default network, unless a CNI network has this name.
const MARATHON_NETWORK: &str = "mesos-bridge";
/// The file in a container's runtime directory on which its namespace is bind-mounted, to keep it alive.
const NAMESPACE_FILE: &str = "net";

/// The network requirements of a container.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Request {
    /// The networks to join; the first becomes `eth0`. If empty, the container has only `lo`.
    pub networks: Vec<NetworkRequest>,
    pub hostname: String,
    /// Keep the namespace alive while it has no processes, as a pod (a group of tasks that share one network) needs.
    pub is_pinned: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NetworkRequest {
    pub name: String,
    /// The host ports to forward to the container.
    pub ports: Vec<PortMapping>,
    pub addresses: Vec<IpAddr>,
    /// The `args` for CNI plugins.
    pub arguments: Value,
}

/// The network setup of a connected container.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Network {
    /// The path of the namespace. Without [`Request::is_pinned`] it is valid only until [`Networks::started`].
    pub namespace: PathBuf,
    /// The directory with the generated [`FILES`](crate::FILES).
    pub files: PathBuf,
    pub hostname: String,
    /// The joined networks, in the requested order.
    pub joined: Vec<Joined>,
}

/// A network that a container has joined.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Joined {
    pub name: String,
    pub addresses: Vec<IpAddr>,
    pub ports: Vec<PortMapping>,
}

/// The owner of a source address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Origin {
    /// Not a known container address.
    External,
    /// This container, or one that shares its network. The address cannot be spoofed.
    Container(String),
    /// Some container, which cannot be identified.
    UnknownContainer,
}

/// The networks that containers can join.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Availability {
    pub names: Vec<String>,
    /// Why the default network is unavailable, with the remedy.
    pub unavailability: Option<String>,
    /// True if containers have joined the default network.
    pub is_default_in_use: bool,
}

/// The networks of an agent. Cheap to clone. Methods block.
#[derive(Clone, Debug)]
pub struct Networks(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    settings: Settings,
    resolver: Resolver,
    records: Records,
    default: DefaultNetwork,
    namespace_pool: NamespacePool,
    batch: DisconnectBatch,
    containers: Mutex<HashMap<String, ContainerEntry>>,
    /// Signalled when a container is connected or removed.
    changed: Condvar,
}

#[derive(Debug)]
struct ContainerEntry {
    record: Record,
    /// Open until the program runs.
    namespace: Option<Namespace>,
    is_ready: bool,
    /// A disconnect is in progress or must be retried.
    is_disconnecting: bool,
    /// The container waits for a batched disconnect.
    is_batched: bool,
}

impl ContainerEntry {
    fn new(record: Record, is_ready: bool) -> Self {
        ContainerEntry {
            record,
            namespace: None,
            is_ready,
            is_disconnecting: false,
            is_batched: false,
        }
    }
}

impl Networks {
    /// Creates the handle. Changes nothing on the host.
    pub fn new(settings: Settings) -> Self {
        let resolver = Resolver::new(settings.dns_servers.clone(), settings.search.clone());
        Networks(Arc::new(Inner {
            default: DefaultNetwork::new(settings.clone(), resolver.clone()),
            resolver,
            records: Records(settings.records.clone()),
            namespace_pool: NamespacePool::default(),
            batch: DisconnectBatch::default(),
            containers: Mutex::default(),
            changed: Condvar::new(),
            settings,
        }))
    }

    /// Inspects the host, and changes nothing.
    pub fn availability(&self) -> Availability {
        let unavailability = self.0.unavailability();
        Availability {
            names: self.0.names(unavailability.is_none()),
            unavailability,
            is_default_in_use: self.0.default.is_set_up(),
        }
    }

    /// Creates and connects a container's network namespace. Idempotent, so all tasks of a pod get the same one.
    ///
    /// # Errors
    /// The setup failed, and was rolled back.
    pub fn connect(&self, container: &str, request: &Request) -> Result<Network, Error> {
        let inner = &self.0;
        if let Some(network) = inner.register(container, request)? {
            return Ok(network);
        }
        let connected = inner.connect(container, request);
        let namespace = connected.inspect_err(|_| self.disconnect(container))?;
        let mut containers = inner.containers.lock();
        let entry = containers
            .get_mut(container)
            .ok_or_else(|| disconnected_error(container))?;
        (entry.namespace, entry.is_ready) = (Some(namespace), true);
        inner.changed.notify_all();
        Ok(inner.network(entry))
    }

    /// Returns the network setup of a connected container.
    pub fn get(&self, container: &str) -> Option<Network> {
        let containers = self.0.containers.lock();
        let entry = containers.get(container).filter(|entry| entry.is_ready);
        entry.map(|entry| self.0.network(entry))
    }

    /// Forwards additional host ports to a container in the default network. Existing forwards are kept.
    pub fn forward_ports(&self, container: &str, ports: &[PortMapping]) -> Result<(), Error> {
        let mut containers = self.0.containers.lock();
        let networks = containers.get_mut(container).map(|entry| &mut entry.record.networks);
        let Some(network) = networks.into_iter().flatten().find(|network| network.plugins.is_none()) else {
            return Ok(());
        };
        let new: Vec<PortMapping> = ports
            .iter()
            .filter(|port| !network.ports.contains(port))
            .copied()
            .collect();
        let address = ipv4(network).next();
        let Some(address) = address.filter(|_| !new.is_empty()) else {
            return Ok(());
        };
        network.ports.extend(&new);
        let record = containers.get(container).map(|entry| entry.record.clone());
        drop(containers);
        let written = record.map_or(Ok(()), |record| self.0.records.write(&record));
        written.map_err(system(format!("write the network record of {container}")))?;
        self.0.default.forward_ports(address, &new)
    }

    /// Releases the agent's handle to the namespace, once the container has started or has failed to.
    pub fn started(&self, container: &str) {
        let namespace = self
            .0
            .containers
            .lock()
            .get_mut(container)
            .and_then(|entry| entry.namespace.take());
        drop(namespace);
        self.0.namespace_pool.refill();
    }

    /// Recovers the state of the previous agent process. Call it before any other method. Returns the networks of the
    /// containers that still run.
    pub fn recover(&self, is_container_running: impl Fn(&str) -> bool) -> io::Result<Vec<(String, Network)>> {
        let inner = &self.0;
        cni::report_invalid(&inner.settings.cni_configurations);
        let records = inner.records.read_all()?;
        let mut networks = records.iter().flat_map(|record| &record.networks);
        if networks.any(|network| network.plugins.is_some()) {
            cni::kill_orphans(&inner.settings.records);
        }
        let (mut running, mut terminated) = (Vec::new(), Vec::new());
        for record in records {
            let container = record.container.clone();
            let is_running = is_container_running(&container);
            for network in record.networks.iter().filter(|network| network.plugins.is_none()) {
                for address in ipv4(network) {
                    inner.default.restore(address, &network.ports);
                    if is_running {
                        inner.default.adopt_link(address);
                    }
                }
            }
            let cni_attachments = record.networks.iter().filter(|network| network.plugins.is_some());
            if is_running && cni_attachments.clone().next().is_some() {
                inner.default.exempt(&container, cni_attachments.flat_map(ipv4))?;
            }
            let entry = ContainerEntry::new(record, true);
            match is_running {
                true => running.push((container.clone(), inner.network(&entry))),
                false => terminated.push(container.clone()),
            }
            inner.containers.lock().insert(container, entry);
        }
        inner.remove_orphaned_directories();
        if let Err(error) = inner.default.recover() {
            tracing::warn!(%error, "failed to recover the default network");
        }
        terminated.iter().for_each(|container| self.disconnect(container));
        Ok(running)
    }

    /// Repairs external changes to the default network, and retries failed disconnects.
    pub fn reconcile(&self) {
        let (mut addresses, mut pending_disconnects) = (HashMap::new(), Vec::new());
        for (container, entry) in self.0.containers.lock().iter() {
            match entry.is_disconnecting {
                true if entry.is_batched => {}
                true => pending_disconnects.push(entry.record.clone()),
                false => {
                    let assigned = entry.record.networks.iter().filter(|network| network.plugins.is_none());
                    addresses.extend(assigned.flat_map(ipv4).map(|address| (address, container.clone())));
                }
            }
        }
        if let Err(error) = self.0.default.reconcile(&addresses) {
            tracing::warn!(%error, "failed to check and repair the host's configuration of the default network");
        }
        pending_disconnects
            .iter()
            .for_each(|record| self.0.undo_attachments(record, ConntrackState::Tracked));
    }

    /// Returns the owner of an address.
    pub fn origin(&self, address: IpAddr) -> Origin {
        let containers = self.0.containers.lock();
        let has_address = |network: &Attachment| network.addresses.iter().any(|assigned| assigned.address == address);
        let mut networks = containers.values().flat_map(|entry| {
            let container = &entry.record.container;
            entry.record.networks.iter().map(move |network| (container, network))
        });
        match networks.find(|(_, network)| has_address(network)) {
            Some((container, network)) if network.plugins.is_none() => Origin::Container(container.clone()),
            Some(_) => Origin::UnknownContainer,
            None => match address {
                IpAddr::V4(address) if self.0.settings.subnet.contains(address) => Origin::UnknownContainer,
                _ => Origin::External,
            },
        }
    }

    /// Removes the agent's network setup from the host. All containers must have terminated.
    pub fn tear_down(&self) -> io::Result<()> {
        self.0.run_batch();
        let deadline = Instant::now() + DISCONNECT_TIMEOUT;
        let mut containers = self.0.containers.lock();
        while !containers.is_empty() {
            if Instant::now() >= deadline {
                // The next agent on this host finishes the cleanup.
                return Ok(());
            }
            self.0.changed.wait_until(&mut containers, deadline);
        }
        drop(containers);
        self.0.default.tear_down()?;
        namespace::unmount_all(&self.0.settings.runtime)
    }
}

/// A requested network with its configuration.
struct ResolvedNetwork {
    requested: NetworkRequest,
    /// `None` for the default network.
    configuration: Option<Configuration>,
}

impl Inner {
    fn unavailability(&self) -> Option<String> {
        let has_cni = !cni::names(&self.settings.cni_configurations).is_empty();
        self.default.unavailability(has_cni)
    }

    fn names(&self, has_default: bool) -> Vec<String> {
        let others = cni::names(&self.settings.cni_configurations);
        let default = Some(DEFAULT.to_owned()).filter(|_| has_default);
        default
            .into_iter()
            .chain(others.into_iter().filter(|name| name != DEFAULT))
            .collect()
    }

    /// Returns the runtime directory of a container.
    fn directory(&self, container: &str) -> PathBuf {
        self.settings.runtime.join(container)
    }

    fn namespace_path(&self, container: &str) -> PathBuf {
        self.directory(container).join(NAMESPACE_FILE)
    }

    /// Registers the container. If it is already registered, waits until it is connected and returns its network.
    fn register(&self, container: &str, request: &Request) -> Result<Option<Network>, Error> {
        let mut containers = self.containers.lock();
        while let Some(entry) = containers.get(container) {
            if entry.is_disconnecting {
                return Err(disconnected_error(container));
            }
            if entry.is_ready {
                return Ok(Some(self.network(entry)));
            }
            self.changed.wait(&mut containers);
        }
        let record = Record {
            container: container.to_owned(),
            hostname: request.hostname.clone(),
            is_pinned: false,
            networks: Vec::new(),
        };
        containers.insert(container.to_owned(), ContainerEntry::new(record, false));
        Ok(None)
    }

    fn resolve(&self, request: &Request) -> Result<Vec<ResolvedNetwork>, Error> {
        let resolve = |requested: &NetworkRequest| {
            let configuration = match requested.name.as_str() {
                DEFAULT => None,
                name => match cni::find(&self.settings.cni_configurations, name) {
                    None if name == MARATHON_NETWORK => None,
                    None => {
                        cni::report_invalid(&self.settings.cni_configurations);
                        return Err(Error::Unknown {
                            name: name.to_owned(),
                            available: self.names(true),
                        });
                    }
                    found => found,
                },
            };
            if configuration.is_none() && !requested.addresses.is_empty() {
                return Err(Error::Rejected {
                    network: DEFAULT.into(),
                    problem: "addresses are assigned automatically and cannot be requested".into(),
                });
            }
            if let Some(configuration) = &configuration
                && !requested.ports.is_empty()
                && !configuration.maps_ports()
            {
                return Err(Error::Rejected {
                    network: requested.name.clone(),
                    problem:
                        "none of its plugins has the capability `portMappings`; publish no port, or add the plugin \
                              `portmap` with that capability"
                            .into(),
                });
            }
            Ok(ResolvedNetwork {
                requested: requested.clone(),
                configuration,
            })
        };
        let resolved = request.networks.iter().map(resolve).collect::<Result<Vec<_>, _>>()?;
        if resolved.iter().any(|resolved| resolved.configuration.is_none())
            && !self.default.was_inspected_recently()
            && let Some(unavailability) = self.unavailability()
        {
            return Err(Error::failed(
                DEFAULT,
                format!("unavailable on this agent: {unavailability}"),
            ));
        }
        Ok(resolved)
    }

    /// Waits until terminated containers have released the requested host ports. CNI plugins cannot forward a port to
    /// two containers.
    fn wait_for_ports(&self, resolved: &[ResolvedNetwork]) -> Result<(), Error> {
        let ports = resolved.iter().flat_map(|resolved| &resolved.requested.ports);
        let ports: Vec<_> = ports.map(|port| port.host_port()).collect();
        let is_taken = |entry: &ContainerEntry| {
            let cni_attachments = entry.record.networks.iter().filter(|network| network.plugins.is_some());
            let mut assigned = cni_attachments.flat_map(|network| &network.ports);
            entry.is_disconnecting && assigned.any(|port| ports.contains(&port.host_port()))
        };
        let deadline = Instant::now() + DISCONNECT_TIMEOUT;
        let mut containers = self.containers.lock();
        while let Some(entry) = containers.values().find(|entry| is_taken(entry)) {
            if Instant::now() >= deadline {
                let name = entry.record.networks.first().map_or(DEFAULT, |network| &network.name);
                let problem = "timed out waiting for the plugins to release a host port of a terminated container";
                return Err(Error::failed(name, problem));
            }
            self.changed.wait_until(&mut containers, deadline);
        }
        Ok(())
    }

    fn connect(&self, container: &str, request: &Request) -> Result<Namespace, Error> {
        let resolved = self.resolve(request)?;
        self.wait_for_ports(&resolved)?;
        let namespace = self
            .namespace_pool
            .take()
            .map_err(system("create a network namespace"))?;
        let directory = self.directory(container);
        let is_pinned = request.is_pinned || resolved.iter().any(|resolved| resolved.configuration.is_some());
        if let Some(entry) = self.containers.lock().get_mut(container) {
            entry.record.is_pinned = is_pinned;
        }
        let failed = |error| system(format!("create {}", directory.display()))(error);
        if is_pinned {
            namespace::prepare(&self.settings.runtime).map_err(failed)?;
        }
        crate::create_private(&directory).map_err(failed)?;
        let path = match is_pinned {
            true => {
                let path = self.namespace_path(container);
                namespace::pin(&namespace, &path).map_err(failed)?;
                path
            }
            false => namespace.path(),
        };
        let mut dns_config: Option<DnsConfig> = None;
        for (index, network) in resolved.into_iter().enumerate() {
            let requested = network.requested;
            let interface = format!("eth{index}");
            match network.configuration {
                None => self.connect_default(container, &interface, &requested, &namespace)?,
                Some(configuration) => {
                    let target = AttachTarget {
                        records: &self.settings.records,
                        container,
                        namespace: Some(&path),
                        interface: &interface,
                    };
                    let assigned = self.connect_cni(&target, &requested, &configuration)?;
                    dns_config = dns_config.or_else(|| Some(assigned).filter(|assigned| !assigned.servers.is_empty()));
                }
            }
        }
        let networks = self
            .containers
            .lock()
            .get(container)
            .map(|entry| entry.record.networks.clone());
        let networks = networks.unwrap_or_default();
        let is_default = networks.iter().any(|network| network.plugins.is_none());
        let dns_config = dns_config.unwrap_or_else(|| self.resolver.container_config(is_default));
        let addresses = networks.iter().flat_map(|network| &network.addresses);
        let addresses: Vec<IpAddr> = addresses.map(|assigned| assigned.address).collect();
        dns::write(&directory, &request.hostname, &addresses, &dns_config).map_err(failed)?;
        faults::JOINED.pass();
        Ok(namespace)
    }

    fn network(&self, entry: &ContainerEntry) -> Network {
        let record = &entry.record;
        let joined = record.networks.iter().map(|network| Joined {
            name: network.name.clone(),
            addresses: network.addresses.iter().map(|assigned| assigned.address).collect(),
            ports: network.ports.clone(),
        });
        let open = entry.namespace.as_ref().filter(|_| !record.is_pinned);
        Network {
            namespace: open.map_or_else(|| self.namespace_path(&record.container), Namespace::path),
            files: self.directory(&record.container),
            hostname: record.hostname.clone(),
            joined: joined.collect(),
        }
    }

    fn connect_default(
        &self,
        container: &str,
        interface: &str,
        requested: &NetworkRequest,
        namespace: &Namespace,
    ) -> Result<(), Error> {
        let mut occupied = Vec::new();
        let mut connect = || {
            for _ in 0..crate::default_network::ATTEMPTS_MAX {
                let address = self.default.allocate_address().or_else(|_| {
                    self.run_batch();
                    self.default.allocate_address()
                })?;
                let attachment = Attachment {
                    name: requested.name.clone(),
                    interface: interface.to_owned(),
                    ports: requested.ports.clone(),
                    addresses: vec![IpAddr::from(address).into()],
                    plugins: None,
                };
                self.record_attachment(container, attachment)?;
                if self.default.connect(namespace, interface, address, &requested.ports)? {
                    return Ok(());
                }
                occupied.push(address);
                self.pop_attachment(container);
            }
            let problem = "failed to allocate an address: all candidates are in use by other agents on this host";
            Err(Error::failed(DEFAULT, problem))
        };
        let connected = connect();
        occupied.into_iter().for_each(|address| self.default.release(address));
        connected
    }

    fn connect_cni(
        &self,
        target: &AttachTarget<'_>,
        requested: &NetworkRequest,
        configuration: &Configuration,
    ) -> Result<DnsConfig, Error> {
        let failed = |problem: String| Error::failed(&configuration.name, problem);
        let chain = Chain::open(configuration, &self.settings.cni_plugins, None).map_err(failed)?;
        let runtime = cni_runtime_config(requested, &self.resolver.container_config(false));
        let mut attachment = Attachment {
            name: requested.name.clone(),
            interface: target.interface.to_owned(),
            ports: requested.ports.clone(),
            addresses: Vec::new(),
            plugins: Some(Plugins {
                configuration: configuration.text.clone(),
                version: chain.version.clone(),
                runtime: runtime.clone(),
                arguments: requested.arguments.clone(),
                result: None,
            }),
        };
        self.record_attachment(target.container, attachment.clone())?;
        let result = chain.add(target, &runtime, &requested.arguments).map_err(failed)?;
        let outcome = CniResult::read(&result);
        attachment.addresses = outcome.addresses.iter().copied().map(Into::into).collect();
        if let Some(plugins) = &mut attachment.plugins {
            plugins.result = Some(result);
        }
        self.pop_attachment(target.container);
        self.record_attachment(target.container, attachment.clone())?;
        if let Some(missing) = requested
            .addresses
            .iter()
            .find(|address| !outcome.addresses.contains(address))
        {
            return Err(Error::Rejected {
                network: requested.name.clone(),
                problem: format!(
                    "its plugins did not assign the address {missing}; request no address, or give a plugin \
                     the capability `ips`"
                ),
            });
        }
        let exempted = self.default.exempt(target.container, ipv4(&attachment));
        exempted.map_err(system(format!("allow forwarding for {}", target.container)))?;
        Ok(outcome.dns_config)
    }

    /// Removes the last attachment from a container's record, in memory only.
    fn pop_attachment(&self, container: &str) {
        if let Some(entry) = self.containers.lock().get_mut(container) {
            entry.record.networks.pop();
        }
    }

    /// Adds an attachment to a container's record, and writes it to disk.
    fn record_attachment(&self, container: &str, network: Attachment) -> Result<(), Error> {
        let mut containers = self.containers.lock();
        let Some(entry) = containers.get_mut(container) else {
            return Err(disconnected_error(container));
        };
        entry.record.networks.push(network);
        let record = entry.record.clone();
        drop(containers);
        let written = self.records.write(&record);
        written.map_err(system(format!("write the network record of {container}")))?;
        faults::RECORDED.pass();
        Ok(())
    }
}

fn disconnected_error(container: &str) -> Error {
    Error::failed(container, "the container has been disconnected")
}

/// Builds the `runtimeConfig` values, which plugins receive if they declare the capability.
fn cni_runtime_config(requested: &NetworkRequest, dns: &DnsConfig) -> Map<String, Value> {
    let mut runtime = Map::new();
    if !requested.ports.is_empty() {
        let port = |port: &PortMapping| {
            json!({
                "hostPort": port.host, "containerPort": port.container, "protocol": port.protocol.to_string(),
            })
        };
        runtime.insert("portMappings".into(), requested.ports.iter().map(port).collect());
    }
    if !requested.addresses.is_empty() {
        runtime.insert(
            "ips".into(),
            requested.addresses.iter().map(|address| address.to_string()).collect(),
        );
    }
    if !dns.servers.is_empty() {
        let servers: Vec<String> = dns.servers.iter().map(IpAddr::to_string).collect();
        runtime.insert(
            "dns".into(),
            json!({ "servers": servers, "searches": dns.search, "options": dns.options }),
        );
    }
    runtime
}

fn ipv4(network: &Attachment) -> impl Iterator<Item = Ipv4Addr> {
    network.addresses.iter().filter_map(|assigned| match assigned.address {
        IpAddr::V4(address) => Some(address),
        IpAddr::V6(_) => None,
    })
}
