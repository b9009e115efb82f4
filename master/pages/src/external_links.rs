//! Operator-configured links to external tools, such as dashboards and log stores.

use std::str::FromStr;

use crate::components::Link;
use crate::links::is_web;
use crate::model::{Millis, Model};
use crate::pages::Extras;
use crate::route::PageRoute;
use crate::text::encoded;

/// The supported placeholders.
const PLACEHOLDERS: [&str; 8] = ["agent", "host", "framework", "task", "service", "job", "from", "to"];
/// The default time range of a link (`{from}` to `{to}`), for pages whose object has no start time.
const HOUR: Millis = 60 * 60 * 1000;

/// A link template with placeholders in braces.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PageLink {
    text: String,
    url: String,
}

/// A list of link templates.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PageLinks(pub Vec<PageLink>);

impl FromStr for PageLinks {
    type Err = String;

    /// Parses space-separated links like `Grafana=https://g.example/d/x?var-task={task}&from={from}`.
    fn from_str(text: &str) -> Result<Self, String> {
        text.split_whitespace()
            .map(PageLink::parse)
            .collect::<Result<_, _>>()
            .map(Self)
    }
}

impl PageLink {
    fn parse(text: &str) -> Result<Self, String> {
        let hint = "accepted: NAME=URL, with an http or https URL";
        let (name, url) = text
            .split_once('=')
            .ok_or_else(|| format!("`{text}` is not a valid link; {hint}"))?;
        if name.is_empty() || !is_web(url) {
            return Err(format!("`{text}` is not a valid link; {hint}"));
        }
        let link = Self {
            text: name.to_owned(),
            url: url.to_owned(),
        };
        let unknown = link.placeholders().find(|name| !PLACEHOLDERS.contains(name));
        if let Some(name) = unknown {
            return Err(format!(
                "unknown placeholder `{{{name}}}`; accepted: {}",
                PLACEHOLDERS.map(|name| format!("{{{name}}}")).join(", ")
            ));
        }
        Ok(link)
    }

    fn placeholders(&self) -> impl Iterator<Item = &str> {
        self.url
            .split('{')
            .skip(1)
            .filter_map(|rest| rest.split_once('}').map(|(name, _)| name))
    }

    /// Fills in the placeholders. Returns `None` if one has no value.
    fn fill(&self, values: &[(&str, String)]) -> Option<Link> {
        let mut url = self.url.clone();
        for name in self.placeholders() {
            let (_, value) = values.iter().find(|(key, _)| *key == name)?;
            url = url.replace(&format!("{{{name}}}"), &encoded(value, ""));
        }
        Some(Link::new(self.text.replace('_', " "), url))
    }
}

/// Returns the links whose placeholders a page can fill in.
pub(crate) fn for_page(
    links: &[PageLink],
    model: &Model,
    now: Millis,
    route: &PageRoute,
    extras: &Extras,
) -> Vec<Link> {
    let mut from = now - HOUR;
    let mut values: Vec<(&str, String)> = match route {
        PageRoute::Agent(id) => {
            let agent = model.agent(id);
            let host = agent.map(|agent| ("host", agent.host.clone()));
            host.into_iter().chain([("agent", id.clone())]).collect()
        }
        PageRoute::Task { framework, id } => {
            let task = extras.task(model, framework, id);
            from = task.and_then(|task| task.start_time()).unwrap_or(from);
            let agent = task.and_then(|task| task.agent).map(|index| &model.agents[index]);
            let agent = agent.map(|agent| [("agent", agent.id.clone()), ("host", agent.host.clone())]);
            let ids = [("framework", framework.clone()), ("task", id.clone())];
            ids.into_iter().chain(agent.into_iter().flatten()).collect()
        }
        PageRoute::Service { framework, name } => vec![("framework", framework.clone()), ("service", name.clone())],
        PageRoute::Job { framework, name } | PageRoute::BatchJob { framework, name } => {
            vec![("framework", framework.clone()), ("job", name.clone())]
        }
        _ => return Vec::new(),
    };
    // Skip links with only time placeholders, which would match every page.
    let has_object_placeholder = |link: &&PageLink| link.placeholders().any(|name| name != "from" && name != "to");
    values.extend([("from", from.to_string()), ("to", now.to_string())]);
    links
        .iter()
        .filter(has_object_placeholder)
        .filter_map(|link| link.fill(&values))
        .collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sample::{NOW, healthy};

    #[test]
    fn a_link_is_on_the_pages_that_know_what_it_names() {
        let text = "Grafana=https://g.example/d/x?var-task={task}&from={from} Node=http://n.example/{host}";
        let links: PageLinks = text.parse().unwrap();
        let model = healthy(3, 10);
        let shown = |route: &PageRoute| {
            let links = for_page(&links.0, &model, NOW, route, &Extras::default()).into_iter();
            links.map(|link| link.text).collect::<Vec<_>>()
        };
        assert_eq!(shown(&PageRoute::Agent(model.agents[0].id.clone())), ["Node"]);
        let task = &model.tasks[0];
        let route = PageRoute::Task {
            framework: task.framework_id.clone(),
            id: task.id.clone(),
        };
        assert_eq!(shown(&route), ["Grafana", "Node"]);
        assert_eq!(shown(&PageRoute::Agents), [""; 0]);
        for (wrong, says) in [
            ("Grafana", "is not a valid link"),
            ("G=javascript:alert(1)", "is not a valid link"),
            ("G=https://g.example/{pod}", "unknown placeholder `{pod}`"),
        ] {
            assert!(wrong.parse::<PageLinks>().unwrap_err().contains(says), "{wrong}");
        }
    }
}
