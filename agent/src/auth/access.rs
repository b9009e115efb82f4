//! Who may call the agent's port, as the masters last said.
//!
//! An agent that was told that its cluster is closed remembers it: also one that is started while no master answers lets no stranger in.
//! Passes end by the masters' clock, not by this host's, which may be wrong.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Instant;

use parking_lot::Mutex;
use proffer_files::atomic::write_private;
use proffer_identity::{Credential, ScopedToken, ScopedTokenError, ScopedTokenVerifier, Token, server};
use proffer_proto::compiled::Compiled as _;
use proffer_proto::link;
use proffer_units::unix_time;
use rustls::ServerConfig;
use tokio::sync::broadcast;

/// Removals that whoever watches for one may be behind. One that has missed some takes his caller for removed.
const REMOVALS_MAX: usize = 64;

/// Cheap to clone; the clones share what they know.
#[derive(Debug, Clone)]
pub(crate) struct Access(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    file: PathBuf,
    certificate: Mutex<Option<Arc<Certificate>>>,
    told: Mutex<Told>,
    removed: broadcast::Sender<Arc<[String]>>,
}

/// What the agent answers with over TLS, and checks passes with.
#[derive(Debug)]
struct Certificate {
    settings: Arc<ServerConfig>,
    inspector: ScopedTokenVerifier,
}

#[derive(Debug, Default)]
struct Told {
    access: link::Access,
    /// The masters' time, and when it was heard.
    time: Option<(Instant, i64)>,
}

impl Access {
    /// Reads what the masters said before the agent was started.
    ///
    /// # Errors
    /// The file cannot be read, or holds something else.
    pub(crate) fn open(file: PathBuf) -> io::Result<Self> {
        let access = match std::fs::read(&file) {
            Ok(bytes) => link::Access::decode_from(&bytes)?,
            Err(error) if error.kind() == io::ErrorKind::NotFound => link::Access::default(),
            Err(error) => return Err(error),
        };
        let (removed, _) = broadcast::channel(REMOVALS_MAX);
        Ok(Self(Arc::new(Inner {
            file,
            certificate: Mutex::default(),
            told: Mutex::new(Told { access, time: None }),
            removed,
        })))
    }

    /// The agent has this certificate.
    pub(crate) fn certify(&self, credential: &Credential) {
        if let Some(inspector) = ScopedTokenVerifier::new(credential) {
            let settings = server::of_agent(credential);
            *self.0.certificate.lock() = Some(Arc::new(Certificate { settings, inspector }));
        }
    }

    /// The settings of TLS, as soon as there is a certificate.
    pub(crate) fn tls(&self) -> Option<Arc<ServerConfig>> {
        let certificate = self.0.certificate.lock().clone();
        certificate.map(|certificate| Arc::clone(&certificate.settings))
    }

    /// The master tells who may call. When this returns, the agent will know it after a restart, too.
    pub(crate) async fn tell(&self, mut access: link::Access) {
        self.hear_time(access.now_ms);
        let removed: Arc<[String]> = std::mem::take(&mut access.removed).into();
        access.now_ms = 0;
        let is_news = {
            let mut told = self.0.told.lock();
            let is_news = told.access != access;
            told.access = access.clone();
            is_news
        };
        if !removed.is_empty() {
            // Nobody need watch.
            let _ = self.0.removed.send(removed);
        }
        if !is_news {
            return;
        }
        tracing::info!(closed = access.closed, "heard who may call this agent");
        let file = self.0.file.clone();
        let written = tokio::task::spawn_blocking(move || write_private(&file, access.encoded())).await;
        if let Ok(Err(error)) = written {
            let path = self.0.file.display();
            tracing::warn!(%error, %path, "cannot remember who may call this agent: after a restart everybody may until a master answers");
        }
    }

    /// The master's time, in milliseconds since 1970.
    pub(crate) fn hear_time(&self, now_ms: i64) {
        self.0.told.lock().time = Some((Instant::now(), now_ms));
    }

    /// Whether every caller needs a credential.
    pub(crate) fn is_closed(&self) -> bool {
        self.0.told.lock().access.closed
    }

    /// What a pass allows.
    ///
    /// # Errors
    /// Why it allows nothing.
    pub(crate) fn pass(&self, text: &str) -> Result<ScopedToken, ScopedTokenError> {
        let certificate = self.0.certificate.lock().clone().ok_or(ScopedTokenError::Unknown)?;
        let now_ms = self.0.told.lock().now_ms();
        certificate.inspector.check(text, now_ms)
    }

    /// Whether a token is that of a program which may read figures, and nothing else.
    pub(crate) fn reads_figures(&self, text: &str) -> bool {
        let Ok(token) = text.parse::<Token>() else { return false };
        let told = self.0.told.lock();
        let known = told.access.figures.iter().find(|known| known.id == token.id);
        known.is_some_and(|known| {
            let is_over = known.ends_ms.is_some_and(|end| end <= told.now_ms());
            !is_over && token.secret().has_hash(&known.sha256)
        })
    }

