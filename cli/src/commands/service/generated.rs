//! `proffer service generated`: prints the random values, such as passwords, generated for a service.

use std::collections::BTreeMap;

use serde::Serialize;

use super::path;
use crate::commands::FormatArgs;
use crate::commands::workload::SchedulerArgs;
use crate::exit::Failure;
use crate::output::{self, Format, columns};

#[derive(Debug, clap::Args)]
pub(crate) struct GeneratedArgs {
    #[command(flatten)]
    format: FormatArgs,
    /// Id of the service.
    id: String,
    /// Print only the value with this name.
    name: Option<String>,
}

#[derive(Debug, Serialize)]
struct GeneratedRow {
    name: String,
    value: String,
}

columns!(row: GeneratedRow {
    "NAME" => row.name,
    "VALUE" => row.value,
});

pub(super) async fn run(scheduler: &SchedulerArgs, args: &GeneratedArgs) -> Result<(), Failure> {
    let path = format!("{}/generated", path(&args.id));
    let response = scheduler.request("GET", &path, None).await?;
    let values: BTreeMap<String, String> = serde_json::from_value(response).map_err(anyhow::Error::from)?;
    let format = args.format.output;
    let Some(name) = &args.name else {
        let rows = values.into_iter().map(|(name, value)| {
            let value = match format == Format::Table && value.contains('\n') {
                true => format!("(a certificate: `proffer service generated {} {name}`)", args.id),
                false => value,
            };
            GeneratedRow { name, value }
        });
        return Ok(output::print(format, &rows.collect::<Vec<_>>())?);
    };
    let Some(value) = values.get(name) else {
        let names: Vec<&str> = values.keys().map(String::as_str).collect();
        let known = if names.is_empty() {
            "none".to_owned()
        } else {
            names.join(", ")
        };
        let text = format!("`{}` has no generated value `{name}`; it has {known}", args.id);
        return Err(Failure::not_found(text));
    };
    match format {
        Format::Table => output::text(&format!("{}\n", value.trim_end()))?,
        _ => output::document(format, value)?,
    }
    Ok(())
}
