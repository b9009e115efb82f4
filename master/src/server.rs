//! Startup and shutdown of a master: the listener, the work directory, the bootstrap of the group, and the event loop
//! (the driver).
//!
//! A master that already belongs to a cluster, or creates a single-master one, starts its driver before it accepts
//! connections. A master that waits for peers serves only the bootstrap calls ([`crate::formation`]) until its group is
//! formed.

use std::io::IsTerminal as _;
use std::net::SocketAddr;
use std::os::fd::AsFd as _;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use anyhow::Context as _;
use axum::Router;
use proffer_files::atomic::write_atomically;
use proffer_files::modes;
use proffer_http::guard::Hosts;
use proffer_identity::server::HostCertificate;
use proffer_identity::{Authority, JoinRefusal, Kind, Machine, Token, client, server as tls};
use proffer_proto::internal::raft::Founding as InitialConfig;
use proffer_proto::internal::registry::Member;
use proffer_proto::v1::{self, Flag};
use proffer_settings::Effective;
use proffer_settings::version;
use proffer_units::unix_time;
use tokio::net::TcpListener;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;

use crate::access::audit::Audit;
use crate::access::key_files::KeyFiles;
use crate::access::key_rotation::{Keys, Rotation};
use crate::access::login_codes::LoginCodes;
use crate::access::{administrator, keys, welcome};
use crate::config::{self, Bootstrap, Config};
use crate::driver::{self, Request, Settings};
use crate::formation::{self, BootstrapHandle, Formation, RivalGroup};
use crate::peers::Dial;
use crate::transport;
use crate::work_directory::{
    AUTHENTICATION_LEVEL, BootstrapMethod, Membership, Storage, WorkDirectory, new_cluster_id,
    requires_authentication_at,
};

/// The capacity of the queue of peer calls during formation.
const PEER_CALL_QUEUE_LENGTH: usize = 64;
/// The interval at which the master checks whether to log a stalled disk.
const STALL_CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How long a master with a key but no cluster listens before it founds one. A group redials a lost member within two
/// seconds.
const GROUP_CONTACT_TIMEOUT: Duration = Duration::from_secs(3);

/// A running master.
#[derive(Debug)]
pub struct Server {
    address: SocketAddr,
    /// The Tokio task that bootstraps and then supervises the driver. `None` once its result was taken.
    main_task: Option<JoinHandle<anyhow::Result<()>>>,
    stop_main_task: watch::Sender<bool>,
    accepting: JoinHandle<()>,
    stop_accepting: watch::Sender<bool>,
    restart: watch::Sender<bool>,
    audit: Audit,
}

/// The parts of a master before it belongs to a cluster.
struct Startup {
    config: Config,
    address: SocketAddr,
    advertise: String,
    dial: Dial,
    /// The path of `cluster.key`.
    key_file: PathBuf,
    authority: Option<Arc<Authority>>,
    /// When the administrator token was issued.
    administrator_issued: Option<SystemTime>,
    restart: watch::Sender<bool>,
    certificates: watch::Sender<Option<Arc<tls::Server>>>,
    is_leader: watch::Sender<bool>,
    /// The certificate for browsers, if it is not from the cluster's CA.
    host_certificate: Option<Arc<HostCertificate>>,
    audit: Audit,
    routers: watch::Sender<Router>,
    /// The start time, in seconds since the Unix epoch.
    started: f64,
}

