//! Field-by-field conversion of one Marathon application.

use std::sync::Arc;

use proffer_proto::Rejection;
use serde_json::{Map, Value, json};

use super::super::fields::{FieldReader, describe_value};
use super::super::problems::Problems;
use super::super::{Constraint, Operator, Run, ServiceSpec, artifacts as native, values};
use super::dependencies::{self, Dependencies};
use super::normalize::normalize;
use super::{artifacts, checks, container, ids, ports, update, variables};

/// Fields that distinguish a Marathon application from a native specification.
pub(super) const MARATHON_FIELDS: &[&str] = &[
    "cmd",
    "args",
    "container",
    "portDefinitions",
    "requirePorts",
    "healthChecks",
    "readinessChecks",
    "upgradeStrategy",
    "unreachableStrategy",
    "backoffSeconds",
    "backoffFactor",
    "maxLaunchDelaySeconds",
    "taskKillGracePeriodSeconds",
    "acceptedResourceRoles",
    "fetch",
    "uris",
    "networks",
    "ipAddress",
    "killSelection",
    "versionInfo",
    "residency",
];

/// Ignored fields: Marathon's status output, and settings for its executor.
const IGNORED_FIELDS: &[&str] = &[
    "version",
    "versionInfo",
    "tasks",
    "tasksStaged",
    "tasksRunning",
    "tasksHealthy",
    "tasksUnhealthy",
    "deployments",
    "lastTaskFailure",
    "readinessCheckResults",
    "taskStats",
    "executorResources",
];

/// A Marathon application and the result of its conversion.
#[derive(Clone, Debug)]
pub struct Application {
    /// Its absolute Marathon id.
    pub id: String,
    /// The unsupported fields, by their paths in the file.
    pub unsupported: Vec<Rejection>,
    /// The invalid values, by their paths in the file.
    pub invalid: Vec<Rejection>,
    /// The specification, which is complete and valid if `invalid` is empty.
    pub(super) draft: ServiceSpec,
    /// The application's path in the file, with a trailing dot.
    pub(super) path: String,
    /// Its own dependencies, and those of its groups.
    pub(super) dependencies: Vec<Arc<Dependencies>>,
}

impl Application {
    /// The converted specification. It is usable only if there are no invalid values.
    pub fn draft(&self) -> &ServiceSpec {
        &self.draft
    }

    /// Returns true if it or one of its groups has `dependencies`, which a specification cannot express.
    pub fn has_dependencies(&self) -> bool {
        !self.dependencies.is_empty()
    }

    pub(super) fn read(mut value: Value, group: &str) -> Self {
        normalize(&mut value);
        let mut dependencies = Vec::new();
        let mut draft = DraftSpec::new();
        let mut id = String::new();
        match FieldReader::new(value) {
            Err(rejection) => draft.invalid.push(rejection),
            Ok(mut fields) => {
                id = read_id(&mut fields, group, &mut draft);
                dependencies.extend(dependencies::read(&mut fields, &id));
                convert(&mut fields, &id, &mut draft);
                let (rest, problems) = fields.rest();
                draft.invalid.push(problems);
                for (name, _) in rest
                    .into_iter()
                    .filter(|(name, _)| !IGNORED_FIELDS.contains(&name.as_str()))
                {
                    draft.add_unsupported(name, "is an unknown field", "the fields of a Marathon application");
                }
                draft.validate();
            }
        }
        Self {
            id,
            unsupported: draft.unsupported.0,
            invalid: draft.invalid.0,
            draft: draft.spec,
            path: String::new(),
            dependencies,
        }
    }
}

/// A conversion in progress.
pub(super) struct DraftSpec {
    pub(super) spec: ServiceSpec,
    pub(super) unsupported: Problems,
    pub(super) invalid: Problems,
    /// Pairs of a field's path in the converted specification and its path in the Marathon file, where the two differ.
    source_paths: Vec<(String, String)>,
    /// The non-zero port numbers that the application requests, each with the name of its port. They become
    /// `PORT_<number>` variables.
    pub(super) numbered_ports: Vec<(u16, String)>,
}

