//! The task template of one step of a batch job: command, resources, environment and placement.

use std::collections::BTreeMap;

use proffer_proto::Rejection;
use proffer_task_spec::artifacts::{self, Artifact};
use proffer_task_spec::constraints::{self, Constraint, Operator};
use proffer_task_spec::container_options::ContainerOptions;
use proffer_task_spec::fields::FieldReader;
use proffer_task_spec::files::FileSpec;
use proffer_task_spec::problems::Problems;
use proffer_task_spec::run::Run;
use proffer_task_spec::task_resources::TaskResources;
use proffer_task_spec::values::{check_range, check_text};
use proffer_task_spec::volumes::{self, VolumeSpec};
use proffer_task_spec::{env, image};
use serde::Serialize;

use super::references::{self, PLACEHOLDERS_MAX, Reference};

/// The variables that a job must not set. It may override the others that the scheduler sets.
const RESERVED: [&str; 10] = [
    "JOB_NAME",
    "JOB_RUN",
    "JOB_STEP",
    "JOB_INDEX",
    "JOB_ITEM",
    "JOB_ATTEMPT",
    "JOB_SCHEDULED_TIME",
    "JOB_SIZE",
    "JOB_PEERS",
    "HOST",
];

/// A task template. The fields mean the same as in a service specification. Sizes are in MiB.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct TaskSpec {
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) image: Option<String>,
    #[serde(flatten)]
    pub(crate) container: ContainerOptions,
    #[serde(flatten)]
    pub(crate) run: Run,
    #[serde(flatten)]
    pub(crate) resources: TaskResources,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) env: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) artifacts: Vec<Artifact>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) files: Vec<FileSpec>,
    /// True if secrets are inserted into longer variables, and into files.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) inline_secrets: Option<bool>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) volumes: Vec<VolumeSpec>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) constraints: Vec<Constraint>,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) user: Option<String>,
    pub(crate) kill_grace_seconds: f64,
}

impl TaskSpec {
    /// The default resources are those of `proffer run`.
    pub(super) fn read(fields: &mut FieldReader) -> Self {
        let image = fields.optional("image", "the name of an image");
        Self {
            run: Run::read(fields, image.as_ref()),
            container: ContainerOptions::read(fields, image.is_some()),
            image,
            resources: TaskResources::read(fields, 1.0, 256.0),
            env: fields.string_map("env"),
            artifacts: fields.list("artifacts", Artifact::read),
            files: fields.list("files", FileSpec::read),
            inline_secrets: fields.optional("inline_secrets", "true or false"),
            volumes: fields.list("volumes", VolumeSpec::read),
            constraints: fields.list("constraints", Constraint::read),
            user: fields.optional("user", "the name of a user"),
            kill_grace_seconds: fields.seconds("kill_grace_seconds", 5.0),
        }
    }

    pub(super) fn validate(&self, is_gang: bool) -> Problems {
        let mut problems = self.run.validate();
        problems.push(image::validate(self.image.as_ref()));
        problems.push(self.resources.validate());
        let unreserved = format!("a name other than {}", RESERVED.join(", "));
        problems.push(env::validate(&self.env, |name| RESERVED.contains(&name), &unreserved));
        problems.push(self.validate_secrets());
        problems.push(artifacts::validate(&self.artifacts));
        if self.artifacts.len() <= artifacts::ARTIFACTS_MAX {
            problems.push(artifacts::check_fetchable(&self.artifacts));
        }
        problems.push(volumes::validate_host_only(
            &self.volumes,
            &self.files,
            self.image.is_some(),
        ));
        problems.push(constraints::validate(&self.constraints));
        if let Some(user) = &self.user {
            problems.push(check_text("user", user, 1, 256));
        }
        problems.push(check_range(
            "kill_grace_seconds",
            self.kill_grace_seconds,
            0.0,
            86_400.0,
        ));
        problems.push(self.reject_service_features(is_gang));
        problems
    }

    fn reject_service_features(&self, is_gang: bool) -> Problems {
        let reject_if = |is_used: bool, field: &str, accepted: &str| match is_used {
            true => Err(Rejection::new(field, "is only for services", accepted)),
            false => Ok(()),
        };
        let mut problems = Problems::default();
        problems.push_each("files", &self.files, |file| {
            reject_if(file.on_change.is_some(), "on_change", "a file without it")
        });
        problems.push_each("constraints", &self.constraints, |constraint| {
            let accepted = "LIKE, UNLIKE, CLUSTER with a value, or [hostname, UNIQUE] with `gang`";
            if is_one_per_host(constraint) && !is_gang {
                return Err(Rejection::new("[1]", "needs `gang`", accepted));
            }
            reject_if(
                !constraint.operator.is_filter() && !is_one_per_host(constraint),
                "[1]",
                accepted,
            )
        });
        problems
    }

    /// The texts that may have placeholders. The flag is true for those of the command.
    fn templates(&self) -> impl Iterator<Item = (&'static str, &str, bool)> {
        let (field, words) = match &self.run {
            Run::Command(line) => ("command", std::slice::from_ref(line)),
            Run::Argv(words) => ("argv", &words[..]),
            Run::Arguments(words) => ("arguments", &words[..]),
        };
        let words = words.iter().map(move |word| (field, word.as_str(), true));
        let variables = self.env.values().map(|value| ("env", value.as_str(), false));
        let files = self.files.iter().map(|file| ("files", file.content.as_str(), false));
        words
            .chain(variables)
            .chain(files)
            .filter(|(_, text, _)| text.contains("{{"))
    }

    pub(crate) fn references(&self) -> impl Iterator<Item = Reference> {
        self.templates().flat_map(|(_, text, _)| references::find(text))
    }

    /// Returns a warning if the command names a secret. The text may be meant for another program.
    pub(crate) fn secret_in_command(&self) -> Option<String> {
        let mut commands = self.templates().filter(|(_, _, is_public)| *is_public);
        let (field, ..) = commands.find(|(_, text, _)| text.contains("{{secret."))?;
        Some(format!(
            "`{field}` names a secret, which stays text there; pass the secret in `env` or `files`"
        ))
    }

    /// This is not a part of [`Self::validate`], so that stored jobs with such text still load.
    pub(crate) fn check_references(&self) -> Result<(), Rejection> {
        let mut templates = self.templates();
        templates.try_for_each(|(field, text, is_public)| references::check(field, text, is_public))?;
        match self.references().count() {
            ..=PLACEHOLDERS_MAX => Ok(()),
            count => {
                let accepted = format!("up to {PLACEHOLDERS_MAX} in one step");
                Err(Rejection::new("", format!("has {count} placeholders"), accepted))
            }
        }
    }

    /// The amounts of all scalar resources.
    pub(crate) fn scalars(&self) -> BTreeMap<String, f64> {
        let scalars = self.resources.scalars();
        scalars.map(|(name, amount)| (name.to_owned(), amount)).collect()
    }

    /// Returns true if no two members of the gang may share a host.
    pub(crate) fn is_one_per_host(&self) -> bool {
        self.constraints.iter().any(is_one_per_host)
    }
}

fn is_one_per_host(constraint: &Constraint) -> bool {
    constraint.operator == Operator::Unique && matches!(constraint.attribute.as_str(), "hostname" | "@hostname")
}
