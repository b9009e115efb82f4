//! The operator's routes. The router and the OpenAPI description are built from the same list.

use axum::routing::{MethodRouter, get, post};

use super::{
    Context, agents, calls, configuration, findings, frameworks, health, metrics, openapi, roles, state, summary,
    task_search_page, tasks,
};

pub(super) struct Route {
    pub(super) path: &'static str,
    pub(super) summary: &'static str,
    pub(super) kind: Kind,
    pub(super) handler: MethodRouter<Context>,
}

/// The request and response format of a route.
#[derive(Clone, Copy)]
pub(super) enum Kind {
    /// The v1 operator API.
    Calls,
    /// GET with these parameters, returning a JSON object.
    Page(&'static [Parameter]),
    /// GET, returning a JSON array.
    List,
    /// GET, returning text.
    Text,
    /// GET, returning a redirect.
    Redirect,
}

/// A query parameter's name and description.
pub(super) type Parameter = (&'static str, &'static str);

fn route(path: &'static str, summary: &'static str, kind: Kind, handler: MethodRouter<Context>) -> Route {
    Route {
        path,
        summary,
        kind,
        handler,
    }
}

/// Returns a route without parameters whose response is a JSON object.
fn json(path: &'static str, summary: &'static str, handler: MethodRouter<Context>) -> Route {
    route(path, summary, Kind::Page(&[]), handler)
}

/// Returns the routes about the cluster, which followers forward to the leader.
pub(super) fn forwarded() -> Vec<Route> {
    const CALLS: &str = "Handles a call of the v1 operator API";
    let calls = |path| route(path, CALLS, Kind::Calls, post(calls::handle));
    const AGENT: &[Parameter] = &[("slave_id", "Only the agent with this id")];
    const FRAMEWORK: &[Parameter] = &[("framework_id", "Only the framework with this id")];
    const IGNORE: &[Parameter] = &[("ignore", "Findings to omit, as KIND or KIND=NAME; may be repeated")];
    const TASKS: &[Parameter] = &[
        ("framework_id", "Only tasks of the framework with this id"),
        ("task_id", "Only tasks with this id"),
        ("limit", "Number of tasks; 100 by default, -1 for all"),
        ("offset", "Number of tasks to skip"),
        ("order", "`asc` for the oldest task first"),
    ];
    vec![
        calls("/api/v1"),
        calls("/api/v1/"),
        calls("/api/v1/operator"),
        route(
            "/status",
            "Shows the cluster's health findings",
            Kind::Page(IGNORE),
            get(findings::page),
        ),
        route(
            "/agents/problems",
            "Lists the problems of agents and their volumes",
            Kind::List,
            get(findings::agent_problems),
        ),
        json("/state", "Shows the whole cluster", get(state::page)),
        json(
            "/state-summary",
            "Shows agents and frameworks with task counts",
            get(summary::page),
        ),
        route("/slaves", "Lists agents", Kind::Page(AGENT), get(agents::page)),
        route(
            "/frameworks",
            "Lists frameworks with their tasks",
            Kind::Page(FRAMEWORK),
            get(frameworks::page),
        ),
        route(
            "/tasks",
            "Lists tasks, the latest first",
            Kind::Page(TASKS),
            get(tasks::page),
        ),
        route(
            "/tasks/search",
            "Searches active and finished tasks",
            Kind::Page(task_search_page::PARAMETERS),
            get(task_search_page::page),
        ),
        json("/roles", "Lists roles with weights, quotas and usage", get(roles::page)),
        route(
            "/weights",
            "Lists the weights of roles",
            Kind::List,
            get(configuration::weights),
        ),
        json("/quota", "Lists the quotas of roles", get(configuration::quota)),
        json(
            "/maintenance/schedule",
            "Shows the maintenance schedule",
            get(configuration::maintenance_schedule),
        ),
        json(
            "/maintenance/status",
            "Lists machines that are draining or down",
            get(configuration::maintenance_status),
        ),
    ]
}

/// Returns the routes about this master.
pub(super) fn local() -> Vec<Route> {
    vec![
        json("/health", "Shows the master's status in its group", get(health::health)),
        json(
            "/livez",
            "Liveness probe: returns 200 while the process runs",
            get(health::live),
        ),
        json(
            "/readyz",
            "Readiness probe: returns 200, or 503 with the reason",
            get(health::ready),
        ),
        json("/flags", "Shows the master's settings", get(configuration::flags)),
        json("/version", "Shows the version", get(health::version)),
        route(
            "/redirect",
            "Redirects to the leading master",
            Kind::Redirect,
            get(health::redirect),
        ),
        route(
            "/metrics",
            "Shows metrics for Prometheus",
            Kind::Text,
            get(metrics::page),
        ),
        json(
            "/metrics/snapshot",
            "Shows metrics under their Mesos names",
            get(metrics::snapshot_page),
        ),
        json("/openapi.json", "Describes this API", get(openapi::page)),
    ]
}
