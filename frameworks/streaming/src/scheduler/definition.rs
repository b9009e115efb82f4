//! A job's file as users write it: a [`JobSpec`], and the task fields of its workers beside it.

use std::fmt;

use proffer_sdk::proto::Rejection;
use proffer_task_spec::fields::FieldReader;
use serde::de::value::{self, MapAccessDeserializer, StringDeserializer};
use serde::de::{self, DeserializeSeed, MapAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer, ser};
use serde_json::{Map, Value};

use super::spec::{JobSpec, parse_yaml};
use super::worker_options::WorkerOptions;

/// A [`JobSpec`] with the fields `disk`, `limits`, `gpus`, `resources` and `constraints`, and with `volumes` that are
/// maps. It serializes to the body of `PUT /v1/jobs/{name}`.
#[derive(Debug, Clone, PartialEq)]
pub struct JobDefinition {
    /// All other fields.
    pub spec: JobSpec,
    pub(super) options: WorkerOptions,
}

impl JobDefinition {
    /// Parses and validates a job in YAML or JSON.
    ///
    /// # Errors
    /// The rejection names the invalid field and the accepted values.
    pub fn from_yaml(text: &str) -> Result<Self, Rejection> {
        let Parts { mut spec, mut others } = parse_yaml(text)?;
        others.retain(|_, value| !value.is_null());
        if let Some(Value::Array(volumes)) = others.get_mut("volumes") {
            spec.volumes = volumes.iter().filter_map(Value::as_str).map(str::to_owned).collect();
            volumes.retain(|volume| !volume.is_string());
        }
        let mut fields = FieldReader::new(others.into())?;
        let options = WorkerOptions::read(&mut fields);
        fields.rest().1.into_result()?;
        let definition = Self { spec, options };
        definition.validate()?;
        Ok(definition)
    }

    /// Validates every field except the script.
    ///
    /// # Errors
    /// The rejection names the invalid field and the accepted values.
    pub fn validate(&self) -> Result<(), Rejection> {
        self.spec.validate()?;
        self.options.validate(&self.spec)
    }

    /// Replaces all volumes by host directories that are mounted at the same paths.
    pub fn set_volumes(&mut self, paths: Vec<String>) {
        self.spec.volumes = paths;
        self.options.volumes.clear();
    }
}

impl From<JobSpec> for JobDefinition {
    fn from(spec: JobSpec) -> Self {
        let options = WorkerOptions::default();
        Self { spec, options }
    }
}

/// Unused task fields are omitted, so that older schedulers accept the jobs that they can run.
impl Serialize for JobDefinition {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let to_map = |value: serde_json::Result<Value>| value.and_then(Map::<String, Value>::deserialize);
        let mut fields = to_map(serde_json::to_value(&self.spec)).map_err(ser::Error::custom)?;
        fields.extend(to_map(serde_json::to_value(&self.options)).map_err(ser::Error::custom)?);
        if let Some(Value::Array(maps)) = fields.get_mut("volumes").filter(|_| !self.options.volumes.is_empty()) {
            maps.extend(self.spec.volumes.iter().map(|path| Value::from(path.as_str())));
        }
        fields.serialize(serializer)
    }
}

/// A file, split while it is parsed. A detour through [`Value`] would turn the string `1.10` of `env` into a number.
struct Parts {
    spec: JobSpec,
    /// The values of [`WorkerOptions::FIELDS`].
    others: Map<String, Value>,
}

impl<'de> Deserialize<'de> for Parts {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_map(PartsVisitor)
    }
}

struct PartsVisitor;

impl<'de> Visitor<'de> for PartsVisitor {
    type Value = Parts;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a map of fields")
    }

    fn visit_map<A: MapAccess<'de>>(self, map: A) -> Result<Parts, A::Error> {
        let mut others = Map::new();
        let fields = SpecFields {
            map,
            others: &mut others,
        };
        let spec = JobSpec::deserialize(MapAccessDeserializer::new(fields))?;
        Ok(Parts { spec, others })
    }
}

/// Yields the fields of a [`JobSpec`], and collects the others.
struct SpecFields<'a, A> {
    map: A,
    others: &'a mut Map<String, Value>,
}

impl<'de, A: MapAccess<'de>> MapAccess<'de> for SpecFields<'_, A> {
    type Error = A::Error;

    fn next_key_seed<K: DeserializeSeed<'de>>(&mut self, seed: K) -> Result<Option<K::Value>, A::Error> {
        while let Some(key) = self.map.next_key::<String>()? {
            let Some(name) = WorkerOptions::FIELDS.into_iter().find(|name| *name == key) else {
                let known = seed.deserialize(StringDeserializer::<value::Error>::new(key));
                return known.map(Some).map_err(|unknown| {
                    de::Error::custom(format!(
                        "{unknown}, `disk`, `limits`, `gpus`, `resources`, `constraints`"
                    ))
                });
            };
            if self.others.insert(key, self.map.next_value()?).is_some() {
                return Err(de::Error::duplicate_field(name));
            }
        }
        Ok(None)
    }

    fn next_value_seed<V: DeserializeSeed<'de>>(&mut self, seed: V) -> Result<V::Value, A::Error> {
        self.map.next_value_seed(seed)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn read(fields: &str) -> Result<JobDefinition, Rejection> {
        JobDefinition::from_yaml(&format!("{{name: a, program: [sleep, 1], {fields}}}"))
    }

    #[test]
    fn task_fields_survive_the_request_to_the_scheduler() {
        let fields = "mem: 2GiB, disk: 1GiB, gpus: 1, limits: {mem: 3GiB}, resources: {licenses: 2},
                      constraints: [[rack, LIKE, 'r[12]']], volumes: [/srv/a, {host: /srv/b, path: b}]";
        let definition = read(fields).unwrap();
        let resources = definition.options.resources(&definition.spec);
        assert_eq!(resources.to_text(0), "cpus:0.5;mem:2048;disk:1024;gpus:1;licenses:2");
        let body = json!(definition);
        assert_eq!(
            body["volumes"],
            json!([{"host": "/srv/b", "path": "b", "mode": "ro"}, "/srv/a"])
        );
        assert_eq!(JobDefinition::from_yaml(&body.to_string()), Ok(definition));
    }

    #[test]
    fn a_job_without_task_fields_keeps_its_released_form() {
        let text = "{name: a, program: [sleep, 1], env: {V: 1.10}, volumes: [/srv/a], mem: 64}";
        let (definition, spec) = (
            JobDefinition::from_yaml(text).unwrap(),
            JobSpec::from_yaml(text).unwrap(),
        );
        assert_eq!(definition.spec.env["V"], "1.10");
        assert_eq!(json!(definition), json!(spec));
    }

    #[test]
    fn a_wrong_task_field_is_named() {
        for (fields, expected) in [
            ("mem: 2G", "write 2GiB"),
            ("gpus: 0.5", "`gpus` is 0.5"),
            ("gpu: 1", "`gpus`, `resources`"),
            ("gpus: 1, gpus: 2", "duplicate field `gpus`"),
            ("limits: {mem: 64}", "`limits.mem` is 64"),
            ("constraints: [[hostname, UNIQUE]]", "is only for services"),
            ("volumes: [{persistent: {size: 1}, path: a}]", "is only for services"),
            ("volumes: [/a, {host: /b, path: /a}]", "repeats \"/a\""),
        ] {
            let message = read(fields).unwrap_err().to_string();
            assert!(message.contains(expected), "{fields}: {message}");
        }
    }
}
