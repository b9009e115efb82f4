//! The agent list and the page of one agent.

use super::{
    PageContent, PageResult, View, contains_ignoring_case, filter_chips, find, finished, not_found_among,
    removable_filter, tasks, with_empty_text,
};
use crate::actions::Action;
use crate::agent_map::Map;
use crate::components::{self, Bar, Body, Cell, Filter, Heading, Link, Section, Table};
use crate::links;
use crate::model::{Agent, AgentState, Amounts};
use crate::pagination::{Column, List};
use crate::query::Query;
use crate::text::{self, clock, count, duration, name, pluralize, share};
use crate::{state_labels, usage};

/// The state filters: URL value, label and states.
const STATES: [(&str, &str, &[AgentState]); 6] = [
    (
        "silent",
        "Unresponsive",
        &[AgentState::Unreachable, AgentState::Disconnected],
    ),
    ("disk-full", "Disk full", &[AgentState::DiskFull]),
    (
        "draining",
        "Draining or drained",
        &[AgentState::Draining, AgentState::Drained],
    ),
    ("returning", "Not reregistered", &[AgentState::Recovered]),
    ("deactivated", "Deactivated", &[AgentState::Deactivated]),
    ("works", "Active", &[AgentState::Active]),
];

pub(super) fn list(view: &View<'_>) -> PageContent {
    let (model, query) = (view.model, view.query);
    let total = model.agents.len() as u64;
    let count_in = |states: &[AgentState]| states.iter().map(|state| model.count_agents(*state)).sum();
    let kinds: Vec<(&str, &str, u64)> = STATES
        .iter()
        .map(|(key, text, states)| (*key, *text, count_in(states)))
        .collect();
    let states = query
        .get("state")
        .and_then(|requested| STATES.iter().find(|(key, ..)| *key == requested));
    let [zone, rack, search_text] = ["zone", "rack", "q"].map(|parameter| query.get(parameter));
    let matches_filter = |agent: &Agent| {
        let has_attribute = |kind: &str, expected: Option<&str>| {
            expected.is_none_or(|expected| agent.attributes.get(kind).is_some_and(|value| value == expected))
        };
        let texts = || {
            let texts = [&agent.host, &agent.id].into_iter().chain(agent.attributes.values());
            texts.map(String::as_str).collect::<Vec<_>>()
        };
        states.is_none_or(|(.., states)| states.contains(&agent.state))
            && has_attribute("zone", zone)
            && has_attribute("rack", rack)
            && search_text.is_none_or(|expected| contains_ignoring_case(&texts(), expected))
    };
    let rows: Vec<&Agent> = model.agents.iter().filter(|agent| matches_filter(agent)).collect();
    let mut chips = filter_chips(query, "state", total, &kinds);
    chips.extend(removable_filter(query, "zone", "Zone"));
    chips.extend(removable_filter(query, "rack", "Rack"));
    let table = Table {
        filter: Some(Filter::new(query, "Name, id or attribute")),
        choices: chips,
        ..table(view, rows, query)
    };
    let empty_text = "No agent has registered. Start one with `proffer agent --master ADDRESS`.";
    let table = with_empty_text(table, total, "agents", empty_text, query);
    let mut sections = Vec::new();
    if total > 12 {
        let map = Map::new(model, "cpus", matches_filter);
        sections.push(Section::new("map", "Map", Body::Map(map)).note("by allocated cpus"));
    }
    sections.push(Section::table("list", "", table));
    let unresponsive = model.unresponsive_agents();
    let title = match (total, unresponsive) {
        (0, _) => "No agents are registered".to_owned(),
        (1, 0) => "The agent is connected".to_owned(),
        (total, 0) => format!("All {} agents are connected", count(total)),
        (total, 1) => format!("1 of {} is unresponsive", pluralize(total, "agent")),
        (total, unresponsive) => format!(
            "{} of {} are unresponsive",
            count(unresponsive),
            pluralize(total, "agent")
        ),
    };
    PageContent::new(Heading::new(title, ""), sections)
}

type Col<'a> = Column<'a, &'a Agent>;

