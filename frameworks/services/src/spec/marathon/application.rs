//! One application: what of it becomes which part of a specification.

use proffer_proto::Rejection;
use serde_json::{Map, Value, json};

use super::super::fields::{FieldReader, shown};
use super::super::problems::Problems;
use super::super::{Constraint, Operator, Run, ServiceSpec, artifacts as ours, values};
use super::{artifacts, checks, container, ids, ports, update, variables};

/// Fields by which an application is told from a specification of ours.
pub(super) const TELLING: &[&str] = &[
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

/// What Marathon tells of an application and nobody asks for, or asks of an executor that is not there.
const TOLD: &[&str] = &[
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

/// An application of Marathon, and what became of it.
#[derive(Clone, Debug)]
pub struct Application {
    /// Its id at Marathon, from the root.
    pub id: String,
    /// What of it is not in the specification, by its path in the file.
    pub left_out: Vec<Rejection>,
    /// What is no value of Marathon, or none that a specification may have, by its path in the file.
    pub wrong: Vec<Rejection>,
    /// What there is of the specification; it is whole and valid where nothing is wrong.
    pub(super) draft: ServiceSpec,
    /// The path of the application in the file, with the point behind it.
    pub(super) path: String,
}

impl Application {
    /// What there is of the specification. It may be used where nothing is [wrong](Self::wrong).
    pub fn draft(&self) -> &ServiceSpec {
        &self.draft
    }

    /// Fails with all that is wrong or left out, where anything is wrong.
    pub(super) fn wrong(&self) -> Result<(), Rejection> {
        match self.wrong.is_empty() {
            true => Ok(()),
            false => Problems([self.wrong.as_slice(), &self.left_out].concat()).into_result(),
        }
    }

    pub(super) fn read(value: Value, group: &str) -> Self {
        let mut draft = Draft::new();
        let mut id = String::new();
        match FieldReader::of(value) {
            Err(rejection) => draft.wrong.note(rejection),
            Ok(mut fields) => {
                id = read_id(&mut fields, group, &mut draft);
                convert(&mut fields, &id, &mut draft);
                let (rest, problems) = fields.rest();
                draft.wrong.note(problems);
                for (name, _) in rest.into_iter().filter(|(name, _)| !TOLD.contains(&name.as_str())) {
                    draft.leave_out(name, "is not known", "the fields of a Marathon application");
                }
                draft.validate();
            }
        }
        Self {
            id,
            left_out: draft.left_out.0,
            wrong: draft.wrong.0,
            draft: draft.spec,
            path: String::new(),
        }
    }
}

/// An application that is being converted.
pub(super) struct Draft {
    pub(super) spec: ServiceSpec,
    pub(super) left_out: Problems,
    pub(super) wrong: Problems,
    /// From which part of the file parts of the specification come, as far as their names do not say it.
    places: Vec<(String, String)>,
    /// The numbers that ports were asked for by, and the names of these ports.
    pub(super) numbered_ports: Vec<(u16, String)>,
}

impl Draft {
    fn new() -> Self {
        let same = [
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
            left_out: Problems::default(),
            wrong: Problems::default(),
            places: same.map(|(ours, theirs)| (ours.to_owned(), theirs.to_owned())).into(),
            numbered_ports: Vec::new(),
        }
    }

    /// Names what cannot be honoured.
    pub(super) fn leave_out(&mut self, field: impl Into<String>, problem: &str, accepted: &str) {
        self.left_out.note(Rejection::new(field, problem, accepted));
    }

    /// Says from where in the file a part of the specification comes.
    pub(super) fn comes_from(&mut self, ours: String, theirs: String) {
        self.places.push((ours, theirs));
    }

    /// The fields of an object at this path, where it is one.
    pub(super) fn open(&mut self, path: &str, value: Value) -> Option<FieldReader> {
        let fields = FieldReader::of(value);
        fields.map_err(|rejection| self.wrong.note(rejection.within(path))).ok()
    }

    /// Takes note of what was wrong in an object, and names what is left of it.
    pub(super) fn close(&mut self, path: &str, fields: FieldReader) {
        let (rest, problems) = fields.rest();
        self.wrong.note(problems.within(path));
        for (name, _) in rest {
            self.leave_out(format!("{path}.{name}"), "cannot be honoured", "nothing in its place");
        }
    }

    /// Names a field of an object unless its value asks for nothing.
    pub(super) fn asks_nothing(&mut self, fields: &mut FieldReader, path: &str, name: &'static str, nothing: &Value) {
        let value: Option<Value> = fields.nullable(name, "");
        if value.is_some_and(|value| value != *nothing) {
            self.leave_out(format!("{path}.{name}"), "cannot be honoured", &nothing.to_string());
        }
    }

    /// Adds what specifications do not accept, by its path in the file, unless something was said of that field already.
    fn validate(&mut self) {
        let mut problems = self.spec.problems();
        problems.note(ours::check_fetchable(&self.spec.artifacts));
        for problem in problems.0 {
            let field = self.as_written(&problem.field);
            let mut told = self.wrong.0.iter().chain(&self.left_out.0);
            if !told.any(|told| told.field == field) {
                self.wrong.note(Rejection { field, ..problem });
            }
        }
    }

    /// The path in the file of a field of the specification.
    fn as_written(&self, field: &str) -> String {
        let places = self.places.iter();
        let found = places.filter_map(|(ours, theirs)| Some((theirs, field.strip_prefix(ours.as_str())?)));
        let found = found.filter(|(_, rest)| rest.is_empty() || rest.starts_with(['.', '[']));
        let closest = found.min_by_key(|(_, rest)| rest.len());
        closest.map_or_else(|| field.to_owned(), |(theirs, rest)| format!("{theirs}{rest}"))
    }
}

/// Two braces mean themselves at Marathon.
pub(super) fn literal(text: &str) -> String {
    text.replace("{{", "{{{{")
}

fn read_id(fields: &mut FieldReader, group: &str, draft: &mut Draft) -> String {
    let written: String = fields.required("id", "a name as text");
    if written.is_empty() {
        return written;
    }
    let id = ids::absolute(&written, group);
    draft.spec.id = ids::service(&id);
    if let Err(rejection) = values::label("id", &draft.spec.id) {
        let problem = format!("is {written:?}, of which the service `{}` would be made", draft.spec.id);
        draft.wrong.note(Rejection { problem, ..rejection });
    }
    id
}

fn convert(fields: &mut FieldReader, id: &str, draft: &mut Draft) {
    run(fields, draft);
    scalars(fields, draft);
    draft.spec.env = texts(fields, "env", draft);
    draft.spec.labels = texts(fields, "labels", draft);
    ports::convert(fields, draft);
    ports::network(fields, draft);
    container::convert(fields, draft);
    artifacts::convert(fields, draft);
    checks::convert(fields, draft);
    draft.spec.constraints = fields.list("constraints", constraint);
    update::convert(fields, draft);
    neutral(fields, draft);
    // They tell of what was read.
    let env = std::mem::take(&mut draft.spec.env);
    draft.spec.env = env.into_iter().map(|(name, text)| (name, literal(&text))).collect();
    variables::add(id, draft);
}

fn run(fields: &mut FieldReader, draft: &mut Draft) {
    let has_image = container::image(fields).is_some();
    let accepted = "`cmd` or `args`, or an image in `container.docker`";
    let cmd: Option<String> = fields.nullable("cmd", "a line for the shell");
    let args: Option<Vec<String>> = fields.nullable("args", "a list of a program and its arguments");
    let cmd = cmd.filter(|cmd| !cmd.is_empty());
    draft.spec.run = match (cmd, args.filter(|args| !args.is_empty())) {
        (Some(cmd), None) => Run::Command(literal(&cmd)),
        // To an image they are arguments of its entry point.
        (None, args) if has_image => {
            let args = args.unwrap_or_default();
            Run::Arguments(args.iter().map(|word| literal(word)).collect())
        }
        (None, Some(args)) => Run::Argv(args.iter().map(|word| literal(word)).collect()),
        (Some(cmd), Some(_)) => {
            fields.reject(Rejection::new("args", "is set beside `cmd`", "either `cmd` or `args`"));
            Run::Command(literal(&cmd))
        }
        (None, None) => {
            if !fields.has_problem("cmd") && !fields.has_problem("args") {
                fields.reject(Rejection::new("cmd", "is missing", accepted));
            }
            Run::Command(String::new())
        }
    };
}

fn scalars(fields: &mut FieldReader, draft: &mut Draft) {
    let spec = &mut draft.spec;
    spec.instances = fields.whole("instances", "a whole number from 0").unwrap_or(1);
    spec.cpus = fields.nullable("cpus", "a number").unwrap_or(1.0);
    spec.mem = fields.nullable("mem", "a number of MiB").unwrap_or(128.0);
    let disk: Option<f64> = fields.nullable("disk", "a number of MiB");
    spec.disk = disk.filter(|disk| *disk != 0.0);
    spec.user = fields.nullable("user", "the name of a user");
    spec.kill_grace_seconds = fields
        .nullable("taskKillGracePeriodSeconds", "a number of seconds")
        .unwrap_or(3.0);
}

/// A map of texts; what is no text, such as a secret, is left out.
fn texts(
    fields: &mut FieldReader,
    name: &'static str,
    draft: &mut Draft,
) -> std::collections::BTreeMap<String, String> {
    let map: Option<Map<String, Value>> = fields.nullable(name, "a map from names to text");
    let mut texts = std::collections::BTreeMap::new();
    for (key, value) in map.unwrap_or_default() {
        match value {
            Value::String(text) => drop(texts.insert(key, text)),
            Value::Number(number) if !number.is_f64() => drop(texts.insert(key, number.to_string())),
            Value::Bool(truth) => drop(texts.insert(key, truth.to_string())),
            Value::Number(number) => {
                let rejection = Rejection::new(
                    format!("{name}.{key}"),
                    format!("is {number}"),
                    "text; numbers need quotes",
                );
                draft.wrong.note(rejection);
            }
            _ => draft.leave_out(format!("{name}.{key}"), "is no text", "text; secrets are not there yet"),
        }
    }
    texts
}

/// Ours, and `IS`, which is `CLUSTER` with a value; an empty value is none.
fn constraint(value: Value) -> Result<Constraint, Rejection> {
    let mut words = match value {
        Value::Array(words) => words,
        other => return Constraint::read(other),
    };
    words.truncate(words.len() - usize::from(words.len() > 2 && words[2] == ""));
    let is = words.get(1).and_then(Value::as_str) == Some("IS");
    if is {
        words[1] = "CLUSTER".into();
    }
    let read = Constraint::read(words.into())?;
    match read.operator {
        Operator::Cluster(None) if is => Err(Rejection::new("[2]", "is missing", "a value after IS")),
        _ => Ok(read),
    }
}

/// The role, and fields that have many values which ask for nothing.
fn roles_and_residency(fields: &mut FieldReader, draft: &mut Draft) {
    // Marathon fills in `*` where an application names no role.
    let role: Option<String> = fields.nullable("role", "the name of a role");
    draft.spec.role = role.filter(|role| role != "*");
    let roles: Option<Vec<String>> = fields.nullable("acceptedResourceRoles", "a list of roles");
    let roles = roles.unwrap_or_default();
    if !roles.is_empty() && !roles.iter().any(|role| role == "*") {
        let problem = format!("is {}, which cannot be honoured", shown(&json!(roles)));
        draft.leave_out("acceptedResourceRoles", &problem, "roles with * among them");
    }
    let residency: Option<Value> = fields.nullable("residency", "a map");
    let lost = residency.map(|residency| residency["taskLostBehavior"].clone());
    if lost.is_some_and(|lost| !lost.is_null() && lost != "WAIT_FOREVER") {
        let accepted = "WAIT_FOREVER, or `persistence.replace_after_seconds` of the service";
        draft.leave_out("residency.taskLostBehavior", "cannot be honoured", accepted);
    }
}

/// Fields that may be there with a value that asks for nothing.
fn neutral(fields: &mut FieldReader, draft: &mut Draft) {
    let nothing = || vec![json!([]), json!({})];
    roles_and_residency(fields, draft);
    let neutral: [(&'static str, Vec<Value>); 13] = [
        ("dependencies", nothing()),
        ("storeUrls", nothing()),
        ("secrets", nothing()),
        ("volumes", nothing()),
        ("checks", nothing()),
        ("gpus", vec![json!(0), json!(0.0)]),
        // The command executor, as which Proffer runs every command.
        ("executor", vec![json!(""), json!("//cmd")]),
        ("tty", vec![json!(false)]),
        // Highest indices are ended first, which are the youngest as a rule.
        ("killSelection", vec![json!("YOUNGEST_FIRST")]),
        ("ipAddress", Vec::new()),
        ("check", Vec::new()),
        ("resourceLimits", vec![json!({})]),
        ("taskRateLimit", Vec::new()),
    ];
    for (name, nothing) in neutral {
        let value: Option<Value> = fields.nullable(name, "");
        let Some(value) = value.filter(|value| !nothing.contains(value)) else {
            continue;
        };
        let accepted: Vec<_> = nothing.iter().map(ToString::to_string).collect();
        let accepted = match accepted.is_empty() {
            true => "nothing in its place".to_owned(),
            false => accepted.join(" or "),
        };
        draft.leave_out(
            name,
            &format!("is {}, which cannot be honoured", shown(&value)),
            &accepted,
        );
    }
}
