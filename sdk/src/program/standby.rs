//! A scheduler program on standby: it listens on its control port (its HTTP API), and waits to be elected as the active
//! scheduler.

use std::net::SocketAddr;
use std::sync::{Arc, OnceLock};

use axum::routing::get;
use axum::serve::Listener;
use axum::{Json, Router};
use serde_json::json;
use tokio::task::JoinSet;

use super::authorization::Guard;
use super::control_tls::ControlTls;
use super::handle::drive;
use super::heartbeat::{self, DnsServer};
use super::{Config, Error, Handle, LeadershipTerm, Program};
use crate::framework_id_store::FrameworkIdStore;
use crate::leadership::background_renewal::BackgroundRenewal;
use crate::leadership::{Candidate, ControlListener, Fence, Leader, LeadershipError, Lease};
use crate::operator::OperatorClient;
use crate::restore::WriteCache;
use crate::state::State;

/// A program on standby. Its control port redirects to the active process.
#[derive(Debug)]
pub struct Standby<P> {
    config: Config,
    control: SocketAddr,
    pub(super) listener: ControlListener,
    tls: Arc<ControlTls>,
    dns: Arc<OnceLock<DnsServer>>,
    /// Renews the certificate and sends heartbeats until it is dropped.
    _background: JoinSet<()>,
    program: P,
    /// The writes of earlier terms, for the repair after a restore.
    write_cache: WriteCache,
    /// True if the masters removed the previous framework and its tasks, so that the next scheduler registers a new
    /// framework.
    pub(super) is_new_framework: bool,
}

/// Binds the control port. Call [`Standby::lead`] to start the scheduler.
///
/// # Errors
/// Fails if the port cannot be bound.
pub async fn listen<P: Program>(config: Config, program: P) -> Result<Standby<P>, Error> {
    let address = config.control;
    let listener = proffer_http::listen(address);
    Standby::at(
        listener.map_err(|source| Error::Listen { address, source })?,
        config,
        program,
    )
}

impl<P: Program> Standby<P> {
    /// Like [`listen`], with an existing listener.
    ///
    /// # Errors
    /// Fails if the listener's address cannot be read.
    pub fn at(listener: impl Listener<Addr = SocketAddr>, config: Config, program: P) -> Result<Self, Error> {
        let control = listener.local_addr().map_err(|source| Error::Listen {
            address: config.control,
            source,
        })?;
        let tls = Arc::new(ControlTls::new(&config));
        let policy = Arc::clone(&tls);
        let listener = ControlListener::with_tls(listener, tls.server.clone(), Arc::new(move || policy.is_required()));
        let dns = Arc::default();
        let mut background = JoinSet::new();
        background.spawn(Arc::clone(&tls).renew_periodically(config.masters.clone()));
        background.spawn(heartbeat::send_periodically(config.clone(), control, Arc::clone(&dns)));
        Ok(Self {
            dns,
            _background: background,
            config,
            control,
            listener,
            tls,
            program,
            write_cache: WriteCache::default(),
            is_new_framework: false,
        })
    }

    /// Returns the address of the control port.
    pub fn control(&self) -> SocketAddr {
        self.control
    }

    /// Reports the DNS server of the services scheduler to the masters. This is not released API.
    #[doc(hidden)]
    pub fn report_dns(&self, address: SocketAddr, loopback_hosts: impl Fn() -> Vec<String> + Send + Sync + 'static) {
        let loopback_hosts = Box::new(loopback_hosts);
        self.dns.get_or_init(|| DnsServer {
            address,
            loopback_hosts,
        });
    }

    /// Returns the program.
    pub fn program(&self) -> &P {
        &self.program
    }

    /// Waits until this process is elected, and starts its scheduler.
    ///
    /// # Errors
    /// Fails if the masters do not support framework state, or if [`Program::begin`] fails. If another process has
    /// taken over when `begin` returns, this one returns to standby.
    pub async fn lead(mut self) -> Result<Handle<P>, P::Error> {
        let (lease, renewal, mut term, (mut driver, remote)) = loop {
            let (lease, mut term) = self.wait_for_election().await?;
            let renew = |lease| BackgroundRenewal::start(lease, self.config.masters.clone());
            let renewal = lease.as_ref().map(renew).transpose().map_err(Error::Start)?;
            // A program without an election may keep its framework id outside the masters.
            if lease.is_some() && !term.is_new_framework {
                term.is_new_framework = is_framework_removed(&self.config).await;
            }
            let started = self.program.begin(&mut term).await;

            // A process that was frozen or cut off must not take the subscription from its successor.
            if !matches!(term.fence.check().await, Err(LeadershipError::Overtaken)) {
                break (lease, renewal, term, started?);
            }
            tracing::warn!("another scheduler took over while this one was starting; returning to standby");
        };
        let guard = Guard::new(
            Config {
                control: self.control,
                ..self.config.clone()
            },
            term.open_paths,
            driver.framework_info(),
            driver.publisher(),
        );
        guard.refresh().await;
        tracing::debug!(target: "proffer::routes", router = ?term.router, "serving routes");
        driver.answer(term.router.clone());
        self.listener.activate(guard.protect(term.router));
        term.background_tasks.spawn(guard.refresh_periodically());
        let stopper = driver.stopper();
        // From here on the scheduler renews the lease, so that a standby replaces it if it blocks.
        drop(renewal);
        let scheduler = tokio::spawn(drive::<P>(driver, lease));
        let mut handle = Handle::new(self, remote, stopper, scheduler, term.background_tasks);
        handle.notify_started().await?;
        Ok(handle)
    }

    async fn wait_for_election(&mut self) -> Result<(Option<Lease>, LeadershipTerm), Error> {
        let state = State::of(self.config.masters.clone(), &self.config.namespace);
        self.tls.load_default(&self.config, &state).await;
        let (listener, program) = (&self.listener, &mut self.program);
        let lease = if self.config.takes_turns {
            let (masters, me) = (self.config.masters.clone(), Leader::new(self.control));
            let candidate = Candidate::new(masters, &self.config.namespace, me);
            let lease = candidate.lead(|leader| {
                let active = leader.map(Leader::control);
                program.stand_by(active);
                listener.stand_by(active);
            });
            Some(lease.await?)
        } else {
            None
        };
        let term = LeadershipTerm {
            config: self.config.clone(),
            control: self.control,
            fence: lease
                .as_ref()
                .map_or_else(|| Fence::unfenced(state.clone()), |lease| lease.fence()),
            state,
            is_new_framework: std::mem::take(&mut self.is_new_framework),
            write_cache: self.write_cache.clone(),
            requires_tls: self.tls.is_required(),
            open_paths: vec!["/metrics"],
            router: Router::new().route("/health", get(async || Json(json!({ "active": true })))),
            background_tasks: JoinSet::new(),
        };
        Ok((lease, term))
    }

    pub(super) async fn notify_started(&mut self, remote: &P::Remote) -> Result<(), P::Error> {
        self.program.begun(remote).await
    }
}

/// Returns true if the masters list the framework with the stored id as removed.
async fn is_framework_removed(config: &Config) -> bool {
    let store = FrameworkIdStore::new(config.masters.clone(), &config.namespace);
    let Ok(Some(id)) = store.read().await else {
        return false;
    };
    match OperatorClient::new(config.masters.clone()).get_frameworks().await {
        Ok(list) => {
            let mut removed = list.completed_frameworks.iter();
            removed.any(|framework| framework.framework_info.id.as_ref() == Some(&id))
        }
        Err(error) => {
            tracing::warn!(%error, "failed to check whether the framework was removed");
            false
        }
    }
}
