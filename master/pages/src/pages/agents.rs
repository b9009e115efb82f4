//! The agent list and the page of one agent.

use super::{PageContent, PageResult, View, choices, find, has, missing, removable_filter, tasks, with_empty_text};
use crate::actions::Action;
use crate::agent_map::Map;
use crate::components::{self, Bar, Body, Cell, Filter, Heading, Link, Section, Table};
use crate::links;
use crate::model::{Agent, AgentState, Amounts, Millis};
use crate::pagination::{Column, Key, List};
use crate::query::Query;
use crate::text::{self, clock, count, name, share, span, things};
use crate::{state_labels, usage};

/// The state filters: URL value, label and states.
const STATES: [(&str, &str, &[AgentState]); 6] = [
    (
        "silent",
        "Unresponsive",
        &[AgentState::Unreachable, AgentState::Disconnected],
    ),
    ("disk-full", "Disk full", &[AgentState::DiskFull]),
    ("draining", "Drained", &[AgentState::Draining, AgentState::Drained]),
    ("returning", "Not reregistered", &[AgentState::Recovered]),
    ("deactivated", "Deactivated", &[AgentState::Deactivated]),
    ("works", "Active", &[AgentState::Active]),
];

pub(super) fn list(view: &View<'_>) -> PageContent {
    let (model, query) = (view.model, view.query);
    let all = model.agents.len() as u64;
    let number = |states: &[AgentState]| states.iter().map(|state| model.count_agents(*state)).sum();
    let kinds: Vec<(&str, &str, u64)> = STATES
        .iter()
        .map(|(key, text, states)| (*key, *text, number(states)))
        .collect();
    let states = query
        .get("state")
        .and_then(|asked| STATES.iter().find(|(key, ..)| *key == asked));
    let [zone, rack, sought] = ["zone", "rack", "q"].map(|parameter| query.get(parameter));
    let is_wanted = |agent: &Agent| {
        let is = |kind: &str, wanted: Option<&str>| {
            wanted.is_none_or(|wanted| agent.attributes.get(kind).is_some_and(|own| own == wanted))
        };
        let texts = || {
            let texts = [&agent.host, &agent.id].into_iter().chain(agent.attributes.values());
            texts.map(String::as_str).collect::<Vec<_>>()
        };
        states.is_none_or(|(.., states)| states.contains(&agent.state))
            && is("zone", zone)
            && is("rack", rack)
            && sought.is_none_or(|wanted| has(&texts(), wanted))
    };
    let rows: Vec<&Agent> = model.agents.iter().filter(|agent| is_wanted(agent)).collect();
    let mut shown = choices(query, "state", all, &kinds);
    shown.extend(removable_filter(query, "zone", "Zone"));
    shown.extend(removable_filter(query, "rack", "Rack"));
    let table = Table {
        filter: Some(Filter {
            action: query.path().to_owned(),
            hint: "Name, id or attribute",
            text: query.get("q").unwrap_or_default().to_owned(),
            kept: query.kept_beside("q"),
        }),
        choices: shown,
        ..table(view, rows, query)
    };
    let nothing = "No agent has registered. Start one with `proffer agent --master ADDRESS`.";
    let table = with_empty_text(table, all, "agents", nothing, query);
    let mut sections = Vec::new();
    if all > 12 {
        let map = Map::of(model, "cpus", is_wanted);
        sections.push(Section::new("map", "Map", Body::Map(map)).note("by allocated cpus"));
    }
    sections.push(Section::new("list", "", Body::Table(table)));
    let silent = model.silent_agents();
    let title = match (all, silent) {
        (0, _) => "There is no agent yet".to_owned(),
        (1, 0) => "The agent answers".to_owned(),
        (all, 0) => format!("All {} agents answer", count(all)),
        (all, 1) => format!("1 of {} does not answer", things(all, "agent")),
        (all, silent) => format!("{} of {} do not answer", count(silent), things(all, "agent")),
    };
    PageContent {
        answer: Heading {
            title,
            ..Heading::default()
        },
        sections,
        ..PageContent::default()
    }
}

type Of<'a> = Column<'a, &'a Agent>;

