//! The runtime side of the Container Network Interface (CNI), versions 0.1 to 1.1: <https://www.cni.dev/docs/spec/>.

mod chain;
mod configuration;
mod plugin;
mod result;
mod version;

pub(crate) use chain::{AttachTarget, Chain};
pub(crate) use configuration::{Configuration, find, names, report_invalid};
pub(crate) use plugin::kill_orphans;
pub(crate) use result::{CniResult, DnsConfig};
