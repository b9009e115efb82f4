//! Lowering of joins with lookup tables. A lookup table is queried by key in an external system, so it has no dataflow
//! vertex. Each join with it becomes an asynchronous operator, whose only input is the stream.

use std::sync::Arc;

use super::{Lowering, operator_vertex};
use crate::capabilities;
use crate::connect::lookup::{LookupColumns, LookupConfig};
use crate::dataflow::{Edge, Route, rejected_schema};
use crate::operators::join::async_lookup::{AsyncLookupJoin, REJECTED};
use crate::operators::stateless::Union;
use crate::plan::{Kind, LowerError, Node, Plan, SourceSpec};

/// A lookup table, with the columns that the plan selects from it.
pub(super) struct LookupTable<'a> {
    spec: &'a SourceSpec,
    /// The index of each column among the declared ones.
    columns: Vec<usize>,
}

impl Plan {
    /// Returns the lookup table if a node is one, or only selects columns of one.
    fn lookup_table(&self, index: usize) -> Option<LookupTable<'_>> {
        let node = &self.nodes[index];
        match &node.kind {
            Kind::Source(spec) if capabilities::is_lookup(&spec.options) => Some(LookupTable {
                spec,
                columns: spec.used.clone(),
            }),
            Kind::Project(exprs) => {
                let LookupTable { spec, columns } = self.lookup_table(node.inputs[0])?;
                let columns = exprs.iter().map(|expr| columns.get(expr.as_column()?).copied());
                let columns = columns.collect::<Option<_>>()?;
                Some(LookupTable { spec, columns })
            }
            _ => None,
        }
    }

    /// Returns the lookup table that a node joins with.
    pub(super) fn joined_lookup_table(&self, node: &Node) -> Option<LookupTable<'_>> {
        let is_join = matches!(node.kind, Kind::TableJoin { .. });
        is_join.then(|| self.lookup_table(node.inputs[1])).flatten()
    }

    /// Returns the order in which the nodes are lowered. A lookup table's dead letters (rejected records) are produced
    /// by its joins. So the dead-letter nodes and their consumers are lowered after the last join.
    pub(super) fn lowering_order(&self) -> Vec<usize> {
        let last_join = self
            .nodes
            .iter()
            .rposition(|node| self.joined_lookup_table(node).is_some());
        let mut is_deferred: Vec<bool> = Vec::with_capacity(self.nodes.len());
        for node in &self.nodes {
            let is_dead_letters = node.kind == Kind::Rejected && self.lookup_table(node.inputs[0]).is_some();
            is_deferred.push(is_dead_letters || node.inputs.iter().any(|input| is_deferred[*input]));
        }
        let mut order: Vec<usize> = (0..self.nodes.len()).collect();
        order[..last_join.map_or(0, |index| index + 1)].sort_by_key(|index| is_deferred[*index]);
        order
    }
}

impl Lowering<'_> {
    /// Lowers a node that is or reads a lookup table. Returns false for any other node.
    pub(super) fn lookup(&mut self, index: usize, node: &Node) -> Result<bool, LowerError> {
        let plan = self.plan;
        let tables: Vec<_> = node.inputs.iter().map(|input| plan.lookup_table(*input)).collect();
        match (&node.kind, &tables[..]) {
            _ if plan.lookup_table(index).is_some() => {}
            _ if tables.iter().all(Option::is_none) => return Ok(false),
            (Kind::TableJoin { .. }, [None, Some(table)]) => self.lookup_join(index, node, table)?,
            (Kind::Rejected, [Some(table)]) => self.lookup_dead_letters(index, node, table),
            _ => {
                return Err(LowerError::NotYet {
                    node: node.name.clone(),
                    what: "reading a lookup table other than by a join on its primary key",
                });
            }
        }
        Ok(true)
    }

    fn lookup_join(&mut self, index: usize, node: &Node, table: &LookupTable<'_>) -> Result<(), LowerError> {
        let (join_spec, spec) = (self.spec_of_join(node), table.spec);
        let key: Vec<usize> = join_spec.keys[1].iter().map(|column| table.columns[*column]).collect();
        let columns = LookupColumns::new(&spec.schema, &key, &table.columns);
        let config = LookupConfig::parse(columns, &spec.options).map_err(|source| LowerError::Options {
            name: spec.name.clone(),
            source,
        })?;
        let join = Box::new(AsyncLookupJoin::new(&spec.name, join_spec, config));
        self.vertex(index, node, vec![Route::Here], join, &[rejected_schema()]);
        Ok(())
    }

    fn lookup_dead_letters(&mut self, index: usize, node: &Node, table: &LookupTable<'_>) {
        let reads_table = |join: &Node| {
            let joined = self.plan.joined_lookup_table(join);
            joined.is_some_and(|joined| joined.spec.name == table.spec.name)
        };
        let joins = self.plan.nodes.iter().enumerate().filter(|(_, join)| reads_table(join));
        let inputs = joins.map(|(join, _)| Edge {
            port: REJECTED,
            ..self.edge(join, Route::Here)
        });
        let union = Box::new(Union(Arc::clone(&node.schema)));
        self.add(index, operator_vertex(node, inputs.collect(), vec![union]));
    }
}
