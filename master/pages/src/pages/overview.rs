//! The overview page: findings (detected health problems), capacity, agents, roles and recent events.

use super::{PageContent, View, agents, events};
use crate::agent_map::Map;
use crate::components::{self, Bar, Body, Cell, Choice, FindingRow, Heading, Link, Section};
use crate::findings::{Severity, headline};
use crate::model::{AgentState, Amounts, RESOURCE_KINDS, Role};
use crate::pagination::{Column, Key, List};
use crate::query::Query;
use crate::roles::{WaitReason, depth, display_name, holders, subtree_wait_reason};
use crate::state_labels::Icon;
use crate::text::{count, percent, pluralize};

/// Up to this many agents are shown as a table instead of a map.
const AGENT_ROWS_MAX: usize = 12;
/// The maximum numbers of findings, events and roles on the page.
const FINDINGS_MAX: usize = 12;
const EVENTS_MAX: usize = 8;
const ROLES_MAX: usize = 8;

pub(super) fn show(view: &View<'_>) -> PageContent {
    let summary = headline(view.model, view.findings);
    let heading = Heading::new(summary.title, summary.line);
    let mut sections = Vec::new();
    if !view.findings.list.is_empty() {
        sections.push(Section::new("finds", "", Body::Findings(finding_rows(view))));
    }
    if view.model.leader.is_none() {
        sections.push(super::masters::masters_table(view));
        return PageContent::new(heading, sections);
    }
    if view.model.agents.is_empty() {
        let start = "Start the first agent: `proffer agent --master ADDRESS`. Its resources are shown here.";
        sections.push(Section::new("room", "Capacity", Body::note(start)));
    } else {
        sections.push(capacity_section(view));
        sections.push(agents_section(view));
    }
    sections.push(role_allocation(view));
    let recent = Section::new("lately", "Recent events", Body::Feed(events::lines(view, EVENTS_MAX)));
    sections.push(recent.more("All events", "/ui/events").width("c5"));
    PageContent::new(heading, sections)
}

/// Returns the text of a link to the full list.
fn view_all_label(number: usize, noun: &str) -> String {
    match number {
        0 | 1 => format!("All {noun}s"),
        number => format!("All {}", pluralize(number as u64, noun)),
    }
}

fn finding_rows(view: &View<'_>) -> Vec<FindingRow> {
    let to_row = |finding: &crate::findings::Finding| FindingRow {
        icon: match finding.severity {
            Severity::Bad => Icon::Bad,
            Severity::Warn => Icon::Warn,
            Severity::Note => Icon::Away,
        },
        sentence: crate::text::plain(&finding.sentence),
        reason: crate::text::plain(&finding.reason),
        link: Link::new(finding.link, &finding.page),
    };
    view.findings.list.iter().take(FINDINGS_MAX).map(to_row).collect()
}

fn capacity_section(view: &View<'_>) -> Section {
    let all_agents = || view.model.agents.iter();
    let (mut total, mut allocated, mut used, mut offered) = <(Amounts, Amounts, Amounts, Amounts)>::default();
    for agent in all_agents().filter(|agent| agent.state != AgentState::Unreachable) {
        total += agent.total;
        allocated += agent.allocated;
        used += agent.used;
        offered += agent.offered;
    }
    let largest_free = |kind: &str| {
        let free = all_agents()
            .filter(|agent| agent.state == AgentState::Active)
            .map(|agent| agent.total.saturating_sub(&agent.allocated).get(kind))
            .max()
            .unwrap_or_default();
        let largest_free = format!("at most {} on one agent", components::format_amount(kind, free));
        match agents::in_use(&used, kind) {
            used if used.is_empty() => largest_free,
            used => format!("{used}, {largest_free}"),
        }
    };
    let resources = components::resources(&total, &allocated, &used, &offered, largest_free);
    Section::new("room", "Capacity", Body::Resources(resources))
}