impl DraftSpec {
    fn new() -> Self {
        let renamed = [
            ("command", "cmd"),
            ("argv", "args"),
            ("health.http.port", "healthChecks[0].portIndex"),
            ("health.http.path", "healthChecks[0].path"),
            ("health.tcp.port", "healthChecks[0].portIndex"),
            ("health.command", "healthChecks[0].command.value"),
            ("health.delay_seconds", "healthChecks[0].delaySeconds"),
            ("health.interval_seconds", "healthChecks[0].intervalSeconds"),
            ("health.timeout_seconds", "healthChecks[0].timeoutSeconds"),
            ("health.grace_seconds", "healthChecks[0].gracePeriodSeconds"),
            ("health.failures", "healthChecks[0].maxConsecutiveFailures"),
            ("readiness.http.port", "readinessChecks[0].portName"),
            ("readiness.http.path", "readinessChecks[0].path"),
            ("readiness.interval_seconds", "readinessChecks[0].intervalSeconds"),
            ("readiness.timeout_seconds", "readinessChecks[0].timeoutSeconds"),
            ("kill_grace_seconds", "taskKillGracePeriodSeconds"),
            ("backoff.initial_ms", "backoffSeconds"),
            ("backoff.max_ms", "maxLaunchDelaySeconds"),
            ("backoff.factor", "backoffFactor"),
            (
                "partition.replace_after_seconds",
                "unreachableStrategy.inactiveAfterSeconds",
            ),
            ("update.minimum_healthy", "upgradeStrategy.minimumHealthCapacity"),
            ("update.over_capacity", "upgradeStrategy.maximumOverCapacity"),
        ];
        Self {
            spec: ServiceSpec::command(String::new(), String::new()),
            unsupported: Problems::default(),
            invalid: Problems::default(),
            source_paths: renamed
                .map(|(spec_path, source_path)| (spec_path.to_owned(), source_path.to_owned()))
                .into(),
            numbered_ports: Vec::new(),
        }
    }

    /// Records an unsupported field.
    pub(super) fn add_unsupported(&mut self, field: impl Into<String>, problem: &str, accepted: &str) {
        self.unsupported.push(Rejection::new(field, problem, accepted));
    }

    /// Records the source path of a specification field.
    pub(super) fn map_path(&mut self, spec_path: String, source_path: String) {
        self.source_paths.push((spec_path, source_path));
    }

    /// Like [`Self::map_path`], for a field that usually comes from another path.
    pub(super) fn remap_path(&mut self, spec_path: &str, source_path: &str) {
        self.source_paths.retain(|(other, _)| other != spec_path);
        self.map_path(spec_path.to_owned(), source_path.to_owned());
    }

    /// Starts reading the object at `path`.
    pub(super) fn begin_object(&mut self, path: &str, value: Value) -> Option<FieldReader> {
        let fields = FieldReader::new(value);
        fields
            .map_err(|rejection| self.invalid.push(rejection.within(path)))
            .ok()
    }

    /// Finishes an object: records its problems, and its unread fields as unsupported.
    pub(super) fn finish_object(&mut self, path: &str, fields: FieldReader) {
        let (rest, problems) = fields.rest();
        self.invalid.push(problems.within(path));
        for (name, _) in rest {
            self.add_unsupported(format!("{path}.{name}"), "is not supported", "omitting the field");
        }
    }

    /// Records a field as unsupported unless it has the default value `allowed`.
    pub(super) fn require_default(
        &mut self,
        fields: &mut FieldReader,
        path: &str,
        name: &'static str,
        allowed: &Value,
    ) {
        let value: Option<Value> = fields.nullable(name, "");
        if value.is_some_and(|value| value != *allowed) {
            self.add_unsupported(format!("{path}.{name}"), "is not supported", &allowed.to_string());
        }
    }

    /// Validates the specification, and reports problems by their paths in the file. Fields that were already reported
    /// are skipped.
    fn validate(&mut self) {
        let mut problems = self.spec.problems();
        problems.push(native::check_fetchable(&self.spec.artifacts));
        for problem in problems.0 {
            let field = self.source_path(&problem.field);
            let mut reported = self.invalid.0.iter().chain(&self.unsupported.0);
            if !reported.any(|reported| reported.field == field) {
                self.invalid.push(Rejection { field, ..problem });
            }
        }
    }

