//! Who is here, and does it get what it wants?

use proffer_proto::v1::master::response::Explain;

use super::{Found, Shown, View, find, missing, offers, or_else, subjects, tasks};
use crate::deeds::Deed;
use crate::links;
use crate::list::{Column, Key, List};
use crate::model::{Amounts, Framework, FrameworkState};
use crate::parts::Head;
use crate::parts::{self, Answer, Bar, Body, Cell, Link, Placed, Row, Section, Table};
use crate::query::Query;
use crate::text::{self, count, name, percent, plain, span, things};
use crate::{why, words};

/// So many tasks are shown on the page of a framework.
const TASKS: usize = 100;

type Of<'a> = Column<'a, &'a Framework>;

pub(super) fn list(view: &View<'_>) -> Shown {
    let all = view.model.frameworks.len() as u64;
    let table = table(view, view.model.frameworks.iter().collect(), view.query);
    let nothing = "No framework has subscribed. `proffer services` and `proffer streaming` start the bundled ones.";
    let table = or_else(table, all, "frameworks", nothing, view.query);
    let troubled = view
        .model
        .frameworks
        .iter()
        .filter(|framework| framework.state < FrameworkState::NotBack)
        .count();
    let title = match (all, troubled) {
        (0, _) => "No framework is here".to_owned(),
        (1, 0) => "1 framework is here".to_owned(),
        (all, 0) => format!("{} frameworks are here", count(all)),
        (all, troubled) => format!(
            "{troubled} of {} {} a look",
            things(all, "framework"),
            if troubled == 1 { "needs" } else { "need" }
        ),
    };
    let sections = vec![Section::new("list", "", Body::Table(table))];
    Shown {
        answer: Answer {
            title,
            ..Answer::default()
        },
        sections,
        ..Shown::default()
    }
}

/// A table of frameworks.
pub(super) fn table<'a>(view: &View<'a>, rows: Vec<&'a Framework>, query: &Query) -> Table {
    let (capacity, now) = (view.model.capacity(), view.now);
    let share = move |framework: &Framework| framework.allocated.largest_share(&capacity);
    let columns = vec![
        Of::text(
            "state",
            "State",
            |framework| Key::Number(framework.state as i64),
            |framework| {
                let (shape, word) = words::framework(framework.state);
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
            "Largest share",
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

pub(super) fn one(view: &View<'_>, id: &str) -> Found {
    let frameworks = view.model.frameworks.iter();
    let framework = match find(frameworks.clone(), id, |framework| &framework.id) {
        Ok(framework) if framework.id == id => framework,
        Ok(framework) => return Found::Elsewhere(links::framework(&framework.id)),
        Err(mut alike) => {
            alike.extend(frameworks.filter(|framework| framework.name == id));
            if let [one] = alike[..] {
                return Found::Elsewhere(links::framework(&one.id));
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
    sections.extend(subjects::of_framework(view, &framework.id));
    sections.extend(reasons(view));
    let own = view.model.tasks.iter();
    let own = own.filter(|task| task.framework_id == framework.id);
    let (active, ended): (Vec<_>, Vec<_>) = own.partition(|task| !task.state.is_terminal());
    let (running, number) = (active.len(), active.len() + ended.len());
    let table = |tasks| tasks::table(view, tasks, view.query, tasks::Without::Framework);
    let active = or_else(table(active), 0, "tasks", "None of its tasks runs.", view.query);
    let mut shown = Section::new("tasks", "Tasks", Body::Table(active)).note(count(running as u64));
    if number > TASKS {
        let all = Query::read("/ui/tasks", "").with(&[("framework", &framework.id)]);
        shown = shown.more(format!("All {}", things(number as u64, "task")), all);
    }
    sections.push(shown);
    if !ended.is_empty() {
        let note = count(ended.len() as u64);
        sections.push(Section::new("ended", "Ended lately", Body::Table(table(ended))).note(note));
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
            "Offers that it has not answered",
            Body::Table(offers::table(view, held, view.query)),
        ));
    }
    sections.push(Section::new("about", "About it", Body::Pairs(about(view, framework))));
    Shown {
        answer: answer(view, framework),
        sections,
        ..Shown::default()
    }
    .into()
}

fn answer(view: &View<'_>, framework: &Framework) -> Answer {
    let (shape, _) = words::framework(framework.state);
    let (shown, tasks) = (name(&framework.name), things(framework.tasks, "task"));
    let for_long = framework
        .since
        .map_or_else(String::new, |since| format!(" for {}", span(view.now - since)));
    let title = match framework.state {
        FrameworkState::Works => format!("{shown} has {tasks}"),
        FrameworkState::Away => format!("{shown} has been away{for_long}"),
        FrameworkState::NotBack => format!("{shown} has not come back since the election"),
        FrameworkState::HeldBack => format!("{shown} is offered only what no other wants"),
        FrameworkState::Ending => format!("{shown} is being removed"),
    };
    let line = match framework.state {
        FrameworkState::Away | FrameworkState::NotBack => {
            format!(
                "Its {tasks} outlive its scheduler for {}.",
                span(framework.failover_timeout)
            )
        }
        FrameworkState::HeldBack => "It held offers that others waited for, or reads its events too slowly.".to_owned(),
        _ => String::new(),
    };
    let mut actions = Vec::new();
    if links::is_web(&framework.page) {
        actions.push(Link::new("Its own page", &framework.page));
    }
    actions.extend(view.button("Tear down…", &Deed::TearDown(framework.id.clone())));
    Answer {
        above: vec![Link::new("Frameworks", "/ui/frameworks")],
        shape: Some(shape),
        title,
        line,
        actions,
    }
}

/// Why a framework or a role is not offered more.
pub(super) fn reasons(view: &View<'_>) -> Option<Section> {
    let body = match view.extras.why.as_ref()? {
        Ok(explained) => Body::Table(reasons_table(view, explained)),
        Err(why) => Body::Words(vec![Cell::Quiet(plain(why))]),
    };
    Some(Section::new("why", "Why not more", body).note("as `proffer why` says it"))
}

fn reasons_table(view: &View<'_>, explained: &Explain) -> Table {
    let head = |text, class| Head {
        text,
        class,
        href: String::new(),
        sorted: "",
    };
    let place = |class, cell| Placed { class, cell };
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
                    place("wrap", Cell::Text(plain(&why::detail(reason, view.now)))),
                    place(
                        "",
                        match largest == Amounts::default() {
                            true => Cell::none(),
                            false => Cell::Text(parts::in_words(&largest)),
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
            head("Why", ""),
            head("The most that one has free", ""),
            head("Agent", ""),
        ],
        rows: rows.collect(),
        empty: vec![Cell::Quiet("Nothing holds it back.".to_owned())],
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
        ("Has".to_owned(), Cell::Text(parts::in_words(&framework.allocated))),
        ("Runs tasks as".to_owned(), Cell::Text(name(&framework.user))),
        ("Scheduler".to_owned(), Cell::Text(name(&framework.host))),
        ("Principal".to_owned(), Cell::Text(name(&framework.principal))),
        ("Subscribed".to_owned(), Cell::time(framework.registered, view.now)),
        (
            "Tasks outlive it for".to_owned(),
            Cell::Text(span(framework.failover_timeout)),
        ),
        (
            "Understands".to_owned(),
            Cell::Text(text::plain(&framework.capabilities.join(", "))),
        ),
    ];
    pairs.retain(|(_, cell)| !matches!(cell, Cell::Text(text) if text.is_empty()));
    pairs
}
