//! The first steps of every supervisor: it installs its descriptors, reads its plan, and reports a failure to the agent.

use proffer_shim::plan::{PLAN_BYTES_MAX, Plan};
use proffer_shim::record::{Process, Report, Stage};

use crate::REPORT;
use crate::syscalls::{self, Descriptor, Errno};

/// The starter's order socket. In a supervisor this becomes the plan, or the socket over which the plan arrives.
pub(crate) const INPUT: Descriptor = Descriptor(0);

/// Installs the plan and the report pipe, and parses the plan.
pub(crate) fn read_plan(plan: Descriptor, report_pipe: Descriptor) -> Result<Plan<'static>, Errno> {
    install_descriptors(plan, report_pipe)?;
    map_plan()
}

/// Installs the report pipe first, so that later failures can be reported.
pub(crate) fn install_descriptors(input: Descriptor, report_pipe: Descriptor) -> Result<(), Errno> {
    syscalls::duplicate(report_pipe, REPORT)?;
    syscalls::duplicate(input, INPUT)
}

pub(crate) fn map_plan() -> Result<Plan<'static>, Errno> {
    Plan::parse(syscalls::map(INPUT, PLAN_BYTES_MAX)?).ok_or(libc::EINVAL)
}

pub(crate) fn stage_report(shim: Process, stage: Stage, errno: Errno) -> Report {
    Report {
        errno,
        stage,
        shim,
        task: Process::default(),
    }
}
