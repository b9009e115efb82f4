//! `proffer access`: manages principals, permissions, join tokens and the cluster key.

mod add;
mod change;
mod file;
pub(super) mod grants;
mod join;
mod key;
mod ls;
mod renew;
mod rotate_key;
mod status;

use std::path::PathBuf;

use proffer_proto::permissions::ALL;
use proffer_sdk::operator::AccessClient;

use super::{ClusterArgs, FormatArgs, OutputArgs};
use crate::exit::{Failure, FailureKind};
use crate::output;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum AccessCommand {
    /// Add a principal (a user or a program) and print its token.
    Add {
        #[command(flatten)]
        access: AccessArgs,
        #[command(flatten)]
        args: add::AddArgs,
    },
    /// Remove a principal, invalidate its tokens and close its connections.
    Rm {
        #[command(flatten)]
        access: AccessArgs,
        /// Name of the principal.
        name: String,
    },
    /// Grant a permission to a principal.
    Grant {
        #[command(flatten)]
        access: AccessArgs,
        #[command(flatten)]
        args: change::ChangeArgs,
    },
    /// Revoke a permission from a principal.
    Revoke {
        #[command(flatten)]
        access: AccessArgs,
        #[command(flatten)]
        args: change::ChangeArgs,
    },
    /// Issue a new token for a principal.
    Renew {
        #[command(flatten)]
        access: AccessArgs,
        #[command(flatten)]
        args: renew::RenewArgs,
    },
    /// List principals and their permissions.
    Ls {
        #[command(flatten)]
        access: AccessArgs,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Show whether authentication is required, and list unauthenticated callers.
    Status {
        #[command(flatten)]
        access: AccessArgs,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Print all principals and permissions, as YAML by default.
    Export {
        #[command(flatten)]
        access: AccessArgs,
        #[command(flatten)]
        format: FormatArgs,
    },
    /// Apply a file of principals and permissions. Principals that are not in the file are removed.
    Apply {
        #[command(flatten)]
        access: AccessArgs,
        #[command(flatten)]
        args: file::ApplyArgs,
    },
    /// Require authentication: reject callers without a credential.
    #[command(alias = "close")]
    RequireAuth {
        #[command(flatten)]
        access: AccessArgs,
        /// Proceed even if there were unauthenticated callers in the last 24 hours; they will be rejected.
        #[arg(long)]
        force: bool,
    },
    /// Stop requiring authentication: callers without a credential get all permissions.
    #[command(alias = "open")]
    AllowAnonymous {
        #[command(flatten)]
        access: AccessArgs,
    },
    /// Generate and print a cluster key, for masters that form a group with --peers.
    ///
    /// Each master needs a copy as `cluster.key` in its work directory. The key gives full control of the cluster.
    Key,
    /// Replace the key of a running cluster, for example after a leak.
    ///
    /// All masters must be up. They restart, with the same effect as an election. Connected agents and programs get new
    /// credentials automatically.
    RotateKey {
        #[command(flatten)]
        access: AccessArgs,
    },
    /// Print the cluster's CA certificate, for `curl --cacert` or `ca_file` in Prometheus.
    ///
    /// The certificate is public. Clients verify masters as `master.proffer.internal` or by host name, and agents as
    /// `agent.proffer.internal`.
    Ca {
        #[command(flatten)]
        access: AccessArgs,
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

/// Selects the cluster.
#[derive(Debug, Clone, clap::Args)]
pub(crate) struct AccessArgs {
    #[command(flatten)]
    cluster: ClusterArgs,
}

impl AccessArgs {
    fn client(&self) -> AccessClient {
        self.cluster.access()
    }
}

pub(crate) async fn run(command: AccessCommand) -> Result<(), Failure> {
    match command {
        AccessCommand::Add { access, args } => add::run(&access, &args).await,
        AccessCommand::Ca { request: true, key, .. } => Ok(output::text(&join::authority(&key)?.request_pem())?),
        AccessCommand::Ca { access, .. } => {
            if matches!(access.cluster.master.credential(), Ok(None)) {
                let text = "a credential is needed to verify the masters; run `proffer login`";
                return Err(Failure::new(FailureKind::Rejected, text));
            }
            let certificate = access.cluster.master.authority_certificate().await;
            let certificate = certificate.map_err(|error| Failure::new(FailureKind::Unreachable, error))?;
            Ok(output::text(&certificate)?)
        }
        AccessCommand::Rm { access, name } => {
            let removed = access.client().remove(&name).await;
            removed.map_err(|error| access.cluster.failure(error))
        }
        AccessCommand::Grant { access, args } => change::grant(&access, &args).await,
        AccessCommand::Revoke { access, args } => change::revoke(&access, &args).await,
        AccessCommand::Renew { access, args } => renew::run(&access, &args).await,
        AccessCommand::Ls { access, output } => ls::run(&access, &output).await,
        AccessCommand::Status { access, output } => status::run(&access, &output).await,
        AccessCommand::Export { access, format } => file::export(&access, format.output).await,
        AccessCommand::Apply { access, args } => file::apply(&access, &args).await,
        AccessCommand::RequireAuth { access, force } => {
            let closed = access.client().close(force).await;
            closed.map_err(|error| access.cluster.failure(error))
        }
        AccessCommand::AllowAnonymous { access } => {
            let opened = access.client().open().await;
            opened.map_err(|error| access.cluster.failure(error))?;
            eprintln!("authentication is no longer required: unauthenticated callers have all permissions");
            Ok(())
        }
        AccessCommand::Key => key::run(),
        AccessCommand::RotateKey { access } => rotate_key::run(&access).await,
        AccessCommand::Join(args) => join::run(&args),
    }
}
