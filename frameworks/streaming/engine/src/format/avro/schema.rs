//! Parsing of Avro schemas.

use std::collections::{HashMap, HashSet};

use serde_json::Value;

use crate::format::DecodeError;

/// Names are copied wherever their type is used, so their length is limited.
const NAME_BYTES_MAX: usize = 1_024;

/// An index into the types of a [`Schema`]. Fields refer to their types by index, so a record type can be recursive.
pub(super) type TypeId = usize;

/// A parsed Avro schema.
#[derive(Debug, Default)]
pub(crate) struct Schema {
    pub(super) types: Vec<Type>,
    pub(super) root: TypeId,
    /// The full names of records, enums and `fixed` types.
    names: HashMap<TypeId, String>,
    unions: Unions,
    /// The attributes `connect.name` and `connect.parameters`, which Kafka Connect's converters add to a type.
    pub(super) connect_types: HashMap<TypeId, (String, Value)>,
}

#[derive(Debug)]
pub(super) enum Type {
    Null,
    Boolean,
    Int(Option<Temporal>),
    Long(Option<Temporal>),
    Float,
    Double,
    String,
    /// `bytes`, or `fixed` if it has a size.
    Bytes {
        size: Option<usize>,
        decimal: Option<Decimal>,
    },
    Enum(Vec<String>),
    Array(TypeId),
    Map(TypeId),
    /// No branch is a union itself.
    Union(Vec<TypeId>),
    Record(Vec<Field>),
}

/// The logical type of an integer. Times and timestamps carry their number of units per millisecond.
#[derive(Debug, Clone, Copy)]
pub(super) enum Temporal {
    Date,
    Time(i64),
    Timestamp(i64),
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Decimal {
    pub(super) precision: u64,
    pub(super) scale: i8,
}

#[derive(Debug)]
pub(super) struct Field {
    pub(super) name: String,
    pub(super) aliases: Vec<String>,
    pub(super) type_id: TypeId,
    pub(super) default: Option<Value>,
}

impl Schema {
    /// Parses the JSON text of a schema.
    pub(crate) fn parse(text: &str) -> Result<Schema, DecodeError> {
        Schema::parse_with_references(text, &[])
    }

    /// Parses a schema that uses the named types of other schemas. Each of the `references` may use the earlier ones.
    pub(in crate::format) fn parse_with_references(text: &str, references: &[&str]) -> Result<Schema, DecodeError> {
        let invalid = |reason: String| DecodeError::new(format!("invalid Avro schema: {reason}"));
        let mut parser = Parser::default();
        for text in references.iter().chain([&text]) {
            let json = serde_json::from_str(text).map_err(|error| invalid(error.to_string()))?;
            parser.schema.root = parser.parse(&json, "").map_err(invalid)?;
        }
        parser.schema.unions = Unions::of(&parser.schema);
        Ok(parser.schema)
    }

    /// The branches of a union, or else the type itself.
    pub(super) fn branches<'a>(&'a self, id: &'a TypeId) -> &'a [TypeId] {
        match &self.types[*id] {
            Type::Union(branches) => branches,
            _ => std::slice::from_ref(id),
        }
    }

    /// The branches other than `null`. A type that is not a union is its only branch.
    pub(super) fn value_branches<'a>(&'a self, id: &'a TypeId) -> impl Iterator<Item = TypeId> + Clone + 'a {
        let branches = self.branches(id).iter().copied();
        branches.filter(|branch| !matches!(self.types[*branch], Type::Null))
    }

    pub(super) fn has_several_branches(&self, id: TypeId) -> bool {
        self.value_branches(&id).nth(1).is_some()
    }

    /// The full name of a named type, or else the name of its kind, as in Avro's JSON encoding.
    pub(super) fn type_name(&self, id: TypeId) -> &str {
        match &self.types[id] {
            Type::Null => "null",
            Type::Boolean => "boolean",
            Type::Int(_) => "int",
            Type::Long(_) => "long",
            Type::Float => "float",
            Type::Double => "double",
            Type::String => "string",
            Type::Bytes { size: None, .. } => "bytes",
            Type::Array(_) => "array",
            Type::Map(_) => "map",
            Type::Union(_) => "union",
            Type::Bytes { .. } | Type::Enum(_) | Type::Record(_) => &self.names[&id],
        }
    }

