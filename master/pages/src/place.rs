//! The addresses of the pages.

use crate::text::decoded;

/// Which page an address names.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Place {
    /// Whether the cluster is well.
    Overview,
    /// All agents.
    Agents,
    /// One agent, by its id or a beginning of it.
    Agent(String),
    /// All tasks.
    Tasks,
    /// One task.
    Task {
        /// Its framework's id.
        framework: String,
        /// Its id.
        id: String,
    },
    /// A file or a folder of a task's sandbox.
    File {
        /// Its framework's id.
        framework: String,
        /// Its id.
        id: String,
        /// The path in the sandbox.
        path: String,
    },
    /// All frameworks.
    Frameworks,
    /// One framework.
    Framework(String),
    /// All roles.
    Roles,
    /// One role.
    Role(String),
    /// All services.
    Services,
    /// One service.
    Service {
        /// Its framework's id.
        framework: String,
        /// Its name.
        name: String,
    },
    /// All streaming jobs.
    Streaming,
    /// One streaming job.
    Job {
        /// Its framework's id.
        framework: String,
        /// Its name.
        name: String,
    },
    /// All offers.
    Offers,
    /// The group of masters.
    Masters,
    /// Planned maintenance.
    Maintenance,
    /// What happened.
    Events,
    /// Anything by its name.
    Find,
    /// The keys.
    Keys,
    /// The question before a change, by its verb.
    Ask(String),
    /// No page.
    Nowhere,
}

impl Place {
    /// Whether the page looks at single tasks. To read those of a large cluster takes longer than all else.
    pub fn has_tasks(&self) -> bool {
        !matches!(
            self,
            Self::Overview
                | Self::Agents
                | Self::Frameworks
                | Self::Roles
                | Self::Role(_)
                | Self::Services
                | Self::Streaming
                | Self::Offers
                | Self::Masters
                | Self::Keys
        )
    }

    /// The page of a path.
    pub fn of(path: &str) -> Self {
        let Some(rest) = path.strip_prefix("/ui/") else {
            return Self::Nowhere;
        };
        let (first, rest) = rest.split_once('/').unwrap_or((rest, ""));
        let one = |page: fn(String) -> Self| match rest.contains('/') {
            true => Self::Nowhere,
            false => page(decoded(rest)),
        };
        match (first, rest) {
            ("", "") => Self::Overview,
            ("agents", "") => Self::Agents,
            ("agents", _) => one(Self::Agent),
            ("tasks", "") => Self::Tasks,
            ("tasks", _) => task(rest),
            ("frameworks", "") => Self::Frameworks,
            ("frameworks", _) => one(Self::Framework),
            ("roles", "") => Self::Roles,
            // Names of roles have a `/` themselves.
            ("roles", name) => Self::Role(decoded(name)),
            ("services", "") => Self::Services,
            ("services", _) => pair(rest).map_or(Self::Nowhere, |(framework, name)| Self::Service { framework, name }),
            ("streaming", "") => Self::Streaming,
            ("streaming", _) => pair(rest).map_or(Self::Nowhere, |(framework, name)| Self::Job { framework, name }),
            ("offers", "") => Self::Offers,
            ("masters", "") => Self::Masters,
            ("maintenance", "") => Self::Maintenance,
            ("events", "") => Self::Events,
            ("find", "") => Self::Find,
            ("keys", "") => Self::Keys,
            ("do", verb) if !verb.is_empty() => one(Self::Ask),
            _ => Self::Nowhere,
        }
    }

    /// The place in the menu that it belongs to.
    pub(crate) fn menu(&self) -> &'static str {
        match self {
            Self::Overview | Self::Events => "/ui/",
            Self::Agents | Self::Agent(_) => "/ui/agents",
            Self::Tasks | Self::Task { .. } | Self::File { .. } => "/ui/tasks",
            Self::Frameworks | Self::Framework(_) => "/ui/frameworks",
            Self::Roles | Self::Role(_) => "/ui/roles",
            Self::Services | Self::Service { .. } => "/ui/services",
            Self::Streaming | Self::Job { .. } => "/ui/streaming",
            Self::Offers => "/ui/offers",
            Self::Masters => "/ui/masters",
            Self::Maintenance => "/ui/maintenance",
            Self::Find | Self::Keys | Self::Ask(_) | Self::Nowhere => "",
        }
    }
}

/// The id of a framework, and the name of something that it runs.
fn pair(rest: &str) -> Option<(String, String)> {
    let (framework, name) = rest.split_once('/')?;
    (!name.is_empty() && !name.contains('/')).then(|| (decoded(framework), decoded(name)))
}

fn task(rest: &str) -> Place {
    let mut parts = rest.splitn(3, '/');
    let (framework, id, below) = (parts.next(), parts.next(), parts.next());
    let (Some(framework), Some(id)) = (framework.map(decoded), id.map(decoded)) else {
        return Place::Nowhere;
    };
    match below.map(|below| below.split_once('/').unwrap_or((below, ""))) {
        None | Some(("", "")) if !id.is_empty() => Place::Task { framework, id },
        Some(("files", path)) => Place::File {
            framework,
            id,
            path: decoded(path),
        },
        _ => Place::Nowhere,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::links;

    #[test]
    fn every_link_leads_to_its_page() {
        let id = "a/b c%?#";
        assert_eq!(Place::of(&links::agent(id)), Place::Agent(id.into()));
        assert_eq!(Place::of(&links::framework(id)), Place::Framework(id.into()));
        assert_eq!(Place::of(&links::role("ads/etl")), Place::Role("ads/etl".into()));
        let (framework, id) = ("f/1".to_owned(), "t 2".to_owned());
        assert_eq!(
            Place::of(&links::task(&framework, &id)),
            Place::Task {
                framework: framework.clone(),
                id: id.clone()
            }
        );
        let (of, name) = (framework.clone(), "web 1".to_owned());
        assert_eq!(
            Place::of(&links::service(&of, &name)),
            Place::Service {
                framework: of.clone(),
                name: name.clone()
            }
        );
        assert_eq!(Place::of(&links::job(&of, &name)), Place::Job { framework: of, name });
        let path = "logs/a b.txt".to_owned();
        assert_eq!(
            Place::of(&links::file(&framework, &id, &path)),
            Place::File { framework, id, path }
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
            assert_eq!(Place::of(path), Place::Nowhere, "{path}");
        }
    }
}
