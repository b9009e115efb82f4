//! `FIELD=VALUE` overrides of a specification.

use proffer_proto::Rejection;
use serde_json::{Map, Value};

use super::{ServiceSpec, marathon};

const ACCEPTED: &str =
    "FIELD=VALUE with a field such as `instances`, `env.MODE`, `update.over_capacity` or `ports[0].port`";

impl ServiceSpec {
    /// Applies overrides of the form `FIELD=VALUE`. A value is parsed as JSON if possible, but is always a string in
    /// `env`, `labels`, `files` and commands. `null` removes a field.
    pub fn with(&self, changes: &[String]) -> Result<Self, Rejection> {
        let mut spec =
            serde_json::to_value(self).map_err(|error| Rejection::new("", error.to_string(), "a specification"))?;
        for change in changes {
            let (path, value) = change
                .split_once('=')
                .filter(|(path, _)| !path.is_empty())
                .ok_or_else(|| Rejection::new("", format!("is {change:?}"), ACCEPTED))?;
            let segments = parse_path(path)?;
            let is_text = is_text(&segments);
            let parsed = || serde_json::from_str(value).unwrap_or_else(|_| Value::from(value));
            let value = if is_text && value != "null" {
                Value::from(value)
            } else {
                parsed()
            };
            if !value.is_null() {
                remove_alternative(&mut spec, &segments);
            }
            set_at_path(&mut spec, path, &segments, value)?;
        }
        let mut spec = Self::from_value(spec)?;
        if spec.autoscale.is_some() && changes.iter().any(|change| change.starts_with("instances=")) {
            spec.check_fixed_count()?;
        }
        marathon::update_resource_variables(self, &mut spec);
        Ok(spec)
    }
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Segment {
    Field(String),
    Index(usize),
}

/// Returns true for a field that is a string even if its value looks like a number or a boolean.
fn is_text(segments: &[Segment]) -> bool {
    match segments {
        [Segment::Field(map), _] if map == "env" || map == "labels" || map == "annotations" => true,
        [Segment::Field(list), Segment::Index(_), _] if list == "files" => true,
        [.., Segment::Field(name)] => matches!(name.as_str(), "command" | "before_stop" | "gate"),
        _ => false,
    }
}

/// Removes the field that cannot be combined with the one that is being set.
fn remove_alternative(spec: &mut Value, segments: &[Segment]) {
    let (parent, name, pair) = match segments {
        [Segment::Field(name)] => (Some(spec), name, ["command", "argv"]),
        [Segment::Field(map), Segment::Field(name), ..] if map == "autoscale" => {
            (spec.get_mut(map), name, ["cpu", "metric"])
        }
        [Segment::Field(list), Segment::Index(index), Segment::Field(name)] if list == "files" => {
            let file = spec.get_mut(list).and_then(|files| files.get_mut(index));
            (file, name, ["content", "secret"])
        }
        _ => return,
    };
    if let Some(Value::Object(fields)) = parent
        && let Some(position) = pair.iter().position(|field| field == name)
    {
        fields.remove(pair[1 - position]);
    }
}

fn parse_path(path: &str) -> Result<Vec<Segment>, Rejection> {
    // Names of variables, labels and resources may have dots.
    for map in ["env", "labels", "annotations", "resources"] {
        if let Some(name) = path.strip_prefix(map).and_then(|rest| rest.strip_prefix('.')) {
            return Ok(vec![Segment::Field(map.to_owned()), Segment::Field(name.to_owned())]);
        }
    }
    let invalid = || Rejection::new(path, "is not a valid field path", ACCEPTED);
    let mut segments = Vec::new();
    for part in path.split('.') {
        let (name, indices) = part.split_at(part.find('[').unwrap_or(part.len()));
        if name.is_empty() {
            return Err(invalid());
        }
        segments.push(Segment::Field(name.to_owned()));
        let mut rest = indices;
        while !rest.is_empty() {
            let (index, after) = rest
                .strip_prefix('[')
                .and_then(|rest| rest.split_once(']'))
                .ok_or_else(invalid)?;
            segments.push(Segment::Index(index.parse().map_err(|_| invalid())?));
            rest = after;
        }
    }
    Ok(segments)
}

/// Sets the value at a path, creating maps as needed. The index just past the end of a list appends.
fn set_at_path(target: &mut Value, path: &str, segments: &[Segment], value: Value) -> Result<(), Rejection> {
    let Some((segment, rest)) = segments.split_first() else {
        *target = value;
        return Ok(());
    };
    let is_removal = rest.is_empty() && value.is_null();
    match segment {
        Segment::Field(name) => {
            if target.is_null() {
                *target = Value::Object(Map::new());
            }
            let fields = target.as_object_mut().ok_or_else(|| {
                Rejection::new(path, format!("selects `{name}` in a value that is not a map"), ACCEPTED)
            })?;
            if is_removal {
                fields.remove(name);
                return Ok(());
            }
            set_at_path(fields.entry(name).or_insert(Value::Null), path, rest, value)
        }
        Segment::Index(index) => {
            if target.is_null() {
                *target = Value::Array(Vec::new());
            }
            let Some(elements) = target.as_array_mut().filter(|elements| *index <= elements.len()) else {
                let problem = format!("selects [{index}], which is out of range or not in a list");
                return Err(Rejection::new(path, problem, ACCEPTED));
            };
            if is_removal {
                if *index < elements.len() {
                    elements.remove(*index);
                }
                return Ok(());
            }
            if *index == elements.len() {
                elements.push(Value::Null);
            }
            set_at_path(&mut elements[*index], path, rest, value)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::spec::{PortSpec, Run};

    fn with(changes: &[&str]) -> Result<ServiceSpec, Rejection> {
        let mut spec = ServiceSpec::command("web", "old");
        spec.ports = vec![PortSpec::any("http")];
        spec.env = [("MODE".to_owned(), "slow".to_owned())].into();
        let changes: Vec<_> = changes.iter().map(|change| (*change).to_owned()).collect();
        spec.with(&changes)
    }

    #[test]
    fn fields_are_set_by_their_paths() {
        let spec = with(&[
            "instances=5",
            "cpus=0.5",
            "command=exec ./web --a=b",
            "env.N=5",
            "env.MODE=null",
            "labels.proxy.http.host=example.org",
            "ports[0].port=8080",
            "ports[1].name=admin",
            "update.over_capacity=0.5",
            "readiness={\"tcp\": {\"port\": \"admin\"}}",
            "readiness.interval_seconds=3",
        ]);
        let spec = spec.unwrap();
        assert_eq!(
            (spec.instances, spec.cpus, spec.update.over_capacity),
            (5, 0.5, Some(0.5))
        );
        assert_eq!(spec.run, Run::Command("exec ./web --a=b".to_owned()));
        assert_eq!(spec.env, [("N".to_owned(), "5".to_owned())].into());
        assert_eq!(spec.labels["proxy.http.host"], "example.org");
        assert_eq!((spec.ports[0].port, spec.ports[1].name.as_str()), (8080, "admin"));
        assert_eq!(spec.readiness.unwrap().interval_seconds, 3.0);
        let argv = with(&["argv=[\"./web\", \"x\"]", "ports[0]=null"]).unwrap();
        assert_eq!(argv.run, Run::Argv(vec!["./web".to_owned(), "x".to_owned()]));
        assert!(argv.ports.is_empty());
    }

    #[test]
    fn a_change_that_is_not_accepted_names_its_field() {
        for (change, field) in [
            ("instances", ""),
            ("=5", ""),
            ("instances=many", "instances"),
            ("a..b=1", "a..b"),
            ("ports[x]=1", "ports[x]"),
            ("ports[7].port=1", "ports[7].port"),
            ("cpus.a=1", "cpus.a"),
            ("colour=red", "colour"),
            ("ports[0].port=99999", "ports[0].port"),
        ] {
            assert_eq!(with(&[change]).unwrap_err().field, field, "{change}");
        }
    }
}
