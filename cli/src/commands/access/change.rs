//! `proffer access grant` and `proffer access revoke`: change the permissions of a principal.

use proffer_proto::access::{Grant, Grants, Right};

use super::{ALL, grants};
use crate::commands::{ClusterArgs, OrFail};
use crate::exit::Failure;

#[derive(Debug, clap::Args)]
pub(crate) struct ChangeArgs {
    /// Name of the principal.
    name: String,
    /// Permission: list, read, exec, run, manage, operate, admin or metrics.
    #[arg(value_name = "PERMISSION", value_parser = grants::right, required_unless_present_any = ["users", "namespaces"])]
    right: Option<Right>,
    /// Roles that the permission applies to, including their child roles; `all` for every role.
    #[arg(value_name = "ROLE")]
    roles: Vec<String>,
    /// Unix users that tasks may run as, separated by commas.
    #[arg(long = "user", value_name = "USER,...", value_delimiter = ',')]
    users: Vec<String>,
    /// State namespaces that frameworks may use, separated by commas.
    #[arg(long = "namespace", value_name = "NAME,...", value_delimiter = ',')]
    namespaces: Vec<String>,
}

impl ChangeArgs {
    fn grants(&self) -> Result<Grants, Failure> {
        let grant = |right: Right| {
            if self.roles.is_empty() && !right.is_cluster_wide() {
                let text = format!("the permission `{}` needs at least one role, or `{ALL}`", right.name());
                return Err(Failure::usage(text));
            }
            Ok(Grant {
                right: right.into(),
                roles: self.roles.clone(),
            })
        };
        Ok(Grants {
            rights: self.right.map(grant).transpose()?.into_iter().collect(),
            users: self.users.clone(),
            namespaces: self.namespaces.clone(),
        })
    }
}

pub(super) async fn grant(cluster: &ClusterArgs, args: &ChangeArgs) -> Result<(), Failure> {
    let grants = args.grants()?;
    cluster.access().grant(&args.name, grants).await.or_fail(cluster)
}

pub(super) async fn revoke(cluster: &ClusterArgs, args: &ChangeArgs) -> Result<(), Failure> {
    let grants = args.grants()?;
    cluster.access().revoke(&args.name, grants).await.or_fail(cluster)
}