fn agents_section(view: &View<'_>) -> Section {
    let total = view.model.agents.len();
    let more = view_all_label(total, "agent");
    if total <= AGENT_ROWS_MAX {
        let table = agents::table(view, view.model.agents.iter().collect(), &Query::read("/ui/agents", ""));
        return Section::table("agents", "Agents", table).more(more, "/ui/agents");
    }
    let capacity = view.model.capacity();
    let requested = view
        .query
        .get("by")
        .filter(|requested| RESOURCE_KINDS.iter().any(|(kind, _)| kind == requested));
    let resource = requested.unwrap_or("cpus");
    let choice = |(kind, words): &(&str, &str)| Choice {
        text: (*words).to_owned(),
        count: String::new(),
        href: view.query.with(&[("by", if *kind == "cpus" { "" } else { kind })]),
        selected: *kind == resource,
    };
    let kinds = RESOURCE_KINDS.iter().filter(|(kind, _)| capacity.get(kind) > 0);
    let has_racks = view.model.agents.iter().any(|agent| !agent.rack().is_empty());
    let note = format!(
        "by allocated {}{}",
        display_name(resource),
        if has_racks { ", in racks" } else { "" }
    );
    Section::new("agents", "Agents", Body::Map(Map::new(view.model, resource, |_| true)))
        .note(note)
        .choices(kinds.map(choice).collect())
        .more(more, "/ui/agents")
}

/// Builds the table of top-level roles, by dominant share.
fn role_allocation(view: &View<'_>) -> Section {
    let capacity = view.model.capacity();
    let top_level = view.model.roles.iter().filter(|(name, _)| depth(name) == 0);
    let mut top_level: Vec<_> = top_level
        .map(|(name, role)| (role.allocated.dominant_share(&capacity), name.as_str(), role))
        .collect();
    top_level.sort_by_key(|(share, name, _)| (std::cmp::Reverse(*share), *name));
    top_level.truncate(ROLES_MAX);
    type Row<'a> = (u64, &'a str, &'a Role);
    type Col<'a> = Column<'a, Row<'a>>;
    let list = List {
        columns: vec![
            Col::role("", |row| row.1),
            Col::text(
                "",
                "Share",
                |row| row.0.into(),
                move |row| Cell::Bar(share(row.2, &capacity)),
            )
            .class("bars"),
            Col::amount("share", "%", percent, |row| row.0),
            Col::amount("", "Tasks", count, |row| row.2.tasks),
            Col::text("", "Wants more", |_| Key::Number(0), |row| wait_cell(view, row.1)),
        ],
        id: |row| (row.1, ""),
        order: "-share",
    };
    let mut table = list.table(top_level, &Query::read("/ui/roles", ""));
    for head in &mut table.headers {
        head.href.clear();
    }
    table.empty = vec![Cell::Muted("No framework has subscribed yet.".to_owned())];
    Section::table("roles", "Allocation by role", table)
        .note("dominant share, with the fair share marked")
        .more(view_all_label(view.model.roles.len(), "role"), "/ui/roles")
        .width("c7")
}

/// Returns a bar with a role's dominant share, its usage and its fair share.
pub(super) fn share(role: &Role, capacity: &Amounts) -> Bar {
    let (kind, share) = role.allocated.dominant_resource(capacity);
    let bar = Bar::of(share, 0, 1000);
    let bar = bar.used(role.in_use.get(kind), capacity.get(kind));
    match role.fair_share {
        Some(fair) => bar.with_marker(fair),
        None => bar,
    }
}

/// Returns a cell that says what a role is waiting for.
pub(super) fn wait_cell(view: &View<'_>, name: &str) -> Cell {
    match subtree_wait_reason(view.model, &view.free, name) {
        WaitReason::NotWaiting => Cell::Muted("no".to_owned()),
        WaitReason::Limit(resource) => Cell::State(Icon::Warn, format!("at its limit for {}", display_name(&resource))),
        WaitReason::InUse(resource) => Cell::Text(match holders(view.model, resource) {
            Some(held) => format!("{resource}: {held}"),
            None => format!("{resource}, which are in use or offered"),
        }),
        WaitReason::Other => Cell::Text("yes".to_owned()),
    }
}
