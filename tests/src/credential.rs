//! What tests show the masters of their clusters where they do not speak to them by the SDK: the token of the administrator.

use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

use proffer_identity::administrators;
use proffer_proto::whole_file::write_secretly;
use proffer_sdk::{CREDENTIAL_VARIABLE, Line, Masters};
use tonic::metadata::{Ascii, MetadataValue};
use tonic::service::Interceptor;
use tonic::service::interceptor::InterceptedService;
use tonic::transport::Channel;
use tonic::{Request, Status};

/// The token of the administrator of these masters, `host:port,...`; none where their cluster has no key, as one of an older version.
pub fn token(masters: &str) -> Option<String> {
    let addresses: Vec<String> = masters.split(',').map(str::to_owned).collect();
    let file = administrators::find(&addresses)?;
    Some(std::fs::read_to_string(file).ok()?.trim().to_owned())
}

/// The name of the principal whose token tests use by default.
pub const PRINCIPAL: &str = "tester";
/// The file with its token, in the directory of a cluster.
const FILE: &str = "tester.token";

/// Stores the default token of the cluster in this directory.
pub(crate) fn set_default(directory: &Path, token: &str) -> std::io::Result<()> {
    write_secretly(&directory.join(FILE), format!("{token}\n"))
}

/// The file with the default token of these masters. A master's work directory is `NAME/work` in the directory of its cluster.
fn default_file(masters: &str) -> Option<PathBuf> {
    let addresses: Vec<String> = masters.split(',').map(str::to_owned).collect();
    let administrator = administrators::find(&addresses)?.canonicalize().ok()?;
    Some(administrator.ancestors().nth(3)?.join(FILE)).filter(|file| file.exists())
}

/// The environment in which a program uses the default token of these masters.
pub fn environment(masters: &str) -> Vec<(String, String)> {
    let variable = |file: PathBuf| (CREDENTIAL_VARIABLE.to_owned(), format!("@{}", file.display()));
    default_file(masters).map(variable).into_iter().collect()
}

/// A connection to a master, for calls that the SDK has no function for.
///
/// # Errors
/// It cannot be reached.
pub async fn connect(master: &str) -> anyhow::Result<Line> {
    Ok(master.parse::<Masters>()?.connect(master).await?)
}

/// A connection of a test's own making that shows the token.
pub type Shown = InterceptedService<Channel, Administrator>;

/// Makes one of it.
pub fn shown(channel: Channel, master: &str) -> Shown {
    let administrator = Administrator {
        master: Some(master.into()),
        header: Arc::default(),
    };
    InterceptedService::new(channel, administrator)
}

/// The same type for a connection with a machine's certificate, which shows no token.
pub(crate) fn unshown(channel: Channel) -> Shown {
    InterceptedService::new(channel, Administrator::default())
}

/// Adds the token to calls, as soon as the master has one.
#[derive(Debug, Clone, Default)]
pub struct Administrator {
    master: Option<Arc<str>>,
    header: Arc<OnceLock<MetadataValue<Ascii>>>,
}

impl Interceptor for Administrator {
    fn call(&mut self, mut request: Request<()>) -> Result<Request<()>, Status> {
        if self.header.get().is_none()
            && let Some(header) = self
                .master
                .as_deref()
                .and_then(token)
                .and_then(|token| format!("Bearer {token}").parse().ok())
        {
            // Another call may have found it meanwhile.
            let _ = self.header.set(header);
        }
        if let Some(header) = self.header.get() {
            request.metadata_mut().insert("authorization", header.clone());
        }
        Ok(request)
    }
}