    /// Waits until a caller is removed from the cluster.
    pub(crate) fn removal(&self, caller: &str) -> impl Future<Output = ()> + Send + use<> {
        let (mut removed, caller) = (self.0.removed.subscribe(), caller.to_owned());
        async move {
            loop {
                match removed.recv().await {
                    Ok(names) if names.contains(&caller) => return,
                    Ok(_) => {}
                    Err(broadcast::error::RecvError::Lagged(_)) => return,
                    Err(broadcast::error::RecvError::Closed) => std::future::pending().await,
                }
            }
        }
    }
}

impl Told {
    /// By the masters' clock; by this host's until a master has told the time.
    fn now_ms(&self) -> i64 {
        match self.time {
            Some((heard, then)) => then.saturating_add(unix_time::milliseconds(heard.elapsed())),
            None => unix_time::milliseconds(unix_time::now()),
        }
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use proffer_identity::{Authority, Kind, Machine, Secret};

    use super::*;

    const HOUR_MS: i64 = 3_600_000;

    fn open(directory: &tempfile::TempDir) -> Access {
        Access::open(directory.path().join("access")).unwrap()
    }

    fn own_time_ms() -> i64 {
        Told::default().now_ms()
    }

    #[tokio::test]
    async fn a_closed_cluster_is_remembered() {
        let directory = tempfile::tempdir().unwrap();
        let access = open(&directory);
        assert!(!access.is_closed());
        let closed = link::Access {
            closed: true,
            now_ms: own_time_ms(),
            ..link::Access::default()
        };
        access.tell(closed.clone()).await;
        assert!(access.is_closed() && open(&directory).is_closed());
        access
            .tell(link::Access {
                closed: false,
                ..closed
            })
            .await;
        assert!(!open(&directory).is_closed());
    }

    #[tokio::test]
    async fn passes_end_by_the_clock_of_the_masters() {
        let directory = tempfile::tempdir().unwrap();
        let authority = Authority::generate();
        let machine = Machine::new_agent(authority.pin());
        let Machine::Agent { credential } = &machine else {
            unreachable!("it is an agent's")
        };
        let pass = |ends_ms| {
            let pass = ScopedToken {
                caller: "anna".to_owned(),
                agent: credential.clone(),
                right: 2,
                framework: String::new(),
                executor: String::new(),
                ends_ms,
            };
            pass.sign(&authority).unwrap()
        };
        let access = open(&directory);
        assert_eq!(
            access.pass(&pass(i64::MAX)),
            Err(ScopedTokenError::Unknown),
            "it has no certificate"
        );
        access.certify(&authority.issue_credential(&machine));
        for ahead in [0, HOUR_MS, -HOUR_MS] {
            let masters_ms = own_time_ms() + ahead;
            access.hear_time(masters_ms);
            assert!(access.pass(&pass(masters_ms + 60_000)).is_ok());
            assert_eq!(access.pass(&pass(masters_ms)), Err(ScopedTokenError::Ended));
        }
    }

    #[tokio::test]
    async fn figures_have_tokens_of_their_own() {
        let directory = tempfile::tempdir().unwrap();
        let authority = Authority::generate();
        let token = |id: &[u8]| Token::new(Kind::Principal, authority.pin(), id, Secret::random());
        let (valid, ended) = (token(b"1"), token(b"2"));
        let known = |token: &Token, ends_ms| link::FiguresToken {
            principal: "prometheus".to_owned(),
            id: token.id.clone(),
            sha256: token.secret().hash().to_vec(),
            ends_ms,
        };
        let access = open(&directory);
        let now_ms = own_time_ms();
        let told = link::Access {
            closed: true,
            now_ms,
            figures: vec![known(&valid, None), known(&ended, Some(now_ms))],
            removed: Vec::new(),
        };
        access.tell(told).await;
        assert!(access.reads_figures(&valid.to_string()));
        for other in [ended, token(b"1"), token(b"3")] {
            assert!(!access.reads_figures(&other.to_string()));
        }
    }

    #[tokio::test]
    async fn whoever_is_removed_is_told_apart() {
        let directory = tempfile::tempdir().unwrap();
        let access = open(&directory);
        let (mut anna, mut bert) = (Box::pin(access.removal("anna")), Box::pin(access.removal("bert")));
        let removed = vec!["anna".to_owned()];
        access
            .tell(link::Access {
                removed,
                ..link::Access::default()
            })
            .await;
        assert!(anna.as_mut().now_or_never().is_some());
        assert!(bert.as_mut().now_or_never().is_none());
    }
}
