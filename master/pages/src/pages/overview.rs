//! The overview page: findings, capacity, agents, roles and recent events.

use super::{PageContent, View, agents, events};
use crate::agent_map::Map;
use crate::components::{self, Bar, Body, Cell, Choice, FindingRow, Heading, Link, Section};
use crate::findings::{Severity, headline};
use crate::links;
use crate::model::{AgentState, Amounts, KINDS, Role};
use crate::pagination::{Column, Key, List};
use crate::query::Query;
use crate::roles::{WaitReason, depth, wants_below, words};
use crate::state_labels::Shape;
use crate::text::{count, percent, things};

/// Up to this many agents are shown as a table instead of a map.
const LISTED_MAX: usize = 12;
/// The numbers of findings, events and roles shown.
const FINDS: usize = 12;
const EVENTS: usize = 8;
const ROLES: usize = 8;

pub(super) fn show(view: &View<'_>) -> PageContent {
    let said = headline(view.model, view.findings);
    let answer = Heading {
        title: said.title,
        line: said.line,
        ..Heading::default()
    };
    let mut sections = Vec::new();
    if !view.findings.list.is_empty() {
        sections.push(Section::new("finds", "", Body::Findings(finds(view))));
    }
    if view.model.leader.is_none() {
        sections.push(super::masters::group(view));
        return PageContent {
            answer,
            sections,
            ..PageContent::default()
        };
    }
    if view.model.agents.is_empty() {
        let start = "Start the first agent: `proffer agent --master ADDRESS`. Its resources are shown here.";
        sections.push(Section::new(
            "room",
            "Capacity",
            Body::Words(vec![Cell::Quiet(start.to_owned())]),
        ));
    } else {
        sections.push(room(view));
        sections.push(agents_part(view));
    }
    sections.push(role_allocation(view));
    let lately = Section::new("lately", "Recent events", Body::Feed(events::lines(view, EVENTS)));
    sections.push(lately.more("All events", "/ui/events").wide("c5"));
    PageContent {
        answer,
        sections,
        ..PageContent::default()
    }
}

/// Returns the text of a link to the full list.
fn all_of(number: usize, one: &str) -> String {
    match number {
        0 | 1 => format!("All {one}s"),
        number => format!("All {}", things(number as u64, one)),
    }
}

fn finds(view: &View<'_>) -> Vec<FindingRow> {
    let find = |finding: &crate::findings::Finding| FindingRow {
        shape: match finding.severity {
            Severity::Bad => Shape::Bad,
            Severity::Warn => Shape::Warn,
            Severity::Note => Shape::Away,
        },
        sentence: crate::text::plain(&finding.sentence),
        reason: crate::text::plain(&finding.reason),
        link: Link::new(finding.link, &finding.page),
    };
    view.findings.list.iter().take(FINDS).map(find).collect()
}

fn room(view: &View<'_>) -> Section {
    let there = view
        .model
        .agents
        .iter()
        .filter(|agent| agent.state != AgentState::Unreachable);
    let (mut total, mut allocated, mut used, mut offered) = <(Amounts, Amounts, Amounts, Amounts)>::default();
    for agent in there {
        total += agent.total;
        allocated += agent.allocated;
        used += agent.used;
        offered += agent.offered;
    }
    let works = || {
        view.model
            .agents
            .iter()
            .filter(|agent| agent.state == AgentState::Active)
    };
    let most = |kind: &str| {
        let free = works()
            .map(|agent| agent.total.without(&agent.allocated).get(kind))
            .max()
            .unwrap_or_default();
        let most = format!("at most {} on one agent", components::shown(kind, free));
        match agents::in_use(&used, kind) {
            used if used.is_empty() => most,
            used => format!("{used}, {most}"),
        }
    };
    let resources = components::resources(&total, &allocated, &used, &offered, most);
    Section::new("room", "Capacity", Body::Resources(resources))
}

