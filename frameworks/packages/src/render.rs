//! Rendering of a package's services and connection instructions.

use std::collections::BTreeMap;
use std::io;

use minijinja::ErrorKind;
use minijinja::value::Serde;
use proffer_services::ServiceSpec;
use proffer_services::spec::manifest;
use serde::{Deserialize, Serialize};

use crate::package::MANIFEST;
use crate::template::Budget;
use crate::{Error, Files, Package, Values, template};

/// The maximum number of services of a package. Each stores a copy of the package.
const SERVICES_MAX: usize = 256;
/// The limit on the output of the templates of services. A printed string counts twice, because it is a token.
const OUTPUT_BYTES_MAX: usize = 2 << 20;
const CONNECT_BYTES_MAX: usize = 1 << 20;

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
    Connect { addresses: Vec<((String, String), String)> },
}

/// The result of one rendering. Only the field of its [`Target`] is set.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct Rendered {
    pub(crate) services: Vec<ServiceSpec>,
    pub(crate) connect: String,
}

impl Request {
    /// Renders in this process.
    pub(crate) fn render(self) -> Result<Rendered, Error> {
        let (package, mut rendered) = (Package::parse(self.files)?, Rendered::default());
        match self.target {
            Target::Services { previous } => {
                rendered.services = package.render_services(&self.name, &self.values, previous.as_ref())?;
            }
            Target::Connect { addresses } => {
                rendered.connect = package.render_connect(&self.name, &self.values, addresses.into_iter().collect())?;
            }
        }
        Ok(rendered)
    }
}

impl Package {
    fn render_services(
        &self,
        name: &str,
        values: &Values,
        previous: Option<&Values>,
    ) -> Result<Vec<ServiceSpec>, Error> {
        let (mut environment, mut budget) = (template::environment(&self.files), Budget::new(OUTPUT_BYTES_MAX));
        let mut specs: Vec<ServiceSpec> = Vec::new();
        let files = self.files.keys();
        for file in files.filter(|file| file.ends_with(".yaml") && *file != MANIFEST) {
            let variables = context(name, values, previous);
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
        match specs.is_empty() {
            true => Err(Error::file(MANIFEST, "no other file named *.yaml defines a service")),
            false => Ok(specs),
        }
    }

    fn render_connect(
        &self,
        name: &str,
        values: &Values,
        addresses: BTreeMap<(String, String), String>,
    ) -> Result<String, Error> {
        let mut environment = template::environment(&self.files);
        environment.add_function("address", move |service: String, port: String| {
            let key = (template::decode(&service), port);
            addresses.get(&key).cloned().ok_or_else(|| {
                let problem = format!("the package has no service `{}` with a port `{}`", key.0, key.1);
                minijinja::Error::new(ErrorKind::InvalidOperation, problem)
            })
        });
        let text = Budget::new(CONNECT_BYTES_MAX).render(
            &mut environment,
            MANIFEST,
            |environment| environment.template_from_named_str("connect", &self.connect),
            context(name, values, None),
        )?;
        Ok(template::decode(&text))
    }

    fn parse_services(&self, text: &str) -> Result<Vec<ServiceSpec>, String> {
        proffer_sdk::yaml::check_limits(text).map_err(|rejection| rejection.to_string())?;
        let mut read_source = |source: &str| {
            let text = self.files.get(source).ok_or(io::ErrorKind::NotFound)?;
            Ok(text.clone().into_bytes())
        };
        let mut specs = Vec::new();
        for document in serde_yaml_ng::Deserializer::from_str(text) {
            let invalid = |error: &dyn std::fmt::Display| format!("renders to invalid YAML: {error}");
            let mut yaml = serde_yaml_ng::Value::deserialize(document).map_err(|error| invalid(&error))?;
            yaml.apply_merge().map_err(|error| invalid(&error))?;
            let json = template::decode_all(serde_json::to_value(yaml).map_err(|error| invalid(&error))?);
            for entry in manifest::read(&json.to_string(), &mut read_source).map_err(|error| error.to_string())? {
                let id = entry.id.unwrap_or_default();
                specs.push(entry.spec.map_err(|rejection| format!("service `{id}`: {rejection}"))?);
            }
        }
        Ok(specs)
    }
}

fn context(name: &str, values: &Values, previous: Option<&Values>) -> minijinja::Value {
    let mut variables = values.clone();
    variables.entry("revision").or_insert(1.into());
    variables.insert("name".to_owned(), name.into());
    variables.insert("previous".to_owned(), previous.cloned().into());
    Serde(variables).into()
}
