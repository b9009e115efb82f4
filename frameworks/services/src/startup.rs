//! Activation and standby of the services scheduler.

use std::mem;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use axum::serve::ListenerExt as _;
use proffer_sdk::internal::Admission;
use proffer_sdk::program::{self, LeadershipTerm, Program, retry_while_unavailable};
use proffer_sdk::state::State;
use proffer_sdk::{Driver, Options, Roles};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::JoinSet;

use crate::discovery::LatestDirectory;
use crate::scheduler::{self, Requests, Services};
use crate::store::{Recovered, Store};
use crate::{
    Catalogue, Config, Error, Remote, RequestError, ServiceSpec, StateLocation, discovery, dns, http_api, web_ui,
};

/// The time after which a standby scheduler warns that it has not applied the services from its command line yet.
const STANDBY_WARNING_DELAY: Duration = Duration::from_secs(2);

/// A standby scheduler that can become active. Its control port redirects to the active one.
pub type Standby = program::Standby<ServicesProgram>;

/// A running scheduler. Dropping it stops the scheduler like `kill -9`: its instances keep running.
pub type Handle = program::Handle<ServicesProgram>;

/// The [`Program`] of the services scheduler.
#[derive(Debug)]
pub struct ServicesProgram {
    config: Config,
    /// The services to apply at the first activation.
    specs: Vec<ServiceSpec>,
    /// The time at which the scheduler became a standby. `None` once it has logged the warning of
    /// [`STANDBY_WARNING_DELAY`].
    standby_since: Option<Instant>,
    /// The discovery directory (services and their instance addresses), built by this scheduler or mirrored from the
    /// active one.
    directory: watch::Sender<LatestDirectory>,
    dns: Option<dns::Server>,
    mirror: Option<Mirror>,
}

/// The Tokio task that mirrors the active scheduler's directory for the DNS server.
#[derive(Debug)]
struct Mirror {
    active: String,
    /// Aborted on drop.
    _task: JoinSet<()>,
}

/// Opens the control port, which serves the scheduler's HTTP API. [`Standby::lead`] then starts the scheduler.
pub async fn listen(config: Config) -> Result<Standby, Error> {
    listen_with(config, Vec::new()).await
}

/// Like [`listen`], with services to apply at the first activation.
pub(crate) async fn listen_with(config: Config, specs: Vec<ServiceSpec>) -> Result<Standby, Error> {
    let address = config.program.control;
    let listener = proffer_http::listen(address);
    let listener = listener.map_err(|source| program::Error::Listen { address, source })?;
    let listener = listener.tap_io(|stream| close_if_stalled(stream, discovery::http::WRITE_TIMEOUT));
    let (directory, directory_rx) = watch::channel(None);
    let dns_server = config
        .dns
        .as_ref()
        .map(|dns| dns::Server::start(dns, &config.program.role, directory_rx.clone()));
    let program = ServicesProgram {
        specs,
        standby_since: Some(Instant::now()),
        directory,
        dns: dns_server.transpose()?,
        mirror: None,
        config: config.clone(),
    };
    let standby = Standby::at(listener, config.program, program)?;
    // A server on a loopback address is private to its host, where a loopback address is a correct answer.
    if let Some(address) = standby.program().dns() {
        standby.report_dns(address, move || {
            let directory = directory_rx.borrow().clone().filter(|_| !address.ip().is_loopback());
            directory.map_or_else(Vec::new, |directory| directory.loopback_hosts())
        });
    }
    Ok(standby)
}

/// Sets `TCP_USER_TIMEOUT`, so that the kernel closes a connection whose peer stops reading.
fn close_if_stalled(stream: &TcpStream, timeout: Duration) {
    let timeout_ms = u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX);
    if let Err(error) = crate::platform::set_tcp_user_timeout(stream, timeout_ms) {
        tracing::debug!(%error, "failed to set the write timeout of a connection");
    }
}

impl ServicesProgram {
    /// The address of the DNS server, if enabled.
    pub fn dns(&self) -> Option<SocketAddr> {
        self.dns.as_ref().map(dns::Server::address)
    }

    async fn open_store(&self, term: &LeadershipTerm) -> Result<(Store, Recovered), Error> {
        let namespace = match &self.config.state {
            StateLocation::Directory(path) => return Ok(Store::directory(path)?),
            StateLocation::Masters(namespace) => namespace,
        };
        let opened =
            retry_while_unavailable(|| Store::replicated(term.masters(), namespace, term.fence().clone())).await?;
        tracing::info!("this scheduler is now active");
        Ok(opened)
    }

    /// Starts mirroring the directory of the scheduler at `active`, if the DNS server is enabled.
    fn start_mirror(&mut self, active: &str) {
        let is_unchanged = self.mirror.as_ref().is_some_and(|mirror| mirror.active == active);
        if self.dns.is_some() && !is_unchanged {
            let (active, masters) = (active.to_owned(), self.config.program.masters.clone());
            let state = State::of(masters.clone(), &*self.config.program.namespace);
            let _task = JoinSet::from_iter([discovery::mirror(
                active.clone(),
                masters,
                state,
                self.directory.clone(),
            )]);
            self.mirror = Some(Mirror { active, _task });
        }
    }

