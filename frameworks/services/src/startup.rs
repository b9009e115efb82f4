//! What a scheduler does at its turn, and while another one is active.

use std::mem;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use axum::serve::ListenerExt as _;
use proffer_sdk::program::{self, Program, Turn, insist};
use proffer_sdk::state::State;
use proffer_sdk::{Driver, Options, Roles};
use tokio::net::TcpStream;
use tokio::sync::watch;
use tokio::task::JoinHandle;

use crate::discovery::LatestDirectory;
use crate::scheduler::{self, Services};
use crate::store::{Recovered, Store};
use crate::{
    Catalogue, ChangeError, Config, Error, Remote, RequestError, ServiceSpec, StateLocation, discovery, dns, http_api,
    web_ui,
};

/// How long a scheduler stands by before it says what waits for that.
const STANDBY_SILENCE: Duration = Duration::from_secs(2);

/// A scheduler that may become the active one. Its control port tells who is so meanwhile.
pub type Seat = program::Seat<ServicesProgram>;

/// A running scheduler. Dropping it ends the scheduler like `kill -9` does: its instances go on.
pub type Handle = program::Handle<ServicesProgram>;

/// The program around the scheduler of services.
#[derive(Debug)]
pub struct ServicesProgram {
    config: Config,
    /// Services that the first turn begins with.
    specs: Vec<ServiceSpec>,
    /// Since when they wait for another scheduler; nothing once that was said.
    waiting: Option<Instant>,
    /// What finders of instances are told here; by another scheduler while that is the active one.
    known: watch::Sender<LatestDirectory>,
    dns: Option<dns::Server>,
    mirror: Option<Mirror>,
}

/// Repeats for the DNS server what the active scheduler tells.
#[derive(Debug)]
struct Mirror {
    active: String,
    repeating: JoinHandle<()>,
}

impl Drop for Mirror {
    fn drop(&mut self) {
        self.repeating.abort();
    }
}

/// Begins to listen; [`Seat::lead`] makes a scheduler of it.
pub async fn listen(config: Config) -> Result<Seat, Error> {
    listen_with(config, Vec::new()).await
}

/// The same for a scheduler that makes services when it is its turn for the first time.
pub(crate) async fn listen_with(config: Config, specs: Vec<ServiceSpec>) -> Result<Seat, Error> {
    let address = config.program.control;
    let listener = proffer_http::listen(address);
    let listener = listener.map_err(|source| program::Error::Listen { address, source })?;
    let listener = listener.tap_io(|stream| close_if_stalled(stream, discovery::http::WRITE_TIMEOUT));
    let (known, told) = watch::channel(None);
    let names = config
        .dns
        .as_ref()
        .map(|dns| dns::Server::start(dns, &config.program.role, told));
    let program = ServicesProgram {
        specs,
        waiting: Some(Instant::now()),
        known,
        dns: names.transpose()?,
        mirror: None,
        config: config.clone(),
    };
    Ok(Seat::at(listener, config.program, program)?)
}

/// Lets the kernel close a connection whose peer takes nothing of an answer for so long.
fn close_if_stalled(stream: &TcpStream, stall: Duration) {
    let stall_ms = u32::try_from(stall.as_millis()).unwrap_or(u32::MAX);
    if let Err(error) = rustix::net::sockopt::set_tcp_user_timeout(stream, stall_ms) {
        tracing::debug!(%error, "time limit of a connection not set");
    }
}

impl ServicesProgram {
    /// Where the DNS server listens, where there is one.
    pub fn dns(&self) -> Option<SocketAddr> {
        self.dns.as_ref().map(dns::Server::address)
    }

    /// Opens what survives, where the masters keep it, or in a directory.
    async fn open(&self, turn: &Turn) -> Result<(Store, Recovered), Error> {
        let namespace = match &self.config.state {
            StateLocation::Directory(path) => return Ok(Store::directory(path)?),
            StateLocation::Masters(namespace) => namespace,
        };
        let opened = insist(|| Store::replicated(turn.masters(), namespace, turn.fence().clone())).await?;
        tracing::info!("this scheduler is the active one");
        Ok(opened)
    }