fn agents_part(view: &View<'_>) -> Section {
    let all = view.model.agents.len();
    let more = all_of(all, "agent");
    if all <= LISTED_MAX {
        let table = agents::table(view, view.model.agents.iter().collect(), &Query::read("/ui/agents", ""));
        return Section::new("agents", "Agents", Body::Table(table)).more(more, "/ui/agents");
    }
    let capacity = view.model.capacity();
    let asked = view
        .query
        .get("by")
        .filter(|asked| KINDS.iter().any(|(kind, _)| kind == asked));
    let by = asked.unwrap_or("cpus");
    let choice = |(kind, words): &(&str, &str)| Choice {
        text: (*words).to_owned(),
        count: String::new(),
        href: view.query.with(&[("by", if *kind == "cpus" { "" } else { kind })]),
        on: *kind == by,
    };
    let kinds = KINDS.iter().filter(|(kind, _)| capacity.get(kind) > 0);
    let has_racks = view.model.agents.iter().any(|agent| !agent.rack().is_empty());
    let note = format!(
        "by allocated {}{}",
        words(by),
        if has_racks { ", in racks" } else { "" }
    );
    Section::new("agents", "Agents", Body::Map(Map::of(view.model, by, |_| true)))
        .note(note)
        .choices(kinds.map(choice).collect())
        .more(more, "/ui/agents")
}

/// Builds the table of top-level roles, by dominant share.
fn role_allocation(view: &View<'_>) -> Section {
    let capacity = view.model.capacity();
    let top = view.model.roles.iter().filter(|(name, _)| depth(name) == 0);
    let mut top: Vec<_> = top
        .map(|(name, role)| (role.allocated.largest_share(&capacity), name.as_str(), role))
        .collect();
    top.sort_by_key(|(share, name, _)| (std::cmp::Reverse(*share), *name));
    top.truncate(ROLES);
    type Row<'a> = (u64, &'a str, &'a Role);
    type Of<'a> = Column<'a, Row<'a>>;
    let list = List {
        columns: vec![
            Of::text(
                "",
                "Role",
                |row| Key::Text(row.1),
                |row| Cell::named(row.1, links::role(row.1)),
            ),
            Of::text(
                "",
                "Share",
                |row| row.0.into(),
                move |row| Cell::Bar(share(row.2, &capacity)),
            )
            .class("bars"),
            Of::number("share", "%", |row| row.0.into(), |row| Cell::Text(percent(row.0))),
            Of::number(
                "",
                "Tasks",
                |row| row.2.tasks.into(),
                |row| Cell::Text(count(row.2.tasks)),
            ),
            Of::text("", "Wants more", |_| Key::Number(0), |row| wanting(view, row.1)),
        ],
        id: |row| (row.1, ""),
        order: "-share",
    };
    let mut table = list.table(top, &Query::read("/ui/roles", ""));
    for head in &mut table.heads {
        head.href.clear();
    }
    table.empty = vec![Cell::Quiet("No framework has subscribed yet.".to_owned())];
    Section::new("roles", "Allocation by role", Body::Table(table))
        .note("dominant share, with the fair share marked")
        .more(all_of(view.model.roles.len(), "role"), "/ui/roles")
        .wide("c7")
}

/// Returns a bar with a role's dominant share, its usage and its fair share.
pub(super) fn share(role: &Role, capacity: &Amounts) -> Bar {
    let (kind, share) = role.allocated.largest(capacity);
    let bar = Bar::of(share, 0, 1000);
    let bar = bar.used(role.in_use.get(kind), capacity.get(kind));
    match role.fair {
        Some(fair) => bar.marked(fair),
        None => bar,
    }
}

/// Returns a cell that says what a role is waiting for.
pub(super) fn wanting(view: &View<'_>, name: &str) -> Cell {
    match wants_below(view.model, &view.free, name) {
        WaitReason::Nothing => Cell::Quiet("no".to_owned()),
        WaitReason::Limit(resource) => Cell::State(Shape::Warn, format!("at its limit for {}", words(&resource))),
        WaitReason::InUse(resource) => Cell::Text(format!("{resource}, which are in use")),
        WaitReason::More => Cell::Text("yes".to_owned()),
    }
}
