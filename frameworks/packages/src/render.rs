//! Rendering of a package's services, connection instructions and steps.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::sync::{Arc, Mutex, OnceLock, PoisonError};

use minijinja::value::{Enumerator, Object, Serde};
use minijinja::{Environment, ErrorKind};
use proffer_services::ServiceSpec;
use proffer_services::spec::manifest;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use crate::backup::Manifest;
use crate::package::MANIFEST;
use crate::steps::{self, Step};
use crate::template::{Budget, FUEL_MAX};
use crate::{Error, Files, Package, Values, template};

/// The maximum number of services of a package. Each stores a copy of the package.
const SERVICES_MAX: usize = 256;
/// The limit on the output of the templates of services, and on that of steps. A printed string counts twice, because it
/// is a token.
const OUTPUT_BYTES_MAX: usize = 2 << 20;
const CONNECT_BYTES_MAX: usize = 1 << 20;
/// The template of steps may iterate over thousands of backups.
const STEPS_FUEL_MAX: u64 = 2_000_000;

/// The comma-separated `host:port` list for each service and port name.
type Addresses = BTreeMap<String, BTreeMap<String, String>>;

/// The rendered services of an installation.
#[derive(Debug, Default, PartialEq, Serialize, Deserialize)]
pub struct Services {
    pub specs: Vec<ServiceSpec>,
    /// The options that neither these templates have read, nor `connect` or an action mentions.
    pub unread: BTreeSet<String>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct ConnectInputs {
    pub addresses: Addresses,
    /// Set for `proffer package connect`.
    pub revealed: Option<Revealed>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Revealed {
    /// For each service, its generated values by name, or the reason that the caller cannot have them.
    pub generated: BTreeMap<String, Result<BTreeMap<String, String>, String>>,
    /// The path of `--ca-file`, or an empty string.
    pub ca_file: String,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Connection {
    pub text: String,
    /// The certificate to write to `--ca-file`.
    pub ca: Option<String>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct ActionInputs {
    pub action: String,
    pub parameters: Values,
    pub run_id: String,
    pub addresses: Addresses,
    pub instances: BTreeMap<String, Vec<InstanceState>>,
    /// The backups of one installation, oldest first.
    pub backups: Vec<Manifest>,
    /// The id of the backup to read.
    pub selected: Option<String>,
    /// True if the user has named that backup.
    pub is_chosen: bool,
}

/// An instance, as `instances()` returns it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct InstanceState {
    pub index: u32,
    pub host: String,
    pub ports: BTreeMap<String, u16>,
    pub running: bool,
    pub ready: bool,
}

/// The inputs of one rendering.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Request {
    pub(crate) files: Files,
    pub(crate) name: String,
    pub(crate) values: Values,
    pub(crate) target: Target,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum Target {
    Services { previous: Option<Values> },
    Connect(ConnectInputs),
    Steps(Box<ActionInputs>),
}

/// The result of one rendering. Only the field of its [`Target`] is set.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Rendered {
    pub(crate) services: Services,
    pub(crate) connection: Connection,
    pub(crate) steps: Vec<Step>,
}

impl Request {
    /// Renders in this process.
    pub(crate) fn render(self) -> Result<Rendered, Error> {
        let (package, mut rendered) = (Package::parse(self.files)?, Rendered::default());
        let mut variables = self.values;
        variables.entry("revision").or_insert(1.into());
        variables.insert("name".to_owned(), self.name.as_str().into());
        variables.insert("previous".to_owned(), Value::Null);
        match self.target {
            Target::Services { previous } => {
                variables["previous"] = previous.into();
                rendered.services = package.render_services(&self.name, variables)?;
            }
            Target::Connect(inputs) => rendered.connection = package.render_connect(variables, inputs)?,
            Target::Steps(inputs) => rendered.steps = package.render_steps(variables, *inputs)?,
        }
        Ok(rendered)
    }
}

/// The variables of templates, with a record of those that were looked up.
#[derive(Debug)]
struct RecordingContext {
    variables: minijinja::Value,
    read: Mutex<BTreeSet<String>>,
}

impl Object for RecordingContext {
    fn get_value(self: &Arc<Self>, key: &minijinja::Value) -> Option<minijinja::Value> {
        let value = self
            .variables
            .get_item(key)
            .ok()
            .filter(|value| !value.is_undefined())?;
        let mut read = self.read.lock().unwrap_or_else(PoisonError::into_inner);
        read.insert(key.to_string());
        Some(value)
    }
}

/// A backup in the template of steps. Its fields are converted on demand, because there may be many thousands.
impl Object for Manifest {
    fn get_value(self: &Arc<Self>, key: &minijinja::Value) -> Option<minijinja::Value> {
        Some(match key.as_str()? {
            "id" => self.id.as_str().into(),
            "action" => self.action.as_str().into(),
            "started" => self.started.as_str().into(),
            "finished" => self.finished.as_str().into(),
            "installation" => self.origin.installation.as_str().into(),
            "role" => self.origin.role.as_str().into(),
            "options" => Serde(&self.options).into(),
            "outputs" => Serde(&self.outputs).into(),
            "files" => Vec::from_iter(self.files.iter().map(|file| file.name.clone())).into(),
            _ => return None,
        })
    }

    fn enumerate(self: &Arc<Self>) -> Enumerator {
        Enumerator::Str(&[
            "id",
            "action",
            "started",
            "finished",
            "installation",
            "role",
            "options",
            "outputs",
            "files",
        ])
    }
}

impl Package {
    fn render_services(&self, name: &str, variables: Values) -> Result<Services, Error> {
        let mut environment = template::environment(&self.files);
        let mut budget = Budget::new(FUEL_MAX, OUTPUT_BYTES_MAX);
        let context = Arc::new(RecordingContext {
            variables: Serde(variables).into(),
            read: Mutex::default(),
        });
        let mut specs: Vec<ServiceSpec> = Vec::new();
        let files = self.files.keys();
        for file in files.filter(|file| file.ends_with(".yaml") && *file != MANIFEST) {
            let variables = minijinja::Value::from_dyn_object(Arc::clone(&context));
            let text = budget.render(
                &mut environment,
                file,
                |environment| environment.get_template(file),
                variables,
            )?;
            for spec in self
                .parse_services(&text)
                .map_err(|problem| Error::file(file, problem))?
            {
                let id = &spec.id;
                if id != name && !id.starts_with(&format!("{name}-")) {
                    let problem = format!("the id `{id}` must be `${{{{ name }}}}` or begin with `${{{{ name }}}}-`");
                    return Err(Error::file(file, problem));
                }
                if specs.iter().any(|other| other.id == *id) {
                    return Err(Error::file(file, format!("the service `{id}` is defined twice")));
                }
                if specs.len() == SERVICES_MAX {
                    return Err(Error::file(
                        file,
                        format!("the package has more than {SERVICES_MAX} services"),
                    ));
                }
                specs.push(spec);
            }
        }
        if specs.is_empty() {
            return Err(Error::file(MANIFEST, "no other file named *.yaml defines a service"));
        }
        let mut read = self.mentioned_on_demand(&environment);
        read.append(&mut context.read.lock().unwrap_or_else(PoisonError::into_inner));
        let options = self.options.iter().map(|(name, _)| name.clone());
        let unread = options.filter(|name| !read.contains(name)).collect();
        Ok(Services { specs, unread })
    }

    /// The variables that `connect` and the actions may read. Their inputs are not known yet, so this takes the names in
    /// their source, and in that of the files which they name as templates.
    fn mentioned_on_demand(&self, environment: &Environment<'static>) -> BTreeSet<String> {
        let steps = self.actions.iter().map(|action| &action.steps);
        let mut sources: Vec<&String> = steps.chain([&self.connect]).collect();
        let (mut others, mut names) = (Vec::from_iter(&self.files), BTreeSet::new());
        while let Some(source) = sources.pop() {
            if let Ok(template) = environment.template_from_str(source) {
                names.extend(template.undeclared_variables(false));
            }
            let is_named = |file: &str| {
                ['"', '\'']
                    .iter()
                    .any(|quote| source.contains(&format!("{quote}{file}{quote}")))
            };
            sources.extend(others.extract_if(.., |(file, _)| is_named(file)).map(|(_, text)| text));
        }
        names
    }

    fn render_connect(&self, mut variables: Values, inputs: ConnectInputs) -> Result<Connection, Error> {
        let mut environment = template::environment(&self.files);
        add_address(&mut environment, inputs.addresses);
        let ca_file = inputs.revealed.as_ref().map(|revealed| revealed.ca_file.clone());
        variables.entry("revealed").or_insert(ca_file.is_some().into());
        variables.entry("ca_file").or_insert(ca_file.unwrap_or_default().into());
        let ca = Arc::new(OnceLock::new());
        if let Some(revealed) = inputs.revealed {
            add_revealed(&mut environment, revealed, Arc::clone(&ca));
        }
        let text = Budget::new(FUEL_MAX, CONNECT_BYTES_MAX).render(
            &mut environment,
            MANIFEST,
            |environment| environment.template_from_named_str("connect", &self.connect),
            Serde(variables).into(),
        )?;
        Ok(Connection {
            text: template::decode(&text),
            ca: ca.get().cloned(),
        })
    }

    fn render_steps(&self, mut variables: Values, inputs: ActionInputs) -> Result<Vec<Step>, Error> {
        let subject = format!("action `{}`", inputs.action);
        let action = self.actions.iter().find(|action| action.name == inputs.action);
        let action = action.ok_or_else(|| Error::file(&subject, "is unknown"))?;
        let mut environment = template::environment(&self.files);
        template::quote_lines(&mut environment);
        add_address(&mut environment, inputs.addresses);
        let instances = inputs.instances;
        environment.add_function("instances", move |service: String| {
            let service = template::decode(&service);
            let found = instances.get(&service).map(|list| minijinja::Value::from(Serde(list)));
            found.ok_or_else(|| invalid(format!("the installation has no service `{service}`")))
        });
        variables.extend(inputs.parameters);
        variables.entry("run_id").or_insert(inputs.run_id.into());
        let mut variables: BTreeMap<String, minijinja::Value> = variables
            .into_iter()
            .map(|(name, value)| (name, Serde(value).into()))
            .collect();
        let mut add = |name: &str, value| {
            variables.entry(name.to_owned()).or_insert(value);
        };
        let position = inputs
            .backups
            .iter()
            .position(|backup| Some(&backup.id) == inputs.selected.as_ref());
        let backups = Vec::from_iter(inputs.backups.into_iter().map(minijinja::Value::from_object));
        if let Some(position) = position {
            add("backup", backups[position].clone());
            add("backup_chosen", inputs.is_chosen.into());
        }
        if action.backup.is_some() {
            add("backups", backups.into());
        }
        let text = Budget::new(STEPS_FUEL_MAX, OUTPUT_BYTES_MAX).render(
            &mut environment,
            &subject,
            |environment| environment.template_from_named_str(&action.name, &action.steps),
            variables.into(),
        )?;
        let parse = || match <[Value; 1]>::try_from(parse_documents(&text)?) {
            Ok([list]) => steps::parse(list, action.backup),
            Err(documents) if documents.is_empty() => Ok(Vec::new()),
            Err(_) => Err("`steps` must render to one document".to_owned()),
        };
        parse().map_err(|problem| Error::file(&subject, problem))
    }

    fn parse_services(&self, text: &str) -> Result<Vec<ServiceSpec>, String> {
        let mut read_source = |source: &str| {
            let text = self.files.get(source).ok_or(io::ErrorKind::NotFound)?;
            Ok(text.clone().into_bytes())
        };
        let mut specs = Vec::new();
        for json in parse_documents(text)? {
            for entry in manifest::read(&json.to_string(), &mut read_source).map_err(|error| error.to_string())? {
                let id = entry.id.unwrap_or_default();
                specs.push(entry.spec.map_err(|rejection| format!("service `{id}`: {rejection}"))?);
            }
        }
        Ok(specs)
    }
}

/// Parses rendered YAML, and restores the strings that were printed as tokens.
fn parse_documents(text: &str) -> Result<Vec<Value>, String> {
    proffer_sdk::yaml::check_limits(text).map_err(|rejection| rejection.to_string())?;
    let invalid = |error: &dyn std::fmt::Display| format!("renders to invalid YAML: {error}");
    let parse = |document| {
        let mut yaml = serde_yaml_ng::Value::deserialize(document).map_err(|error| invalid(&error))?;
        yaml.apply_merge().map_err(|error| invalid(&error))?;
        Ok(template::decode_all(
            serde_json::to_value(yaml).map_err(|error| invalid(&error))?,
        ))
    };
    serde_yaml_ng::Deserializer::from_str(text).map(parse).collect()
}

fn add_address(environment: &mut Environment<'static>, addresses: Addresses) {
    environment.add_function("address", move |service: String, port: String| {
        let service = template::decode(&service);
        let found = addresses.get(&service).and_then(|ports| ports.get(&port)).cloned();
        found.ok_or_else(|| invalid(format!("the package has no service `{service}` with a port `{port}`")))
    });
}

/// Adds `generated()`, and `write_ca()`, which sets `ca`.
fn add_revealed(environment: &mut Environment<'static>, revealed: Revealed, ca: Arc<OnceLock<String>>) {
    let Revealed { generated, ca_file } = revealed;
    environment.add_function("generated", move |service: String, name: String| {
        let service = template::decode(&service);
        let values = generated.get(&service).cloned().transpose().map_err(invalid)?;
        let value = values.and_then(|mut values| values.remove(&name));
        value.ok_or_else(|| {
            invalid(format!(
                "the package has no service `{service}` with a generated value `{name}`"
            ))
        })
    });
    environment.add_function("write_ca", move |certificate: String| {
        if ca_file.is_empty() {
            return Err(invalid(
                "clients need the CA's certificate in a file; add --ca-file PATH".to_owned(),
            ));
        }
        match certificate.starts_with("-----BEGIN CERTIFICATE-----")
            && *ca.get_or_init(|| certificate.clone()) == certificate
        {
            true => Ok(""),
            false => Err(invalid("`write_ca` takes one text with certificates in PEM".to_owned())),
        }
    });
}

fn invalid(problem: String) -> minijinja::Error {
    minijinja::Error::new(ErrorKind::InvalidOperation, problem)
}
