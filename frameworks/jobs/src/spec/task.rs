//! The task template of one step of a batch job: command, resources, environment and placement.

use std::collections::BTreeMap;

use proffer_proto::Rejection;
use proffer_task_spec::agent_metadata::AgentMetadata;
use proffer_task_spec::artifacts::{self, Artifact};
use proffer_task_spec::constraints::{self, Constraint};
use proffer_task_spec::fields::FieldReader;
use proffer_task_spec::files::FileSpec;
use proffer_task_spec::problems::Problems;
use proffer_task_spec::resources::{self, Limits, read_size};
use proffer_task_spec::run::Run;
use proffer_task_spec::values::{check_range, check_text};
use proffer_task_spec::volumes::{self, VolumeSpec};
use proffer_task_spec::{env, image};
use serde::Serialize;

/// The variables that the scheduler sets.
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
    pub(crate) run: Run,
    pub(crate) cpus: f64,
    pub(crate) mem: f64,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) disk: Option<f64>,
    #[serde(skip_serializing_if = "Limits::is_empty")]
    pub(crate) limits: Limits,
    pub(crate) gpus: u32,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) resources: BTreeMap<String, f64>,
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub(crate) env: BTreeMap<String, String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) artifacts: Vec<Artifact>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) files: Vec<FileSpec>,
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
            image,
            cpus: fields.optional("cpus", "a number").unwrap_or(1.0),
            mem: fields.nested("mem", read_size).unwrap_or(256.0),
            disk: fields.nested("disk", read_size),
            limits: fields.nested("limits", Limits::read).unwrap_or_default(),
            gpus: fields.optional("gpus", "a non-negative integer").unwrap_or(0),
            resources: fields.optional("resources", "a map of numbers").unwrap_or_default(),
            env: fields.optional("env", "a map of strings").unwrap_or_default(),
            artifacts: fields.list("artifacts", Artifact::read),
            files: fields.list("files", FileSpec::read),
            volumes: fields.list("volumes", VolumeSpec::read),
            constraints: fields.list("constraints", Constraint::read),
            user: fields.optional("user", "the name of a user"),
            kill_grace_seconds: fields.seconds("kill_grace_seconds", 5.0),
        }
    }

    pub(super) fn validate(&self) -> Problems {
        let mut problems = self.run.validate();
        problems.push(image::validate(self.image.as_ref()));
        problems.push(resources::validate(
            self.cpus,
            self.mem,
            self.disk,
            self.limits,
            self.gpus,
            &self.resources,
        ));
        let unreserved = format!("a name other than {}", RESERVED.join(", "));
        problems.push(env::validate(&self.env, |name| RESERVED.contains(&name), &unreserved));
        problems.push(artifacts::validate(&self.artifacts));
        if self.artifacts.len() <= artifacts::ARTIFACTS_MAX {
            problems.push(artifacts::check_fetchable(&self.artifacts));
        }
        problems.push(volumes::validate(&self.volumes, &self.files, self.image.is_some()));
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
        problems.push(self.reject_service_features());
        problems
    }

    fn reject_service_features(&self) -> Problems {
        let reject_if = |is_used: bool, field: &str, accepted: &str| match is_used {
            true => Err(Rejection::new(field, "is only for services", accepted)),
            false => Ok(()),
        };
        let mut problems = Problems::default();
        problems.push_each("volumes", &self.volumes, |volume| {
            reject_if(volume.persistent_mib().is_some(), "persistent", "`host`")
        });
        problems.push_each("files", &self.files, |file| {
            reject_if(file.on_change.is_some(), "on_change", "a file without it")
        });
        problems.push_each("constraints", &self.constraints, |constraint| {
            reject_if(
                !constraint.operator.is_filter(),
                "[1]",
                "LIKE, UNLIKE, or CLUSTER with a value",
            )
        });
        problems
    }

    /// The amounts of all scalar resources.
    pub(crate) fn scalars(&self) -> BTreeMap<String, f64> {
        let built_in = [
            ("cpus", self.cpus),
            ("mem", self.mem),
            ("disk", self.disk.unwrap_or(0.0)),
            ("gpus", self.gpus.into()),
        ];
        let built_in = built_in.into_iter().filter(|(_, amount)| *amount > 0.0);
        let built_in = built_in.map(|(name, amount)| (name.to_owned(), amount));
        built_in.chain(self.resources.clone()).collect()
    }

    /// Compiles the constraints to a function that finds the first one that an agent violates.
    pub(crate) fn violated_constraint<'a>(&'a self) -> impl Fn(&AgentMetadata) -> Option<&'a Constraint> {
        let filters = self
            .constraints
            .iter()
            .map(|constraint| (constraint, constraints::agent_filter(constraint)));
        let filters: Vec<_> = filters.collect();
        move |agent| {
            filters
                .iter()
                .find(|(_, allows)| !allows(agent))
                .map(|(constraint, _)| *constraint)
        }
    }
}
