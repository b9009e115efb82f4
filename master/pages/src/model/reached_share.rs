//! Teams that have reached their share of a limit.

use proffer_proto::internal::shares::Tenant;

use super::Millis;

/// A limit at which a tenant was refused recently.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReachedShare {
    pub tenant: Tenant,
    /// Completes "its share of".
    pub limit: String,
    /// The text of the latest refusal.
    pub refusal: String,
    /// The time of the first refusal.
    pub since: Millis,
}
