//! The lists of routes, gRPC methods, call types, commands and pages, taken from the product, and their comparison with the rows.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::{Context as _, ensure};
use proffer_pages::actions::Action;
use proffer_pages::query::Query;
use proffer_pages::route::PageRoute;
use prost_reflect::MessageDescriptor;

use super::requests::{DESCRIPTORS, grpc_method};
use super::table::{Port, Row, Transport, first_word};
use super::world::World;

const PAGES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../master/pages/src");

/// An HTTP route.
struct Route {
    port: &'static str,
    /// `ANY` if the handler takes every method.
    method: String,
    pattern: String,
}

impl Route {
    fn key(&self) -> String {
        format!("route {} {} {}", self.port, self.method, self.pattern)
    }

    fn matches(&self, path: &str) -> bool {
        let mut segments = path.split('/');
        for expected in self.pattern.split('/') {
            match segments.next() {
                Some(segment) if expected.starts_with("{*") => return !segment.is_empty(),
                Some(segment) if segment == expected || expected.starts_with('{') && !segment.is_empty() => {}
                _ => return false,
            }
        }
        segments.next().is_none()
    }
}

/// Everything that needs a row.
pub(super) struct Surface {
    routes: Vec<Route>,
    commands: BTreeSet<String>,
}

impl Surface {
    pub(super) fn of(world: &mut World) -> anyhow::Result<Self> {
        let mut routes = Vec::new();
        for (port, log) in world.logs() {
            let found = logged_routes(port, &std::fs::read_to_string(log)?);
            ensure!(!found.is_empty(), "the log of {port} has no routes");
            routes.extend(found);
        }
        let mut commands = BTreeSet::new();
        add_commands("", &proffer::command(), &mut commands);
        Ok(Self { routes, commands })
    }

    /// Repeats each row of a master's route that also exists below `/master`.
    pub(super) fn with_aliases(&self, rows: Vec<Row>) -> Vec<Row> {
        let with_alias = |row: Row| {
            let (method, rest) = first_word(&row.request);
            let request = format!("{method} /master{rest}");
            let has_alias =
                row.transport == Transport::Http(Port::Master) && self.route(Port::Master, &request).is_some();
            let alias = has_alias.then(|| Row { request, ..row.clone() });
            [Some(row), alias]
        };
        rows.into_iter().flat_map(with_alias).flatten().collect()
    }

    /// Returns a message for each thing without a row, and for each local command that does not exist.
    pub(super) fn compare(&self, rows: &[Row], local_commands: &[String]) -> anyhow::Result<Vec<String>> {
        let mut covered: BTreeSet<String> = local_commands.iter().map(|name| format!("command {name}")).collect();
        let needed = self.keys()?;
        let mut failures: Vec<String> = covered
            .difference(&needed)
            .map(|key| format!("there is no {key}"))
            .collect();
        for row in rows {
            covered.extend(self.covered_by(row)?);
        }
        failures.extend(needed.difference(&covered).map(|key| format!("{key} has no row")));
        Ok(failures)
    }

    fn keys(&self) -> anyhow::Result<BTreeSet<String>> {
        let mut keys: BTreeSet<String> = self.routes.iter().map(Route::key).collect();
        keys.extend(self.commands.iter().map(|name| format!("command {name}")));
        for service in DESCRIPTORS.services() {
            for method in service.methods() {
                keys.insert(format!("method {}", method.full_name()));
                let call = method.input();
                // One check refuses every call of an executor from outside its container.
                if call.name() == "Call" && service.name() != "Executor" {
                    keys.extend(
                        call_types(&call)
                            .iter()
                            .map(|kind| format!("call {} {kind}", call.full_name())),
                    );
                }
            }
        }
        let source = sources(Path::new(PAGES))?;
        for name in ["PageRoute", "Action", "WorkloadAction"] {
            keys.extend(variants(&source, name)?.map(|variant| format!("page {name}::{variant}")));
        }
        Ok(keys)
    }

    /// The most specific route for `METHOD PATH`.
    fn route(&self, port: Port, request: &str) -> Option<&Route> {
        let (method, rest) = first_word(request);
        let path = first_word(rest).0.split('?').next()?;
        let fits = |route: &&Route| {
            route.port == port.name() && [method, "ANY"].contains(&&*route.method) && route.matches(path)
        };
        let literal_prefix = |route: &&Route| route.pattern.find('{').unwrap_or(usize::MAX);
        self.routes.iter().filter(fits).max_by_key(literal_prefix)
    }

