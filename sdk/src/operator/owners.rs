//! The check whether the owner of a workload may still run it.

use proffer_proto::internal::api::principals_client::PrincipalsClient;
use proffer_proto::internal::principals::{Check, CheckRequest, CheckResponse, Verdict};
use tonic::{Code, Response};

use super::OperatorClient;
use crate::calls::CallError;
use crate::leader_connection::Connection;

/// The number of checks in one call. With the longest names, they stay below the size limit of a call.
const CHECKS_MAX: usize = 100;

/// A question for [`OperatorClient::check_owners`].
#[derive(Debug, Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub struct OwnerCheck {
    /// The name of the principal that owns the workload.
    pub principal: String,
    /// The workload's role.
    pub role: String,
    /// The Unix users of its tasks; up to 100.
    pub users: Vec<String>,
}

/// The answer to an [`OwnerCheck`].
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum OwnerVerdict {
    /// The principal has the role, the Unix users and a valid token.
    Allowed,
    /// It lacks one of them, which the text names.
    Refused(String),
    /// The caller itself may not run in the role.
    Hidden,
    /// The leading master is too old for this call.
    Unsupported,
}

impl OperatorClient {
    /// Asks whether principals could submit workloads now. A scheduler needs this for workloads that start without a
    /// request, as on a schedule. Returns one verdict for each check.
    pub async fn check_owners(&mut self, checks: &[OwnerCheck]) -> Result<Vec<OwnerVerdict>, CallError> {
        let (mut verdicts, timeout) = (Vec::new(), self.timeout);
        for checks in checks.chunks(CHECKS_MAX) {
            let request = CheckRequest {
                checks: checks.iter().cloned().map(to_wire).collect(),
            };
            let attempt = |connection: Connection| {
                let (mut client, request) = (PrincipalsClient::new(connection.channel.clone()), request.clone());
                let check = async move {
                    match client.check(request).await {
                        Err(status) if status.code() == Code::Unimplemented => Ok(Response::new(None)),
                        result => result.map(|response| response.map(Some)),
                    }
                };
                async move { connection.attempt(connection.response_timeout, check).await }
            };
            let (response, address): (Option<CheckResponse>, _) = self.leader.call(timeout, attempt).await?;
            self.address = Some(address);
            match response {
                Some(response) => verdicts.extend(response.verdicts.into_iter().map(verdict)),
                None => verdicts.extend(checks.iter().map(|_| OwnerVerdict::Unsupported)),
            }
        }
        Ok(verdicts)
    }
}

fn to_wire(OwnerCheck { principal, role, users }: OwnerCheck) -> Check {
    Check { principal, role, users }
}

fn verdict(verdict: Verdict) -> OwnerVerdict {
    match verdict.is_hidden() {
        true => OwnerVerdict::Hidden,
        false => verdict.refusal.map_or(OwnerVerdict::Allowed, OwnerVerdict::Refused),
    }
}
