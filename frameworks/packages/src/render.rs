//! Rendering of a package's services and connection instructions.

use std::collections::BTreeMap;
use std::io;

use minijinja::ErrorKind;
use minijinja::value::Serde;
use proffer_services::ServiceSpec;
use proffer_services::spec::manifest;
use serde::Deserialize as _;

use crate::package::MANIFEST;
use crate::{Error, Package, Values, check_name, template};

impl Package {
    /// Renders the services of the installation `name`, in the order of their files. There is at least one. In an
    /// upgrade, `previous` has the currently installed values, and `values` includes the `revision`.
    pub fn render(&self, name: &str, values: &Values, previous: Option<&Values>) -> Result<Vec<ServiceSpec>, Error> {
        check_name(name)?;
        let environment = template::environment(&self.files);
        let mut specs: Vec<ServiceSpec> = Vec::new();
        let files = self.files.keys();
        for file in files.filter(|file| file.ends_with(".yaml") && *file != MANIFEST) {
            let text = environment
                .get_template(file)
                .and_then(|template| template.render(context(name, values, previous)))
                .map_err(|error| template::explain(file, &error))?;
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
                specs.push(spec);
            }
        }
        match specs.is_empty() {
            true => Err(Error::file(MANIFEST, "no other file named *.yaml defines a service")),
            false => Ok(specs),
        }
    }

    /// Renders the connection instructions. `addresses` has the `host:port` list for each service and port name.
    pub fn connect(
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
        let text = environment.render_named_str("connect", &self.connect, context(name, values, None));
        Ok(template::decode(
            &text.map_err(|error| template::explain(MANIFEST, &error))?,
        ))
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