/// Builds a table of agents.
pub(super) fn table<'a>(view: &View<'a>, rows: Vec<&'a Agent>, query: &Query) -> Table {
    let now = view.now;
    let has_racks = rows.iter().any(|agent| !agent.rack().is_empty());
    let versions = rows
        .iter()
        .map(|agent| &agent.version)
        .filter(|version| !version.is_empty());
    let has_mixed_versions = versions.clone().min() != versions.max();
    let mut columns = vec![
        Col::state(|agent| agent.state as i64, |agent| state_labels::agent(agent.state)),
        Col::link("agent", "Agent", |agent| &agent.host, |agent| links::agent(&agent.id)),
    ];
    if has_racks {
        columns.push(Col::name("rack", "Rack", |agent| agent.rack()));
    }
    columns.extend([
        allocation_column("cpus", "cpus"),
        free_column("free-cpus", "cpus"),
        allocation_column("memory", "mem"),
        free_column("free-memory", "mem"),
        Col::amount("tasks", "Tasks", count, |agent| agent.tasks),
        Col::time("since", "Since", now, |agent| agent.since.or(agent.registered)),
    ]);
    if has_mixed_versions {
        columns.push(Col::name("version", "Version", |agent| &agent.version));
    }
    let list = List {
        columns,
        id: |agent| (&agent.id, ""),
        order: "state",
    };
    list.table(rows, query)
}

/// Returns true if the agent's resources are known.
fn has_known_resources(agent: &Agent) -> bool {
    !matches!(agent.state, AgentState::Unreachable | AgentState::Recovered)
}

/// Returns a column with a bar for the allocated and offered parts of a resource.
fn allocation_column<'a>(title: &'static str, kind: &'static str) -> Col<'a> {
    let order = move |agent: &&Agent| share(agent.allocated.get(kind), agent.total.get(kind)).into();
    let bar = move |agent: &Agent| {
        Bar::of(
            agent.allocated.get(kind),
            agent.offered.get(kind),
            agent.total.get(kind),
        )
    };
    let cell = move |agent: &&Agent| match has_known_resources(agent) {
        true => Cell::Bar(bar(agent)),
        false => Cell::none(),
    };
    Col::text(title, title, order, cell).class("bars")
}

/// Returns a column with the unallocated amount of a resource.
fn free_column<'a>(key: &'static str, kind: &'static str) -> Col<'a> {
    let free = move |agent: &Agent| agent.total.saturating_sub(&agent.allocated).get(kind);
    let format = move |amount| components::format_amount(kind, amount);
    let cell = move |agent: &&Agent| match has_known_resources(agent) {
        true => Cell::Text(format!("{} of {}", format(free(agent)), format(agent.total.get(kind)))),
        false => Cell::none(),
    };
    Col::number(key, "free", move |agent| free(agent).into(), cell)
}

pub(super) fn detail(view: &View<'_>, id: &str) -> PageResult {
    let agents = view.model.agents.iter();
    let agent = match find(agents.clone(), id, |agent| &agent.id) {
        Ok(agent) if agent.id == id => agent,
        Ok(agent) => return PageResult::Redirect(links::agent(&agent.id)),
        Err(mut similar) => {
            similar.extend(agents.filter(|agent| agent.host == id));
            if let [only] = similar[..] {
                return PageResult::Redirect(links::agent(&only.id));
            }
            let title = format!("There is no agent {}", name(id));
            return not_found_among(title, "Agents", similar, |rows| table(view, rows, view.query)).into();
        }
    };
    let agent_tasks = view.model.tasks.iter().filter(|task| task.agent_id == agent.id);
    let running: Vec<_> = agent_tasks.filter(|task| !task.state.is_terminal()).collect();
    let resources = components::resources(&agent.total, &agent.allocated, &agent.used, &agent.offered, |kind| {
        in_use(&agent.used, kind)
    });
    let mut sections = vec![Section::new("room", "Capacity", Body::Resources(resources))];
    sections.extend(history_charts(view, agent));
    let tasks_of = |rows| tasks::table(view, rows, view.query, tasks::OmittedColumn::Agent);
    let (note, empty_text) = (count(running.len() as u64), "No tasks are running on this agent.");
    let table = with_empty_text(tasks_of(running), 0, "tasks", empty_text, view.query);
    sections.push(Section::table("tasks", "Tasks", table).note(note));
    sections.extend(finished::latest(view, &[("agent", &agent.id)]));
    sections.push(Section::new("about", "Details", Body::Pairs(details(view, agent))));
    PageContent::new(heading(view, agent), sections).into()
}

