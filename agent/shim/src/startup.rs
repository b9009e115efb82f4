//! The first steps of every supervisor, the shim process that launches and watches one container. It moves its launch
//! plan and its report pipe to fixed descriptors, and parses the plan.

use proffer_shim::plan::{PLAN_BYTES_MAX, Plan};
use proffer_shim::record::{Process, Report, Stage};

use crate::REPORT;
use crate::syscalls::{self, Descriptor, Errno};

/// Standard input. In the starter, the process that forks supervisors, it is the socket with the agent's requests. In a
/// supervisor it is the plan, or the socket over which the plan arrives.
pub(crate) const INPUT: Descriptor = Descriptor(0);

/// Moves the plan and the report pipe to their fixed descriptors, and parses the plan.
pub(crate) fn read_plan(plan: Descriptor, report_pipe: Descriptor) -> Result<Plan<'static>, Errno> {
    install_descriptors(plan, report_pipe)?;
    map_plan()
}

/// Makes the report pipe standard output, and `input` standard input. The report pipe comes first, so that later
/// failures can be reported.
pub(crate) fn install_descriptors(input: Descriptor, report_pipe: Descriptor) -> Result<(), Errno> {
    syscalls::duplicate(report_pipe, REPORT)?;
    syscalls::duplicate(input, INPUT)
}

pub(crate) fn map_plan() -> Result<Plan<'static>, Errno> {
    Plan::parse(syscalls::map_file(INPUT, PLAN_BYTES_MAX)?).ok_or(libc::EINVAL)
}

/// Builds the report for a launch that has reached `stage` and has no task process. `errno` is zero unless it failed.
pub(crate) fn stage_report(shim: Process, stage: Stage, errno: Errno) -> Report {
    Report {
        errno,
        stage,
        shim,
        task: Process::default(),
    }
}
