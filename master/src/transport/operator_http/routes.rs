//! The operator's routes. The router and the OpenAPI description are built from the same list.

use axum::routing::{MethodRouter, get, post};

use super::{
    Context, agents, calls, configuration, findings, frameworks, health, metrics, openapi, roles, state, summary, tasks,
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

/// Returns the routes about the cluster, which followers forward to the leader.
pub(super) fn forwarded() -> Vec<Route> {
    let calls = |path| {
        route(
            path,
            "Handles a call of the v1 operator API",
            Kind::Calls,
            post(calls::answer),
        )
    };
    const NONE: &[Parameter] = &[];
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
        route("/state", "Shows the whole cluster", Kind::Page(NONE), get(state::page)),
        route(
            "/state-summary",
            "Shows agents and frameworks with task counts",
            Kind::Page(NONE),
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
            "/roles",
            "Lists roles with weights, quotas and usage",
            Kind::Page(NONE),
            get(roles::page),
        ),
        route(
            "/weights",
            "Lists the weights of roles",
            Kind::List,
            get(configuration::weights),
        ),
        route(
            "/quota",
            "Lists the quotas of roles",
            Kind::Page(NONE),
            get(configuration::quota),
        ),
        route(
            "/maintenance/schedule",
            "Shows the maintenance schedule",
            Kind::Page(NONE),
            get(configuration::maintenance_schedule),
        ),
        route(
            "/maintenance/status",
            "Lists machines that are draining or down",
            Kind::Page(NONE),
            get(configuration::maintenance_status),
        ),
    ]
}

/// Returns the routes about this master.
pub(super) fn local() -> Vec<Route> {
    const NONE: Kind = Kind::Page(&[]);
    vec![
        route(
            "/health",
            "Shows the master's status in its group",
            NONE,
            get(health::health),
        ),
        route(
            "/livez",
            "Liveness probe: returns 200 while the process runs",
            NONE,
            get(health::live),
        ),
        route(
            "/readyz",
            "Readiness probe: returns 200, or 503 with the reason",
            NONE,
            get(health::ready),
        ),
        route("/flags", "Shows the master's settings", NONE, get(configuration::flags)),
        route("/version", "Shows the version", NONE, get(health::version)),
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
        route(
            "/metrics/snapshot",
            "Shows metrics under their Mesos names",
            NONE,
            get(metrics::snapshot_page),
        ),
        route("/openapi.json", "Describes this API", NONE, get(openapi::page)),
    ]
}
