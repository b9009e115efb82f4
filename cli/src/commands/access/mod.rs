//! `proffer access`: manages principals, permissions, join tokens and the cluster key.

pub(crate) mod add;
mod change;
mod file;
pub(super) mod grants;
pub(crate) mod join;
mod ls;
mod renew;
mod rotate_key;
mod status;

use std::path::PathBuf;

use proffer_identity::Authority;
use proffer_proto::permissions::ALL;

use super::{ClusterArgs, FormatArgs, ListArgs, OnCluster, OrFail};
use crate::exit::Failure;
use crate::output;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum AccessCommand {
    /// Add a principal (a user or a program) and print its token.
    Add(OnCluster<add::AddArgs>),
    /// Remove a principal, invalidate its tokens and close its connections.
    Rm {
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Name of the principal.
        name: String,
    },
    /// Grant a permission to a principal.
    Grant(OnCluster<change::ChangeArgs>),
    /// Revoke a permission from a principal.
    Revoke(OnCluster<change::ChangeArgs>),
    /// Issue a new token for a principal.
    Renew(OnCluster<renew::RenewArgs>),
    /// List principals and their permissions.
    Ls(ListArgs),
    /// Show whether authentication is required, and list unauthenticated callers.
    Status(ListArgs),
    /// Print all principals and permissions, as YAML by default.
    Export {
        #[command(flatten)]
        cluster: ClusterArgs,
        #[command(flatten)]
        format: FormatArgs,
    },
    /// Apply a file of principals and permissions. Principals that are not in the file are removed.
    Apply(OnCluster<file::ApplyArgs>),
    /// Require authentication: reject callers without a credential.
    #[command(alias = "close")]
    RequireAuth {
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Proceed even if there were unauthenticated callers in the last 24 hours; they will be rejected.
        #[arg(long)]
        force: bool,
    },
    /// Stop requiring authentication: callers without a credential get all permissions.
    #[command(alias = "open")]
    AllowAnonymous(ClusterArgs),
    /// Generate and print a cluster key, for masters that form a group with --peers.
    ///
    /// Each master needs a copy as `cluster.key` in its work directory. The key gives full control of the cluster.
    Key,
    /// Replace the key of a running cluster, for example after a leak.
    ///
    /// All masters must be up. They restart, with the same effect as an election. Connected agents and programs get new
    /// credentials automatically.
    RotateKey(ClusterArgs),
    /// Print the cluster's CA certificate, for `curl --cacert` or `ca_file` in Prometheus.
    ///
    /// The certificate is public. Clients verify masters as `master.proffer.internal` or by host name, and agents as
    /// `agent.proffer.internal`.
    Ca {
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Print a certificate signing request instead, so that another CA can sign the cluster's CA for the masters'
        /// `--ca-cert`.
        #[arg(long)]
        request: bool,
        /// Cluster key file, from which the request is generated.
        #[arg(long, value_name = "FILE", default_value = join::KEY, requires = "request")]
        key: PathBuf,
    },
    /// Print the command that joins agents or a master to the cluster.
    ///
    /// It needs only the cluster key, so it also works before the first master starts.
    Join(join::JoinArgs),
}

pub(crate) async fn run(command: AccessCommand) -> Result<(), Failure> {
    match command {
        AccessCommand::Add(OnCluster { cluster, args }) => add::run(&cluster, &args).await,
        AccessCommand::Ca { request: true, key, .. } => Ok(output::text(&join::authority(&key)?.request_pem())?),
        AccessCommand::Ca { cluster, .. } => {
            if matches!(cluster.master.credential(), Ok(None)) {
                let text = "a credential is needed to verify the masters; run `proffer login`";
                return Err(Failure::rejected(text));
            }
            let certificate = cluster.master.authority_certificate().await;
            let certificate = certificate.map_err(Failure::unreachable)?;
            Ok(output::text(&certificate)?)
        }
        AccessCommand::Rm { cluster, name } => cluster.access().remove(&name).await.or_fail(&cluster),
        AccessCommand::Grant(OnCluster { cluster, args }) => change::grant(&cluster, &args).await,
        AccessCommand::Revoke(OnCluster { cluster, args }) => change::revoke(&cluster, &args).await,
        AccessCommand::Renew(OnCluster { cluster, args }) => renew::run(&cluster, &args).await,
        AccessCommand::Ls(ListArgs { cluster, output }) => ls::run(&cluster, &output).await,
        AccessCommand::Status(ListArgs { cluster, output }) => status::run(&cluster, &output).await,
        AccessCommand::Export { cluster, format } => file::export(&cluster, format.output).await,
        AccessCommand::Apply(OnCluster { cluster, args }) => file::apply(&cluster, &args).await,
        AccessCommand::RequireAuth { cluster, force } => cluster.access().close(force).await.or_fail(&cluster),
        AccessCommand::AllowAnonymous(cluster) => {
            cluster.access().open().await.or_fail(&cluster)?;
            eprintln!("authentication is no longer required: unauthenticated callers have all permissions");
            Ok(())
        }
        AccessCommand::Key => Ok(output::text(&Authority::generate().to_pem())?),
        AccessCommand::RotateKey(cluster) => rotate_key::run(&cluster).await,
        AccessCommand::Join(args) => join::run(&args),
    }
}