    /// Maps a specification path to the path in the file.
    fn source_path(&self, field: &str) -> String {
        let source_paths = self.source_paths.iter();
        let found = source_paths
            .filter_map(|(spec_path, source_path)| Some((source_path, field.strip_prefix(spec_path.as_str())?)));
        let found = found.filter(|(_, rest)| rest.is_empty() || rest.starts_with(['.', '[']));
        let closest = found.min_by_key(|(_, rest)| rest.len());
        closest.map_or_else(
            || field.to_owned(),
            |(source_path, rest)| format!("{source_path}{rest}"),
        )
    }
}

/// Escapes `{{`, which is literal in Marathon.
pub(super) fn escape_placeholders(text: &str) -> String {
    text.replace("{{", "{{{{")
}

fn read_id(fields: &mut FieldReader, group: &str, draft: &mut DraftSpec) -> String {
    let raw_id: String = fields.required("id", "a string");
    if raw_id.is_empty() {
        return raw_id;
    }
    let id = ids::absolute(&raw_id, group);
    draft.spec.id = ids::service(&id);
    if let Err(rejection) = values::check_label("id", &draft.spec.id) {
        let problem = format!("is {raw_id:?}, which would become the service `{}`", draft.spec.id);
        draft.invalid.push(Rejection { problem, ..rejection });
    }
    id
}

fn convert(fields: &mut FieldReader, id: &str, draft: &mut DraftSpec) {
    convert_command(fields, draft);
    convert_scalars(fields, draft);
    draft.spec.env = read_string_map(fields, "env", draft);
    draft.spec.labels = read_string_map(fields, "labels", draft);
    ports::network(fields, draft);
    ports::convert(fields, draft);
    container::convert(fields, draft);
    artifacts::convert(fields, draft);
    checks::convert(fields, draft);
    draft.spec.constraints = fields.list("constraints", constraint);
    update::convert(fields, draft);
    check_default_only_fields(fields, draft);
    // Last, because these variables describe the converted fields.
    let env = std::mem::take(&mut draft.spec.env);
    draft.spec.env = env
        .into_iter()
        .map(|(name, text)| (name, escape_placeholders(&text)))
        .collect();
    variables::add(id, draft);
}

fn convert_command(fields: &mut FieldReader, draft: &mut DraftSpec) {
    let has_image = container::image(fields).is_some();
    let accepted = "`cmd` or `args`, or an image in `container.docker`";
    let cmd: Option<String> = fields.nullable("cmd", "a shell command");
    let args: Option<Vec<String>> = fields.nullable("args", "a list of a program and its arguments");
    let cmd = cmd.filter(|cmd| !cmd.is_empty());
    draft.spec.run = match (cmd, args.filter(|args| !args.is_empty())) {
        (Some(cmd), None) => Run::Command(escape_placeholders(&cmd)),
        // With an image, `args` go to its entry point.
        (None, args) if has_image => {
            let args = args.unwrap_or_default();
            Run::Arguments(args.iter().map(|word| escape_placeholders(word)).collect())
        }
        (None, Some(args)) => Run::Argv(args.iter().map(|word| escape_placeholders(word)).collect()),
        (Some(cmd), Some(_)) => {
            fields.reject(Rejection::new(
                "args",
                "cannot be combined with `cmd`",
                "either `cmd` or `args`",
            ));
            Run::Command(escape_placeholders(&cmd))
        }
        (None, None) => {
            if !fields.has_problem("cmd") && !fields.has_problem("args") {
                fields.reject(Rejection::new("cmd", "is missing", accepted));
            }
            Run::Command(String::new())
        }
    };
}

fn convert_scalars(fields: &mut FieldReader, draft: &mut DraftSpec) {
    let spec = &mut draft.spec;
    spec.instances = fields.integer("instances", "a non-negative integer").unwrap_or(1);
    spec.cpus = fields.nullable("cpus", "a number").unwrap_or(1.0);
    spec.mem = fields.nullable("mem", "a number of MiB").unwrap_or(128.0);
    let disk: Option<f64> = fields.nullable("disk", "a number of MiB");
    spec.disk = disk.filter(|disk| *disk != 0.0);
    spec.gpus = fields.integer("gpus", "a non-negative integer").unwrap_or(0);
    spec.user = fields.nullable("user", "the name of a user");
    spec.kill_grace_seconds = fields
        .nullable("taskKillGracePeriodSeconds", "a number of seconds")
        .unwrap_or(3.0);
}

