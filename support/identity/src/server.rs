//! TLS server configurations for masters, agents and schedulers.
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

use crate::{Authority, Credential, MASTER_NAME, Machine, MachineKey, provider};

/// Host certificates are renewed at this age, well before they expire.
const HOST_CERTIFICATE_AGE_MAX: Duration = Duration::from_secs(30 * 24 * 3600);

/// A master's TLS certificates.
#[derive(Debug)]
pub struct Server {
    authority: Arc<Authority>,
    /// The names that browsers and third-party clients use for this master.
    hosts: Vec<String>,
    machine_config: Arc<ServerConfig>,
    host_config: Mutex<Option<(SystemTime, Arc<ServerConfig>)>>,
    /// A certificate that the operator supplied for browsers and third-party clients.
    host_certificate: Option<Arc<HostCertificate>>,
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
        let machine_config = with_credential(builder.with_client_cert_verifier(machines), credential);
        Self {
            authority,
            hosts,
            machine_config,
            host_config: Mutex::default(),
            host_certificate: None,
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
    pub fn with_host_certificate(mut self, host_certificate: Arc<HostCertificate>) -> Self {
        self.host_certificate = Some(host_certificate);
        self
    }

    /// Returns the configuration for a client's requested server name.
    pub fn settings(&self, name: Option<&str>) -> Arc<ServerConfig> {
        if name == Some(MASTER_NAME) {
            return Arc::clone(&self.machine_config);
        }
        if let Some(host_certificate) = &self.host_certificate {
            return host_certificate.settings();
        }
        let now = SystemTime::now();
        let mut cached = self.host_config.lock().unwrap_or_else(PoisonError::into_inner);
        // If the clock was set back, the age is unknown, so renew.
        let is_fresh = |issued_at: SystemTime| {
            now.duration_since(issued_at)
                .is_ok_and(|age| age < HOST_CERTIFICATE_AGE_MAX)
        };
        if let Some((_, settings)) = cached.as_ref().filter(|(issued_at, _)| is_fresh(*issued_at)) {
            return Arc::clone(settings);
        }
        let builder = ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
        let builder = builder.expect("the provider supports the default TLS versions");
        let mut credential = self.authority.issue_host_credential(&self.hosts, now);
        if !self.chain.is_empty() {
            credential.chain.truncate(1);
            credential.chain.extend_from_slice(&self.chain);
        }
        let settings = with_credential(builder.with_no_client_auth(), credential);
        *cached = Some((now, Arc::clone(&settings)));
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
    loaded: Mutex<(ModificationTimes, Arc<ServerConfig>)>,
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
        let loaded = (modification_times(&certificate, &key), load(&certificate, &key)?);
        Ok(Self {
            certificate,
            key,
            loaded: Mutex::new(loaded),
        })
    }

    /// Reloads the files if they changed. If they are invalid, as during a rewrite, keeps the old configuration.
    fn settings(&self) -> Arc<ServerConfig> {
        let now = modification_times(&self.certificate, &self.key);
        let mut loaded = self.loaded.lock().unwrap_or_else(PoisonError::into_inner);
        if loaded.0 != now
            && let Ok(settings) = load(&self.certificate, &self.key)
        {
            *loaded = (now, settings);
        }
        Arc::clone(&loaded.1)
    }
}

fn modification_times(certificate: &Path, key: &Path) -> ModificationTimes {
    [certificate, key].map(|path| path.metadata().and_then(|metadata| metadata.modified()).ok())
}

fn load(certificate: &Path, key: &Path) -> Result<Arc<ServerConfig>, HostCertificateError> {
    let file_error = |path: &Path| {
        let path = path.to_path_buf();
        move |source| HostCertificateError::File { path, source }
    };
    let chain = CertificateDer::pem_file_iter(certificate).and_then(Iterator::collect);
    let chain: Vec<CertificateDer<'static>> = chain.map_err(file_error(certificate))?;
    let key = PrivateKeyDer::from_pem_file(key).map_err(file_error(key))?;
    let builder = ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions()?;
    Ok(finalize(builder.with_no_client_auth().with_single_cert(chain, key)?))
}

/// Returns an agent's configuration. Callers authenticate with scoped tokens, not certificates.
pub fn of_agent(credential: &Credential) -> Arc<ServerConfig> {
    let builder = ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions();
    let builder = builder.expect("the provider supports the default TLS versions");
    let (key, chain) = (credential.key.clone_key(), credential.chain.clone());
    with_credential(builder.with_no_client_auth(), Credential { key, chain })
}

/// Returns the configuration of a scheduler's control port. `chain` has the DER of the scheduler's certificate, then
/// that of the CA's.
///
/// # Errors
/// The chain is invalid, or is for another key.
pub fn of_scheduler(key: MachineKey, chain: Vec<Vec<u8>>) -> Result<Arc<ServerConfig>, rustls::Error> {
    let Credential { key, chain } = Credential::new(key, chain.into_iter().map(Into::into).collect());
    let builder = ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions()?;
    Ok(finalize(builder.with_no_client_auth().with_single_cert(chain, key)?))
}

fn with_credential(
    builder: rustls::ConfigBuilder<ServerConfig, rustls::server::WantsServerCert>,
    credential: Credential,
) -> Arc<ServerConfig> {
    let settings = builder.with_single_cert(credential.chain, credential.key);
    finalize(settings.expect("the key matches its certificate"))
}

fn finalize(mut settings: ServerConfig) -> Arc<ServerConfig> {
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