impl Server {
    /// Starts a master. On return it is serving, and a single master is the leader.
    ///
    /// # Errors
    /// The work directory or the address cannot be used.
    pub async fn start(config: Config) -> anyhow::Result<Self> {
        let listener =
            proffer_http::listen(config.listen).with_context(|| format!("failed to listen on {}", config.listen))?;
        let address = listener.local_addr().context("failed to get the listen address")?;
        let advertise = config.advertise.clone().unwrap_or_else(|| advertised(address));
        check_bootstrap(&config.bootstrap, &advertise)?;
        RivalGroup::check(&config.work_dir)?;
        let path = config.work_dir.clone();
        let directory = blocking(move || {
            let mut directory = WorkDirectory::open(&path)?;
            directory.add_checksum().map(|()| directory)
        })
        .await??;
        let (stop_main_task, ended) = watch::channel(false);
        let (stop_accepting, accepting_ended) = watch::channel(false);
        let (routers, current) = watch::channel(Router::new());
        let address_file = config.address_file.clone();
        let known_hosts = [advertise.clone(), machine_name()];
        let hosts = Hosts::new(config.allowed_hosts.iter().chain(&known_hosts));
        let (certificates, current_certificates) = watch::channel(None);
        let (leadership, is_leader) = watch::channel(false);
        let key_file = config.cluster_key_file.clone();
        let key_file = key_file.unwrap_or_else(|| config.work_dir.join(keys::FILE));
        let host_certificate = config.tls_files.clone();
        let host_certificate =
            host_certificate.map(|(certificate, key)| HostCertificate::open(certificate, key).map(Arc::new));
        let host_certificate = host_certificate.transpose().context("--tls-cert and --tls-key")?;
        let audit = Audit::open(config.audit_file.as_deref(), config.audit_rotation).context("--audit-file")?;
        let restart = watch::Sender::new(false);
        let mut startup = Startup {
            restart: restart.clone(),
            host_certificate,
            audit: audit.clone(),
            config,
            address,
            advertise: advertise.clone(),
            dial: Dial::default(),
            key_file,
            authority: None,
            administrator_issued: None,
            certificates,
            is_leader: leadership,
            routers,
            started: unix_time::now().as_secs_f64(),
        };
        let listener_config = transport::ListenerConfig {
            routers: current,
            hosts,
            certificates: current_certificates,
            is_leader,
        };
        let directory = startup.read_key(directory).await?;
        if startup.may_have_lost_its_group(&directory)
            && let Some(master) = startup.listen_for_group(&listener, &listener_config).await?
        {
            tracing::warn!(
                master,
                "a group with this key expects a master here; joining it instead of founding a cluster"
            );
            startup.config.bootstrap = Bootstrap::Join(vec![master]);
        }
        let main_task = startup.spawn(directory, ended).await?;
        let accepting = tokio::spawn(transport::serve(listener, listener_config, accepting_ended));
        if let Some(path) = &address_file {
            write_atomically(path, &advertise)
                .and_then(|()| modes::set(path, modes::PUBLIC_FILE))
                .with_context(|| format!("failed to write the address file {}", path.display()))?;
        }
        tracing::info!(%address, advertise, "master is serving");
        Ok(Self {
            address,
            main_task: Some(main_task),
            stop_main_task,
            accepting,
            stop_accepting,
            restart,
            audit,
        })
    }

    /// Returns the listen address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Waits until the master exits on its own, which happens only on a fatal error.
    ///
    /// # Errors
    /// The fatal error.
    pub async fn failed(&mut self) -> anyhow::Result<()> {
        let Some(main_task) = &mut self.main_task else {
            return Ok(());
        };
        let ended = main_task.await;
        self.main_task = None;
        ended.context("the master panicked")?
    }

    /// Waits until a key rotation or a [`RivalGroup`] requires a restart.
    pub fn restart_requested(&self) -> impl Future<Output = ()> + use<> {
        let mut restart = self.restart.subscribe();
        async move { signalled(&mut restart).await }
    }

    /// Shuts down gracefully: transfers leadership, closes streams and flushes the registry cache.
    ///
    /// # Errors
    /// The driver failed.
    pub async fn stop(mut self) -> anyhow::Result<()> {
        self.stop_main_task.send_replace(true);
        let ended = self.failed().await;
        self.stop_accepting.send_replace(true);
        self.accepting.await.context("the listener panicked")?;
        self.audit.close().await;
        ended
    }
}

