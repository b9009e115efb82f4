//! Operator-configured links to external tools, such as dashboards and log stores.

use std::str::FromStr;

use crate::components::Link;
use crate::links::is_web;
use crate::model::{Millis, Model};
use crate::route::PageRoute;
use crate::text::encoded;

/// The supported placeholders.
const NAMES: [&str; 8] = ["agent", "host", "framework", "task", "service", "job", "from", "to"];
/// The default time range, for pages whose object has no start time.
const HOUR: Millis = 60 * 60 * 1000;

/// A link template with placeholders in braces.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PageLink {
    text: String,
    address: String,
}

/// A list of link templates.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct PageLinks(pub Vec<PageLink>);

impl FromStr for PageLinks {
    type Err = String;

    /// Parses space-separated links like `Grafana=https://g.example/d/x?var-task={task}&from={from}`.
    fn from_str(text: &str) -> Result<Self, String> {
        text.split_whitespace()
            .map(PageLink::read)
            .collect::<Result<_, _>>()
            .map(Self)
    }
}

impl PageLink {
    fn read(text: &str) -> Result<Self, String> {
        let wanted = "accepted: NAME=URL, with an http or https URL";
        let (name, address) = text
            .split_once('=')
            .ok_or_else(|| format!("`{text}` is not a valid link; {wanted}"))?;
        if name.is_empty() || !is_web(address) {
            return Err(format!("`{text}` is not a valid link; {wanted}"));
        }
        let link = Self {
            text: name.to_owned(),
            address: address.to_owned(),
        };
        let foreign = link.names().find(|name| !NAMES.contains(name));
        if let Some(name) = foreign {
            return Err(format!(
                "unknown placeholder `{{{name}}}`; accepted: {}",
                NAMES.map(|name| format!("{{{name}}}")).join(", ")
            ));
        }
        Ok(link)
    }

    fn names(&self) -> impl Iterator<Item = &str> {
        self.address
            .split('{')
            .skip(1)
            .filter_map(|rest| rest.split_once('}').map(|(name, _)| name))
    }

    /// Fills in the placeholders. Returns `None` if one has no value.
    fn fill(&self, values: &[(&str, String)]) -> Option<Link> {
        let mut address = self.address.clone();
        for name in self.names() {
            let (_, value) = values.iter().find(|(known, _)| *known == name)?;
            address = address.replace(&format!("{{{name}}}"), &encoded(value, ""));
        }
        Some(Link::new(self.text.replace('_', " "), address))
    }
}

/// Returns the links whose placeholders a page can fill in.
pub(crate) fn on(links: &[PageLink], model: &Model, now: Millis, place: &PageRoute) -> Vec<Link> {
    let mut from = now - HOUR;
    let mut values: Vec<(&str, String)> = match place {
        PageRoute::Agent(id) => {
            let agent = model.agents.iter().find(|agent| agent.id == *id);
            let host = agent.map(|agent| ("host", agent.host.clone()));
            host.into_iter().chain([("agent", id.clone())]).collect()
        }
        PageRoute::Task { framework, id } => {
            let mut tasks = model.tasks.iter();
            let task = tasks.find(|task| task.id == *id && task.framework_id == *framework);
            from = task.and_then(|task| task.began()).unwrap_or(from);
            let agent = task.and_then(|task| task.agent).map(|at| &model.agents[at]);
            let agent = agent.map(|agent| [("agent", agent.id.clone()), ("host", agent.host.clone())]);
            let own = [("framework", framework.clone()), ("task", id.clone())];
            own.into_iter().chain(agent.into_iter().flatten()).collect()
        }
        PageRoute::Service { framework, name } => vec![("framework", framework.clone()), ("service", name.clone())],
        PageRoute::Job { framework, name } => vec![("framework", framework.clone()), ("job", name.clone())],
        _ => return Vec::new(),
    };
    // Skip links with only time placeholders, which would match every page.
    let is_about = |link: &&PageLink| link.names().any(|name| name != "from" && name != "to");
    values.extend([("from", from.to_string()), ("to", now.to_string())]);
    links
        .iter()
        .filter(is_about)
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
        let shown = |place: &PageRoute| {
            let links = on(&links.0, &model, NOW, place).into_iter();
            links.map(|link| link.text).collect::<Vec<_>>()
        };
        assert_eq!(shown(&PageRoute::Agent(model.agents[0].id.clone())), ["Node"]);
        let task = &model.tasks[0];
        let place = PageRoute::Task {
            framework: task.framework_id.clone(),
            id: task.id.clone(),
        };
        assert_eq!(shown(&place), ["Grafana", "Node"]);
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
