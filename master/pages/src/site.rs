//! Answers requests for pages: an address and a model go in, HTML comes out.

use askama::Template;

use crate::assets;
use crate::elsewhere::{self, PageLink};
use crate::findings::{self, Known};
use crate::model::{JOB, Master, Millis, Model, SERVICE};
use crate::pages::{self, Extras, Found, Shown, View};
use crate::parts::{Answer, Body, Cell, Choice, Link, Section};
use crate::place::Place;
use crate::query::Query;
use crate::reader::Reader;
use crate::roles;
use crate::text::{clock, count, encoded, name};

/// Colours that a reader chose over those of the system.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Hash)]
pub enum Theme {
    /// As the system has it.
    #[default]
    System,
    /// Dark on light.
    Light,
    /// Light on dark.
    Dark,
}

impl Theme {
    /// The name of the cookie that keeps the choice.
    pub const COOKIE: &str = "proffer-theme";

    /// From its name.
    pub fn named(name: &str) -> Self {
        match name {
            "light" => Self::Light,
            "dark" => Self::Dark,
            _ => Self::System,
        }
    }

    /// Its name.
    pub fn name(self) -> &'static str {
        match self {
            Self::System => "system",
            Self::Light => "light",
            Self::Dark => "dark",
        }
    }

    /// From the header `Cookie`.
    pub fn of_cookie(header: &str) -> Self {
        let mut cookies = header.split(';').filter_map(|cookie| cookie.trim().split_once('='));
        cookies
            .find(|(name, _)| *name == Self::COOKIE)
            .map_or(Self::System, |(_, value)| Self::named(value))
    }
}

/// A request for a page.
#[derive(Debug, Clone, Copy)]
pub struct Asked<'a> {
    /// The path.
    pub path: &'a str,
    /// What is behind its `?`.
    pub query: &'a str,
    /// The colours.
    pub theme: Theme,
    /// Who asks.
    pub reader: &'a Reader,
    /// The master that the browser reaches.
    pub served_by: &'a str,
    /// Its version.
    pub version: &'a str,
    /// Links to pages of other programs.
    pub links: &'a [PageLink],
}

/// The answer to a request.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Reply {
    /// A page with its status.
    Page(u16, String),
    /// The page is at this address.
    Elsewhere(String),
}

/// An entry of the menu.
struct Entry {
    text: &'static str,
    href: &'static str,
    count: String,
    on: bool,
}

#[derive(Template)]
#[template(path = "page.html", whitespace = "minimize")]
struct Page<'a> {
    title: String,
    theme: Theme,
    cluster: &'a str,
    menu: Vec<Vec<Entry>>,
    themes: Vec<Choice>,
    answer: Answer,
    sections: Vec<Section>,
    /// The same page at the other masters.
    others: Vec<Link>,
    /// Where changes of this page come from; nothing where it does not change.
    live: String,
    here: String,
    at: String,
    asked: Asked<'a>,
    leader: Option<&'a str>,
    term: u64,
    found: &'a str,
    hash: &'a str,
}

/// Answers a request.
pub fn reply(model: &Model, now: Millis, asked: Asked<'_>, extras: &Extras) -> Reply {
    let place = Place::of(asked.path);
    let query = Query::read(asked.path, asked.query);
    let known: Vec<Known> = query.all("ignore").filter_map(|known| known.parse().ok()).collect();
    let findings = findings::look(model, now, &known);
    let view = View {
        model,
        now,
        query: &query,
        reader: asked.reader,
        findings: &findings,
        extras,
        free: roles::free(model),
    };
    let shown = match pages::show(&view, &place) {
        // A part of the cluster is not known: nothing is said to be missing then.
        Found::Page(shown) if shown.is_missing && model.leader.is_none() => leaderless(&view),
        Found::Page(shown) => shown,
        Found::Elsewhere(address) => return Reply::Elsewhere(address),
    };
    let status = match (shown.is_missing, shown.is_forbidden) {
        (true, _) => 404,
        (false, true) => 403,
        (false, false) => 200,
    };
    let Shown {
        mut answer, sections, ..
    } = shown;
    answer.actions.extend(elsewhere::on(asked.links, model, now, &place));
    let here = match asked.query {
        "" => asked.path.to_owned(),
        query => format!("{}?{query}", asked.path),
    };
    let is_live = !matches!(place, Place::Ask(_) | Place::Keys | Place::Nowhere | Place::Find);
    let page = Page {
        title: format!("{} · {}", answer.title, name(&model.cluster)),
        theme: asked.theme,
        cluster: &model.cluster,
        menu: menu(model, &place),
        themes: themes(asked.theme, &here),
        answer,
        sections,
        others: others(model, asked.served_by, &here),
        live: if is_live {
            format!("/ui/live?page={}", encoded(&here, "/"))
        } else {
            String::new()
        },
        here,
        at: clock(model.at, now),
        asked,
        leader: model.leader.as_deref(),
        term: model.term,
        found: query.get("q").filter(|_| place == Place::Find).unwrap_or_default(),
        hash: assets::hash(),
    };
    match page.render() {
        Ok(html) => Reply::Page(status, html),
        // Writing into memory does not fail, and templates call nothing that does.
        Err(error) => Reply::Page(500, error.to_string()),
    }
}