impl Startup {
    /// Spawns the main Tokio task. If the master need not wait for peers, its driver is running on return.
    async fn spawn(
        mut self,
        mut directory: WorkDirectory,
        stop: watch::Receiver<bool>,
    ) -> anyhow::Result<JoinHandle<anyhow::Result<()>>> {
        let method = match (directory.membership(), &self.config.bootstrap) {
            (Some(Membership::Formed(identity)), bootstrap) => {
                if *bootstrap != Bootstrap::Alone {
                    let cluster_id = &identity.cluster_id;
                    tracing::info!(
                        cluster_id,
                        "this master already belongs to a cluster; not bootstrapping from --peers or --join"
                    );
                }
                None
            }
            (_, Bootstrap::Peers(peers)) if peers.len() > 1 => Some(BootstrapMethod::Peers),
            (_, Bootstrap::Join(_)) => Some(BootstrapMethod::Join),
            (Some(Membership::Unformed(_)), Bootstrap::Alone) => anyhow::bail!(
                "the master in {} has not joined its group yet: start it with the same --peers or --join as \
                 before, or with a different --work-dir",
                self.config.work_dir.display()
            ),
            (_, Bootstrap::Alone | Bootstrap::Peers(_)) => {
                directory = self.create_single_master_cluster(directory).await?;
                None
            }
        };
        let Some(method) = method else {
            let running = self.start_serving(directory, None).await?;
            return Ok(tokio::spawn(supervise(running, stop)));
        };
        let (mut directory, member) = blocking(move || {
            let member = directory.member(method);
            member.map(|member| (directory, member))
        })
        .await??;
        if let Some(authority) = self.authority.clone() {
            self.enable_tls(authority, member).await?;
        } else if method == BootstrapMethod::Peers {
            let problem = format!(
                "{} is missing, and the masters of a new group must share this key. Generate it once with \
                 `(umask 077; proffer access key > cluster.key)`, and copy it to each master before starting \
                 them",
                self.key_file.display()
            );
            anyhow::ensure!(!requires_authentication_at(self.config.core.level), problem);
            tracing::warn!("{problem}. Without the key, this group will not use TLS");
        }
        let me = self.member(member);
        let (peer_call_sender, peer_calls) = mpsc::channel(PEER_CALL_QUEUE_LENGTH);
        let (blocker_messages, blockers) = watch::channel(Vec::new());
        let peers = match &self.config.bootstrap {
            Bootstrap::Peers(peers) => peers.clone(),
            _ => Vec::new(),
        };
        let pin = self.authority.as_ref().map(|authority| authority.pin().to_string());
        let formation = Formation::new(me.clone(), self.config.cluster.clone(), new_cluster_id(), peers).with_key(pin);
        let forming = BootstrapHandle {
            handshake: formation.handshake(),
            peer_calls: (method == BootstrapMethod::Peers).then_some(peer_call_sender),
            group_contacts: None,
            blocker_messages: blockers,
        };
        drop(
            self.routers
                .send_replace(transport::forming(forming, self.description())),
        );
        tracing::info!(member, "this master has no cluster yet");
        let joined = async move {
            let mut config_to_announce = None;
            match self.config.bootstrap.clone() {
                Bootstrap::Join(addresses) => {
                    directory = self
                        .fetch_key(directory, member, &addresses, blocker_messages.clone())
                        .await?;
                    let me = formation::handshake(&self.member(member));
                    let join = formation::join(directory, me, addresses, self.dial.clone(), blocker_messages);
                    directory = join.await?;
                }
                _ => {
                    let forming =
                        formation::form(directory, formation, self.dial.clone(), peer_calls, blocker_messages);
                    (directory, config_to_announce) = forming.await?;
                }
            }
            self.start_serving(directory, config_to_announce).await
        };
        Ok(tokio::spawn(async move {
            let mut stopped = stop.clone();
            let running = tokio::select! {
                running = joined => running?,
                () = signalled(&mut stopped) => return Ok(()),
            };
            supervise(running, stop).await
        }))
    }

    /// Returns true if this master would found a cluster alone, at an address that a group could know.
    fn may_have_lost_its_group(&self, directory: &WorkDirectory) -> bool {
        let is_alone = match &self.config.bootstrap {
            Bootstrap::Alone => true,
            Bootstrap::Peers(peers) => peers.len() == 1,
            Bootstrap::Join(_) => false,
        };
        let has_cluster = matches!(directory.membership(), Some(Membership::Formed(_)));
        is_alone && !has_cluster && self.config.listen.port() != 0
    }

