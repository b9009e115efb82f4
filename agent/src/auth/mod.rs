//! Authentication: the agent's certificate, the cluster's access policy, and the identification of callers.

pub(crate) mod access;
pub(crate) mod basic;
pub(crate) mod caller;
pub(crate) mod exchange;
pub(crate) mod identity;
pub(crate) mod listener;
pub(crate) mod revalidation;
