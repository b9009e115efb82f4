//! The operator call that lists revocable resources: idle resources of one role that another role may use until they
//! are preempted.

use proffer_proto::v1::master;

use super::{OperatorClient, missing};
use crate::calls::CallError;

impl OperatorClient {
    /// Returns the revocable resources in use (the "loans"), by agent and by the role that uses them. The response also
    /// shows which of them are being preempted, and for whom.
    pub async fn get_loans(&mut self) -> Result<master::response::GetLoans, CallError> {
        let response = self.get(master::call::Type::GetLoans).await?;
        response.get_loans.ok_or_else(|| missing("get_loans"))
    }
}