    /// Returns the address of a master that has this master's key, and sends raft messages here within a few seconds.
    async fn listen_for_group(
        &self,
        listener: &TcpListener,
        config: &transport::ListenerConfig,
    ) -> anyhow::Result<Option<String>> {
        let Some(authority) = self.authority.clone() else {
            return Ok(None);
        };
        // This master has no id yet, and its callers check only the key.
        let me = self.member(1);
        let server = tls::Server::new(authority, me.id, self.hosts());
        self.certificates.send_replace(Some(Arc::new(server)));
        let (contact_sender, mut contacts) = mpsc::channel(1);
        let forming = BootstrapHandle {
            handshake: formation::handshake(&me),
            peer_calls: None,
            group_contacts: Some(contact_sender),
            blocker_messages: watch::channel(Vec::new()).1,
        };
        drop(
            self.routers
                .send_replace(transport::forming(forming, self.description())),
        );

        let listener = TcpListener::from_std(listener.as_fd().try_clone_to_owned()?.into())?;
        let (stop, stopped) = watch::channel(false);
        let serving = tokio::spawn(transport::serve(listener, config.clone(), stopped));
        let contact = tokio::time::timeout(GROUP_CONTACT_TIMEOUT, contacts.recv()).await;
        stop.send_replace(true);
        serving.await.context("the listener panicked")?;
        Ok(contact.ok().flatten())
    }

    /// Reads the cluster key, if there is one. A master that used a key before does not start without it.
    async fn read_key(&mut self, mut directory: WorkDirectory) -> anyhow::Result<WorkDirectory> {
        let path = self.key_file.clone();
        let new_key = self.config.new_key;
        let dial = self.dial.clone();
        let (directory, authority) = blocking(move || {
            let files = KeyFiles::beside(&path);
            if let Some(new) = files.install_committed()? {
                directory.record_key(new.pin())?;
                files.finish_rotation()?;
                dial.expect_other_key();
            }
            if files.next()?.is_some() {
                dial.expect_other_key();
            }
            let authority = keys::read(&path)?;
            if let Some(Membership::Formed(identity)) = directory.membership()
                && !(new_key && authority.is_some())
            {
                keys::check(&path, authority.as_deref(), identity.pin)?;
            }
            if let Some(authority) = &authority {
                // If an operator replaced a compromised key, a staged key may be compromised too.
                if matches!(directory.membership(), Some(Membership::Formed(identity)) if identity.pin != Some(authority.pin())) {
                    files.finish_rotation()?;
                }
                directory.record_key(authority.pin())?;
            }
            Ok::<_, anyhow::Error>((directory, authority))
        })
        .await??;
        if let (Some(Membership::Formed(identity)), Some(authority)) = (directory.membership(), &authority) {
            self.enable_tls(authority.clone(), identity.member).await?;
        }
        self.authority = authority;
        Ok(directory)
    }

    /// Enables TLS with this member's certificate, and writes the administrator token.
    async fn enable_tls(&mut self, authority: Arc<Authority>, member: u64) -> anyhow::Result<()> {
        let credential = authority.issue_credential(&Machine::Master { member });
        self.dial = self.dial.over_tls(client::settings(authority.pin(), Some(&credential)));
        let mut server = tls::Server::new(authority.clone(), member, self.hosts());
        if let Some(certificate) = self.host_certificate.clone() {
            server = server.with_host_certificate(certificate);
        }
        if let Some(path) = &self.config.ca_cert {
            let certified = || Ok::<_, anyhow::Error>(authority.certified(&std::fs::read_to_string(path)?)?);
            let chain = certified().with_context(|| format!("--ca-cert {}", path.display()))?;
            server = server.with_chain(chain);
        }
        self.certificates.send_replace(Some(Arc::new(server)));
        let file = self.administrator_token_path();
        self.administrator_issued = administrator::renew(file.clone(), authority.clone()).await;
        administrator::publish(file, self.local_addresses()).await;
        self.authority = Some(authority);
        Ok(())
    }

    /// Returns the path of the administrator token.
    fn administrator_token_path(&self) -> PathBuf {
        self.config.work_dir.join(administrator::FILE)
    }

    /// Returns the addresses at which local commands reach this master.
    fn local_addresses(&self) -> Vec<String> {
        let (ip, port) = (self.address.ip(), self.address.port());
        let mut addresses = vec![self.advertise.clone(), self.address.to_string()];
        if ip.is_unspecified() || ip.is_loopback() {
            addresses.extend(["127.0.0.1", "localhost", "[::1]"].map(|host| format!("{host}:{port}")));
        }
        addresses.sort();
        addresses.dedup();
        addresses
    }

