//! URL routing of the pages.

use crate::text::decoded;

/// The page that a URL refers to. Each field `framework` is a framework's id, id prefix or name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum PageRoute {
    Overview,
    Agents,
    /// One agent, by id or id prefix.
    Agent(String),
    Tasks,
    /// The finished tasks that the agents have stored.
    History,
    Task {
        framework: String,
        id: String,
    },
    /// A file or directory in a task's sandbox.
    File {
        framework: String,
        id: String,
        /// The path in the sandbox.
        path: String,
    },
    Frameworks,
    Framework(String),
    Roles,
    Role(String),
    Services,
    Service {
        framework: String,
        name: String,
    },
    BatchJobs,
    BatchJob {
        framework: String,
        name: String,
    },
    Streaming,
    Job {
        framework: String,
        name: String,
    },
    Offers,
    /// The group of masters.
    Masters,
    /// Planned maintenance.
    Maintenance,
    /// Recent events.
    Events,
    /// The search page.
    Find,
    /// Keyboard shortcuts.
    Keys,
    /// The confirmation of an action, by its verb.
    Confirm(String),
    /// An unknown URL.
    NotFound,
}

impl PageRoute {
    /// Returns true if the page needs individual tasks, which are expensive to load in a large cluster.
    pub fn needs_tasks(&self) -> bool {
        !matches!(
            self,
            Self::Overview
                | Self::Agents
                | Self::History
                | Self::Frameworks
                | Self::Roles
                | Self::Role(_)
                | Self::Services
                | Self::BatchJobs
                | Self::Streaming
                | Self::Offers
                | Self::Masters
                | Self::Keys
        )
    }

    /// Parses a path.
    pub fn of(path: &str) -> Self {
        let Some(rest) = path.strip_prefix("/ui/") else {
            return Self::NotFound;
        };
        let (first, rest) = rest.split_once('/').unwrap_or((rest, ""));
        let with_id = |page: fn(String) -> Self| match rest.contains('/') {
            true => Self::NotFound,
            false => page(decoded(rest)),
        };
        match (first, rest) {
            ("", "") => Self::Overview,
            ("agents", "") => Self::Agents,
            ("agents", _) => with_id(Self::Agent),
            ("tasks", "") => Self::Tasks,
            ("tasks", _) => task(rest),
            ("history", "") => Self::History,
            ("frameworks", "") => Self::Frameworks,
            ("frameworks", _) => with_id(Self::Framework),
            ("roles", "") => Self::Roles,
            // Role names may contain slashes.
            ("roles", name) => Self::Role(decoded(name)),
            ("services", "") => Self::Services,
            ("services", _) => {
                workload_path(rest).map_or(Self::NotFound, |(framework, name)| Self::Service { framework, name })
            }
            ("jobs", "") => Self::BatchJobs,
            ("jobs", _) => {
                workload_path(rest).map_or(Self::NotFound, |(framework, name)| Self::BatchJob { framework, name })
            }
            ("streaming", "") => Self::Streaming,
            ("streaming", _) => {
                workload_path(rest).map_or(Self::NotFound, |(framework, name)| Self::Job { framework, name })
            }
            ("offers", "") => Self::Offers,
            ("masters", "") => Self::Masters,
            ("maintenance", "") => Self::Maintenance,
            ("events", "") => Self::Events,
            ("find", "") => Self::Find,
            ("keys", "") => Self::Keys,
            ("do", verb) if !verb.is_empty() => with_id(Self::Confirm),
            _ => Self::NotFound,
        }
    }

    /// Returns the URL of the page's menu entry.
    pub(crate) fn menu(&self) -> &'static str {
        match self {
            Self::Overview | Self::Events => "/ui/",
            Self::Agents | Self::Agent(_) => "/ui/agents",
            Self::Tasks | Self::History | Self::Task { .. } | Self::File { .. } => "/ui/tasks",
            Self::Frameworks | Self::Framework(_) => "/ui/frameworks",
            Self::Roles | Self::Role(_) => "/ui/roles",
            Self::Services | Self::Service { .. } => "/ui/services",
            Self::BatchJobs | Self::BatchJob { .. } => "/ui/jobs",
            Self::Streaming | Self::Job { .. } => "/ui/streaming",
            Self::Offers => "/ui/offers",
            Self::Masters => "/ui/masters",
            Self::Maintenance => "/ui/maintenance",
            Self::Find | Self::Keys | Self::Confirm(_) | Self::NotFound => "",
        }
    }
}

/// Parses a framework id and a workload name.
fn workload_path(rest: &str) -> Option<(String, String)> {
    let (framework, name) = rest.split_once('/')?;
    (!name.is_empty() && !name.contains('/')).then(|| (decoded(framework), decoded(name)))
}

fn task(rest: &str) -> PageRoute {
    let mut parts = rest.splitn(3, '/');
    let (framework, id, suffix) = (parts.next(), parts.next(), parts.next());
    let (Some(framework), Some(id)) = (framework.map(decoded), id.map(decoded)) else {
        return PageRoute::NotFound;
    };
    match suffix.map(|suffix| suffix.split_once('/').unwrap_or((suffix, ""))) {
        None | Some(("", "")) if !id.is_empty() => PageRoute::Task { framework, id },
        Some(("files", path)) => PageRoute::File {
            framework,
            id,
            path: decoded(path),
        },
        _ => PageRoute::NotFound,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::links;

    #[test]
    fn every_link_leads_to_its_page() {
        let id = "a/b c%?#";
        assert_eq!(PageRoute::of(&links::agent(id)), PageRoute::Agent(id.into()));
        assert_eq!(PageRoute::of(&links::framework(id)), PageRoute::Framework(id.into()));
        assert_eq!(
            PageRoute::of(&links::role("ads/etl")),
            PageRoute::Role("ads/etl".into())
        );
        let (framework, id) = ("f/1".to_owned(), "t 2".to_owned());
        assert_eq!(
            PageRoute::of(&links::task(&framework, &id)),
            PageRoute::Task {
                framework: framework.clone(),
                id: id.clone()
            }
        );
        let (of, name) = (framework.clone(), "web 1".to_owned());
        assert_eq!(
            PageRoute::of(&links::workload_of_kind("service", &of, &name)),
            PageRoute::Service {
                framework: of.clone(),
                name: name.clone()
            }
        );
        assert_eq!(
            PageRoute::of(&links::workload_of_kind("job", &of, &name)),
            PageRoute::Job { framework: of, name }
        );
        let path = "logs/a b.txt".to_owned();
        assert_eq!(
            PageRoute::of(&links::file(&framework, &id, &path)),
            PageRoute::File { framework, id, path }
        );
    }

    #[test]
    fn other_addresses_lead_nowhere() {
        for path in [
            "/",
            "/ui",
            "/ui/nothing",
            "/ui/agents/a/b",
            "/ui/tasks/f",
            "/ui/tasks/f/t/other",
            "/ui/offers/1",
            "/ui/services/f",
            "/ui/streaming/f/j/other",
            "/ui/do/",
        ] {
            assert_eq!(PageRoute::of(path), PageRoute::NotFound, "{path}");
        }
    }
}