/// Builds a table of agents.
pub(super) fn table<'a>(view: &View<'a>, rows: Vec<&'a Agent>, query: &Query) -> Table {
    let now = view.now;
    let has_racks = rows.iter().any(|agent| !agent.rack().is_empty());
    let mut columns = vec![
        Of::text(
            "state",
            "State",
            |agent| Key::Number(agent.state as i64),
            |agent| {
                let (shape, word) = state_labels::agent(agent.state);
                Cell::State(shape, word.to_owned())
            },
        ),
        Of::text(
            "agent",
            "Agent",
            |agent| Key::Text(&agent.host),
            |agent| Cell::named(&agent.host, links::agent(&agent.id)),
        ),
    ];
    if has_racks {
        columns.push(Of::text(
            "rack",
            "Rack",
            |agent| Key::Text(agent.rack()),
            |agent| Cell::Text(name(agent.rack())),
        ));
    }
    columns.extend([
        Of::text("cpus", "cpus", |agent| taken(agent, "cpus"), |agent| bar(agent, "cpus")).class("bars"),
        Of::number(
            "free-cpus",
            "free",
            |agent| free(agent, "cpus").into(),
            |agent| left(agent, "cpus"),
        ),
        Of::text(
            "memory",
            "memory",
            |agent| taken(agent, "mem"),
            |agent| bar(agent, "mem"),
        )
        .class("bars"),
        Of::number(
            "free-memory",
            "free",
            |agent| free(agent, "mem").into(),
            |agent| left(agent, "mem"),
        ),
        Of::number(
            "tasks",
            "Tasks",
            |agent| agent.tasks.into(),
            |agent| Cell::Text(count(agent.tasks)),
        ),
        Of::number(
            "since",
            "Since",
            |agent| Key::Number(since(agent).unwrap_or_default()),
            move |agent| Cell::time(since(agent), now),
        ),
    ]);
    let list = List {
        columns,
        id: |agent| (&agent.id, ""),
        order: "state",
    };
    list.table(rows, query)
}

/// Returns true if the agent's resources are known.
fn is_known(agent: &Agent) -> bool {
    !matches!(agent.state, AgentState::Unreachable | AgentState::Recovered)
}

fn taken(agent: &Agent, kind: &str) -> Key<'static> {
    share(agent.allocated.get(kind), agent.total.get(kind)).into()
}

fn free(agent: &Agent, kind: &str) -> u64 {
    agent.total.without(&agent.allocated).get(kind)
}

fn bar(agent: &Agent, kind: &str) -> Cell {
    match is_known(agent) {
        true => Cell::Bar(Bar::of(
            agent.allocated.get(kind),
            agent.offered.get(kind),
            agent.total.get(kind),
        )),
        false => Cell::none(),
    }
}

fn left(agent: &Agent, kind: &str) -> Cell {
    let shown = |amount| components::shown(kind, amount);
    match is_known(agent) {
        true => Cell::Text(format!(
            "{} of {}",
            shown(free(agent, kind)),
            shown(agent.total.get(kind))
        )),
        false => Cell::none(),
    }
}

/// Returns when the agent entered its state.
fn since(agent: &Agent) -> Option<Millis> {
    agent.since.or(agent.registered)
}

pub(super) fn one(view: &View<'_>, id: &str) -> PageResult {
    let agents = view.model.agents.iter();
    let agent = match find(agents.clone(), id, |agent| &agent.id) {
        Ok(agent) if agent.id == id => agent,
        Ok(agent) => return PageResult::Redirect(links::agent(&agent.id)),
        Err(mut alike) => {
            alike.extend(agents.filter(|agent| agent.host == id));
            if let [one] = alike[..] {
                return PageResult::Redirect(links::agent(&one.id));
            }
            let table = table(view, alike.clone(), view.query);
            let alike = (!alike.is_empty()).then(|| Section::new("alike", "Agents", Body::Table(table)));
            return missing(format!("There is no agent {}", name(id)), alike.into_iter().collect()).into();
        }
    };
    let own = view.model.tasks.iter().filter(|task| task.agent_id == agent.id);
    let (running, ended): (Vec<_>, Vec<_>) = own.partition(|task| !task.state.is_terminal());
    let resources = components::resources(&agent.total, &agent.allocated, &agent.used, &agent.offered, |kind| {
        in_use(&agent.used, kind)
    });
    let mut sections = vec![Section::new("room", "Capacity", Body::Resources(resources))];
    sections.extend(history_charts(view, agent));
    let tasks_of = |rows| tasks::table(view, rows, view.query, tasks::Without::Agent);
    let table = with_empty_text(
        tasks_of(running.clone()),
        0,
        "tasks",
        "No tasks are running on this agent.",
        view.query,
    );
    sections.push(Section::new("tasks", "Tasks", Body::Table(table)).note(count(running.len() as u64)));
    if !ended.is_empty() {
        let note = count(ended.len() as u64);
        sections.push(Section::new("ended", "Recently completed", Body::Table(tasks_of(ended))).note(note));
    }
    sections.push(Section::new("about", "Details", Body::Pairs(about(view, agent))));
    let (shape, word) = state_labels::agent(agent.state);
    PageContent {
        answer: answer(view, agent, shape, word),
        sections,
        ..PageContent::default()
    }
    .into()
}