/// Builds the charts of the agent's usage and resource pressure.
fn history_charts(view: &View<'_>, agent: &Agent) -> Vec<Section> {
    let usage = match &view.extras.usage {
        Some(Ok(usage)) => usage,
        Some(Err(error)) => return vec![Section::new("lately", "The last 30 minutes", Body::note(error))],
        None => return Vec::new(),
    };
    let allocated = (agent.allocated.cpus, agent.allocated.mem);
    let [cpus, memory] = usage::charts(&usage.together, allocated, view.now);
    let pressure = usage::pressure(&usage.pressure, view.now);
    let charts = [
        ("lately-cpus", "cpus in use", cpus),
        ("lately-memory", "Memory in use", memory),
        ("pressure", "Resource pressure", pressure),
    ];
    let section =
        |(id, title, chart): (_, &str, Option<_>)| Some(Section::new(id, title, Body::Chart(chart?)).width("c4"));
    charts.into_iter().filter_map(section).collect()
}

fn heading(view: &View<'_>, agent: &Agent) -> Heading {
    let (icon, label) = state_labels::agent(agent.state);
    let host = name(&agent.host);
    let elapsed = agent
        .since
        .map_or_else(String::new, |since| format!(" for {}", duration(view.now - since)));
    let title = match agent.state {
        AgentState::Active => {
            let allocated = components::format_amount("cpus", agent.allocated.cpus);
            format!(
                "{host} is active: {allocated} of {} cpus are allocated",
                components::format_amount("cpus", agent.total.cpus)
            )
        }
        AgentState::Unreachable | AgentState::Disconnected => format!("{host} is unresponsive{elapsed}"),
        AgentState::Draining => format!(
            "{host} has been draining{elapsed}: {} left",
            pluralize(agent.tasks, "task")
        ),
        _ => format!("{host} is {label}"),
    };
    let mut actions = Vec::new();
    if view.may(&Action::Drain(agent.id.clone())) {
        let mut add_action = |text: &str, action: Action| actions.push(Link::new(text, action.page()));
        match agent.state {
            AgentState::Draining | AgentState::Drained | AgentState::Deactivated => {
                add_action("Reactivate…", Action::Reactivate(agent.id.clone()));
            }
            _ => add_action("Deactivate…", Action::Deactivate(agent.id.clone())),
        }
        if !matches!(agent.state, AgentState::Draining | AgentState::Drained) {
            add_action("Drain…", Action::Drain(agent.id.clone()));
        }
        add_action("Mark as gone…", Action::Gone(agent.id.clone()));
    }
    Heading {
        breadcrumbs: vec![Link::new("Agents", "/ui/agents")],
        icon: Some(icon),
        title,
        line: String::new(),
        actions,
    }
}

fn details(view: &View<'_>, agent: &Agent) -> Vec<(String, Cell)> {
    let mut pairs = vec![
        ("Id".to_owned(), Cell::Mono(text::plain(&agent.id))),
        ("Address".to_owned(), Cell::Mono(text::plain(&agent.address))),
        ("Version".to_owned(), Cell::Text(text::plain(&agent.version))),
    ];
    if let Some(registered) = agent.registered {
        let shown = format!(
            "{}, {} ago",
            clock(registered, view.now),
            duration(view.now - registered)
        );
        pairs.push(("Registered".to_owned(), Cell::Time(shown, text::timestamp(registered))));
    }
    let (allocated, total) = (count(agent.allocated.ports), count(agent.total.ports));
    pairs.push((
        "Ports".to_owned(),
        Cell::Text(format!("{allocated} of {total} allocated")),
    ));
    for (role, amounts) in &agent.reserved {
        let amounts = Cell::Text(components::format_amounts(amounts));
        pairs.push((format!("Reserved for {}", name(role)), amounts));
    }
    let attributes = agent.attributes.iter();
    pairs.extend(attributes.map(|(attribute, value)| (name(attribute), Cell::Text(text::plain(value)))));
    pairs.retain(|(_, cell)| !matches!(cell, Cell::Mono(text) | Cell::Text(text) if text.is_empty()));
    pairs
}

/// Formats the usage of a resource, if it is known.
pub(super) fn in_use(used: &Amounts, kind: &str) -> String {
    match used.get(kind) {
        0 => String::new(),
        amount => format!("{} in use", components::format_amount(kind, amount)),
    }
}