    /// Returns the host names and addresses for the certificate that browsers and third-party clients see.
    fn hosts(&self) -> Vec<String> {
        let configured = self.config.allowed_hosts.iter().chain([&self.advertise]);
        let configured = configured.map(|name| name.rsplit_once(':').map_or(&**name, |(host, _)| host));
        let configured = configured.map(|host| host.trim_matches(['[', ']']).to_owned());
        let machine = [self.address.ip().to_string(), machine_name()];
        let local = ["localhost", "127.0.0.1", "::1"].map(str::to_owned);
        let mut hosts: Vec<String> = configured.chain(machine).chain(local).collect();
        hosts.sort();
        hosts.dedup();
        hosts
    }

    /// Fetches the cluster key, if this master has a join token and no key.
    async fn fetch_key(
        &mut self,
        mut directory: WorkDirectory,
        member: u64,
        addresses: &[String],
        blocker_messages: watch::Sender<Vec<String>>,
    ) -> anyhow::Result<WorkDirectory> {
        let token = match &self.config.join_token {
            Some(token) if self.authority.is_none() && !token.trim().is_empty() => token,
            _ => return Ok(directory),
        };
        let token = Token::from_setting(token).context("invalid join token")?;
        if token.kind != Kind::Master {
            let (is, wanted) = (token.kind, Kind::Master);
            return Err(JoinRefusal::Kind { is, wanted }.into());
        }
        let dial = self.dial.over_tls(client::settings(token.pin, None));
        let others = addresses.iter().filter(|address| **address != self.advertise);
        let fetching = formation::fetch_key(
            dial,
            others.cloned().collect(),
            token.to_string(),
            token.pin,
            blocker_messages,
        );
        let authority = Arc::new(fetching.await?);
        let (path, fetched) = (self.key_file.clone(), authority.clone());
        directory = blocking(move || {
            keys::write(&path, &fetched)?;
            directory.record_key(fetched.pin())?;
            Ok::<_, anyhow::Error>(directory)
        })
        .await??;
        tracing::info!("fetched the cluster key");
        self.enable_tls(authority, member).await?;
        Ok(directory)
    }

    /// Creates a single-master cluster.
    async fn create_single_master_cluster(&mut self, mut directory: WorkDirectory) -> anyhow::Result<WorkDirectory> {
        let cluster = self.config.cluster.clone();
        let level = self.config.core.level;
        let template = Member {
            // The key is generated below, so the level is not capped.
            level,
            ..self.member(0)
        };
        let path = self.key_file.clone();
        let (directory, authority, member) = blocking(move || {
            let authority = keys::read_or_generate(&path)?;
            directory.record_key(authority.pin())?;
            let id = directory.member(BootstrapMethod::Peers)?;
            let cluster_id = new_cluster_id();
            directory.bootstrap(&cluster_id, &cluster, &[Member { id, ..template }])?;
            let access = match requires_authentication_at(level) {
                true => "closed: every caller needs a credential",
                false => "open: callers need no credential until `proffer access require-auth`",
            };
            tracing::info!(
                cluster_id,
                member = id,
                "cluster {cluster} is new and {access}; run `proffer access join` here to add machines"
            );
            Ok::<_, anyhow::Error>((directory, authority, id))
        })
        .await??;
        if std::io::stderr().is_terminal() {
            let new = welcome::Cluster {
                name: &self.config.cluster,
                address: &self.advertise,
                key: &self.key_file,
                requires_authentication: requires_authentication_at(self.config.core.level),
            };
            eprint!("{}", welcome::text(&authority, &new, SystemTime::now()));
        }
        self.enable_tls(authority, member).await?;
        Ok(directory)
    }

