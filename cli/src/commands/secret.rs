//! `proffer secret`: manages secrets, which the masters store encrypted and pass to the tasks that reference them.

use std::io::{IsTerminal as _, Read as _};

use proffer_proto::internal::workload_secrets::declared;
use proffer_proto::permissions::shell_word;
use proffer_proto::secrets::{BYTES_MAX, NAMESPACE};
use proffer_sdk::state::Key;
use serde::Serialize;

use super::{ClusterArgs, ListArgs, OrFail};
use crate::exit::Failure;
use crate::output::{self, columns};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum SecretCommand {
    /// Store a secret from standard input for the tasks of a role. It cannot be read back. Needs `run` for the role.
    Put {
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Role and name, such as `web/db-password`. `all/NAME` is for every role, and needs `admin`.
        name: String,
    },
    /// List the secrets of the roles for which you have `run`.
    Ls(ListArgs),
    /// Remove a secret. Running tasks keep their copy. Warns about the services and jobs that still use it.
    Rm {
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Role and name, such as `web/db-password`.
        name: String,
    },
}

#[derive(Debug, Serialize)]
struct SecretRow {
    name: String,
    version: u64,
}

columns!(row: SecretRow {
    "NAME" => row.name,
    "VERSION" => row.version,
});

pub(crate) async fn run(command: SecretCommand) -> Result<(), Failure> {
    match command {
        SecretCommand::Put { cluster, name } => {
            let put = cluster.state(NAMESPACE).put(name.as_str(), read_secret()?).await;
            let version = put.or_fail(&cluster)?;
            eprintln!("{name} is stored as version {version}");
            Ok(())
        }
        SecretCommand::Ls(ListArgs { cluster, output }) => {
            let keys = cluster.state(NAMESPACE).keys("").await.or_fail(&cluster)?;
            let row = |key: Key| SecretRow {
                name: key.name,
                version: key.version,
            };
            let rows: Vec<SecretRow> = keys.into_iter().map(row).collect();
            Ok(output::print(output.output, &rows)?)
        }
        SecretCommand::Rm { cluster, name } => {
            let secrets = cluster.state(NAMESPACE);
            let existing = secrets.get(name.as_str()).await.or_fail(&cluster)?;
            if existing.is_none() {
                return Err(Failure::not_found(format!("there is no secret `{name}`")));
            }
            secrets.delete(name.as_str()).await.or_fail(&cluster)?;
            warn_about_users(&cluster, &name).await;
            Ok(())
        }
    }
}

/// Names the workloads that need a removed secret, as far as the caller may read them.
async fn warn_about_users(cluster: &ClusterArgs, name: &str) {
    let published = match cluster.operator().get_subjects().await {
        Ok(published) => published,
        Err(error) => return eprintln!("warning: failed to check which workloads use `{name}`: {error}"),
    };
    let workloads = published.iter().map(|published| &published.subject);
    for user in workloads.filter(|workload| declared(workload).iter().any(|secret| secret == name)) {
        let noun = match user.kind.as_str() {
            "job" => "streaming job",
            "batch" => "batch job",
            other => other,
        };
        eprintln!(
            "warning: the {noun} {} uses `{name}`, and cannot start new tasks until you run `proffer secret put {}`",
            output::printable(&user.name),
            shell_word(name)
        );
    }
}

/// Reads the secret from standard input, because an argument would stay in the shell history. From a terminal it reads
/// one line; other input is taken unchanged.
fn read_secret() -> Result<Vec<u8>, Failure> {
    let mut value = Vec::new();
    if std::io::stdin().is_terminal() {
        eprint!("Secret: ");
        let mut line = String::new();
        std::io::stdin().read_line(&mut line)?;
        value.extend_from_slice(line.trim_end_matches(['\r', '\n']).as_bytes());
    } else {
        // One byte over the limit, so that the masters reject an oversized secret.
        std::io::stdin().take(BYTES_MAX as u64 + 1).read_to_end(&mut value)?;
        let line = value.strip_suffix(b"\n");
        if line.is_some_and(|line| !line.contains(&b'\n')) {
            eprintln!("note: the final line break is part of the secret; `printf %s VALUE` writes none");
        }
    }
    Ok(value)
}

/// Returns true if the masters respond, and list no such secret for the caller.
#[cfg(feature = "services")]
pub(crate) async fn is_missing(cluster: &ClusterArgs, name: &str) -> bool {
    let keys = cluster.state(NAMESPACE).keys(name).await;
    keys.is_ok_and(|keys| keys.iter().all(|key| key.name != name))
}
