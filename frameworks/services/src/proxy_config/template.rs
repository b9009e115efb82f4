//! Jinja templates for proxy configurations.
//!
//! | expression | value |
//! |---|---|
//! | `services` | the services by id, each with `id`, `labels`, `ports` (names) and `instances`, which have `index`, `task_id`, `agent_id`, `host`, `address`, `ports` (numbers by name), `version`, `state`, `ready` |
//! | `service.proxy[port]` | the granted `listen`, `hosts` and `mode`; see [`claims`](super::claims) |
//! | `index` | the change index of the service discovery data |
//! | `forwarding_headers` | the names of the headers in which a proxy describes the original request |
//! | `params.NAME` | a parameter from the operator |
//! | `endpoint(instance, "http")` | address and port, `10.0.0.1:31000` or `[fd00::1]:31000` |
//! | `TEXT is listen` | true for exactly `PORT` or `ADDRESS:PORT` |
//! | `TEXT is hostname` | true for exactly one host name |
//! | `TEXT is address` | true for an IP address. If an instance's host name was not resolved, its `address` is that name, which the proxy may also fail to resolve |
//!
//! Printing an undefined value is an error. Templates use the Jinja tests `listen`, `hostname` and `address` to
//! validate labels, so that users who run services cannot inject lines into a proxy's configuration.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::Path;

use minijinja::syntax::SyntaxConfig;
use minijinja::value::Serde;
use minijinja::{AutoEscape, Environment, Error, ErrorKind, UndefinedBehavior, Value, context};

use super::claims::{self, ProxyLimits, is_hostname};
use super::listener;

/// The built-in templates, by name.
pub const BUILT_IN: [(&str, &str); 2] = [
    ("haproxy", include_str!("../../templates/haproxy.cfg")),
    ("nginx", include_str!("../../templates/nginx.conf")),
];

/// Applications trust these headers to come from a proxy, so a client must not be able to set them.
const FORWARDING_HEADERS: [&str; 10] = [
    "Forwarded",
    "X-Forwarded-For",
    "X-Forwarded-Host",
    "X-Forwarded-Port",
    "X-Forwarded-Prefix",
    "X-Forwarded-Proto",
    "X-Forwarded-Scheme",
    "X-Forwarded-Ssl",
    "X-Real-IP",
    "True-Client-IP",
];

/// A template and its parameters.
#[derive(Clone, Debug)]
pub struct Template {
    name: String,
    source: String,
    params: BTreeMap<String, String>,
}

/// A rendered template.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Rendered {
    pub text: String,
    /// Warnings about skipped instances, and about skipped *claims* (labels that ask for a host name or a listener).
    pub warnings: Vec<String>,
    /// The listeners of services, each with the id of its service.
    pub(super) listeners: Vec<(String, SocketAddr)>,
}

/// A failure to read or render a template.
#[derive(Debug, thiserror::Error)]
pub enum TemplateError {
    /// The file cannot be read.
    #[error("failed to read the template {name} (the built-in templates are {})", BUILT_IN.map(|(name, _)| name).join(" and "))]
    Read { name: String, source: std::io::Error },
    /// The parameter `listen_ports` is invalid.
    #[error("`listen_ports` is {0:?}; accepted: FIRST-LAST, such as 8000-8999")]
    Ports(String),
    /// A syntax error or an undefined value.
    #[error("{name}, line {line}: {text}")]
    Render {
        name: String,
        /// The line number; 0 if unknown.
        line: usize,
        /// The error message.
        text: String,
    },
}

impl Template {
    /// Loads a built-in template or a file.
    pub fn open(name: &str, params: BTreeMap<String, String>) -> Result<Self, TemplateError> {
        let built_in = BUILT_IN.iter().find(|(built_in_name, _)| *built_in_name == name);
        let source = match built_in {
            Some((_, source)) => (*source).to_owned(),
            None => std::fs::read_to_string(Path::new(name)).map_err(|source| TemplateError::Read {
                name: name.to_owned(),
                source,
            })?,
        };
        Ok(Self {
            name: name.to_owned(),
            source,
            params,
        })
    }

    /// Renders a response of `GET /v1/discovery`.
    pub fn render(&self, directory: &serde_json::Value) -> Result<String, TemplateError> {
        self.render_with_warnings(directory).map(|rendered| rendered.text)
    }

    /// Like [`Self::render`], and also returns warnings.
    pub fn render_with_warnings(&self, directory: &serde_json::Value) -> Result<Rendered, TemplateError> {
        self.render_with_probe(directory, &mut |_| Ok(()))
    }

    /// Returns true if listen addresses are tested by binding them on this host. The template parameter `probe`
    /// controls this, and is on by default for built-in templates.
    pub(super) fn probes_listeners(&self) -> bool {
        self.params
            .get("probe")
            .map_or(self.is_built_in(), |value| value != "off")
    }

    fn is_built_in(&self) -> bool {
        BUILT_IN.iter().any(|(built_in_name, _)| *built_in_name == self.name)
    }

