//! The sources and sinks that an update changes, and the workers that can [probe](crate::probes) them. It is pure.

use std::collections::{BTreeMap, BTreeSet};

use proffer_sdk::proto::Rejection;
use proffer_sdk::proto::permissions::shell_word;
use proffer_stream_engine::plan::Node;
use proffer_task_spec::env::secret_of;

use super::draft::Current;
use super::script::{self, Plans};
use super::spec::JobSpec;
use super::stored_job::StoredJob;
use super::worker_options::WorkerOptions;
use crate::probes::{Probe, Probes, options_of};

#[derive(Debug, Default)]
pub(super) struct ConnectorChanges {
    pub(super) for_running_workers: Probes,
    pub(super) for_new_workers: Probes,
    /// The refusals for variables that a connector reads, and that the update removes.
    pub(super) dropped_variables: Vec<Rejection>,
}

impl ConnectorChanges {
    pub(super) fn between(current: &Current, after: &StoredJob, plans: &mut Plans) -> Self {
        let mut changes = Self::default();
        let Ok(Some(plan)) = plans.plan(&script::program(&after.record.versions)) else {
            return changes;
        };
        // Only the connectors of the latest snapshot have worked.
        let author = current
            .entry
            .manifest
            .as_deref()
            .and_then(|path| current.job.lineage.author_of(path));
        let author = author
            .cloned()
            .unwrap_or_else(|| script::program(&current.job.record.versions));
        let old_plan = plans.plan(&author).ok().flatten();
        let old_nodes = old_plan.as_ref().map_or(&[][..], |plan| &plan.nodes);
        let unprobed = current.job.rollout.trial.as_ref().map(|trial| &trial.probes);

        let (running, running_options) = current.job.launched();
        let spec = after.record.spec();
        let has_same_container = container(running, running_options) == container(spec, &after.options);
        let names = running.env.keys().chain(spec.env.keys());
        let variables: BTreeSet<&String> = names
            .filter(|name| running.env.get(*name) != spec.env.get(*name))
            .collect();
        for node in &plan.nodes {
            let Some(options) = options_of(node) else { continue };
            let dropped = named_variables(options).filter(|name| !spec.env.contains_key(*name));
            let dropped = dropped.filter_map(|name| running.env.get_key_value(name));
            changes
                .dropped_variables
                .extend(dropped.map(|(name, value)| refusal(node, name, value)));

            let has_same_path = |old: &BTreeMap<String, String>| old.get("path") == options.get("path");
            let probe = Probe {
                needs_input: !old_nodes.iter().filter_map(options_of).any(has_same_path),
            };
            let is_unprobed = unprobed.is_some_and(|probes| probes.contains_key(&node.name));
            if !has_same_container || variables.iter().any(|name| reads(options, name)) {
                changes.for_new_workers.insert(node.name.clone(), probe);
            } else if is_unprobed || old_nodes.iter().all(|old| old.kind != node.kind) {
                changes.for_running_workers.insert(node.name.clone(), probe);
            }
        }
        changes
    }
}

/// The fields that decide what a worker can reach.
fn container<'a>(spec: &'a JobSpec, options: &'a WorkerOptions) -> impl PartialEq + 'a {
    (
        &spec.role,
        &spec.user,
        &spec.image,
        &spec.artifacts,
        options.all_volumes(spec),
        &options.constraints,
    )
}

/// The variables in options such as `password_env` and `headers_env.NAME`.
fn named_variables(options: &BTreeMap<String, String>) -> impl Iterator<Item = &String> {
    let options = options.iter();
    options.filter_map(|(key, name)| (key.ends_with("_env") || key.starts_with("headers_env.")).then_some(name))
}

/// Returns true if a connector may read a variable. Client libraries read some that no option names.
fn reads(options: &BTreeMap<String, String>, variable: &str) -> bool {
    let is_implicit = ["AWS_", "SSL_CERT_"].iter().any(|prefix| variable.starts_with(prefix))
        || variable.to_ascii_uppercase().ends_with("_PROXY");
    is_implicit || named_variables(options).any(|name| name == variable)
}

fn refusal(node: &Node, name: &str, value: &str) -> Rejection {
    let remedy = match secret_of(value) {
        Some(secret) => format!("repeat `--secret {}`", shell_word(&format!("{name}={secret}"))),
        None => "keep it in the file".to_owned(),
    };
    let problem = format!("no longer has {name}, which `{}` reads", node.name);
    Rejection::new(
        "env",
        problem,
        format!("an update with that variable; {remedy}, or add --keep-flags"),
    )
}
