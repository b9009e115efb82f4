//! Page rendering: turns a URL and a cluster model into HTML.

use askama::Template;

use crate::assets;
use crate::components::{Body, Cell, Choice, Heading, Link, Section};
use crate::external_links::{self, PageLink};
use crate::findings::{self, IgnoreRule};
use crate::model::{BATCH_JOB, Master, Millis, Model, SERVICE, STREAMING_JOB};
use crate::pages::{self, Extras, PageContent, PageResult, View};
use crate::query::Query;
use crate::roles;
use crate::route::PageRoute;
use crate::text::{clock, count, encoded, name};
use crate::viewer::Viewer;

/// The colour theme.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub enum Theme {
    /// Follow the system setting.
    #[default]
    System,
    Light,
    Dark,
}

impl Theme {
    /// The name of the cookie that stores the theme.
    pub const COOKIE: &str = "proffer-theme";

    pub fn named(name: &str) -> Self {
        match name {
            "light" => Self::Light,
            "dark" => Self::Dark,
            _ => Self::System,
        }
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::System => "system",
            Self::Light => "light",
            Self::Dark => "dark",
        }
    }

    /// Reads the theme from a `Cookie` header.
    pub fn from_cookie(header: &str) -> Self {
        let mut cookies = header.split(';').filter_map(|cookie| cookie.trim().split_once('='));
        cookies
            .find(|(name, _)| *name == Self::COOKIE)
            .map_or(Self::System, |(_, value)| Self::named(value))
    }
}

/// A request for a page.
#[derive(Debug, Clone, Copy)]
pub struct RenderRequest<'a> {
    pub path: &'a str,
    pub query: &'a str,
    pub theme: Theme,
    /// The user who requests the page, with their permissions.
    pub viewer: &'a Viewer,
    /// The master that the browser is connected to.
    pub served_by: &'a str,
    pub version: &'a str,
    /// The operator-configured links to external tools, such as dashboards.
    pub links: &'a [PageLink],
}

/// The response to a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// A page with its status.
    Page(u16, String),
    /// A redirect to this URL.
    Redirect(String),
}

struct MenuEntry {
    text: &'static str,
    href: &'static str,
    count: String,
    selected: bool,
}

#[derive(Template)]
#[template(path = "page.html", whitespace = "minimize")]
struct Page<'a> {
    title: String,
    theme: Theme,
    cluster: &'a str,
    menu: Vec<Vec<MenuEntry>>,
    themes: Vec<Choice>,
    heading: Heading,
    sections: Vec<Section>,
    /// The same page on the other masters.
    other_masters: Vec<Link>,
    /// The URL of the live update stream; empty for a static page.
    live: String,
    current_url: String,
    at: String,
    request: RenderRequest<'a>,
    leader: Option<&'a str>,
    term: u64,
    search_text: &'a str,
    hash: &'a str,
}

/// Renders the page for a request.
pub fn reply(model: &Model, now: Millis, request: RenderRequest<'_>, extras: &Extras) -> Reply {
    let route = PageRoute::of(request.path);
    let query = Query::read(request.path, request.query);
    let rules: Vec<IgnoreRule> = query.all("ignore").filter_map(|rule| rule.parse().ok()).collect();
    let findings = findings::evaluate(model, now, &rules);
    let view = View {
        model,
        now,
        query: &query,
        viewer: request.viewer,
        findings: &findings,
        extras,
        free: roles::free(model),
    };
    let content = match pages::show(&view, &route) {
        // Without a leader, an object cannot be reported as missing.
        PageResult::Page(content) if content.is_missing && model.leader.is_none() => leaderless(&view),
        PageResult::Page(content) => content,
        PageResult::Redirect(address) => return Reply::Redirect(address),
    };
    let status = match (content.is_missing, content.is_forbidden) {
        (true, _) => 404,
        (false, true) => 403,
        (false, false) => 200,
    };
    let PageContent {
        mut heading, sections, ..
    } = content;
    heading
        .actions
        .extend(external_links::for_page(request.links, model, now, &route, extras));
    let current_url = match request.query {
        "" => request.path.to_owned(),
        query => format!("{}?{query}", request.path),
    };
    let is_live = match route {
        PageRoute::Confirm(_) | PageRoute::Keys | PageRoute::NotFound | PageRoute::Find => false,
        PageRoute::File { .. } => query.get("q").is_none(),
        _ => true,
    };
    let page = Page {
        title: format!("{} · {}", heading.title, name(&model.cluster)),
        theme: request.theme,
        cluster: &model.cluster,
        menu: menu(model, &route),
        themes: themes(request.theme, &current_url),
        heading,
        sections,
        other_masters: other_masters(model, request.served_by, &current_url),
        live: if is_live {
            format!("/ui/live?page={}", encoded(&current_url, "/"))
        } else {
            String::new()
        },
        current_url,
        at: clock(model.at, now),
        request,
        leader: model.leader.as_deref(),
        term: model.term,
        search_text: query.get("q").filter(|_| route == PageRoute::Find).unwrap_or_default(),
        hash: assets::hash(),
    };
    match page.render() {
        Ok(html) => Reply::Page(status, html),
        // Rendering to memory cannot fail.
        Err(error) => Reply::Page(500, error.to_string()),
    }
}

