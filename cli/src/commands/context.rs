//! `proffer context`: the clusters and tokens that `proffer login` has stored.

use proffer_units::format_timestamp;
use serde::Serialize;

use super::FormatArgs;
use crate::credentials::{self, Context, Contexts, LOCAL};
use crate::exit::Failure;
use crate::output::{self, columns, or_dash};

#[derive(Debug, clap::Subcommand)]
pub(crate) enum ContextCommand {
    /// List contexts.
    Ls(FormatArgs),
    /// Make a context the current one.
    Use {
        /// Name of the context; `local` is the master on this machine.
        name: String,
    },
    /// Remove a context with its token.
    Rm {
        /// Name of the context.
        name: String,
    },
    /// Rename a context.
    Rename {
        /// Name of the context.
        name: String,
        /// Its new name.
        new_name: String,
    },
}

#[derive(Debug, Serialize)]
struct ContextRow {
    name: String,
    current: bool,
    user: Option<String>,
    masters: Vec<String>,
    has_token: bool,
    #[serde(rename = "token_ends")]
    token_expiry: Option<String>,
}

columns!(row: ContextRow {
    "CURRENT" => if row.current { "*" } else { "" },
    "NAME" => row.name,
    "USER" => or_dash(row.user.as_ref()),
    "MASTERS" => row.masters.join(","),
    "EXPIRES" => row.token_expiry.as_deref().unwrap_or(if row.has_token { "never" } else { "no token" }),
});

pub(crate) fn run(command: ContextCommand) -> Result<(), Failure> {
    match command {
        ContextCommand::Ls(format) => {
            let contexts = Contexts::load()?;
            let current = contexts.current().map_or(LOCAL, |context| &context.name);
            let row = |context: &Context| ContextRow {
                name: context.name.clone(),
                current: context.name == current,
                user: context.user.clone(),
                masters: context.addresses.clone(),
                has_token: context.token.is_some(),
                token_expiry: context.expires.map(format_timestamp),
            };
            let mut rows: Vec<ContextRow> = contexts.all.iter().map(row).collect();
            rows.sort_by(|a, b| a.name.cmp(&b.name));
            Ok(output::print(format.output, &rows)?)
        }
        ContextCommand::Use { name } => {
            Contexts::update(|contexts| contexts.select(&name))?;
            eprintln!("the current context is `{name}`");
            warn_about_overrides();
            Ok(())
        }
        ContextCommand::Rm { name } => Contexts::update(|contexts| {
            contexts.get_mut(&name)?;
            contexts.all.retain(|context| context.name != name);
            Ok(())
        }),
        ContextCommand::Rename { name, new_name } => Contexts::update(|contexts| {
            credentials::check_name(&new_name)?;
            if contexts.get(&new_name).is_ok() {
                let text =
                    format!("the context `{new_name}` already exists; `proffer context rm {new_name}` removes it");
                return Err(Failure::usage(text));
            }
            contexts.get_mut(&name)?.name = new_name;
            Ok(())
        }),
    }
}

/// Warns about environment variables that override the current context.
pub(super) fn warn_about_overrides() {
    for name in ["PROFFER_CONTEXT", "PROFFER_MASTER", proffer_sdk::CREDENTIAL_VARIABLE] {
        if std::env::var_os(name).is_some_and(|value| !value.is_empty()) {
            eprintln!("{name} is set, and takes precedence over the current context");
        }
    }
}
