//! The ext4 back end: a project quota for each sandbox. Writes beyond it fail with `EDQUOT`, except with
//! `CAP_SYS_RESOURCE`, which tasks lack unless the operator allows it.

use std::io;
use std::path::Path;

use super::{BackEnd, Limit, Unusable, project_quota};

/// `EXT4_SUPER_MAGIC`
const MAGIC: i64 = 0xef53;

#[derive(Debug)]
pub(super) struct Ext4;

impl BackEnd for Ext4 {
    fn name(&self) -> &'static str {
        "ext4"
    }

    fn probe(&self, sandboxes: &Path) -> Result<String, Unusable> {
        let advice = "ext4 enforces limits itself if it is created with `-O project,quota` and mounted with `prjquota`";
        project_quota::probe(sandboxes, MAGIC, advice)?;
        Ok("project quotas, enforced by the kernel for all without CAP_SYS_RESOURCE".into())
    }

    fn make(&self, sandbox: &Path, limit: Limit) -> io::Result<()> {
        project_quota::make(sandbox, limit.bytes)
    }

    fn resize(&self, sandbox: &Path, bytes: u64) -> io::Result<()> {
        project_quota::resize(sandbox, bytes, MAGIC)
    }

    fn has(&self, sandbox: &Path) -> bool {
        project_quota::of(sandbox, MAGIC).is_some()
    }

    fn used(&self, sandbox: &Path) -> io::Result<Option<u64>> {
        project_quota::used(sandbox, MAGIC)
    }

    fn remove(&self, sandbox: &Path) -> io::Result<()> {
        project_quota::remove(sandbox, MAGIC)
    }
}