    /// The name of a branch. It has a namespace only if it would be ambiguous otherwise.
    pub(super) fn branch_name(&self, union: TypeId, branch: TypeId) -> &str {
        match self.unions.qualified.contains(&(union, branch)) {
            true => self.type_name(branch),
            false => without_namespace(self.type_name(branch)),
        }
    }

    /// The tag of a value in JSON text, if it needs one.
    pub(super) fn tag_in_text(&self, union: TypeId, branch: TypeId) -> Option<&str> {
        let is_tagged = !matches!(self.types[branch], Type::Null) && self.unions.tagged_in_text.contains(&union);
        is_tagged.then(|| self.branch_name(union, branch))
    }

    /// The type without its `null` branch. Returns `None` if several branches remain, or none.
    pub(super) fn non_null(&self, id: TypeId) -> Option<TypeId> {
        let mut branches = self.value_branches(&id);
        branches.next().filter(|_| branches.next().is_none())
    }
}

/// The facts about a schema's unions that are needed for each value.
#[derive(Debug, Default)]
struct Unions {
    /// The unions that are tagged in JSON text, because JSON's own types do not show the branch.
    tagged_in_text: HashSet<TypeId>,
    /// The unions and branches whose names need a namespace to be unique.
    qualified: HashSet<(TypeId, TypeId)>,
}

impl Unions {
    fn of(schema: &Schema) -> Unions {
        let mut unions = Unions::default();
        for union in (0..schema.types.len()).filter(|id| schema.has_several_branches(*id)) {
            let branches = || schema.value_branches(&union);
            let named = branches().filter(|id| schema.names.contains_key(id));
            if named.count() > 1 || branches().any(|id| matches!(schema.types[id], Type::Record(_))) {
                unions.tagged_in_text.insert(union);
            }
            let mut first_by_name = HashMap::new();
            for branch in branches().collect::<HashSet<_>>() {
                let name = without_namespace(schema.type_name(branch)).to_ascii_lowercase();
                let first = *first_by_name.entry(name).or_insert(branch);
                if first != branch {
                    unions.qualified.extend([(union, first), (union, branch)]);
                }
            }
        }
        unions
    }
}

fn without_namespace(name: &str) -> &str {
    name.rsplit_once('.').map_or(name, |(_, name)| name)
}

#[derive(Default)]
struct Parser {
    schema: Schema,
    /// The named types by their full names.
    names: HashMap<String, TypeId>,
}

impl Parser {
    fn add(&mut self, new_type: Type) -> TypeId {
        self.schema.types.push(new_type);
        self.schema.types.len() - 1
    }

    fn parse(&mut self, json: &Value, namespace: &str) -> Result<TypeId, String> {
        if let Value::Array(branches) = json {
            return self.union(branches, namespace);
        }
        let Some(name) = json.as_str().or(json["type"].as_str()) else {
            let inner = json.get("type").ok_or("the attribute `type` is missing")?;
            return self.parse(inner, namespace);
        };
        let parsed = match name {
            "null" => Type::Null,
            "boolean" => Type::Boolean,
            "int" => Type::Int(temporal(json)),
            "long" => Type::Long(temporal(json)),
            "float" => Type::Float,
            "double" => Type::Double,
            "string" => Type::String,
            "bytes" => bytes(json, None),
            "array" if json.is_object() => Type::Array(self.parse(&json["items"], namespace)?),
            "map" if json.is_object() => Type::Map(self.parse(&json["values"], namespace)?),
            "record" | "error" | "enum" | "fixed" if json.is_object() => return self.define(json, name, namespace),
            _ => {
                let known = self.names.get(&full_name(name, namespace)).or(self.names.get(name));
                return known.copied().ok_or_else(|| format!("unknown type {name:?}"));
            }
        };
        let id = self.add(parsed);
        self.annotate(id, json);
        Ok(id)
    }

    fn union(&mut self, branches: &[Value], namespace: &str) -> Result<TypeId, String> {
        let branches = branches.iter().map(|branch| self.parse(branch, namespace));
        let branches = branches.collect::<Result<Vec<_>, _>>()?;
        if branches
            .iter()
            .any(|id| matches!(self.schema.types[*id], Type::Union(_)))
        {
            return Err("a union must not directly contain another union".to_owned());
        }
        Ok(self.add(Type::Union(branches)))
    }

