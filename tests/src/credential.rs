//! The tokens that tests use.
//!
//! The default is the token of [`PRINCIPAL`], an ordinary principal that the harness adds to each cluster. It is found by the
//! addresses of the masters. The administrator's token is the default only where a cluster has no such principal: a test asked for
//! that with [`Builder::as_administrator`](crate::cluster::Builder::as_administrator), or started its masters without the harness.

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use proffer_files::atomic::write_private;
use proffer_identity::administrators;
use proffer_proto::access::{Grant, Grants, Right};
use proffer_proto::permissions::{ALL, ROOT};
use proffer_sdk::{CREDENTIAL_VARIABLE, Credential, MasterChannel, Masters};
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Request, Status};

/// The name of the principal whose token tests use by default.
pub const PRINCIPAL: &str = "tester";
/// The file with its token, in the directory of a cluster.
const FILE: &str = "tester.token";

/// The permissions of [`PRINCIPAL`]: those of a colleague in these roles, with every Unix user and every namespace of the state.
///
/// Its tasks run as root by default, so that they can write to the directories of a test.
pub(crate) fn grants(roles: &[String]) -> Grants {
    let grant = |right: Right| Grant {
        right: right.into(),
        roles: roles.to_vec(),
    };
    Grants {
        rights: [Right::Run, Right::Read, Right::Exec].map(grant).into(),
        users: [ROOT, ALL].map(str::to_owned).into(),
        namespaces: vec![ALL.to_owned()],
    }
}

/// Stores the default token of the cluster in this directory.
pub(crate) fn set_default(directory: &Path, token: &str) -> std::io::Result<()> {
    write_private(&directory.join(FILE), format!("{token}\n"))
}

fn administrator_file(masters: &str) -> Option<PathBuf> {
    let addresses: Vec<String> = masters.split(',').map(str::to_owned).collect();
    administrators::find(&addresses)
}

/// The file with the token of [`PRINCIPAL`]. The administrator's is `MASTER/work/admin` in the same directory.
fn principal_file(masters: &str) -> Option<PathBuf> {
    let administrator = administrator_file(masters)?.canonicalize().ok()?;
    Some(administrator.ancestors().nth(3)?.join(FILE)).filter(|file| file.exists())
}

fn read(file: PathBuf) -> Option<String> {
    Some(std::fs::read_to_string(file).ok()?.trim().to_owned())
}

/// The default token of these masters, `host:port,...`. A cluster without a key has none.
pub fn token(masters: &str) -> Option<String> {
    read(principal_file(masters).or_else(|| administrator_file(masters))?)
}

/// The administrator's token of these masters.
pub fn administrator_token(masters: &str) -> Option<String> {
    read(administrator_file(masters)?)
}

/// The environment in which a program calls these masters with the default token.
pub fn environment(masters: &str) -> Vec<(String, String)> {
    let mut environment = vec![("PROFFER_MASTER".to_owned(), masters.to_owned())];
    let token = principal_file(masters).and_then(read);
    environment.extend(token.map(|token| (CREDENTIAL_VARIABLE.to_owned(), token)));
    environment
}

/// These masters with the default token, for the SDK.
pub fn masters(addresses: &str) -> anyhow::Result<Masters> {
    let masters: Masters = addresses.parse()?;
    Ok(match principal_file(addresses).and_then(read) {
        Some(token) => masters.with_credential(Some(Credential::read(&token)?)),
        None => masters,
    })
}

/// Connects to a master with the default token, for calls that the SDK does not wrap.
pub async fn connect(master: &str) -> anyhow::Result<MasterChannel> {
    Ok(masters(master)?.connect(master).await?)
}

/// The same with the administrator's token, which also stands in for the certificate of a simulated agent.
pub async fn connect_as_administrator(master: &str) -> anyhow::Result<MasterChannel> {
    Ok(master.parse::<Masters>()?.connect(master).await?)
}

/// A channel that a test opened itself, and that adds a token to each call.
pub type Authenticated = InterceptedService<Channel, Bearer>;

/// Adds the default token of a master to the calls on a channel.
pub fn authenticated(channel: Channel, master: &str) -> Authenticated {
    InterceptedService::new(channel, Bearer::new(master, token))
}

/// Adds the administrator's token instead.
pub(crate) fn as_administrator(channel: Channel, master: &str) -> Authenticated {
    InterceptedService::new(channel, Bearer::new(master, administrator_token))
}

/// Adds no token, because the channel has a machine's certificate.
pub(crate) fn without_token(channel: Channel) -> Authenticated {
    InterceptedService::new(channel, Bearer::new("", |_| None))
}

/// Adds a token to calls, as soon as the master has one.
#[derive(Debug, Clone)]
pub struct Bearer {
    master: Arc<str>,
    find: fn(&str) -> Option<String>,
    header: Arc<OnceLock<MetadataValue<Ascii>>>,
}

impl Bearer {
    fn new(master: &str, find: fn(&str) -> Option<String>) -> Self {
        Self {
            master: master.into(),
            find,
            header: Arc::default(),
        }
    }
}

impl Interceptor for Bearer {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if self.header.get().is_none()
            && let Some(header) = (self.find)(&self.master).and_then(|token| format!("Bearer {token}").parse().ok())
        {
            // Another call may have set it concurrently.
            let _ = self.header.set(header);
        }
        if let Some(header) = self.header.get() {
            request.metadata_mut().insert("authorization", header.clone());
        }
        Ok(request)
    }
}