    /// Begins to repeat what an active scheduler tells of instances, where somebody asks for them here.
    fn repeat(&mut self, active: &str) {
        let is_repeated = self.mirror.as_ref().is_some_and(|mirror| mirror.active == active);
        if self.dns.is_some() && !is_repeated {
            self.mirror = Some(Mirror {
                active: active.to_owned(),
                repeating: tokio::spawn(discovery::mirror(
                    active.to_owned(),
                    self.config.program.masters.clone(),
                    State::of(self.config.program.masters.clone(), &*self.config.program.namespace),
                    self.known.clone(),
                )),
            });
        }
    }

    /// Says after a while that services wait.
    fn warn_of_waiting(&mut self) {
        let is_late = self.waiting.is_some_and(|since| since.elapsed() >= STANDBY_SILENCE);
        if is_late && !self.specs.is_empty() {
            self.waiting = None;
            tracing::warn!(
                "another scheduler of this name is active, so the services of --service wait; `proffer service run FILE` starts them there"
            );
        }
    }
}

impl Program for ServicesProgram {
    type Scheduler = Services;
    type Remote = Remote;
    type Error = Error;

    async fn begin(&mut self, turn: &mut Turn) -> Result<(Driver<Services>, Remote), Error> {
        let (mut store, mut recovered) = self.open(turn).await?;
        if turn.is_anew() {
            tracing::warn!("the framework was removed: a new one starts all services again");
            recovered.framework_id = None;
            for launch in recovered.launches.drain(..) {
                store.forget(&launch.task_id)?;
            }
        }
        let role = self.config.program.role.clone();
        let framework_id = recovered.framework_id.clone();
        let (published, catalogue) = watch::channel(Catalogue::default());
        let seed = uuid::Uuid::new_v4().as_u64_pair().0;
        let masters = turn.masters().clone();
        let roles = Roles::new(role.clone(), turn.framework(), masters.clone());
        let (mut services, known) = Services::new(store, recovered, published, roles, seed);
        let options = Options::new(masters.clone(), services.description())
            .framework_id(framework_id.map(Into::into))
            .known_tasks(known)
            // They are kept before they are launched.
            .reconcile_patience(Duration::ZERO);
        let driver = Driver::new(services, options);
        self.mirror = None;
        let told = Told(self.known.clone());
        let follows = discovery::follow(catalogue.clone(), self.known.clone());
        let listens = scheduler::poll_liveness(masters.clone(), catalogue.clone(), driver.sender());
        let heartbeats = scheduler::heartbeats(driver.sender());
        let tells = web_ui::follow(catalogue.clone(), driver.publisher());
        turn.spawn(async {
            let _told = told;
            tokio::select! {
                () = follows => {}
                () = listens => {}
                () = heartbeats => {}
                () = tells => {}
            }
        });
        let remote = Remote::new(driver.sender(), catalogue, self.known.subscribe(), masters, role);
        turn.answer(http_api::router(remote.clone()));
        for path in ["/v1/discovery", "/v1/endpoints"] {
            turn.open(path);
        }
        Ok((driver, remote))
    }

    async fn begun(&mut self, remote: &Remote) -> Result<(), Error> {
        for spec in mem::take(&mut self.specs) {
            let service = spec.id.clone();
            match remote.put(spec).await {
                // A revoked role must not stop the services of the others.
                Err(RequestError::Change(ChangeError::Forbidden(reason))) => {
                    tracing::error!(service, reason, "a service of --service is refused");
                }
                result => _ = result?,
            }
        }
        Ok(())
    }

    fn stand_by(&mut self, active: Option<&str>) {
        if let Some(active) = active {
            self.repeat(active);
            self.warn_of_waiting();
        }
    }

    async fn torn_down(services: Services) -> Result<(), Error> {
        Ok(services.forget_all().await?)
    }
}

/// Whoever asks for instances waits from the end of a scheduler until the next one tells.
struct Told(watch::Sender<LatestDirectory>);

impl Drop for Told {
    fn drop(&mut self) {
        self.0.send_replace(None);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Its kernel goes on answering, so this is not what the limit is best known for.
    #[tokio::test]
    async fn a_reader_that_takes_nothing_is_left() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let _reader = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (mut stream, _) = listener.accept().await.unwrap();
        close_if_stalled(&stream, Duration::from_millis(100));
        let mut answer = tokio::io::repeat(b'x');
        let sent = tokio::time::timeout(Duration::from_secs(60), tokio::io::copy(&mut answer, &mut stream)).await;
        assert_eq!(sent.unwrap().unwrap_err().kind(), std::io::ErrorKind::TimedOut);
    }
}
