//! What tests show the masters of their clusters where they do not speak to them by the SDK: the token of the administrator.

use std::sync::{Arc, OnceLock};

use proffer_identity::administrators;
use proffer_sdk::{Line, Masters};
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
