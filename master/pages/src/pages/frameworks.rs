//! The framework list and the page of one framework.

use proffer_proto::v1::master::response::Explain;

use super::{PageContent, PageResult, View, find, missing, offers, tasks, with_empty_text, workloads};
use crate::actions::Action;
use crate::components::Head;
use crate::components::{self, Bar, Body, Cell, Heading, Link, Row, Section, Table, TableCell};
use crate::links;
use crate::model::{Amounts, Framework, FrameworkState};
use crate::pagination::{Column, Key, List};
use crate::query::Query;
use crate::text::{self, count, name, percent, plain, span, things};
use crate::{explain, state_labels};

/// The number of tasks shown on a framework's page.
const TASKS: usize = 100;

type Of<'a> = Column<'a, &'a Framework>;

pub(super) fn list(view: &View<'_>) -> PageContent {
    let all = view.model.frameworks.len() as u64;
    let table = table(view, view.model.frameworks.iter().collect(), view.query);
    let nothing = "No framework has subscribed. `proffer services` and `proffer streaming` start the bundled ones.";
    let table = with_empty_text(table, all, "frameworks", nothing, view.query);
    let troubled = view
        .model
        .frameworks
        .iter()
        .filter(|framework| framework.state < FrameworkState::Recovered)
        .count();
    let title = match (all, troubled) {
        (0, _) => "No frameworks".to_owned(),
        (1, 0) => "1 framework".to_owned(),
        (all, 0) => format!("{} frameworks", count(all)),
        (all, troubled) => format!(
            "{troubled} of {} {} attention",
            things(all, "framework"),
            if troubled == 1 { "needs" } else { "need" }
        ),
    };
    let sections = vec![Section::new("list", "", Body::Table(table))];
    PageContent {
        answer: Heading {
            title,
            ..Heading::default()
        },
        sections,
        ..PageContent::default()
    }
}

/// Builds a table of frameworks.
pub(super) fn table<'a>(view: &View<'a>, rows: Vec<&'a Framework>, query: &Query) -> Table {
    let (capacity, now) = (view.model.capacity(), view.now);
    let share = move |framework: &Framework| framework.allocated.largest_share(&capacity);
    let columns = vec![
        Of::text(
            "state",
            "State",
            |framework| Key::Number(framework.state as i64),
            |framework| {
                let (shape, word) = state_labels::framework(framework.state);
                Cell::State(shape, word.to_owned())
            },
        ),
        Of::text(
            "framework",
            "Framework",
            |framework| Key::Text(&framework.name),
            |framework| Cell::named(&framework.name, links::framework(&framework.id)),
        ),
        Of::text(
            "role",
            "Roles",
            |framework| Key::Text(framework.roles.first().map_or("", String::as_str)),
            |framework| {
                let roles = framework.roles.iter().take(3);
                Cell::Links(roles.map(|role| Link::new(name(role), links::role(role))).collect())
            },
        ),
        Of::number(
            "tasks",
            "Tasks",
            |framework| framework.tasks.into(),
            |framework| Cell::Text(count(framework.tasks)),
        ),
        Of::text(
            "share",
            "Dominant share",
            move |framework| share(framework).into(),
            move |framework| Cell::Bar(Bar::of(share(framework), 0, 1000)),
        )
        .class("bars"),
        Of::number(
            "part",
            "%",
            move |framework| share(framework).into(),
            move |framework| Cell::Text(percent(share(framework))),
        ),
        Of::number(
            "offers",
            "Offers",
            |framework| framework.offers.into(),
            |framework| Cell::Text(count(framework.offers)),
        ),
        Of::text(
            "host",
            "Scheduler",
            |framework| Key::Text(&framework.host),
            |framework| Cell::Text(name(&framework.host)),
        ),
        Of::number(
            "registered",
            "Since",
            |framework| Key::Number(framework.registered.unwrap_or_default()),
            move |framework| Cell::time(framework.registered, now),
        ),
    ];
    let list = List {
        columns,
        id: |framework| (&framework.id, ""),
        order: "state",
    };
    list.table(rows, query)
}

pub(super) fn one(view: &View<'_>, id: &str) -> PageResult {
    let frameworks = view.model.frameworks.iter();
    let framework = match find(frameworks.clone(), id, |framework| &framework.id) {
        Ok(framework) if framework.id == id => framework,
        Ok(framework) => return PageResult::Redirect(links::framework(&framework.id)),
        Err(mut alike) => {
            alike.extend(frameworks.filter(|framework| framework.name == id));
            if let [one] = alike[..] {
                return PageResult::Redirect(links::framework(&one.id));
            }
            let table = table(view, alike.clone(), view.query);
            let alike = (!alike.is_empty()).then(|| Section::new("alike", "Frameworks", Body::Table(table)));
            return missing(
                format!("There is no framework {}", name(id)),
                alike.into_iter().collect(),
            )
            .into();
        }
    };
    let mut sections = Vec::new();
    sections.extend(workloads::of_framework(view, &framework.id));
    sections.extend(reasons(view));
    let own = view.model.tasks.iter();
    let own = own.filter(|task| task.framework_id == framework.id);
    let (active, ended): (Vec<_>, Vec<_>) = own.partition(|task| !task.state.is_terminal());
    let (running, number) = (active.len(), active.len() + ended.len());
    let table = |tasks| tasks::table(view, tasks, view.query, tasks::Without::Framework);
    let active = with_empty_text(table(active), 0, "tasks", "It has no running tasks.", view.query);
    let mut shown = Section::new("tasks", "Tasks", Body::Table(active)).note(count(running as u64));
    if number > TASKS {
        let all = Query::read("/ui/tasks", "").with(&[("framework", &framework.id)]);
        shown = shown.more(format!("All {}", things(number as u64, "task")), all);
    }
    sections.push(shown);
    if !ended.is_empty() {
        let note = count(ended.len() as u64);
        sections.push(Section::new("ended", "Recently completed", Body::Table(table(ended))).note(note));
    }
    let held: Vec<_> = view
        .model
        .offers
        .iter()
        .filter(|offer| view.model.frameworks[offer.framework].id == framework.id)
        .collect();
    if !held.is_empty() {
        sections.push(Section::new(
            "offers",
            "Outstanding offers",
            Body::Table(offers::table(view, held, view.query)),
        ));
    }
    sections.push(Section::new("about", "Details", Body::Pairs(about(view, framework))));
    PageContent {
        answer: answer(view, framework),
        sections,
        ..PageContent::default()
    }
    .into()
}

