//! The status of revocable resources.

use proffer_proto::v1::master;

use super::{OperatorClient, missing};
use crate::calls::CallError;

impl OperatorClient {
    /// Returns the revocable resources by agent and borrower, and which of them are being reclaimed for whom.
    pub async fn get_loans(&mut self) -> Result<master::response::GetLoans, CallError> {
        let response = self.get(master::call::Type::GetLoans).await?;
        response.get_loans.ok_or_else(|| missing("get_loans"))
    }
}
