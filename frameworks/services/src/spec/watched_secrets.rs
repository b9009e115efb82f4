//! The secrets that a service uses, and those whose change restarts it.

use std::collections::BTreeSet;

use proffer_proto::Rejection;

use super::{FileSpec, OnChange, Probe, ServiceSpec, env};
use crate::placeholders::secret_names;

/// The maximum number of secrets whose change restarts one service.
const WATCHED_SECRETS_MAX: usize = 64;

impl ServiceSpec {
    pub(super) fn validate_watched_secrets(&self) -> Result<(), Rejection> {
        let count = self.watched_secrets().len();
        if count <= WATCHED_SECRETS_MAX {
            return Ok(());
        }
        let (problem, accepted) = (
            format!("applies to {count} secrets"),
            format!("up to {WATCHED_SECRETS_MAX}"),
        );
        Err(Rejection::new("on_secret_change", problem, accepted))
    }

    /// The names of the secrets whose change restarts the instances.
    pub fn watched_secrets(&self) -> BTreeSet<&str> {
        let others = self
            .secrets_outside_files()
            .filter(|_| self.on_secret_change == OnChange::Restart);
        let restarts = |file: &&FileSpec| file.on_change.unwrap_or(self.on_secret_change) == OnChange::Restart;
        let files = self.all_files().filter(restarts);
        others.chain(files.flat_map(secrets_of_file)).collect()
    }

    /// The names of all secrets that the instances get.
    pub fn secrets(&self) -> impl Iterator<Item = &str> {
        let files = self.all_files().flat_map(secrets_of_file);
        self.secrets_outside_files().chain(files)
    }

    /// The secrets in variables, in the headers of checks, and for registries.
    fn secrets_outside_files(&self) -> impl Iterator<Item = &str> {
        let sidecars = self
            .sidecars
            .iter()
            .map(|task| (&task.env, &task.health, &task.readiness));
        let tasks = sidecars.chain([(&self.env, &self.health, &self.readiness)]);
        let values = tasks.flat_map(|(env, health, readiness)| {
            let probes = health
                .iter()
                .map(|check| &check.probe)
                .chain(readiness.iter().map(|check| &check.probe));
            env.values()
                .chain(probes.flat_map(Probe::headers).map(|(_, value)| value))
        });
        let in_values = values.flat_map(|value| match env::secret_of(value) {
            Some(name) => vec![name],
            None => secret_names(value).collect(),
        });
        in_values.chain(
            self.containers()
                .filter_map(|options| options.image_pull_secret.as_deref()),
        )
    }
}

fn secrets_of_file(file: &FileSpec) -> impl Iterator<Item = &str> {
    secret_names(&file.content).chain(file.secret.as_deref())
}

/// Rejects a secret in a command. `field` is the path of the template.
pub(super) fn check_field(field: &str, template: &str) -> Result<(), Rejection> {
    let is_private = field
        .split('.')
        .any(|part| matches!(part, "env" | "content" | "headers"));
    match secret_names(template).next() {
        Some(name) if !is_private => {
            let accepted = "secrets in `env`, `files` and the headers of checks, because `ps` shows a command";
            Err(Rejection::new(field, format!("has the secret `{name}`"), accepted))
        }
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_form_of_a_secret_is_listed_and_watched() {
        let text = "
id: web
image: app
image_pull_secret: a/1
on_secret_change: restart
ports: [{name: http}]
env: {A: '{{secret.a/2}}:{{secret.a/3}}', B: '{{secret.a/4 | url}}', C: '{{{{secret.a/text}}'}
health: {http: {port: http, headers: {Authorization: 'Bearer {{secret.a/5}}'}}}
files: [{path: f, content: '{{secret.a/6 | json}}'}, {path: g, content: '{{secret.a/8}}', on_change: ignore}]
sidecars: [{name: log, image: log, image_pull_secret: a/7}]";
        let spec = ServiceSpec::from_yaml(text).unwrap();
        let all = ["a/1", "a/2", "a/3", "a/4", "a/5", "a/6", "a/7", "a/8"];
        assert_eq!(BTreeSet::from_iter(spec.secrets()), BTreeSet::from(all));
        assert_eq!(Vec::from_iter(spec.watched_secrets()), all[..7]);

        for field in ["command", "before_stop"] {
            let text = format!("{text}\n{field}: 'x {{{{secret.a/1}}}}'");
            assert_eq!(ServiceSpec::from_yaml(&text).unwrap_err().field, field);
        }
    }
}
