//! Diagnostics for frameworks and roles that get too few offers.

use proffer_proto::v1::{FrameworkId, master};

use super::{OperatorClient, missing};
use crate::calls::CallError;

impl OperatorClient {
    /// Explains why a framework, a role, or a framework in one role is not offered more resources. For each pair of
    /// framework and role, the response lists the reasons and the number of agents affected. At least one argument must
    /// be set.
    pub async fn explain(
        &mut self,
        framework_id: Option<FrameworkId>,
        role: Option<String>,
    ) -> Result<master::response::Explain, CallError> {
        let call = api_call!(master, Explain, explain, master::call::Explain { framework_id, role });
        self.submit(call).await?.explain.ok_or_else(|| missing("explain"))
    }
}
