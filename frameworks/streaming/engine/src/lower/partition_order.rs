//! Lowering of the step that [orders the records of a Kafka table](crate::operators::partition_order).

use std::sync::Arc;

use super::{Lowering, deletions, operator_vertex};
use crate::batch::{DataType, Field, Schema, SchemaRef};
use crate::changes::{RECORD_PARTITION, RECORD_TIME};
use crate::dataflow::{Body, Edge, Route, Vertex};
use crate::format::Columns;
use crate::operators::Operator;
use crate::operators::partition_order::{PartitionOrder, VERSIONS_PORT, VersionColumns};
use crate::operators::stateless::{Deletions, Filter, Project};
use crate::plan::{Kind, Node, SourceSpec, Step};

pub(crate) fn vertex_name(source: &str) -> String {
    format!("{source}/order")
}

pub(super) fn applies_to(spec: &SourceSpec) -> bool {
    spec.has_option("connector", "kafka") && !spec.primary_key.is_empty()
}

/// Adds the partition and the timestamp to a source's decoded columns and to its schema, before their internal and
/// computed columns.
pub(super) fn with_origin(spec: &SourceSpec, columns: &Columns, schema: &SchemaRef) -> (Columns, SchemaRef) {
    let origin = [RECORD_PARTITION, RECORD_TIME].map(|name| Arc::new(Field::new(name, DataType::Int64, false)));
    let insert_origin = |schema: &SchemaRef, position: usize| {
        let (before, after) = schema.fields().split_at(position);
        Arc::new(Schema::new([before, &origin[..], after].concat()))
    };
    let declared = insert_origin(columns.declared(), spec.schema.fields().len());
    let wanted = insert_origin(columns.wanted(), spec.used.len());
    let used = wanted
        .fields()
        .iter()
        .filter_map(|field| declared.index_of(field.name()).ok());
    let columns = Columns::new(&declared, &Vec::from_iter(used));
    (columns, insert_origin(schema, spec.used.len()))
}

impl<'a> Lowering<'a> {
    /// Adds the step after the vertex of the source node `index`. `keys` are columns of that vertex, and `schema` is its
    /// schema without the origin.
    pub(super) fn order_partitions(&mut self, index: usize, spec: &SourceSpec, keys: Vec<usize>, schema: &SchemaRef) {
        let node = &self.plan.nodes[index];
        let deletes = spec.may_delete(&node.schema).then_some(spec.used.len());
        let version_time = self.plan.nodes.iter().find_map(|join| self.version_time(join, index));
        let versions = version_time.map(|column| VersionColumns {
            event_time: column + usize::from(deletes.is_some_and(|deletes| deletes <= column)),
            deletes,
        });
        let vertex = Vertex {
            name: vertex_name(&node.name),
            inputs: vec![Edge::by_key(self.outputs_by_node[&index].vertex, keys.clone())],
            outputs: vec![Arc::clone(schema); 1 + usize::from(versions.is_some())],
            body: Body::Operator {
                operators: vec![Box::new(PartitionOrder::new(keys, spec.used.len(), versions))],
            },
        };
        self.add(index, vertex);
    }

    /// If `join` is a temporal join with the source node `table`, returns the source's column with the time of a version.
    /// The source may have no watermark, because the planner prunes one for which no node waits.
    fn version_time(&self, join: &Node, table: usize) -> Option<usize> {
        let Kind::VersionJoin { right_time, .. } = join.kind else {
            return None;
        };
        let (_, steps) = self.versioned_table(join).filter(|(joined, _)| *joined == table)?;
        steps.iter().try_rfold(right_time, |column, step| match &step.kind {
            Kind::Project(exprs) => exprs[column].as_time_column(),
            _ => Some(column),
        })
    }

    /// For a temporal join, returns the node of its table, and the stateless nodes from there to the join.
    fn versioned_table(&self, join: &Node) -> Option<(usize, Vec<&'a Node>)> {
        let Kind::VersionJoin { .. } = join.kind else {
            return None;
        };
        let mut index = join.inputs[1];
        let mut steps = Vec::new();
        loop {
            let node = &self.plan.nodes[index];
            match &node.kind {
                Kind::Filter(_) | Kind::Project(_) => {}
                Kind::Changing(changing) if changing.step == Step::Deletions => {}
                _ => return Some((index, steps)),
            }
            steps.insert(0, node);
            index = node.inputs[0];
        }
    }

    /// If `join` is a temporal join with an ordered table, returns the edge with the table's versions. The stateless
    /// nodes before the join are copied, because their other consumers must not get older versions.
    pub(super) fn versions_input(&mut self, join: &Node, keys: &[usize]) -> Option<Edge> {
        let (table, steps) = self.versioned_table(join)?;
        let source = &self.plan.nodes[table];
        let name = vertex_name(&source.name);
        let from = self.vertices.iter().position(|vertex| vertex.name == name)?;
        let schema = self.vertices[from].outputs.get(VERSIONS_PORT)?;

        let deletes = self.tables.get(&table).map(|(_, column)| *column);
        let reads_deletes = steps.first().is_some_and(|step| matches!(step.kind, Kind::Changing(_)));
        let mut operators: Vec<Box<dyn Operator>> = match deletes {
            Some(deletes) if !reads_deletes => deletions::without_deletes(source, schema, deletes),
            _ => Vec::new(),
        };
        for step in steps {
            let schema = Arc::clone(&step.schema);
            operators.push(match &step.kind {
                Kind::Filter(expr) => Box::new(Filter(expr.clone())),
                Kind::Project(exprs) => Box::new(Project::new(exprs.clone(), schema)),
                _ => Box::new(Deletions::new(deletes?, schema)),
            });
        }

        let versions = |route| Edge {
            from,
            port: VERSIONS_PORT,
            route,
        };
        if operators.is_empty() {
            return Some(versions(Route::ByKey(keys.to_vec())));
        }
        let mut vertex = operator_vertex(&self.plan.nodes[join.inputs[1]], vec![versions(Route::Here)], operators);
        vertex.name = format!("{}/versions", join.name);
        self.vertices.push(vertex);
        Some(Edge::by_key(self.vertices.len() - 1, keys.to_vec()))
    }
}
