//! Networks of CNI plugins: programs that connect containers. <https://www.cni.dev/docs/spec/>, versions 1.0 and 1.1, and older ones.

mod chain;
mod configuration;
mod orphans;
mod plugin;
mod result;
mod version;

pub(crate) use chain::{AttachTarget, Chain};
pub(crate) use configuration::{Configuration, find, names, report_invalid};
pub(crate) use orphans::kill_orphans;
pub(crate) use result::{CniResult, DnsConfig};