    /// Starts the driver and serves all routes. The master that created a new group also announces it to the others.
    async fn start_serving(
        self,
        directory: WorkDirectory,
        config_to_announce: Option<InitialConfig>,
    ) -> anyhow::Result<driver::Running> {
        let description = self.description();
        let administrator = self.administrator_token_path();
        let limits = self.config.stream_limits;
        let storage = blocking(move || directory.into_storage()).await??;
        let identity = storage.identity.clone();
        let initial_members = transport::InitialMembers::new(identity.founders.clone(), self.dial.clone());
        let level = self.level();
        let keys = self.keys().await?;
        let current = keys.iter().map(|keys| keys.current.clone());
        let authorities = current
            .chain(keys.iter().flat_map(|keys| keys.previous.clone()))
            .collect();
        let (routers, advertise) = (self.routers, self.advertise);
        let (config, address) = (self.config, self.address);
        let backup_dir = config.backup_dir.clone();
        let plaintext = config.plaintext;
        let rival_group = RivalGroup::new(&config.work_dir, self.restart);
        let codes = LoginCodes::new(config.page_code.as_deref());
        let other_addresses = match &config.bootstrap {
            Bootstrap::Alone => Vec::new(),
            Bootstrap::Peers(others) | Bootstrap::Join(others) => {
                others.iter().filter(|other| **other != advertise).cloned().collect()
            }
        };
        let settings = Settings {
            snapshot_entries: config.snapshot_entries,
            advertise: advertise.clone(),
            level,
            dial: self.dial.clone(),
            authorities,
            audit_log: Some(self.audit.for_driver()),
            is_leader: self.is_leader,
        };
        let running = blocking(move || start(storage, &config, address, settings)).await??;
        if let Some(authority) = self.authority.clone() {
            tokio::spawn(administrator::renew_periodically(
                administrator,
                authority,
                self.administrator_issued,
                running.handle.clone(),
            ));
        }
        if let Some(path) = backup_dir {
            tokio::spawn(crate::backup::daily::run(
                path,
                running.handle.clone(),
                running.incoming.me().clone(),
            ));
        }
        tokio::spawn(log_disk_stalls(running.handle.clone()));
        let rotation = keys.map(|keys| Rotation::start(keys, advertise, running.handle.clone(), self.dial.clone()));
        let router = transport::router(
            running.handle.clone(),
            running.incoming.clone(),
            initial_members.clone(),
            description,
            limits,
            self.dial,
            transport::Security {
                authority: self.authority,
                rotation,
                audit: self.audit,
                plaintext,
                codes,
                rival_group,
            },
        );
        tracing::debug!(target: "proffer::routes", ?router, "serving routes");
        drop(routers.send_replace(transport::with_aliases(router)));
        if !other_addresses.is_empty() {
            running.incoming.discover_peers(other_addresses);
        }
        if let Some(initial_config) = config_to_announce {
            for (id, address) in initial_members.others(identity.member) {
                initial_members.announce(
                    id,
                    address,
                    initial_config.cluster_id.clone(),
                    initial_config.cluster.clone(),
                );
            }
        }
        Ok(running)
    }

    /// Loads the current, previous and staged keys, if this master has a key.
    async fn keys(&self) -> anyhow::Result<Option<Keys>> {
        let Some(current) = self.authority.clone() else {
            return Ok(None);
        };
        let files = KeyFiles::beside(&self.key_file);
        let key_files = files.clone();
        let (previous, next) = blocking(move || (key_files.old(), key_files.next())).await?;
        let mut previous = previous.unwrap_or_else(|error| {
            tracing::error!(%error, "failed to read the previous cluster key");
            Vec::new()
        });
        previous.retain(|previous| previous.pin() != current.pin());
        Ok(Some(Keys {
            previous,
            next: next?,
            current,
            files,
            has_external_ca: self.config.ca_cert.is_some(),
            restart: self.restart.clone(),
        }))
    }

    /// Returns the highest level (registry format version) that this master supports. Levels with authentication need a
    /// key.
    fn level(&self) -> u32 {
        match self.authority {
            Some(_) => self.config.core.level,
            None => self.config.core.level.min(AUTHENTICATION_LEVEL - 1),
        }
    }

    fn member(&self, id: u64) -> Member {
        Member {
            id,
            address: self.advertise.clone(),
            level: self.level(),
            version: version::full().to_owned(),
        }
    }

    fn description(&self) -> transport::MasterDescription {
        transport::MasterDescription {
            version: version::full(),
            cluster: self.config.cluster.clone(),
            advertise: self.advertise.clone(),
            settings: self.config.settings.iter().map(flag).collect(),
            page_links: self.config.page_links.0.clone().into(),
            strict_json: self.config.strict_json.clone().into(),
            ui_read_only: self.config.pages == config::Pages::ReadOnly,
            started: self.started,
        }
    }
}

fn flag(setting: &Effective) -> Flag {
    Flag {
        name: setting.name.clone(),
        value: Some(setting.value.clone()),
    }
}

