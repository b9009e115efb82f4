//! The place of a program: its control port, at which it stands by until it is the active one.

use std::net::SocketAddr;

use axum::routing::get;
use axum::serve::Listener;
use axum::{Json, Router};
use serde_json::json;
use tokio::task::JoinSet;

use super::guard::Guard;
use super::handle::drive;
use super::{Config, Error, Handle, Program, Turn};
use crate::leadership::{Candidate, Door, Fence, Leader};
use crate::state::State;

/// A program that may become the active one of its name. Its control port tells who is so meanwhile.
#[derive(Debug)]
pub struct Seat<P> {
    config: Config,
    control: SocketAddr,
    pub(super) door: Door,
    program: P,
    /// Whether the framework is to be a new one, as the old one was removed with its tasks.
    pub(super) is_anew: bool,
}

/// Begins to listen; [`Seat::lead`] makes a running scheduler of it.
///
/// # Errors
/// The control port cannot be had.
pub async fn listen<P: Program>(config: Config, program: P) -> Result<Seat<P>, Error> {
    let address = config.control;
    let listener = proffer_http::listen(address);
    Seat::at(
        listener.map_err(|source| Error::Listen { address, source })?,
        config,
        program,
    )
}

impl<P: Program> Seat<P> {
    /// The same with a control port that listens already.
    ///
    /// # Errors
    /// The port has no address.
    pub fn at(listener: impl Listener<Addr = SocketAddr>, config: Config, program: P) -> Result<Self, Error> {
        let control = listener.local_addr().map_err(|source| Error::Listen {
            address: config.control,
            source,
        })?;
        Ok(Self {
            config,
            control,
            door: Door::open(listener),
            program,
            is_anew: false,
        })
    }

    /// Where the control port listens.
    pub fn control(&self) -> SocketAddr {
        self.control
    }

    /// What happens at its turn.
    pub fn program(&self) -> &P {
        &self.program
    }

    /// Waits until this process is the active one, and starts its scheduler.
    ///
    /// # Errors
    /// The masters keep no state, or the program cannot begin.
    pub async fn lead(mut self) -> Result<Handle<P>, P::Error> {
        let state = State::of(self.config.masters.clone(), &self.config.namespace);
        let (door, program) = (&self.door, &mut self.program);
        let lease = if self.config.takes_turns {
            let (masters, me) = (self.config.masters.clone(), Leader::new(self.control));
            let candidate = Candidate::new(masters, &self.config.namespace, me);
            let lease = candidate.lead(|leader| {
                let active = leader.map(Leader::control);
                program.stand_by(active);
                door.stand_by(active);
            });
            Some(lease.await.map_err(Error::from)?)
        } else {
            None
        };
        let mut turn = Turn {
            config: self.config.clone(),
            control: self.control,
            fence: lease
                .as_ref()
                .map_or_else(|| Fence::alone(state.clone()), |lease| lease.fence()),
            state,
            is_anew: std::mem::take(&mut self.is_anew),
            open: vec!["/metrics"],
            router: Router::new().route("/health", get(async || Json(json!({ "active": true })))),
            beside: JoinSet::new(),
        };
        let (mut driver, remote) = self.program.begin(&mut turn).await?;
        let guard = Guard::new(self.config.clone(), turn.open, driver.description(), driver.publisher());
        guard.refresh().await;
        tracing::debug!(target: "proffer::routes", router = ?turn.router, "serving routes");
        driver.answer(turn.router.clone());
        self.door.enter(guard.before(turn.router));
        turn.beside.spawn(guard.follow());
        let stopper = driver.stopper();
        let scheduler = tokio::spawn(drive::<P>(driver, lease));
        let mut handle = Handle::new(self, remote, stopper, scheduler, turn.beside);
        handle.begun().await?;
        Ok(handle)
    }

    pub(super) async fn begun(&mut self, remote: &P::Remote) -> Result<(), P::Error> {
        self.program.begun(remote).await
    }
}