#[derive(Template)]
#[template(path = "login.html", whitespace = "minimize")]
struct Login<'a> {
    theme: Theme,
    back: &'a str,
    error: &'a str,
    hash: &'a str,
}

/// Renders the login page, which reveals nothing about the cluster.
pub fn login(theme: Theme, back: &str, error: &str) -> String {
    let page = Login {
        theme,
        back,
        error,
        hash: assets::hash(),
    };
    page.render().unwrap_or_default()
}

/// Returns the theme links, each of which returns to this page.
fn themes(theme: Theme, current_url: &str) -> Vec<Choice> {
    let choice = |other: Theme| Choice {
        text: other.name().to_owned(),
        count: String::new(),
        href: format!("/ui/theme/{}?back={}", other.name(), encoded(current_url, "/")),
        selected: other == theme,
    };
    [Theme::System, Theme::Light, Theme::Dark].map(choice).into()
}

/// Returns links to this page on the other reachable masters, as a fallback if this one fails.
fn other_masters(model: &Model, served_by: &str, current_url: &str) -> Vec<Link> {
    let masters = model.masters.iter();
    let other_masters = masters.filter(|master| master.address != served_by && !master.is_unreachable());
    // Scheme-relative.
    let link = |master: &Master| Link::new(name(&master.address), format!("//{}{current_url}", master.address));
    other_masters.map(link).collect()
}

/// Returns the overview, which is all that can be shown without a leader.
fn leaderless(view: &View<'_>) -> PageContent {
    match pages::show(view, &PageRoute::Overview) {
        PageResult::Page(content) => content,
        PageResult::Redirect(_) => PageContent::default(),
    }
}

fn menu(model: &Model, route: &PageRoute) -> Vec<Vec<MenuEntry>> {
    let current_entry = route.menu();
    let entry = |text, href: &'static str, number: Option<usize>| MenuEntry {
        text,
        href,
        // Without a leader, only the number of masters is known.
        count: number
            .filter(|_| model.leader.is_some() || href == "/ui/masters")
            .map_or_else(String::new, |number| count(number as u64)),
        selected: current_entry == href,
    };
    let active = model.frameworks.iter().map(|framework| framework.tasks as usize).sum();
    vec![
        vec![
            entry("Cluster", "/ui/", None),
            entry("Agents", "/ui/agents", Some(model.agents.len())),
            entry("Tasks", "/ui/tasks", Some(active)),
            entry(
                "Services",
                "/ui/services",
                Some(model.workloads_of_kind(SERVICE).count()),
            ),
            entry("Jobs", "/ui/jobs", Some(model.workloads_of_kind(BATCH_JOB).count())),
            entry(
                "Streaming",
                "/ui/streaming",
                Some(model.workloads_of_kind(STREAMING_JOB).count()),
            ),
            entry("Frameworks", "/ui/frameworks", Some(model.frameworks.len())),
            entry("Roles", "/ui/roles", Some(model.roles.len())),
            entry("Offers", "/ui/offers", Some(model.offers.len())),
        ],
        vec![
            entry("Masters", "/ui/masters", Some(model.masters.len())),
            entry("Maintenance", "/ui/maintenance", Some(model.machines.len())),
        ],
    ]
}

/// Splits a page into its live fragments, by element id. User text is escaped, so it cannot contain a marker.
pub fn parts(html: &str) -> Vec<(&str, &str)> {
    let marked = html.split("<!--part ").skip(1);
    marked
        .filter_map(|rest| {
            let (id, rest) = rest.split_once("-->")?;
            Some((id, rest.split_once("<!--end-->")?.0.trim()))
        })
        .collect()
}
