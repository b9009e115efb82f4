//! The settings of TLS for masters and agents.
//!
//! Programs of Proffer ask for [`MASTER_NAME`] and may show the certificate of a machine. Everybody else asks for a host name and is not
//! asked for a certificate, or browsers would ask their users for one.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use rustls::pki_types::pem::{self, PemObject as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::{RootCertStore, ServerConfig};

use crate::{Authority, Credential, MASTER_NAME, Machine, provider};

/// After this time, hosts get a new certificate: long before the old one ends.
const HOST_CERTIFICATE_AGE_MAX: Duration = Duration::from_secs(30 * 24 * 3600);

/// The certificates with which a master answers.
#[derive(Debug)]
pub struct Server {
    authority: Arc<Authority>,
    /// The names under which browsers and foreign programs reach the master.
    hosts: Vec<String>,
    for_machines: Arc<ServerConfig>,
    for_others: Mutex<Option<(SystemTime, Arc<ServerConfig>)>>,
    /// What others get instead.
    own: Option<Arc<HostCertificate>>,
    /// What leads from the cluster's authority to another one, if another has certified it.
    chain: Vec<CertificateDer<'static>>,
}

impl Server {
    /// A master that is this member of its group. `hosts` are its names and addresses.
    pub fn new(authority: Arc<Authority>, member: u64, hosts: Vec<String>) -> Self {
        let credential = authority.issue_credential(&Machine::Master { member });
        let mut roots = RootCertStore::empty();
        roots
            .add(authority.certificate().clone())
            .expect("the CA certificate is valid");
        let machines = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider())
            // Whoever joins has none yet, and people have tokens.
            .allow_unauthenticated()
            .build()
            .expect("the root store is not empty");
        let builder =
            ServerConfig::builder_with_provider(provider()).with_protocol_versions(&[&rustls::version::TLS13]);
        let builder = builder.expect("the provider supports TLS 1.3");
        let for_machines = finish(builder.with_client_cert_verifier(machines), credential);
        Self {
            authority,
            hosts,
            for_machines,
            for_others: Mutex::default(),
            own: None,
            chain: Vec::new(),
        }
    }

    /// Shows browsers and foreign programs what [`Authority::certified`] has read.
    #[must_use]
    pub fn with_chain(mut self, chain: Vec<CertificateDer<'static>>) -> Self {
        self.chain = chain;
        self
    }

    /// Gives browsers and foreign programs this certificate, and none of the cluster's authority.
    #[must_use]
    pub fn with_host_certificate(mut self, own: Arc<HostCertificate>) -> Self {
        self.own = Some(own);
        self
    }

    /// The settings for a client that asks for this name.
    pub fn settings(&self, name: Option<&str>) -> Arc<ServerConfig> {
        if name == Some(MASTER_NAME) {
            return Arc::clone(&self.for_machines);
        }
        if let Some(own) = &self.own {
            return own.settings();
        }
        let now = SystemTime::now();
        let mut made = self.for_others.lock().unwrap_or_else(PoisonError::into_inner);
        // A clock that was set back says nothing of the age.
        let is_fresh = |at: SystemTime| now.duration_since(at).is_ok_and(|age| age < HOST_CERTIFICATE_AGE_MAX);
        if let Some((_, settings)) = made.as_ref().filter(|(at, _)| is_fresh(*at)) {
            return Arc::clone(settings);
        }
        let builder = ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
        let builder = builder.expect("the provider supports the default TLS versions");
        let mut credential = self.authority.issue_host_credential(&self.hosts, now);
        if !self.chain.is_empty() {
            credential.chain.truncate(1);
            credential.chain.extend_from_slice(&self.chain);
        }
        let settings = finish(builder.with_no_client_auth(), credential);
        *made = Some((now, Arc::clone(&settings)));
        settings
    }
}

/// A certificate for browsers and foreign programs that another authority has signed, in two files. When they change, they are read again.
#[derive(Debug)]
pub struct HostCertificate {
    certificate: PathBuf,
    key: PathBuf,
    /// When the files were written, and what was in them.
    read: Mutex<(ModificationTimes, Arc<ServerConfig>)>,
}

type ModificationTimes = [Option<SystemTime>; 2];

/// Files hold no certificate with its key.
#[derive(Debug, thiserror::Error)]
pub enum HostCertificateError {
    /// A file cannot be read.
    #[error("{}", path.display())]
    File {
        /// Which.
        path: PathBuf,
        /// Why not.
        source: pem::Error,
    },
    /// The key is that of another certificate, or of a kind that TLS does not know.
    #[error("the private key does not match the certificate")]
    Key(#[from] rustls::Error),
}

impl HostCertificate {
    /// Reads the certificate with its chain, and its private key, both as PEM.
    ///
    /// # Errors
    /// A file cannot be read, or holds something else.
    pub fn open(certificate: PathBuf, key: PathBuf) -> Result<Self, HostCertificateError> {
        let read = (modification_times(&certificate, &key), read(&certificate, &key)?);
        Ok(Self {
            certificate,
            key,
            read: Mutex::new(read),
        })
    }

    /// Of the files as they are now. While they are written, what was in them before holds.
    fn settings(&self) -> Arc<ServerConfig> {
        let now = modification_times(&self.certificate, &self.key);
        let mut known = self.read.lock().unwrap_or_else(PoisonError::into_inner);
        if known.0 != now
            && let Ok(settings) = read(&self.certificate, &self.key)
        {
            *known = (now, settings);
        }
        Arc::clone(&known.1)
    }
}

fn modification_times(certificate: &Path, key: &Path) -> ModificationTimes {
    [certificate, key].map(|path| path.metadata().and_then(|metadata| metadata.modified()).ok())
}

fn read(certificate: &Path, key: &Path) -> Result<Arc<ServerConfig>, HostCertificateError> {
    let failed = |path: &Path| {
        let path = path.to_path_buf();
        move |source| HostCertificateError::File { path, source }
    };
    let chain = CertificateDer::pem_file_iter(certificate).and_then(Iterator::collect);
    let chain: Vec<CertificateDer<'static>> = chain.map_err(failed(certificate))?;
    let key = PrivateKeyDer::from_pem_file(key).map_err(failed(key))?;
    let builder = ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions()?;
    Ok(ready(builder.with_no_client_auth().with_single_cert(chain, key)?))
}

/// The settings of an agent. Callers show passes, and need no certificates.
pub fn of_agent(credential: &Credential) -> Arc<ServerConfig> {
    let builder = ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
    let builder = builder.expect("the provider supports the default TLS versions");
    let (key, chain) = (credential.key.clone_key(), credential.chain.clone());
    finish(builder.with_no_client_auth(), Credential { key, chain })
}

fn finish(
    builder: rustls::ConfigBuilder<ServerConfig, rustls::server::WantsServerCert>,
    credential: Credential,
) -> Arc<ServerConfig> {
    let settings = builder.with_single_cert(credential.chain, credential.key);
    ready(settings.expect("the key matches its certificate"))
}

fn ready(mut settings: ServerConfig) -> Arc<ServerConfig> {
    settings.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    // A revoked certificate must not live on in a session.
    settings.session_storage = Arc::new(NoServerSessionStorage {});
    settings.send_tls13_tickets = 0;
    Arc::new(settings)
}

/// The machine at the other end of a connection, from the certificates that it showed and TLS has checked.
pub fn peer(certificates: Option<&[CertificateDer<'_>]>) -> Option<Machine> {
    certificates?.first().and_then(Machine::of)
}
