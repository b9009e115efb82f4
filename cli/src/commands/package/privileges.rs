//! The check that a command on another team's installation gives it no new privileges.

use std::collections::BTreeSet;

use proffer_packages::privileges::{self, Privilege};
use proffer_proto::internal::shares::Tenant;
use proffer_proto::rejection::shorten;
use proffer_services::ServiceSpec;

use super::installation::Installation;
use crate::commands::workload::SchedulerArgs;
use crate::exit::Failure;

/// The maximum number of privileges in a refusal.
const LISTED_MAX: usize = 100;

/// Keeps `specs` within the privileges that the installation has, unless the caller belongs only to its team. A service
/// that names no Unix user keeps the installation's. `requested` returns the privileges that the caller asked for.
pub(super) async fn confine(
    scheduler: &SchedulerArgs,
    existing: &Installation,
    specs: &mut Vec<ServiceSpec>,
    allows_new: bool,
    requested: impl FnOnce() -> BTreeSet<Privilege>,
) -> Result<(), Failure> {
    let current = existing.specs(None);
    // Whoever stored the record had the privileges of the services that carry it, but maybe not those of the others.
    let carriers = existing.specs(Some(&existing.record()?));
    let (mut confined, mut has_inherited) = (specs.clone(), false);
    for spec in &mut confined {
        let same = current.iter().find(|stored| stored.id == spec.id);
        has_inherited |= privileges::inherit_user(spec, same.into_iter().chain(&carriers));
    }
    let mut new = &privileges::of(&confined, &current) - &privileges::of(&carriers, &current);
    if new.is_empty() && !has_inherited || is_own(scheduler, existing.role()).await {
        return Ok(());
    }
    *specs = confined;
    if !new.is_empty() {
        new = &new - &requested();
    }
    if new.is_empty() || allows_new {
        return Ok(());
    }
    let mut lines: Vec<String> = new.iter().map(|privilege| shorten(format!("  {privilege}"))).collect();
    if lines.len() > LISTED_MAX {
        lines.splice(LISTED_MAX.., [format!("  and {} more", new.len() - LISTED_MAX)]);
    }
    Err(Failure::rejected(format!(
        "`{}` of the role {} would gain these privileges with your permissions; nothing was changed:\n{}\n\
         --print shows the services; to apply them, add --allow-new-privileges",
        existing.name,
        existing.role(),
        lines.join("\n")
    )))
}

/// Returns true if the caller runs only in the team of this role, or if the cluster restricts nobody.
async fn is_own(scheduler: &SchedulerArgs, role: &str) -> bool {
    let caller = scheduler.cluster.whoami().await;
    caller.is_ok_and(|caller| {
        !caller.closed || Tenant::of_caller(caller.name.as_deref(), &caller.grants) == Tenant::of_role(role)
    })
}
