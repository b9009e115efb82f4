//! Placeholders in an instance's command, environment and files.
//!
//! `{{name}}` expands to a value, and `{{{{` to two braces. Names are checked when a specification is parsed, so an
//! accepted template always expands. Values are fixed at launch.
//!
//! | name | value |
//! |---|---|
//! | `service`, `task`, `version` | the id of the service, of the task, and the version of the specification |
//! | `instance`, `instances` | the index of the instance, and the desired number of instances |
//! | `host`, `agent` | the host name and the id of the agent |
//! | `attribute.NAME` | an attribute of the agent; empty if it has none |
//! | `port.NAME` | a port of the instance |
//! | `peers.NAME` | `host:port` of that port of every other instance that has one, by index, separated by commas |

use proffer_proto::Rejection;

use crate::agent_metadata::{AgentMetadata, PortAssignment};

/// The values of placeholders.
#[derive(Clone, Copy, Debug)]
pub struct InstanceContext<'a> {
    pub service: &'a str,
    pub version: u64,
    pub task: &'a str,
    /// The index of the instance.
    pub instance: u32,
    /// The desired number of instances.
    pub instances: u32,
    pub agent: &'a AgentMetadata,
    pub ports: &'a [PortAssignment],
    /// The index, host and ports of each instance, in index order. It may include this instance.
    pub peers: &'a [(u32, &'a str, &'a [PortAssignment])],
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Placeholder<'a> {
    Service,
    Version,
    Task,
    Instance,
    Instances,
    Host,
    Agent,
    Attribute(&'a str),
    Port(&'a str),
    Peers(&'a str),
}

enum Part<'a> {
    Text(&'a str),
    Value(Placeholder<'a>),
}

/// Checks that all placeholders are valid.
pub(crate) fn check(field: &str, template: &str, ports: &[&str]) -> Result<(), Rejection> {
    for part in tokenize(template) {
        let part = part.map_err(|problem| Rejection::new(field, problem, accepted_placeholders(ports)))?;
        if let Part::Value(Placeholder::Port(name) | Placeholder::Peers(name)) = part
            && !ports.contains(&name)
        {
            let problem = format!("has a placeholder for the unknown port `{name}`");
            return Err(Rejection::new(field, problem, accepted_placeholders(ports)));
        }
    }
    Ok(())
}

/// Returns the number of placeholders, and the number of `peers` placeholders.
pub(crate) fn count(template: &str) -> (usize, usize) {
    tokenize(template).fold((0, 0), |(all, peers), part| match part {
        Ok(Part::Value(name)) => (all + 1, peers + usize::from(matches!(name, Placeholder::Peers(_)))),
        _ => (all, peers),
    })
}

fn accepted_placeholders(ports: &[&str]) -> String {
    let mut accepted = "{{service}}, {{version}}, {{task}}, {{instance}}, {{instances}}, {{host}}, {{agent}}, \
                        {{attribute.NAME}}"
        .to_owned();
    for port in ports {
        accepted.push_str(&format!(", {{{{port.{port}}}}}, {{{{peers.{port}}}}}"));
    }
    accepted.push_str("; {{{{ for two braces");
    accepted
}

/// Expands the placeholders. An invalid template is returned unchanged.
pub fn fill(template: &str, context: &InstanceContext<'_>) -> String {
    let mut expanded = String::with_capacity(template.len());
    for part in tokenize(template) {
        match part {
            Ok(Part::Text(text)) => expanded.push_str(text),
            Ok(Part::Value(name)) => expanded.push_str(&name.value(context)),
            Err(_) => return template.to_owned(),
        }
    }
    expanded
}

/// Splits a template into text and placeholders.
fn tokenize(template: &str) -> impl Iterator<Item = Result<Part<'_>, String>> {
    let mut rest = template;
    std::iter::from_fn(move || {
        if rest.is_empty() {
            return None;
        }
        let (part, after) = if let Some(after) = rest.strip_prefix("{{{{") {
            (Ok(Part::Text("{{")), after)
        } else if let Some(inside) = rest.strip_prefix("{{") {
            match inside.split_once("}}") {
                Some((name, after)) => (Placeholder::parse(name.trim()).map(Part::Value), after),
                None => (Err("has `{{` without `}}`".to_owned()), ""),
            }
        } else {
            let end = rest.find("{{").unwrap_or(rest.len());
            (Ok(Part::Text(&rest[..end])), &rest[end..])
        };
        rest = after;
        Some(part)
    })
}

impl<'a> Placeholder<'a> {
    fn parse(text: &'a str) -> Result<Self, String> {
        Ok(match text {
            "service" => Self::Service,
            "version" => Self::Version,
            "task" => Self::Task,
            "instance" => Self::Instance,
            "instances" => Self::Instances,
            "host" => Self::Host,
            "agent" => Self::Agent,
            _ => match text.split_once('.') {
                Some(("attribute", name)) if !name.is_empty() => Self::Attribute(name),
                Some(("port", name)) => Self::Port(name),
                Some(("peers", name)) => Self::Peers(name),
                _ => return Err(format!("has the unknown placeholder `{{{{{text}}}}}`")),
            },
        })
    }

    fn value(&self, context: &InstanceContext<'_>) -> String {
        match self {
            Self::Service => context.service.to_owned(),
            Self::Version => context.version.to_string(),
            Self::Task => context.task.to_owned(),
            Self::Instance => context.instance.to_string(),
            Self::Instances => context.instances.to_string(),
            Self::Host => context.agent.hostname.clone(),
            Self::Agent => context.agent.agent_id.clone(),
            Self::Attribute(name) => context.agent.value(name).unwrap_or_default().to_owned(),
            Self::Port(name) => port(context.ports, name)
                .map(|port| port.to_string())
                .unwrap_or_default(),
            Self::Peers(name) => {
                let address = |(index, host, ports): &(u32, &str, &[PortAssignment])| {
                    let is_peer = *index != context.instance && !host.is_empty();
                    let port = port(ports, name).filter(|_| is_peer)?;
                    Some(format!("{host}:{port}"))
                };
                context.peers.iter().filter_map(address).collect::<Vec<_>>().join(",")
            }
        }
    }
}

fn port(ports: &[PortAssignment], name: &str) -> Option<u16> {
    ports.iter().find(|port| port.name == name).map(|port| port.port)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ports(port: u16) -> Vec<PortAssignment> {
        vec![PortAssignment {
            name: "http".to_owned(),
            port,
        }]
    }

    #[test]
    fn placeholders_expand_to_launch_values() {
        let machine = AgentMetadata {
            agent_id: "a7".to_owned(),
            hostname: "h7".to_owned(),
            attributes: [("rack".to_owned(), "r1".to_owned())].into(),
        };
        let (first, second) = (ports(1), ports(2));
        let context = InstanceContext {
            service: "web",
            version: 4,
            task: "web.2.x",
            instance: 2,
            instances: 3,
            agent: &machine,
            ports: &first,
            peers: &[
                (0, "h1", &second),
                (1, "", &second),
                (2, "h7", &first),
                (3, "h2", &[]),
                (4, "h3", &second),
            ],
        };
        for (template, expanded) in [
            ("", ""),
            ("plain $PORT0 {} }}", "plain $PORT0 {} }}"),
            ("{{service}}-{{ instance }}/{{instances}}", "web-2/3"),
            (
                "{{host}}:{{port.http}} on {{agent}} in {{attribute.rack}}{{attribute.none}}",
                "h7:1 on a7 in r1",
            ),
            ("--join={{peers.http}}", "--join=h1:2,h3:2"),
            ("{{task}} v{{version}}", "web.2.x v4"),
            ("{{{{service}}", "{{service}}"),
            ("{{{{{{host}}", "{{h7"),
        ] {
            assert_eq!(fill(template, &context), expanded, "{template}");
            check("command", template, &["http"]).unwrap();
        }
    }

    #[test]
    fn invalid_placeholders_are_rejected_with_their_field() {
        for (template, problem) in [
            ("{{hots}}", "unknown placeholder"),
            ("{{}}", "unknown placeholder"),
            ("{{attribute.}}", "unknown placeholder"),
            ("{{host", "without"),
            ("{{port.admin}}", "`admin`"),
            ("{{peers.admin}}", "`admin`"),
        ] {
            let rejection = check("argv[1]", template, &["http"]).unwrap_err();
            assert_eq!(rejection.field, "argv[1]");
            assert!(rejection.problem.contains(problem), "{rejection}");
            assert!(rejection.accepted.contains("{{peers.http}}"), "{rejection}");
        }
    }
}