/// Reads a map of strings. Other values, such as secrets, are unsupported.
fn read_string_map(
    fields: &mut FieldReader,
    name: &'static str,
    draft: &mut DraftSpec,
) -> std::collections::BTreeMap<String, String> {
    let map: Option<Map<String, Value>> = fields.nullable(name, "a map of strings");
    let mut texts = std::collections::BTreeMap::new();
    for (key, value) in map.unwrap_or_default() {
        match value {
            Value::String(text) => drop(texts.insert(key, text)),
            Value::Number(number) if !number.is_f64() => drop(texts.insert(key, number.to_string())),
            Value::Bool(flag) => drop(texts.insert(key, flag.to_string())),
            Value::Number(number) => {
                let rejection = Rejection::new(
                    format!("{name}.{key}"),
                    format!("is {number}"),
                    "a string; quote numbers",
                );
                draft.invalid.push(rejection);
            }
            _ => draft.add_unsupported(
                format!("{name}.{key}"),
                "is not a string",
                "a string; Marathon secrets are not supported",
            ),
        }
    }
    texts
}

/// Accepts native constraints and `IS`, which is `CLUSTER` with a value. An empty value counts as absent.
fn constraint(value: Value) -> Result<Constraint, Rejection> {
    let mut words = match value {
        Value::Array(words) => words,
        other => return Constraint::read(other),
    };
    words.truncate(words.len() - usize::from(words.len() > 2 && words[2] == ""));
    let uses_is = words.get(1).and_then(Value::as_str) == Some("IS");
    if uses_is {
        words[1] = "CLUSTER".into();
    }
    let read = Constraint::read(words.into())?;
    match read.operator {
        Operator::Cluster(None) if uses_is => Err(Rejection::new("[2]", "is missing", "a value after IS")),
        _ => Ok(read),
    }
}

/// Converts the role, and checks `acceptedResourceRoles` and `residency`.
fn roles_and_residency(fields: &mut FieldReader, draft: &mut DraftSpec) {
    // Marathon fills in `*` if an application names no role.
    let role: Option<String> = fields.nullable("role", "the name of a role");
    draft.spec.role = role.filter(|role| role != "*");
    let roles: Option<Vec<String>> = fields.nullable("acceptedResourceRoles", "a list of roles");
    let roles = roles.unwrap_or_default();
    if !roles.is_empty() && !roles.iter().any(|role| role == "*") {
        let problem = format!("is {}, which is not supported", describe_value(&json!(roles)));
        draft.add_unsupported("acceptedResourceRoles", &problem, "a list that includes *");
    }
    let residency: Option<Value> = fields.nullable("residency", "a map");
    let task_lost_behavior = residency.map(|residency| residency["taskLostBehavior"].clone());
    if task_lost_behavior
        .is_some_and(|task_lost_behavior| !task_lost_behavior.is_null() && task_lost_behavior != "WAIT_FOREVER")
    {
        let accepted = "WAIT_FOREVER, or `persistence.replace_after_seconds` of the service";
        draft.add_unsupported("residency.taskLostBehavior", "is not supported", accepted);
    }
}

/// Checks the unsupported fields that are allowed with a default value.
fn check_default_only_fields(fields: &mut FieldReader, draft: &mut DraftSpec) {
    let allowed = || vec![json!([]), json!({})];
    roles_and_residency(fields, draft);
    let default_only: [(&'static str, Vec<Value>); 10] = [
        ("storeUrls", allowed()),
        ("secrets", allowed()),
        ("volumes", allowed()),
        ("checks", allowed()),
        // The command executor, which Proffer uses for every command.
        ("executor", vec![json!(""), json!("//cmd")]),
        ("tty", vec![json!(false)]),
        // The highest indices are killed first, and they are usually the youngest.
        ("killSelection", vec![json!("YOUNGEST_FIRST")]),
        ("ipAddress", Vec::new()),
        ("resourceLimits", vec![json!({})]),
        ("taskRateLimit", Vec::new()),
    ];
    for (name, allowed) in default_only {
        let value: Option<Value> = fields.nullable(name, "");
        let Some(value) = value.filter(|value| !allowed.contains(value)) else {
            continue;
        };
        let accepted: Vec<_> = allowed.iter().map(ToString::to_string).collect();
        let accepted = match accepted.is_empty() {
            true => "omitting the field".to_owned(),
            false => accepted.join(" or "),
        };
        draft.add_unsupported(
            name,
            &format!("is {}, which is not supported", describe_value(&value)),
            &accepted,
        );
    }
}
