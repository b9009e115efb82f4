//! Lookup tables: TABLEs with `lookup = 'true'`, which an external system serves by key. In a plan, such a table is a
//! source that may only be the right input of a [`Kind::TableJoin`].

use std::collections::BTreeMap;

use sqlparser::tokenizer::Span;

use super::{JoinSide, is_lookup_join};
use crate::expr::Expr;
use crate::options::OptionError;
use crate::plan::{JoinKind, Kind, Node, SourceSpec};
use crate::planner::builder::{Planner, base_node};
use crate::planner::error::{PlanError, column_names};
use crate::{capabilities, key};

/// Returns the lookup table if a node is one, or only filters and projects one.
pub(in crate::planner) fn lookup_table(nodes: &[Node], index: usize) -> Option<&SourceSpec> {
    match &nodes[base_node(nodes, index)].kind {
        Kind::Source(spec) if capabilities::is_lookup(&spec.options) => Some(spec),
        _ => None,
    }
}

impl Planner {
    /// Validates the connector options of a source or table, and the declaration of a lookup table.
    pub(in crate::planner) fn check_source(
        &self,
        spec: &SourceSpec,
        options: &BTreeMap<String, String>,
    ) -> Result<(), OptionError> {
        if !capabilities::is_lookup(options) {
            return self.connectors.check_source(&spec.schema, options);
        }
        if spec.primary_key.is_empty() {
            return Err(OptionError::new("lookup", "CREATE TABLE with a PRIMARY KEY"));
        }
        if spec.watermark.is_some() || !spec.computed.is_empty() {
            let expected = "a table without a WATERMARK, and without columns that call NOW, RAND or UUID";
            return Err(OptionError::new("lookup", expected));
        }
        let mut key = spec.primary_key.iter().map(|column| spec.schema.field(*column));
        if let Some(field) = key.find(|field| !key::can_be_key(field.data_type())) {
            let expected = "a scalar type in the key of a lookup table";
            return Err(OptionError::new(field.name(), expected));
        }
        self.connectors
            .check_lookup(&spec.schema, &spec.primary_key, &spec.options)
    }

    /// If one side of a join is a lookup table, checks that the join can query it by key. A TABLE on the other side is
    /// reduced to its latest rows.
    pub(super) fn prepare_lookup(
        &mut self,
        [left, right]: [&mut JoinSide; 2],
        join_type: JoinKind,
        on: &[Expr],
        span: Span,
    ) -> Result<(), PlanError> {
        let (table, side) = match [left.node, right.node].map(|node| lookup_table(&self.nodes, node).cloned()) {
            [None, None] => return Ok(()),
            [Some(table), None] => (table, 0),
            [None, Some(table)] => (table, 1),
            [Some(left), Some(right)] => {
                let (left, right) = (left.name, right.name);
                return plan_err!(
                    span,
                    "cannot join the lookup tables `{left}` and `{right}` with each other; join each with a stream"
                );
            }
        };
        let name = &table.name;
        if join_type.is_outer(side) || join_type == JoinKind::Right {
            return plan_err!(
                span,
                "lookup table `{name}` supports only JOIN, and LEFT JOIN with the table on the right"
            );
        }
        self.latest_rows(if side == 0 { right } else { left })?;
        if !is_lookup_join(left, right, join_type, on) {
            let key = column_names(&table.schema, &table.primary_key);
            return plan_err!(
                span,
                "a join with the lookup table `{name}` needs an equality for each primary key column: {key}; if the \
                 types differ, CAST the stream's value to the column's type"
            );
        }
        Ok(())
    }
}
