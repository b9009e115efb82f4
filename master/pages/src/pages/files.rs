//! The sandbox browser: a task's directories and files.

use proffer_proto::v1::FileInfo;

use super::{PageContent, PageResult, View, finished, forbidden, not_found, removable_filter, tasks};
use crate::components::{Body, Cell, Choice, Filter, Heading, Link, Log, Section, Table};
use crate::links;
use crate::query::Query;
use crate::state_labels;
use crate::text::{bytes, name};

/// The file type bits of a mode.
const FILE_TYPE_MASK: u32 = 0o170_000;
const DIRECTORY_TYPE: u32 = 0o040_000;
/// The maximum number of links to other instances of the task's service. The service's own page lists them all.
const INSTANCE_LINKS_MAX: usize = 20;

pub(super) fn show(view: &View<'_>, framework: &str, id: &str, path: &str) -> PageResult {
    let task = match tasks::find_task(view, framework, id) {
        Ok(task) if task.id == id && task.framework_id == framework => task,
        Ok(task) => return PageResult::Redirect(links::file(&task.framework_id, &task.id, path)),
        Err(_) => {
            let mut content = not_found(format!("There is no task {}", name(id)));
            content.heading.line = finished::gaps(view).unwrap_or(content.heading.line);
            return content.into();
        }
    };
    if let Err(error) = view.viewer.may_read(view.model, task) {
        return forbidden(&error).into();
    }
    let file = |path: &str| links::file(framework, id, path);
    let mut breadcrumbs = vec![
        Link::new("Tasks", "/ui/tasks"),
        Link::new(name(id), links::task(framework, id)),
    ];
    let mut sections = Vec::new();
    if !path.is_empty() {
        breadcrumbs.push(Link::new("Files", file("")));
    }
    let mut actions = Vec::new();
    match &view.extras.log {
        Some(Ok(log)) => {
            actions.push(Link::new("Download", &log.download));
            let log = Log {
                filter: Some(Filter::new(view.query, "Search this file")),
                choices: streams(view, path, file),
                ..log.clone()
            };
            sections.push(Section::new("log", "", Body::Log(log)));
        }
        Some(Err(error)) => sections.push(Section::new("log", "", Body::note(error))),
        None => {}
    }
    match &view.extras.files {
        Some(Ok(files)) => {
            let title = if path.is_empty() { "" } else { "Directory" };
            sections.push(Section::table("files", title, table(view, files, file)));
        }
        Some(Err(error)) => sections.push(Section::new("files", "", Body::note(error))),
        None => {}
    }
    sections.extend(other_instances(view, framework, id, path));
    let (icon, _) = state_labels::task(task.state);
    let title = match path {
        "" => format!("Files of {}", name(id)),
        path => name(path),
    };
    let heading = Heading {
        breadcrumbs,
        icon: Some(icon),
        title,
        line: String::new(),
        actions,
    };
    PageContent::new(heading, sections).into()
}

/// Builds the buttons that switch between standard output and standard error, and a button that clears the search.
fn streams(view: &View<'_>, path: &str, link: impl Fn(&str) -> String) -> Vec<Choice> {
    const STREAMS: [&str; 2] = ["stdout", "stderr"];
    let search = view.query.get("q").unwrap_or_default();
    let choice = |stream: &str| Choice {
        text: stream.to_owned(),
        count: String::new(),
        href: Query::read(&link(stream), "").with(&[("q", search)]),
        selected: stream == path,
    };
    let streams = STREAMS.into_iter().filter(|_| STREAMS.contains(&path)).map(choice);
    streams.chain(removable_filter(view.query, "q", "Search")).collect()
}

/// Builds links to the same file of a workload's other instances.
fn other_instances(view: &View<'_>, framework: &str, id: &str, path: &str) -> Option<Section> {
    let mut workloads = view
        .model
        .workloads
        .iter()
        .filter(|workload| workload.framework_id == framework);
    let workload = workloads.find(|workload| workload.instances.iter().any(|instance| instance.task == id))?;
    let others = workload
        .instances
        .iter()
        .filter(|instance| !instance.task.is_empty() && instance.task != id);
    let cells = others.map(|instance| Cell::named(&instance.task, links::file(framework, &instance.task, path)));
    let cells: Vec<Cell> = cells.take(INSTANCE_LINKS_MAX).collect();
    (!cells.is_empty()).then(|| Section::new("others", "Other instances", Body::Paragraph(cells)))
}

/// Builds a directory listing.
fn table(view: &View<'_>, files: &[FileInfo], link: impl Fn(&str) -> String) -> Table {
    let row = |file: &FileInfo| {
        let is_directory = file.mode() & FILE_TYPE_MASK == DIRECTORY_TYPE;
        let file_name = file.path.trim_end_matches('/').rsplit('/').next().unwrap_or_default();
        let modified = file.mtime.map(|time| time.nanoseconds / 1_000_000);
        let (suffix, size) = match is_directory {
            true => ("/", Cell::none()),
            false => ("", Cell::Text(bytes(file.size()))),
        };
        let cells = [
            Cell::named(&format!("{file_name}{suffix}"), link(&file.path)),
            size,
            Cell::time(modified, view.now),
            Cell::Text(name(file.uid())),
        ];
        (file.path.clone(), cells)
    };
    let headers = [("Name", ""), ("Size", "num"), ("Modified", "num"), ("Owner", "")];
    Table::new(headers, files.iter().map(row), "The directory is empty.")
}
