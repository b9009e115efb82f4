//! The `pids` controller: a limit on processes and threads.

use std::sync::Arc;

use proffer_shim::record::number;

use super::stat_reader::StatFile;
use super::{Controller, Error, Hierarchy};
use crate::spec::{ContainerId, Resources};

/// The `pids` controller, which is the same in cgroup v1 and v2.
#[derive(Debug)]
pub struct Pids {
    pub(super) hierarchy: Arc<Hierarchy>,
}

impl Controller for Pids {
    fn hierarchy(&self) -> &Arc<Hierarchy> {
        &self.hierarchy
    }

    fn apply(&self, container: &ContainerId, resources: &Resources) -> Result<(), Error> {
        let limit = resources
            .pids_max
            .map_or("max".into(), |limit| limit.max(1).to_string());
        self.hierarchy.write(container, "pids.max", &limit)
    }

    fn stat_files(&self) -> &'static [StatFile] {
        &[("pids.current", |text, usage| usage.pids = number(text))]
    }
}
