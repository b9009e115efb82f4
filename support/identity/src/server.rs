//! TLS server configurations for masters and agents.
//!
//! Proffer's own programs request [`MASTER_NAME`] and may present a machine certificate. Other clients request a host
//! name and are never asked for a certificate, because browsers would prompt their users.

use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, SystemTime};

use rustls::pki_types::pem::{self, PemObject as _};
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use rustls::server::{NoServerSessionStorage, WebPkiClientVerifier};
use rustls::{RootCertStore, ServerConfig};

use crate::{Authority, Credential, MASTER_NAME, Machine, provider};

/// Host certificates are renewed at this age, well before they expire.
const HOST_CERTIFICATE_AGE_MAX: Duration = Duration::from_secs(30 * 24 * 3600);

/// A master's TLS certificates.
#[derive(Debug)]
pub struct Server {
    authority: Arc<Authority>,
    /// The names that browsers and third-party clients use for this master.
    hosts: Vec<String>,
    for_machines: Arc<ServerConfig>,
    for_others: Mutex<Option<(SystemTime, Arc<ServerConfig>)>>,
    /// An operator-supplied certificate for those clients.
    own: Option<Arc<HostCertificate>>,
    /// The chain to an external CA, if one has certified the cluster's CA.
    chain: Vec<CertificateDer<'static>>,
}

impl Server {
    /// Creates the certificates for a member of the master group. `hosts` lists its names and addresses.
    pub fn new(authority: Arc<Authority>, member: u64, hosts: Vec<String>) -> Self {
        let credential = authority.issue_credential(&Machine::Master { member });
        let mut roots = RootCertStore::empty();
        roots
            .add(authority.certificate().clone())
            .expect("the CA certificate is valid");
        let machines = WebPkiClientVerifier::builder_with_provider(Arc::new(roots), provider())
            // Joining machines have no certificate yet, and users have tokens.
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

    /// Serves a chain from [`Authority::certified`] to browsers and third-party clients.
    #[must_use]
    pub fn with_chain(mut self, chain: Vec<CertificateDer<'static>>) -> Self {
        self.chain = chain;
        self
    }

    /// Serves this certificate to browsers and third-party clients, instead of one from the cluster's CA.
    #[must_use]
    pub fn with_host_certificate(mut self, own: Arc<HostCertificate>) -> Self {
        self.own = Some(own);
        self
    }

    /// Returns the configuration for a client's requested server name.
    pub fn settings(&self, name: Option<&str>) -> Arc<ServerConfig> {
        if name == Some(MASTER_NAME) {
            return Arc::clone(&self.for_machines);
        }
        if let Some(own) = &self.own {
            return own.settings();
        }
        let now = SystemTime::now();
        let mut made = self.for_others.lock().unwrap_or_else(PoisonError::into_inner);
        // If the clock was set back, the age is unknown, so renew.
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

/// An externally issued certificate and key for browsers and third-party clients. The files are reloaded when they
/// change.
#[derive(Debug)]
pub struct HostCertificate {
    certificate: PathBuf,
    key: PathBuf,
    /// The files' modification times, and the configuration loaded from them.
    read: Mutex<(ModificationTimes, Arc<ServerConfig>)>,
}

type ModificationTimes = [Option<SystemTime>; 2];

/// The failure to load a host certificate.
#[derive(Debug, thiserror::Error)]
pub enum HostCertificateError {
    /// A file could not be read.
    #[error("{}", path.display())]
    File {
        /// The path of the file.
        path: PathBuf,
        /// The cause.
        source: pem::Error,
    },
    /// The key does not match the certificate, or its type is unsupported.
    #[error("the private key does not match the certificate")]
    Key(#[from] rustls::Error),
}

impl HostCertificate {
    /// Loads a certificate chain and its private key, both as PEM.
    ///
    /// # Errors
    /// Fails if a file is unreadable or invalid.
    pub fn open(certificate: PathBuf, key: PathBuf) -> Result<Self, HostCertificateError> {
        let read = (modification_times(&certificate, &key), read(&certificate, &key)?);
        Ok(Self {
            certificate,
            key,
            read: Mutex::new(read),
        })
    }

    /// Reloads the files if they changed. If they are invalid, as during a rewrite, keeps the old configuration.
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

/// Returns an agent's configuration. Callers authenticate with scoped tokens, not certificates.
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
    // Session resumption would let a revoked certificate stay in use.
    settings.session_storage = Arc::new(NoServerSessionStorage {});
    settings.send_tls13_tickets = 0;
    Arc::new(settings)
}

/// Returns the machine named in a connection's verified peer certificates.
pub fn peer(certificates: Option<&[CertificateDer<'_>]>) -> Option<Machine> {
    certificates?.first().and_then(Machine::of)
}
