//! The flags of `proffer run` for a registry login, capabilities and rlimits.

use proffer_task_spec::container_options::ContainerOptions;
use proffer_task_spec::fields::FieldReader;
use proffer_task_spec::problems::Problems;
use serde_json::{Value, json};

use crate::commands::name_and_value;
use crate::exit::Failure;

#[derive(Debug, clap::Args)]
pub(super) struct ContainerArgs {
    /// Secret with the login for the image's registry, as `docker login` writes it to config.json.
    #[arg(long, value_name = "ROLE/SECRET", requires = "image")]
    image_pull_secret: Option<String>,
    /// Linux capability, such as `NET_RAW`; can be repeated. The agent's --allow-capabilities must allow it.
    #[arg(long, value_name = "NAME")]
    capability: Vec<String>,
    /// Resource limit, such as `nofile=65536` or `core=unlimited`; can be repeated.
    #[arg(long, value_name = "NAME=SOFT[:HARD]", value_parser = name_and_value)]
    rlimit: Vec<(String, String)>,
}

impl ContainerArgs {
    pub(super) fn to_options(&self) -> Result<ContainerOptions, Failure> {
        let rlimits = self.rlimit.iter().map(|(name, value)| match value.split_once(':') {
            Some((soft, hard)) => (name, json!({"soft": soft, "hard": hard})),
            None => (name, json!(value)),
        });
        let mut value = json!({"capabilities": self.capability, "rlimits": Value::from_iter(rlimits)});
        if let Some(secret) = &self.image_pull_secret {
            value["image_pull_secret"] = json!(secret);
        }
        let mut fields = FieldReader::new(value).map_err(Failure::usage)?;
        let options = ContainerOptions::read(&mut fields, /* has_image */ true);
        Problems::from(fields.finish(()))
            .into_result()
            .map_err(Failure::usage)?;
        Ok(options)
    }
}