    /// Like [`Self::render_with_warnings`], but skips the listeners that `probe` rejects.
    pub(super) fn render_with_probe(
        &self,
        directory: &serde_json::Value,
        probe: &mut dyn FnMut(SocketAddr) -> Result<(), String>,
    ) -> Result<Rendered, TemplateError> {
        let empty = serde_json::Map::new();
        let services = directory["services"].as_object().unwrap_or(&empty);
        let services = services.iter().map(|(id, service)| {
            let mut service = service.clone();
            service["id"] = id.as_str().into();
            service["created"] = service["created"].as_u64().unwrap_or_default().into();
            service
        });
        let mut services: Vec<_> = services.collect();
        let param = |name: &str| self.params.get(name).map(String::as_str);
        let (host_bytes_max, shared) = match self.name.as_str() {
            // A name needs this overhead in a hash bucket, besides its own length rounded up to eight.
            "nginx" => {
                let bucket = param("server_names_hash_bucket_size").and_then(|size| size.parse::<usize>().ok());
                (bucket.unwrap_or(64).saturating_sub(18), "80")
            }
            "haproxy" => (usize::MAX, "*:80"),
            _ => (usize::MAX, "off"),
        };
        let ports = param("listen_ports").unwrap_or("1-65535");
        let https = param("https").filter(|_| self.name == "haproxy");
        let rules = ProxyLimits {
            host_bytes_max,
            shared: [param("http").unwrap_or(shared), https.unwrap_or_default()]
                .into_iter()
                .flat_map(listener::shared)
                .collect(),
            has_catch_all: self.name != "haproxy",
            ports: port_range(ports).ok_or_else(|| TemplateError::Ports(ports.to_owned()))?,
            probe,
        };
        let mut warnings = claims::assign_claims(&mut services, rules);
        warnings.extend(services.iter().flat_map(unresolved_warnings));
        // Custom templates apply their own rules.
        if !self.is_built_in() {
            warnings.clear();
        }
        let listeners = services.iter().flat_map(listeners).collect();
        self.evaluate(&services, directory["index"].as_u64())
            .map(|text| Rendered {
                text,
                warnings,
                listeners,
            })
            .map_err(|error| TemplateError::Render {
                name: self.name.clone(),
                line: error.line().unwrap_or_default(),
                text: match error.detail() {
                    Some(detail) => format!("{}: {detail}", error.kind()),
                    None => error.kind().to_string(),
                },
            })
    }

    fn evaluate(&self, services: &[serde_json::Value], index: Option<u64>) -> Result<String, Error> {
        let mut environment = Environment::new();
        environment.set_undefined_behavior(UndefinedBehavior::SemiStrict);
        environment.set_syntax(SyntaxConfig::builder().keep_trailing_newline(true).build()?);
        // Never escape HTML, whatever the template's file extension.
        environment.set_auto_escape_callback(|_| AutoEscape::None);
        environment.add_test("listen", |text: String| is_listen(&text));
        environment.add_test("hostname", |text: String| is_hostname(&text));
        environment.add_test("address", |text: String| text.parse::<IpAddr>().is_ok());
        environment.add_function("endpoint", endpoint);
        let template = environment.template_from_named_str(&self.name, &self.source)?;
        let services = Value::from(Serde(services));
        let forwarding_headers = Value::from(Serde(FORWARDING_HEADERS));
        template.render(context! { services, index, forwarding_headers, params => &self.params })
    }
}

/// The listeners that a service was granted.
fn listeners(service: &serde_json::Value) -> impl Iterator<Item = (String, SocketAddr)> {
    let proxies = service["proxy"]
        .as_object()
        .into_iter()
        .flat_map(|ports| ports.values());
    proxies.filter_map(|proxy| {
        Some((
            service["id"].as_str()?.to_owned(),
            listener::parse(proxy["listen"].as_str()?)?,
        ))
    })
}

/// Warnings for the instances whose hosts did not resolve.
fn unresolved_warnings(service: &serde_json::Value) -> Vec<String> {
    let instances = service["instances"].as_array().into_iter().flatten();
    let text = |value: &serde_json::Value| value.as_str().unwrap_or_default().to_owned();
    let unresolved = instances.filter(|instance| text(&instance["address"]).parse::<IpAddr>().is_err());
    let unresolved = unresolved.map(|instance| {
        let (id, index, host) = (text(&service["id"]), &instance["index"], text(&instance["host"]));
        format!("skipping {id}.{index}: its host {host:?} has no address")
    });
    unresolved.collect()
}

fn endpoint(instance: Value, port: String) -> Result<String, Error> {
    let address = instance.get_attr("address")?;
    let number = instance.get_attr("ports")?.get_item(&Value::from(port.as_str()))?;
    if address.is_undefined() || number.is_undefined() {
        let problem = format!("the value is not an instance with a port {port:?}");
        return Err(Error::new(ErrorKind::InvalidOperation, problem));
    }
    let address = address.to_string();
    Ok(match address.contains(':') {
        true => format!("[{address}]:{number}"),
        false => format!("{address}:{number}"),
    })
}

fn is_listen(text: &str) -> bool {
    listener::parse(text).is_some()
}

/// Parses `FIRST-LAST`.
fn port_range(text: &str) -> Option<RangeInclusive<u16>> {
    let (first, last) = text.split_once('-')?;
    Some(first.parse().ok()?..=last.parse().ok()?)
}

#[cfg(test)]
mod tests;
