//! The framework list and the page of one framework.

use proffer_proto::v1::master::response::Explain;

use super::{
    PageContent, PageResult, View, find, finished, not_found_among, offers, tasks, with_empty_text, workloads,
};
use crate::actions::Action;

use crate::components::{self, Bar, Body, Cell, Heading, Link, Section, Table};
use crate::links;
use crate::model::{Amounts, Framework, FrameworkState};
use crate::pagination::{Column, Key, List};
use crate::query::Query;
use crate::text::{count, duration, name, percent, plain, pluralize};
use crate::{explain, state_labels};

/// The number of tasks shown on a framework's page.
const TASKS_MAX: usize = 100;

type Col<'a> = Column<'a, &'a Framework>;

pub(super) fn list(view: &View<'_>) -> PageContent {
    let total = view.model.frameworks.len() as u64;
    let table = table(view, view.model.frameworks.iter().collect(), view.query);
    let empty_text = "No framework has subscribed. `proffer services` and `proffer streaming` start the bundled ones.";
    let table = with_empty_text(table, total, "frameworks", empty_text, view.query);
    let states = view.model.frameworks.iter().map(|framework| framework.state);
    let unhealthy = states.filter(|state| *state < FrameworkState::Recovered).count();
    let title = match (total, unhealthy) {
        (0, _) => "No frameworks".to_owned(),
        (total, 0) => pluralize(total, "framework"),
        (total, unhealthy) => format!(
            "{unhealthy} of {} {} attention",
            pluralize(total, "framework"),
            if unhealthy == 1 { "needs" } else { "need" }
        ),
    };
    PageContent::table(Heading::new(title, ""), table)
}

/// Builds a table of frameworks.
pub(super) fn table<'a>(view: &View<'a>, rows: Vec<&'a Framework>, query: &Query) -> Table {
    let (capacity, now) = (view.model.capacity(), view.now);
    let share = move |framework: &Framework| framework.allocated.dominant_share(&capacity);
    let columns = vec![
        Col::state(
            |framework| framework.state as i64,
            |framework| state_labels::framework(framework.state),
        ),
        Col::link(
            "framework",
            "Framework",
            |framework| &framework.name,
            |framework| links::framework(&framework.id),
        ),
        Col::text(
            "role",
            "Roles",
            |framework| Key::Text(framework.roles.first().map_or("", String::as_str)),
            |framework| {
                let roles = framework.roles.iter().take(3);
                Cell::Links(roles.map(|role| Link::new(name(role), links::role(role))).collect())
            },
        ),
        Col::amount("tasks", "Tasks", count, |framework| framework.tasks),
        Col::text(
            "share",
            "Dominant share",
            move |framework| share(framework).into(),
            move |framework| Cell::Bar(Bar::of(share(framework), 0, 1000)),
        )
        .class("bars"),
        Col::amount("part", "%", percent, move |framework| share(framework)),
        Col::amount("offers", "Offers", count, |framework| framework.offers),
        Col::name("host", "Scheduler", |framework| &framework.host),
        Col::time("registered", "Since", now, |framework| framework.registered),
    ];
    let list = List {
        columns,
        id: |framework| (&framework.id, ""),
        order: "state",
    };
    list.table(rows, query)
}

pub(super) fn detail(view: &View<'_>, id: &str) -> PageResult {
    let frameworks = view.model.frameworks.iter();
    let framework = match find(frameworks.clone(), id, |framework| &framework.id) {
        Ok(framework) if framework.id == id => framework,
        Ok(framework) => return PageResult::Redirect(links::framework(&framework.id)),
        Err(mut similar) => {
            similar.extend(frameworks.filter(|framework| framework.name == id));
            if let [only] = similar[..] {
                return PageResult::Redirect(links::framework(&only.id));
            }
            let title = format!("There is no framework {}", name(id));
            let mut content = not_found_among(title, "Frameworks", similar, |rows| table(view, rows, view.query));
            content.sections.extend(finished::latest(view, &[("framework", id)]));
            return content.into();
        }
    };
    let mut sections = Vec::new();
    sections.extend(workloads::of_framework(view, &framework.id));
    sections.extend(explanation(view));
    let framework_tasks = view.model.tasks.iter();
    let framework_tasks = framework_tasks.filter(|task| task.framework_id == framework.id);
    let (active, completed): (Vec<_>, Vec<_>) = framework_tasks.partition(|task| !task.state.is_terminal());
    let (running, task_count) = (active.len(), active.len() + completed.len());
    let table = |tasks| tasks::table(view, tasks, view.query, tasks::OmittedColumn::Framework);
    let active = with_empty_text(table(active), 0, "tasks", "It has no running tasks.", view.query);
    let mut section = Section::table("tasks", "Tasks", active).note(count(running as u64));
    if task_count > TASKS_MAX {
        let total = Query::read("/ui/tasks", "").with(&[("framework", &framework.id)]);
        section = section.more(format!("All {}", pluralize(task_count as u64, "task")), total);
    }
    sections.push(section);
    sections.extend(finished::latest(view, &[("framework", id)]));
    let outstanding: Vec<_> = view
        .model
        .offers
        .iter()
        .filter(|offer| view.model.frameworks[offer.framework].id == framework.id)
        .collect();
    if !outstanding.is_empty() {
        let table = offers::table(view, outstanding, view.query);
        sections.push(Section::table("offers", "Outstanding offers", table));
    }
    sections.push(Section::new("about", "Details", details(view, framework)));
    PageContent::new(heading(view, framework), sections).into()
}