/// Waits for the driver to exit, and stops it on request.
async fn supervise(running: driver::Running, mut stopped: watch::Receiver<bool>) -> anyhow::Result<()> {
    let driver::Running { handle, mut ended, .. } = running;
    let result = tokio::select! {
        result = &mut ended => result,
        () = signalled(&mut stopped) => {
            // The driver may have just exited.
            let _ = handle.send(Request::Stop).await;
            ended.await
        }
    };
    match result {
        Ok(result) => result.context("the master stopped on a fatal error"),
        Err(_) => anyhow::bail!("the master's event loop panicked"),
    }
}

/// Logs the start and the end of each stall of the disk, until the master stops.
async fn log_disk_stalls(handle: driver::Handle) {
    let mut was_stalled = false;
    while tokio::time::timeout(STALL_CHECK_INTERVAL, handle.stopped())
        .await
        .is_err()
    {
        let is_stalled = handle.log_progress().stalled_for().is_some();
        match (std::mem::replace(&mut was_stalled, is_stalled), is_stalled) {
            (false, true) => tracing::warn!("a write to the raft log hangs; check the disk of the work directory"),
            (true, false) => tracing::info!("the raft log accepts writes again"),
            _ => {}
        }
    }
}

async fn signalled(stopped: &mut watch::Receiver<bool>) {
    // Dropping the server without calling `stop` leaves the master running.
    if stopped.wait_for(|stopped| *stopped).await.is_err() {
        std::future::pending().await
    }
}

/// Runs blocking disk I/O off the runtime's threads.
async fn blocking<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> anyhow::Result<T> {
    tokio::task::spawn_blocking(work)
        .await
        .context("failed to open the master's work directory")
}

fn start(
    storage: Storage,
    config: &Config,
    address: SocketAddr,
    settings: Settings,
) -> Result<driver::Running, driver::Error> {
    let core = proffer_master_core::Config {
        version: version::full().to_owned(),
        master_info: Some(master_info(&storage, config, address, &settings.advertise)),
        ..config.core.clone()
    };
    driver::start(storage, core, settings)
}

/// Checks that `--peers` includes this master, and that `--join` names another one. The advertised address is not known
/// earlier.
fn check_bootstrap(bootstrap: &Bootstrap, advertise: &str) -> Result<(), config::Error> {
    let peers = match bootstrap {
        Bootstrap::Alone => return Ok(()),
        Bootstrap::Peers(peers) => peers,
        Bootstrap::Join(others) if others.iter().any(|other| other != advertise) => return Ok(()),
        Bootstrap::Join(others) => {
            return Err(config::Error {
                setting: "join",
                value: others.join(","),
                problem: format!("expected at least one master other than this one, {advertise}"),
            });
        }
    };
    if !peers.iter().any(|peer| peer == advertise) {
        return Err(config::Error {
            setting: "peers",
            value: peers.join(","),
            problem: format!(
                "expected a list that includes this master's advertised address {advertise} (see --advertise); \
                 all masters must use the same list"
            ),
        });
    }
    if peers.len() % 2 == 0 {
        let (count, fewer) = (peers.len(), peers.len() - 1);
        tracing::warn!(
            count,
            "an even number of masters tolerates no more failures than {fewer} would; use an odd number"
        );
    }
    Ok(())
}

/// Returns the default advertised address: the listen address, or the host name if that is unspecified.
fn advertised(address: SocketAddr) -> String {
    if address.ip().is_unspecified() {
        return format!("{}:{}", machine_name(), address.port());
    }
    address.to_string()
}

fn machine_name() -> String {
    rustix::system::uname().nodename().to_string_lossy().into_owned()
}

fn master_info(storage: &Storage, config: &Config, address: SocketAddr, advertise: &str) -> v1::MasterInfo {
    let (host, port) = advertise.rsplit_once(':').unwrap_or((advertise, "5050"));
    let port = port.parse().unwrap_or(5050u16);
    let ip = match address {
        SocketAddr::V4(address) => u32::from_ne_bytes(address.ip().octets()),
        SocketAddr::V6(_) => 0,
    };
    v1::MasterInfo {
        id: format!("{}-{}", storage.identity.cluster_id, storage.identity.member),
        ip,
        port: u32::from(port),
        pid: Some(format!("master@{advertise}")),
        hostname: Some(host.to_owned()),
        version: Some(version::NUMBER.to_owned()),
        address: Some(v1::Address {
            hostname: Some(host.to_owned()),
            ip: Some(address.ip().to_string()),
            port: i32::from(port),
        }),
        domain: config.domain.clone(),
        ..v1::MasterInfo::default()
    }
}