fn answer(view: &View<'_>, framework: &Framework) -> Heading {
    let (shape, _) = state_labels::framework(framework.state);
    let (shown, tasks) = (name(&framework.name), things(framework.tasks, "task"));
    let for_long = framework
        .since
        .map_or_else(String::new, |since| format!(" for {}", span(view.now - since)));
    let title = match framework.state {
        FrameworkState::Active => format!("{shown} has {tasks}"),
        FrameworkState::Disconnected => format!("{shown} has been disconnected{for_long}"),
        FrameworkState::Recovered => format!("{shown} has not resubscribed since the election"),
        FrameworkState::Throttled => format!("{shown} is offered only resources that no other framework wants"),
        FrameworkState::Removing => format!("{shown} is being removed"),
    };
    let line = match framework.state {
        FrameworkState::Disconnected | FrameworkState::Recovered => {
            format!(
                "It has {tasks}, and a failover timeout of {}.",
                span(framework.failover_timeout)
            )
        }
        FrameworkState::Throttled => {
            "It held offers that other frameworks were waiting for, or reads events too slowly.".to_owned()
        }
        _ => String::new(),
    };
    let mut actions = Vec::new();
    if links::is_web(&framework.page) {
        actions.push(Link::new("Framework UI", &framework.page));
    }
    actions.extend(view.button("Tear down…", &Action::TearDown(framework.id.clone())));
    Heading {
        above: vec![Link::new("Frameworks", "/ui/frameworks")],
        shape: Some(shape),
        title,
        line,
        actions,
    }
}

/// Builds the section that explains why a framework or role gets no more offers.
pub(super) fn reasons(view: &View<'_>) -> Option<Section> {
    let body = match view.extras.why.as_ref()? {
        Ok(explained) => Body::Table(reasons_table(view, explained)),
        Err(why) => Body::Words(vec![Cell::Quiet(plain(why))]),
    };
    Some(Section::new("why", "Why no more offers", body).note("as shown by `proffer why`"))
}

fn reasons_table(view: &View<'_>, explained: &Explain) -> Table {
    let head = |text, class| Head {
        text,
        class,
        href: String::new(),
        sorted: "",
    };
    let place = |class, cell| TableCell { class, cell };
    let rows = explained.claims.iter().flat_map(|claim| {
        claim.reasons.iter().map(move |reason| {
            let largest = Amounts::of(&reason.largest);
            let agent = reason.largest_agent_id.as_ref();
            let agent = agent.and_then(|id| view.model.agents.iter().find(|agent| agent.id == id.value));
            Row {
                key: format!(
                    "{}/{}/{}",
                    claim.framework_id.value,
                    claim.role,
                    reason.kind().as_str_name()
                ),
                cells: vec![
                    place("", Cell::Text(name(&claim.role))),
                    place("", Cell::Text(name(&claim.framework_name))),
                    place("num", Cell::Text(count(reason.agents.into()))),
                    place("wrap", Cell::Text(plain(&explain::detail(reason, view.now)))),
                    place(
                        "",
                        match largest == Amounts::default() {
                            true => Cell::none(),
                            false => Cell::Text(components::in_words(&largest)),
                        },
                    ),
                    place(
                        "",
                        agent.map_or_else(Cell::none, |agent| Cell::named(&agent.host, links::agent(&agent.id))),
                    ),
                ],
            }
        })
    });
    Table {
        heads: vec![
            head("Role", ""),
            head("Framework", ""),
            head("Agents", "num"),
            head("Reason", ""),
            head("Largest free resources", ""),
            head("Agent", ""),
        ],
        rows: rows.collect(),
        empty: vec![Cell::Quiet("Nothing prevents further offers.".to_owned())],
        ..Table::default()
    }
}

fn about(view: &View<'_>, framework: &Framework) -> Vec<(String, Cell)> {
    let roles = framework
        .roles
        .iter()
        .map(|role| Link::new(name(role), links::role(role)));
    let mut pairs = vec![
        ("Id".to_owned(), Cell::Mono(plain(&framework.id))),
        ("Roles".to_owned(), Cell::Links(roles.collect())),
        (
            "Allocated".to_owned(),
            Cell::Text(components::in_words(&framework.allocated)),
        ),
        ("Runs tasks as".to_owned(), Cell::Text(name(&framework.user))),
        ("Scheduler".to_owned(), Cell::Text(name(&framework.host))),
        ("Principal".to_owned(), Cell::Text(name(&framework.principal))),
        ("Subscribed".to_owned(), Cell::time(framework.registered, view.now)),
        (
            "Failover timeout".to_owned(),
            Cell::Text(span(framework.failover_timeout)),
        ),
        (
            "Capabilities".to_owned(),
            Cell::Text(text::plain(&framework.capabilities.join(", "))),
        ),
    ];
    pairs.retain(|(_, cell)| !matches!(cell, Cell::Text(text) if text.is_empty()));
    pairs
}