#[derive(Template)]
#[template(path = "login.html", whitespace = "minimize")]
struct Login<'a> {
    theme: Theme,
    back: &'a str,
    refusal: &'a str,
    hash: &'a str,
}

/// The page at which people log in. It tells nothing of the cluster.
pub fn login(theme: Theme, back: &str, refusal: &str) -> String {
    let page = Login {
        theme,
        back,
        refusal,
        hash: assets::hash(),
    };
    page.render().unwrap_or_default()
}

/// The colours that one can choose; then one is back on this page.
fn themes(theme: Theme, here: &str) -> Vec<Choice> {
    let choice = |other: Theme| Choice {
        text: other.name().to_owned(),
        count: String::new(),
        href: format!("/ui/theme/{}?back={}", other.name(), encoded(here, "/")),
        on: other == theme,
    };
    [Theme::System, Theme::Light, Theme::Dark].map(choice).into()
}

/// The page at the masters that answer, for whom the one that serves it has gone.
fn others(model: &Model, served_by: &str, here: &str) -> Vec<Link> {
    let masters = model.masters.iter();
    let others = masters.filter(|master| master.address != served_by && master.answers != Some(false));
    // With the scheme by which this page came.
    let link = |master: &Master| Link::new(name(&master.address), format!("//{}{here}", master.address));
    others.map(link).collect()
}

/// Without a leader nobody knows what is there.
fn leaderless(view: &View<'_>) -> Shown {
    match pages::show(view, &Place::Overview) {
        Found::Page(shown) => shown,
        Found::Elsewhere(_) => Shown::default(),
    }
}

fn menu(model: &Model, place: &Place) -> Vec<Vec<Entry>> {
    let here = place.menu();
    let entry = |text, href: &'static str, number: Option<usize>| Entry {
        text,
        href,
        // Without a leader nobody knows how many there are, but for the masters.
        count: number
            .filter(|_| model.leader.is_some() || href == "/ui/masters")
            .map_or_else(String::new, |number| count(number as u64)),
        on: here == href,
    };
    let active = model.frameworks.iter().map(|framework| framework.tasks as usize).sum();
    vec![
        vec![
            entry("Cluster", "/ui/", None),
            entry("Agents", "/ui/agents", Some(model.agents.len())),
            entry("Tasks", "/ui/tasks", Some(active)),
            entry("Services", "/ui/services", Some(model.of_kind(SERVICE).count())),
            entry("Streaming", "/ui/streaming", Some(model.of_kind(JOB).count())),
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

/// The parts of a page that change while it is open, by the ids of their elements. Text of users has no `<` left that could begin one.
pub fn parts(html: &str) -> Vec<(&str, &str)> {
    let begin = html.split("<!--part ").skip(1);
    let part = |rest: &'_ str| -> Option<(usize, usize, usize)> {
        let id = rest.find("-->")?;
        Some((id, id + 3, rest.find("<!--end-->")?))
    };
    begin
        .filter_map(|rest| part(rest).map(|(id, from, to)| (&rest[..id], rest[from..to].trim())))
        .collect()
}
