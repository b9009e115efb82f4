//! `proffer package connect`: prints a client configuration with its passwords.

use std::path::PathBuf;

use proffer_packages::Revealed;

use super::installation::InstallationArgs;
use crate::commands::service::path;
use crate::commands::workload::SchedulerArgs;
use crate::commands::workload::client::SchedulerClient;
use crate::exit::Failure;
use crate::output;

#[derive(Debug, clap::Args)]
pub(crate) struct ConnectArgs {
    #[command(flatten)]
    installation: InstallationArgs,
    /// File to write the CA's certificate to, for clients that take its path.
    #[arg(long, value_name = "PATH")]
    ca_file: Option<PathBuf>,
}

pub(super) async fn run(scheduler: &SchedulerArgs, args: &ConnectArgs) -> Result<(), Failure> {
    let (client, name) = (SchedulerClient::find(scheduler).await?, &args.installation.name);
    let installation = args.installation.get(&client).await?;
    let ca_file = args.ca_file.as_ref().map(std::path::absolute).transpose()?;
    let mut revealed = Revealed::default();
    if let Some(file) = &ca_file {
        let text = file.to_str().filter(|text| !text.contains(char::is_control));
        revealed.ca_file = text
            .ok_or_else(|| Failure::usage("--ca-file must be one line of text"))?
            .to_owned();
    }
    for (id, service) in installation.services() {
        if !service.spec.generated.is_empty() {
            // A refusal matters only if the template asks for a value.
            let response = client.request("GET", &format!("{}/generated", path(id)), None).await;
            let values = response.map_err(|failure| failure.message);
            let values = values.and_then(|values| serde_json::from_value(values).map_err(|error| error.to_string()));
            revealed.generated.insert(id.clone(), values);
        }
    }
    let connection = installation.connection(Some(revealed))?.ok_or_else(|| {
        Failure::failed(format!(
            "`{name}` has no addresses yet; `proffer package show {name}` shows its state"
        ))
    })?;
    if let Some(file) = ca_file {
        let unused = || {
            Failure::usage(format!(
                "the clients of `{name}` need no CA in a file; leave out --ca-file"
            ))
        };
        let written = std::fs::write(&file, connection.ca.ok_or_else(unused)?);
        written.map_err(|error| Failure::failed(format!("failed to write {}: {error}", file.display())))?;
    }
    Ok(output::text(&output::printable(&connection.text))?)
}