fn heading(view: &View<'_>, framework: &Framework) -> Heading {
    let (icon, _) = state_labels::framework(framework.state);
    let (display_name, tasks) = (name(&framework.name), pluralize(framework.tasks, "task"));
    let elapsed = framework
        .since
        .map_or_else(String::new, |since| format!(" for {}", duration(view.now - since)));
    let title = match framework.state {
        FrameworkState::Active => format!("{display_name} has {tasks}"),
        FrameworkState::Disconnected => format!("{display_name} has been disconnected{elapsed}"),
        FrameworkState::Recovered => format!("{display_name} has not resubscribed since the election"),
        FrameworkState::Throttled => format!("{display_name} gets fewer offers"),
        FrameworkState::Removing => format!("{display_name} is being removed"),
    };
    let line = match framework.state {
        FrameworkState::Disconnected | FrameworkState::Recovered => {
            format!(
                "It has {tasks}, and a failover timeout of {}.",
                duration(framework.failover_timeout)
            )
        }
        FrameworkState::Throttled => {
            "It held offers that other frameworks were waiting for, or has a backlog of events, offers, launches or updates.".to_owned()
        }
        _ => String::new(),
    };
    let mut actions = Vec::new();
    if links::is_web(&framework.page) {
        actions.push(Link::new("Framework UI", &framework.page));
    }
    actions.extend(view.button("Tear down…", &Action::TearDown(framework.id.clone())));
    Heading {
        breadcrumbs: vec![Link::new("Frameworks", "/ui/frameworks")],
        icon: Some(icon),
        title,
        line,
        actions,
    }
}

/// Builds the section that explains why a framework or role gets no more offers.
pub(super) fn explanation(view: &View<'_>) -> Option<Section> {
    let body = match view.extras.explanation.as_ref()? {
        Ok(explanation) => Body::Table(reasons_table(view, explanation)),
        Err(error) => Body::note(error),
    };
    Some(Section::new("why", "Why no more offers", body).note("as shown by `proffer why`"))
}

fn reasons_table(view: &View<'_>, explanation: &Explain) -> Table {
    let rows = explanation.claims.iter().flat_map(|claim| {
        claim.reasons.iter().map(move |reason| {
            let largest = Amounts::of(&reason.largest);
            let agent = reason.largest_agent_id.as_ref();
            let agent = agent.and_then(|id| view.model.agent(&id.value));
            let kind = reason.kind().as_str_name();
            let cells = [
                Cell::Text(name(&claim.role)),
                Cell::Text(name(&claim.framework_name)),
                Cell::Text(count(reason.agents.into())),
                Cell::Text(plain(&explain::detail(reason, view.now))),
                match largest == Amounts::default() {
                    true => Cell::none(),
                    false => Cell::Text(components::format_amounts(&largest)),
                },
                Cell::agent(agent),
            ];
            (format!("{}/{}/{kind}", claim.framework_id.value, claim.role), cells)
        })
    });
    let headers = [
        ("Role", ""),
        ("Framework", ""),
        ("Agents", "num"),
        ("Reason", "wrap"),
        ("Largest free resources", ""),
        ("Agent", ""),
    ];
    Table::new(headers, rows, "Nothing prevents further offers.")
}

fn details(view: &View<'_>, framework: &Framework) -> Body {
    let roles = framework
        .roles
        .iter()
        .map(|role| Link::new(name(role), links::role(role)));
    let mut pairs = vec![
        ("Id", Cell::Mono(plain(&framework.id))),
        ("Roles", Cell::Links(roles.collect())),
        (
            "Allocated",
            Cell::Text(components::format_amounts(&framework.allocated)),
        ),
        ("Runs tasks as", Cell::Text(name(&framework.user))),
        ("Scheduler", Cell::Text(name(&framework.host))),
        ("Principal", Cell::Text(name(&framework.principal))),
        ("Subscribed", Cell::time(framework.registered, view.now)),
        ("Failover timeout", Cell::Text(duration(framework.failover_timeout))),
        ("Capabilities", Cell::Text(plain(&framework.capabilities.join(", ")))),
    ];
    pairs.retain(|(_, cell)| !matches!(cell, Cell::Text(text) if text.is_empty()));
    Body::pairs(pairs)
}
