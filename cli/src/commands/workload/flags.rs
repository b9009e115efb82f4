//! The flags that have one meaning in all groups of workload commands.

use std::process::ExitCode;

use proffer_proto::roles;

/// The role filter of `ls`.
#[derive(Debug, Clone, Default, clap::Args)]
pub(crate) struct RoleFilter {
    /// List only this role, and the roles below it.
    #[arg(long, value_name = "ROLE")]
    role: Option<String>,
}

impl RoleFilter {
    #[cfg(feature = "services")]
    pub(crate) fn is_set(&self) -> bool {
        self.role.is_some()
    }

    pub(crate) fn accepts(&self, role: &str) -> bool {
        self.role.as_ref().is_none_or(|wanted| roles::is_within(role, wanted))
    }
}

/// The timeout of `wait`.
#[derive(Debug, Clone, Copy, clap::Args)]
pub(crate) struct WithinArgs {
    /// Fail after this long, such as 90s or 5m. --timeout limits only the search for the leading master.
    #[arg(long, value_name = "DURATION", default_value = "none", value_parser = crate::times::parse_seconds)]
    pub(crate) within: u64,
}

/// The flag of `rm`.
#[derive(Debug, Clone, Copy, clap::Args)]
pub(crate) struct RemovalArgs {
    /// Wait until all its tasks have stopped, for at most this long, such as 90s or 5m.
    #[arg(long, value_name = "DURATION", num_args = 0..=1, default_missing_value = "none", value_parser = crate::times::parse_seconds)]
    pub(crate) wait: Option<u64>,
}

/// The flag of `plan` that selects its exit codes.
#[derive(Debug, Clone, Copy, clap::Args)]
pub(crate) struct ExitCodeArgs {
    /// Exit with 0 if nothing would change, with 8 for a change, and with 9 for one that cannot be carried out now.
    #[arg(long)]
    pub(crate) detailed_exitcode: bool,
}

/// The result of a plan, whose value is its detailed exit code.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Verdict {
    #[default]
    Unchanged = 0,
    Changed = 8,
    /// A task cannot be placed, or the change needs a confirmation.
    Blocked = 9,
}

impl ExitCodeArgs {
    pub(crate) fn of(self, verdict: Verdict) -> ExitCode {
        ExitCode::from(if self.detailed_exitcode { verdict as u8 } else { 0 })
    }
}