    fn covered_by(&self, row: &Row) -> anyhow::Result<Vec<String>> {
        let (first, rest) = first_word(&row.request);
        Ok(match row.transport {
            Transport::Http(port) => {
                let route = self.route(port, &row.request).map(Route::key);
                route.into_iter().chain(page_keys(first, rest)).collect()
            }
            Transport::Grpc(_) => {
                let method = grpc_method(first)?;
                let call = method.input();
                let is_sent = |kind: &String| {
                    let starts = [format!(r#"{{"type":"{kind}""#), format!(r#"{{"{kind}":"#)];
                    starts.iter().any(|start| rest.starts_with(start))
                };
                let kinds = call_types(&call).into_iter().filter(is_sent);
                let kinds = kinds.map(|kind| format!("call {} {kind}", call.full_name()));
                kinds.chain([format!("method {}", method.full_name())]).collect()
            }
            Transport::Command => {
                let line = format!("{} ", row.request);
                let named = self
                    .commands
                    .iter()
                    .filter(|name| line.starts_with(&format!("{name} ")));
                let longest = named.max_by_key(|name| name.len());
                vec![format!(
                    "command {}",
                    longest.with_context(|| format!("no such command: {row}"))?
                )]
            }
        })
    }
}

/// Reads the `Debug` output of an axum router from a log. gRPC services are left out.
fn logged_routes(port: &'static str, log: &str) -> Vec<Route> {
    let line = log.lines().rfind(|line| line.contains("path_router"));
    let router = line.and_then(|line| line.split("fallback_router").next());
    let (handlers, paths) = router
        .and_then(|router| router.split_once("paths:"))
        .unwrap_or_default();
    let mut routes = Vec::new();
    for (id, path) in paths.split("RouteId(").filter_map(|entry| entry.split_once("): \"")) {
        let pattern = path.split('"').next().unwrap_or_default();
        let handler = handlers
            .split("RouteId(")
            .find(|entry| entry.starts_with(&format!("{id}):")));
        let allowed = handler.and_then(|handler| handler.split_once("allow_header: Bytes(b\"")?.1.split('"').next());
        let methods = allowed.unwrap_or("ANY").split(',');
        let methods = methods.filter(|method| *method != "HEAD" && !pattern.starts_with("/proffer.api."));
        routes.extend(methods.map(|method| Route {
            port,
            method: method.to_owned(),
            pattern: pattern.to_owned(),
        }));
    }
    routes
}

fn add_commands(path: &str, command: &clap::Command, commands: &mut BTreeSet<String>) {
    for below in command.get_subcommands().filter(|below| below.get_name() != "help") {
        add_commands(format!("{path} {}", below.get_name()).trim(), below, commands);
    }
    if !path.is_empty() && !command.is_subcommand_required_set() {
        commands.insert(path.to_owned());
    }
}

/// The values of a message's field `type`, or the fields of its oneof.
fn call_types(call: &MessageDescriptor) -> Vec<String> {
    let mut kinds = Vec::new();
    if let Some(prost_reflect::Kind::Enum(types)) = call.get_field_by_name("type").map(|field| field.kind()) {
        kinds.extend(types.values().map(|value| value.name().to_owned()));
    }
    for oneof in call.oneofs() {
        kinds.extend(oneof.fields().map(|field| field.name().to_owned()));
    }
    kinds.retain(|kind| kind != "UNKNOWN");
    kinds
}

/// The page that a GET shows, or the change that a POST makes.
fn page_keys(method: &str, rest: &str) -> Vec<String> {
    let (target, form) = first_word(rest);
    let path = target.split('?').next().unwrap_or_default();
    let variant = |debug: &str| {
        debug
            .split(|c: char| !c.is_alphanumeric())
            .next()
            .unwrap_or_default()
            .to_owned()
    };
    if method == "GET" && path.starts_with("/ui/") {
        return vec![format!(
            "page PageRoute::{}",
            variant(&format!("{:?}", PageRoute::of(path)))
        )];
    }
    let change = path
        .strip_prefix("/ui/do/")
        .and_then(|verb| Action::read(verb, &Query::read(path, form)));
    let Some(debug) = change.map(|change| format!("{change:?}")) else {
        return Vec::new();
    };
    let act = debug
        .split_once("action: ")
        .map(|(_, act)| format!("page WorkloadAction::{}", variant(act)));
    act.into_iter()
        .chain([format!("page Action::{}", variant(&debug))])
        .collect()
}

/// The concatenated files below a directory.
fn sources(directory: &Path) -> anyhow::Result<String> {
    let mut text = String::new();
    for entry in std::fs::read_dir(directory)? {
        let path = entry?.path();
        text += &match path.is_dir() {
            true => sources(&path)?,
            false => String::from_utf8_lossy(&std::fs::read(&path)?).into_owned(),
        };
    }
    Ok(text)
}

/// The variants of a public enum in formatted source code.
fn variants<'a>(source: &'a str, name: &str) -> anyhow::Result<impl Iterator<Item = &'a str> + use<'a>> {
    let (_, body) = source
        .split_once(&format!("\npub enum {name} {{\n"))
        .with_context(|| format!("no enum {name}"))?;
    let lines = body.lines().take_while(|line| *line != "}");
    let names = lines.filter_map(|line| line.strip_prefix("    ")?.split(|c: char| !c.is_alphanumeric()).next());
    Ok(names.filter(|name| !name.is_empty()))
}
