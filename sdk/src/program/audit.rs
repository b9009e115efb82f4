//! Audit events of the control port. Changes and denied requests are reported to the masters with the caller's own
//! token, so a scheduler cannot add lines under the name of someone who has not called it.

use std::net::SocketAddr;
use std::time::Duration;

use axum::extract::Request;
use axum::extract::connect_info::ConnectInfo;
use axum::http::StatusCode;
use axum::response::Response;
use proffer_proto::internal::api::audit_client::AuditClient;
use proffer_proto::internal::security::ControlRequest;
use tokio::runtime::Handle;

use super::Config;
use crate::caller::{Caller, ChangedObject};
use crate::credential::Credential;
use crate::leader_connection::{Connection, Leader};
use crate::masters::Masters;

/// The maximum time that a response waits for its report.
const RESPONSE_DELAY_MAX: Duration = Duration::from_secs(2);
/// The timeout of a report, after which the event goes to the scheduler's own log.
const REPORT_TIMEOUT: Duration = Duration::from_secs(30);
const PATH_BYTES_MAX: usize = 8 << 10;

/// The audit event of a request in progress. If a change is cancelled, its event is reported on drop.
#[derive(Debug)]
pub(super) struct AuditEvent {
    /// `None` once the event is reported, or needs no report.
    report: Option<Report>,
    is_change: bool,
    changed: ChangedObject,
}

#[derive(Debug)]
struct Report {
    masters: Masters,
    token: Option<String>,
    caller: Option<String>,
    request: ControlRequest,
}

impl AuditEvent {
    /// Starts the event of a request. Its [`Caller`] extension, if it has one, later names the changed object.
    pub(super) fn start(config: &Config, token: Option<&str>, caller: Option<&str>, request: &Request) -> Self {
        let client = request.extensions().get::<ConnectInfo<SocketAddr>>();
        let path = request.uri().path_and_query().map_or("/", |path| path.as_str());
        let report = Report {
            masters: config.masters.clone(),
            token: token.map(str::to_owned),
            caller: caller.map(str::to_owned),
            request: ControlRequest {
                framework: config.name.clone(),
                client: client.map_or_else(String::new, |client| client.ip().to_string()),
                method: request.method().to_string(),
                path: path[..path.floor_char_boundary(PATH_BYTES_MAX)].to_owned(),
                status: None,
                object: None,
            },
        };
        let changed = request.extensions().get().map(|caller: &Caller| caller.changed.clone());
        Self {
            report: Some(report),
            is_change: !request.method().is_safe(),
            changed: changed.unwrap_or_default(),
        }
    }

    /// Reports a change or a denial, and returns the response.
    pub(super) async fn finish(mut self, response: Response) -> Response {
        let status = response.status();
        let is_logged = self.is_change || status == StatusCode::FORBIDDEN;
        if let Some(report) = self.take_report().filter(|_| is_logged) {
            let sending = tokio::spawn(report.send(Some(status)));
            let _ = tokio::time::timeout(RESPONSE_DELAY_MAX, sending).await;
        }
        response
    }

    fn take_report(&mut self) -> Option<Report> {
        let mut report = self.report.take()?;
        report.request.object = self.changed.get().cloned();
        Some(report)
    }
}

impl Drop for AuditEvent {
    fn drop(&mut self) {
        if let (true, Some(report), Ok(runtime)) = (self.is_change, self.take_report(), Handle::try_current()) {
            runtime.spawn(report.send(None));
        }
    }
}

impl Report {
    async fn send(mut self, status: Option<StatusCode>) {
        self.request.status = status.map(|status| status.as_u16().into());
        let credential = self.token.as_deref().and_then(|token| Credential::read(token).ok());
        let leader = Leader::new(self.masters.clone().with_credential(credential));
        let attempt = |connection: Connection| {
            let (mut client, request) = (AuditClient::new(connection.channel.clone()), self.request.clone());
            async move {
                let timeout = connection.response_timeout;
                connection.attempt(timeout, client.record(request)).await
            }
        };
        if let Err(error) = leader.call(REPORT_TIMEOUT, attempt).await {
            let (request, object) = (&self.request, self.request.object.as_ref());
            tracing::warn!(
                target: "audit",
                caller = self.caller.as_deref(),
                client = request.client.as_str(),
                method = request.method.as_str(),
                path = request.path.split('?').next(),
                status = request.status,
                name = object.map(|object| object.name.as_str()),
                role = object.map(|object| object.role.as_str()),
                %error,
                "failed to report a request at the control port to the masters' audit log"
            );
        }
    }
}