    /// Warns once that the initial services are pending.
    fn warn_if_services_pending(&mut self) {
        let is_late = self
            .standby_since
            .is_some_and(|since| since.elapsed() >= STANDBY_WARNING_DELAY);
        if is_late && !self.specs.is_empty() {
            self.standby_since = None;
            tracing::warn!(
                "another scheduler with this name is active, so the --service files are not applied yet; use \
                 `proffer service run FILE` to apply them now"
            );
        }
    }
}

impl Program for ServicesProgram {
    type Scheduler = Services;
    type Remote = Remote;
    type Error = Error;

    async fn begin(&mut self, term: &mut LeadershipTerm) -> Result<(Driver<Services>, Remote), Error> {
        let (mut store, mut recovered) = self.open_store(term).await?;
        if term.is_new_framework() {
            tracing::warn!("the framework was removed; registering a new one and restarting all services");
            recovered.framework_id = None;
            for launch in recovered.launches.drain(..) {
                store.forget(&launch.task_id)?;
            }
        }
        let role = self.config.program.role.clone();
        let framework_id = recovered.framework_id.clone();
        let (catalogue_tx, catalogue) = watch::channel(Catalogue::default());
        let seed = uuid::Uuid::new_v4().as_u64_pair().0;
        let masters = term.masters().clone();
        let roles = Roles::new(role.clone(), term.framework(), masters.clone());
        let dns_domain = self.config.dns.as_ref().map(|dns| dns.domain.clone());
        let admission = Admission::new(masters.clone());
        let fenced_store = store.fenced_store();
        let (mut services, known_tasks) = Services::new(
            store,
            recovered,
            catalogue_tx,
            roles,
            admission.clone(),
            dns_domain,
            seed,
        );
        let options = Options::new(masters.clone(), services.framework_for_subscribe())
            .framework_id(framework_id.map(Into::into))
            .known_tasks(known_tasks)
            // Launches are stored first, so there are no unknown tasks to wait for.
            .reconcile_timeout(Duration::ZERO);
        let mut driver = Driver::new(services, options);
        if let Some(store) = fenced_store {
            driver = driver.with_restores(store);
        }
        self.mirror = None;
        let guard = ClearDirectoryOnDrop(self.directory.clone());
        let discovery_task = discovery::follow(catalogue.clone(), self.directory.clone());
        let liveness_task = scheduler::poll_liveness(masters.clone(), catalogue.clone(), driver.sender());
        let load_task = scheduler::sample_load(masters.clone(), catalogue.clone(), driver.sender());
        let requests = Requests::new(driver.sender(), admission.clone(), masters.clone());
        let secrets_task = scheduler::poll_secrets(requests.clone(), catalogue.clone());
        let heartbeats = scheduler::heartbeats(driver.sender());
        let web_ui_task = web_ui::follow(catalogue.clone(), driver.publisher());
        term.spawn(async {
            let _guard = guard;
            tokio::select! {
                () = discovery_task => {}
                () = liveness_task => {}
                () = load_task => {}
                () = secrets_task => {}
                () = admission.follow_bounds() => {}
                () = heartbeats => {}
                () = web_ui_task => {}
            }
        });
        let directory = self.directory.subscribe();
        let remote = Remote::new(requests, catalogue, directory, masters, driver.publisher(), role);
        term.answer(http_api::router(remote.clone()));
        for path in ["/v1/discovery", "/v1/endpoints"] {
            term.open(path);
        }
        Ok((driver, remote))
    }

    async fn begun(&mut self, remote: &Remote) -> Result<(), Error> {
        let has_services = !remote.catalogue().services.is_empty();
        for spec in mem::take(&mut self.specs) {
            let service = spec.id.clone();
            match remote.put(spec).await {
                // A revoked role, a lost claim or a refused change must not stop the services of the others.
                Err(reason @ (RequestError::Forbidden(_) | RequestError::Conflict { .. })) => {
                    tracing::error!(service, %reason, "failed to apply a --service file");
                }
                Err(RequestError::Rejected(reason)) if has_services => {
                    tracing::error!(service, %reason, "failed to apply a --service file");
                }
                result => _ = result?,
            }
        }
        Ok(())
    }

    fn stand_by(&mut self, active: Option<&str>) {
        if let Some(active) = active {
            self.start_mirror(active);
            self.warn_if_services_pending();
        }
    }

    async fn torn_down(services: Services) -> Result<(), Error> {
        Ok(services.delete_state().await?)
    }
}

/// Clears the directory when the scheduler stops, so that clients wait for the next one.
struct ClearDirectoryOnDrop(watch::Sender<LatestDirectory>);

impl Drop for ClearDirectoryOnDrop {
    fn drop(&mut self) {
        self.0.send_replace(None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The peer's kernel still acknowledges probes, which is not the best-known case of `TCP_USER_TIMEOUT`.
    #[tokio::test]
    async fn a_stalled_reader_is_disconnected() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let _reader = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (mut stream, _) = listener.accept().await.unwrap();
        close_if_stalled(&stream, Duration::from_millis(100));
        let mut answer = tokio::io::repeat(b'x');
        let sent = tokio::time::timeout(Duration::from_secs(60), tokio::io::copy(&mut answer, &mut stream)).await;
        assert_eq!(sent.unwrap().unwrap_err().kind(), std::io::ErrorKind::TimedOut);
    }
}