    /// Parses a named type. The name is defined first, so that the fields can use it.
    fn define(&mut self, json: &Value, kind: &str, namespace: &str) -> Result<TypeId, String> {
        let missing = |attribute: &str| format!("a {kind:?} type lacks a valid attribute {attribute:?}");
        let name = json["name"].as_str().ok_or_else(|| missing("name"))?;
        let name = full_name(name, json["namespace"].as_str().unwrap_or(namespace));
        check_length(&name)?;
        let id = self.add(Type::Null);
        self.names.insert(name.clone(), id);
        self.schema.names.insert(id, name.clone());
        self.annotate(id, json);
        self.schema.types[id] = match kind {
            "enum" => Type::Enum(strings(&json["symbols"]).ok_or_else(|| missing("symbols"))?),
            "fixed" => {
                let size = json["size"].as_u64().and_then(|size| size.try_into().ok());
                bytes(json, Some(size.ok_or_else(|| missing("size"))?))
            }
            _ => {
                let namespace = name.rsplit_once('.').map_or("", |(namespace, _)| namespace);
                let fields = json["fields"].as_array().ok_or_else(|| missing("fields"))?;
                let fields = fields.iter().map(|field| self.field(field, namespace));
                Type::Record(fields.collect::<Result<_, _>>()?)
            }
        };
        Ok(id)
    }

    fn field(&mut self, json: &Value, namespace: &str) -> Result<Field, String> {
        let name = json["name"].as_str().ok_or("a field has no name")?;
        check_length(name)?;
        Ok(Field {
            name: name.to_owned(),
            aliases: strings(&json["aliases"]).unwrap_or_default(),
            type_id: self.parse(&json["type"], namespace)?,
            default: json.get("default").cloned(),
        })
    }

    fn annotate(&mut self, id: TypeId, json: &Value) {
        if let Some(name) = json["connect.name"]
            .as_str()
            .filter(|name| name.len() <= NAME_BYTES_MAX)
        {
            let connect_type = (name.to_owned(), json["connect.parameters"].clone());
            self.schema.connect_types.insert(id, connect_type);
        }
    }
}

fn check_length(name: &str) -> Result<(), String> {
    match name.len() <= NAME_BYTES_MAX {
        true => Ok(()),
        false => Err(format!("name too long: the limit is {NAME_BYTES_MAX} bytes")),
    }
}

fn full_name(name: &str, namespace: &str) -> String {
    match name.contains('.') || namespace.is_empty() {
        true => name.to_owned(),
        false => format!("{namespace}.{name}"),
    }
}

fn strings(json: &Value) -> Option<Vec<String>> {
    let string = |element: &Value| element.as_str().map(str::to_owned);
    json.as_array()?.iter().map(string).collect()
}

/// Parses a date or time logical type. Debezium's temporal types have only a `connect.name`. An unknown logical type is
/// ignored, as the specification says.
fn temporal(json: &Value) -> Option<Temporal> {
    let debezium_name = || json["connect.name"].as_str()?.strip_prefix("io.debezium.time.");
    Some(match json["logicalType"].as_str().or_else(debezium_name)? {
        "date" | "Date" => Temporal::Date,
        "time-millis" | "Time" => Temporal::Time(1),
        "time-micros" | "MicroTime" => Temporal::Time(1_000),
        "NanoTime" => Temporal::Time(1_000_000),
        "timestamp-millis" | "local-timestamp-millis" | "Timestamp" => Temporal::Timestamp(1),
        "timestamp-micros" | "local-timestamp-micros" | "MicroTimestamp" => Temporal::Timestamp(1_000),
        "timestamp-nanos" | "local-timestamp-nanos" | "NanoTimestamp" => Temporal::Timestamp(1_000_000),
        _ => return None,
    })
}

fn bytes(json: &Value, size: Option<usize>) -> Type {
    let decimal = || {
        Some(Decimal {
            precision: json["precision"].as_u64()?,
            scale: json["scale"].as_i64().unwrap_or(0).try_into().ok()?,
        })
    };
    Type::Bytes {
        size,
        decimal: decimal().filter(|_| json["logicalType"] == "decimal"),
    }
}
