//! `proffer access`: who belongs to a cluster, and who may do what.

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
    /// Add a person or a program, and print its token.
    Add {
        #[command(flatten)]
        access: AccessArgs,
        #[command(flatten)]
        args: add::AddArgs,
    },
    /// Remove a person or a program: its tokens are refused, and its connections end.
    Rm {
        #[command(flatten)]
        access: AccessArgs,
        /// Name of the person or program.
        name: String,
    },
    /// Grant a right to a person or a program.
    Grant {
        #[command(flatten)]
        access: AccessArgs,
        #[command(flatten)]
        args: change::ChangeArgs,
    },
    /// Take a right away.
    Revoke {
        #[command(flatten)]
        access: AccessArgs,
        #[command(flatten)]
        args: change::ChangeArgs,
    },
    /// Print another token for a person or a program.
    Renew {
        #[command(flatten)]
        access: AccessArgs,
        #[command(flatten)]
        args: renew::RenewArgs,
    },
    /// List people and programs, and what they may do.
    Ls {
        #[command(flatten)]
        access: AccessArgs,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Tell whether the cluster is closed, and list callers without a credential.
    Status {
        #[command(flatten)]
        access: AccessArgs,
        #[command(flatten)]
        output: OutputArgs,
    },
    /// Print who may do what, as YAML by default.
    Export {
        #[command(flatten)]
        access: AccessArgs,
        #[command(flatten)]
        format: FormatArgs,
    },
    /// Make people, programs and their rights as a file says. Who is not in the file is removed.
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
        /// Close it although callers without a credential came within a day; they are refused from now on.
        #[arg(long)]
        force: bool,
    },
    /// Stop requiring authentication: callers without a credential get all permissions.
    #[command(alias = "open")]
    AllowAnonymous {
        #[command(flatten)]
        access: AccessArgs,
    },
    /// Make a new cluster's key and print it, for masters that form a group with --peers.
    ///
    /// Each of them needs a copy, as `cluster.key` in its work directory. Whoever has this file controls the cluster.
    Key,
    /// Give the running cluster a new key, so that the present one is of no use to whoever has seen it.
    ///
    /// All masters must be up. They start again, which is like an election. Connected agents and programs go on by themselves.
    RotateKey {
        #[command(flatten)]
        access: AccessArgs,
    },
    /// Print the certificate of the cluster's authority, as `curl --cacert` and `ca_file` of Prometheus want it.
    ///
    /// It is no secret. Such programs ask masters for `master.proffer.internal` and agents for `agent.proffer.internal`, or for a host name of
    /// a master.
    Ca {
        #[command(flatten)]
        access: AccessArgs,
        /// Print a request instead, with which another authority certifies that of the cluster, for `--ca-cert` of the masters.
        #[arg(long)]
        request: bool,
        /// File of the cluster's key, from which the request is made.
        #[arg(long, value_name = "FILE", default_value = join::KEY, requires = "request")]
        key: PathBuf,
    },
    /// Print the command with which agents, or a master, join the cluster.
    ///
    /// It needs the cluster's key and no running master, so it can be used before the first one starts.
    Join(join::JoinArgs),
}

/// Which cluster a command is about.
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
            eprintln!("callers without a credential may do everything now");
            Ok(())
        }
        AccessCommand::Key => key::run(),
        AccessCommand::RotateKey { access } => rotate_key::run(&access).await,
        AccessCommand::Join(args) => join::run(&args),
    }
}
