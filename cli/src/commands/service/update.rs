//! `proffer service update`: changes an existing service.

use std::path::PathBuf;

use proffer_services::ServiceSpec;

use super::run::change as submit_change;
use super::{ChangeArgs, RoleArgs, local, path};
use crate::commands::workload::client::SchedulerClient;
use crate::exit::Failure;

#[derive(Debug, clap::Args)]
pub(crate) struct UpdateArgs {
    /// Id of the service.
    id: String,
    /// New specification; by default the current one. `-` reads standard input.
    #[arg(required_unless_present_any = ["set", "role"])]
    file: Option<PathBuf>,
    /// Field to change, such as `instances=5`, `env.MODE=fast` or `ports[0].port=8080`. Lists and maps are JSON; `null` removes a
    /// field. Can be repeated.
    #[arg(long, value_name = "FIELD=VALUE")]
    set: Vec<String>,
    #[command(flatten)]
    role: RoleArgs,
    #[command(flatten)]
    change: ChangeArgs,
}

/// Updates a service. Without a file the change is conditional on the version that was read, so a concurrent change is
/// not lost.
pub(super) async fn run(client: &SchedulerClient, args: &UpdateArgs) -> Result<(), Failure> {
    let id = &args.id;
    let current = client.request("GET", &path(id), None).await?;
    let mut change = args.change.clone();
    let spec = match &args.file {
        Some(file) => local::spec(file)?,
        None => {
            change.if_version = change.if_version.or(current["version"].as_u64());
            ServiceSpec::from_value(current["spec"].clone()).map_err(Failure::rejected)?
        }
    };
    let spec = spec.with(&args.set).map_err(Failure::rejected)?;
    if spec.id != *id {
        let text = format!("the specification has the id {:?}; expected {id:?}", spec.id);
        return Err(Failure::rejected(text));
    }
    let body = serde_json::to_value(args.role.apply(spec)).map_err(anyhow::Error::from)?;
    submit_change(client, id, "PUT", "", Some(body), &change).await
}