/// Builds the charts of the agent's usage and resource pressure.
fn history_charts(view: &View<'_>, agent: &Agent) -> Vec<Section> {
    let usage = match &view.extras.usage {
        Some(Ok(usage)) => usage,
        Some(Err(why)) => {
            let words = Body::Words(vec![Cell::Quiet(text::plain(why))]);
            return vec![Section::new("lately", "The last 30 minutes", words)];
        }
        None => return Vec::new(),
    };
    let held = (agent.allocated.cpus, agent.allocated.mem);
    let [cpus, memory] = usage::charts(&usage.together, held, view.now);
    let waits = usage::pressure(&usage.pressure, view.now);
    let charts = [
        ("lately-cpus", "cpus in use", cpus),
        ("lately-memory", "Memory in use", memory),
        ("pressure", "Resource pressure", waits),
    ];
    let shown = charts
        .into_iter()
        .filter_map(|(id, title, chart)| Some((id, title, chart?)));
    let shown = shown.map(|(id, title, chart)| Section::new(id, title, Body::Chart(chart)).wide("c4"));
    shown.collect()
}

fn answer(view: &View<'_>, agent: &Agent, shape: state_labels::Shape, word: &str) -> Heading {
    let host = name(&agent.host);
    let for_long = agent
        .since
        .map_or_else(String::new, |since| format!(" for {}", span(view.now - since)));
    let title = match agent.state {
        AgentState::Active => {
            let taken = components::shown("cpus", agent.allocated.cpus);
            format!(
                "{host} is active: {taken} of {} cpus are allocated",
                components::shown("cpus", agent.total.cpus)
            )
        }
        AgentState::Unreachable | AgentState::Disconnected => format!("{host} does not answer{for_long}"),
        AgentState::Draining => format!(
            "{host} has been draining{for_long}: {} left",
            things(agent.tasks, "task")
        ),
        _ => format!("{host} is {word}"),
    };
    let mut actions = Vec::new();
    if view.may(&Action::Drain(agent.id.clone())) {
        let mut offer = |text: &str, action: Action| actions.push(Link::new(text, action.page()));
        match agent.state {
            AgentState::Draining | AgentState::Drained | AgentState::Deactivated => {
                offer("Reactivate…", Action::Reactivate(agent.id.clone()));
            }
            _ => offer("Deactivate…", Action::Deactivate(agent.id.clone())),
        }
        if !matches!(agent.state, AgentState::Draining | AgentState::Drained) {
            offer("Drain…", Action::Drain(agent.id.clone()));
        }
        offer("Mark as gone…", Action::Gone(agent.id.clone()));
    }
    Heading {
        above: vec![Link::new("Agents", "/ui/agents")],
        shape: Some(shape),
        title,
        line: String::new(),
        actions,
    }
}

fn about(view: &View<'_>, agent: &Agent) -> Vec<(String, Cell)> {
    let mut pairs = vec![
        ("Id".to_owned(), Cell::Mono(text::plain(&agent.id))),
        ("Address".to_owned(), Cell::Mono(text::plain(&agent.address))),
        ("Version".to_owned(), Cell::Text(text::plain(&agent.version))),
    ];
    if let Some(registered) = agent.registered {
        let shown = format!("{}, {} ago", clock(registered, view.now), span(view.now - registered));
        pairs.push(("Registered".to_owned(), Cell::Time(shown, text::whole_time(registered))));
    }
    pairs.push((
        "Ports".to_owned(),
        Cell::Text(format!(
            "{} of {} allocated",
            count(agent.allocated.ports),
            count(agent.total.ports)
        )),
    ));
    let reserved = agent.reserved.iter();
    pairs.extend(reserved.map(|(role, amounts)| {
        (
            format!("Reserved for {}", name(role)),
            Cell::Text(components::in_words(amounts)),
        )
    }));
    let attributes = agent.attributes.iter();
    pairs.extend(attributes.map(|(attribute, value)| (name(attribute), Cell::Text(name(value)))));
    pairs.retain(|(_, cell)| !matches!(cell, Cell::Mono(text) | Cell::Text(text) if text.is_empty()));
    pairs
}

/// Formats the usage of a resource, if it is known.
pub(super) fn in_use(used: &Amounts, kind: &str) -> String {
    match used.get(kind) {
        0 => String::new(),
        amount => format!("{} in use", components::shown(kind, amount)),
    }
}
