//! The default role and Unix user of commands that act as a framework.

use proffer_proto::access::Right;
use proffer_proto::roles;
use proffer_sdk::Framework;

use super::ClusterArgs;
use crate::exit::Failure;
use crate::platform;

/// Default task user when root runs the command, because agents reject root tasks.
const UNPRIVILEGED_USER: &str = "nobody";

/// Returns the chosen role, or the caller's only role, or `*`.
pub(super) async fn role(cluster: &ClusterArgs, chosen: Option<&str>) -> Result<String, Failure> {
    if let Some(role) = chosen {
        return Ok(role.to_owned());
    }
    if !cluster.has_credential() {
        return Ok(roles::ANY.to_owned());
    }
    let identity = cluster.whoami().await?;
    let granted: Vec<&str> = identity.grants.roles(Right::Run).collect();
    if granted.len() > 1 && !identity.grants.may(Right::Run, roles::ANY) {
        let (name, roles) = (identity.name(), granted.join(", "));
        let text = format!("{name} has the roles {roles}; choose one with --role");
        return Err(Failure::usage(text));
    }
    Ok(identity.grants.only_role().unwrap_or(roles::ANY).to_owned())
}

pub(super) fn framework(cluster: &ClusterArgs, name: &str, role: &str, user: Option<&str>) -> Framework {
    let framework = Framework::new(name).role(role);
    let default = match (cluster.has_credential(), platform::is_root()) {
        // The master fills in the Unix user of the credential.
        (true, _) => Some(""),
        (false, true) => Some(UNPRIVILEGED_USER),
        (false, false) => None,
    };
    match user.or(default) {
        Some(user) => framework.user(user),
        None => framework,
    }
}
