//! `proffer frameworks`: lists and removes frameworks.

use std::io::{IsTerminal as _, Write as _};

use proffer_proto::permissions::framework_roles;
use proffer_proto::v1::FrameworkId;
use proffer_proto::v1::master::response::GetFrameworks;
use proffer_proto::v1::master::response::get_frameworks::Framework;
use serde::Serialize;

use super::resources::{self, ResourcesField};
use super::{ClusterArgs, OrFail, OutputArgs, all_tasks, describe_ambiguity, is_active, print_list, warn_incomplete};
use crate::exit::Failure;
use crate::output::{self, columns};
use crate::times::age;

#[derive(Debug, clap::Subcommand)]
pub(crate) enum FrameworksCommand {
    /// Remove a framework and kill all its tasks. Its id cannot be used again.
    Rm {
        #[command(flatten)]
        cluster: ClusterArgs,
        /// Framework: its id, a unique prefix of the id, or its name.
        #[arg(value_name = "NAME|ID")]
        framework: String,
        /// Do not ask for confirmation.
        #[arg(long, short)]
        yes: bool,
    },
}

#[derive(Debug, Serialize)]
struct FrameworkRow {
    id: String,
    name: String,
    user: String,
    roles: Vec<String>,
    state: &'static str,
    allocated: ResourcesField,
    offers: usize,
    #[serde(skip)]
    registered_ms: Option<i64>,
}

columns!(row: FrameworkRow {
    "ID" => row.id,
    "NAME" => row.name,
    "USER" => row.user,
    "ROLES" => row.roles.join(","),
    "STATE" => row.state,
    "OFFERS" => row.offers,
    "ALLOCATED" => row.allocated,
} terminal {
    "NAME" => row.name,
    "STATE" => row.state,
    "ROLES" => row.roles.join(","),
    "CPUS" => resources::cell(&row.allocated, "cpus"),
    "MEMORY" => resources::cell(&row.allocated, "mem"),
    "DISK" => resources::cell(&row.allocated, "disk"),
    "GPUS" => resources::cell(&row.allocated, "gpus"),
    "OFFERS" => row.offers,
    "AGE" => age(row.registered_ms.unwrap_or(0)),
    "ID" => row.id,
} optional ["OFFERS", "DISK", "ID", "AGE", "GPUS"]);

pub(crate) async fn run(command: FrameworksCommand) -> Result<(), Failure> {
    let FrameworksCommand::Rm {
        cluster,
        framework,
        yes,
    } = command;
    let mut operator = cluster.operator();
    let frameworks = operator.get_frameworks().await.or_fail(&cluster)?;
    let Some(id) = find(&frameworks, &framework)? else {
        let text = format!("no framework is named `{framework}`; `proffer frameworks` lists them");
        return Err(Failure::not_found(text));
    };
    if !yes {
        let tasks = operator.get_tasks().await.or_fail(&cluster)?;
        let tasks = all_tasks(tasks);
        let tasks = tasks.iter().filter(|task| task.framework_id == id && is_active(task));
        warn_incomplete(&operator);
        confirm(&format!(
            "Remove the framework {framework} ({id}) and kill its {} tasks?",
            tasks.count()
        ))?;
    }
    operator.teardown(id).await.or_fail(&cluster)
}

/// Asks for confirmation. Without a terminal, `--yes` is required.
fn confirm(question: &str) -> Result<(), Failure> {
    if !std::io::stdin().is_terminal() {
        return Err(Failure::usage("--yes is needed if standard input is not a terminal"));
    }
    eprint!("{} [y/N] ", output::printable(question));
    std::io::stderr().flush()?;
    let mut answer = String::new();
    std::io::stdin().read_line(&mut answer)?;
    match answer.trim() {
        "y" | "Y" | "yes" => Ok(()),
        _ => Err(Failure::failed("cancelled; nothing was changed")),
    }
}

/// Resolves a framework id, name or id prefix.
pub(crate) fn find(frameworks: &GetFrameworks, text: &str) -> Result<Option<FrameworkId>, Failure> {
    match find_exact(frameworks, text)? {
        None if !text.is_empty() => find_only(frameworks, text, |id, _| id.starts_with(text)),
        found => Ok(found),
    }
}

/// Resolves a whole framework id or a name.
pub(crate) fn find_exact(frameworks: &GetFrameworks, text: &str) -> Result<Option<FrameworkId>, Failure> {
    match find_only(frameworks, text, |id, _| id == text)? {
        None => find_only(frameworks, text, |_, name| name == text),
        found => Ok(found),
    }
}

/// Returns the framework whose id and name match. Several matches are an error.
fn find_only(
    frameworks: &GetFrameworks,
    text: &str,
    is_match: impl Fn(&str, &str) -> bool,
) -> Result<Option<FrameworkId>, Failure> {
    let infos = frameworks.frameworks.iter().map(|framework| &framework.framework_info);
    let matching: Vec<FrameworkId> = infos
        .filter_map(|info| info.id.clone().filter(|id| is_match(&id.value, &info.name)))
        .collect();
    match &matching[..] {
        [] => Ok(None),
        [id] => Ok(Some(id.clone())),
        ambiguous => {
            let problem = describe_ambiguity(text, "frameworks", ambiguous.iter().map(FrameworkId::to_string));
            Err(Failure::usage(format!("{problem}; use an id")))
        }
    }
}

pub(crate) async fn list(cluster: &ClusterArgs, output: &OutputArgs, all: bool) -> Result<(), Failure> {
    let mut operator = cluster.operator();
    let frameworks = operator.get_frameworks().await.or_fail(cluster)?;
    let current = frameworks.frameworks.iter().map(|framework| row(framework, false));
    let completed = frameworks.completed_frameworks.iter().filter(|_| all);
    let rows: Vec<FrameworkRow> = current.chain(completed.map(|framework| row(framework, true))).collect();
    print_list(output, &rows, &operator)
}

fn row(framework: &Framework, completed: bool) -> FrameworkRow {
    let info = &framework.framework_info;
    FrameworkRow {
        id: info.id.clone().unwrap_or_default().value,
        name: info.name.clone(),
        user: info.user.clone(),
        roles: framework_roles(info).map(str::to_owned).collect(),
        state: match (completed, framework.connected, framework.active) {
            (true, ..) => "completed",
            (_, false, _) => "disconnected",
            (_, true, false) => "inactive",
            (_, true, true) => "active",
        },
        allocated: resources::field(&framework.allocated_resources),
        offers: framework.offers.len(),
        registered_ms: framework.registered_time.map(|time| time.nanoseconds / 1_000_000),
    }
}
