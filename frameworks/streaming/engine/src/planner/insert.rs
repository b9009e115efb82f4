//! INSERT INTO and other writes to sinks: printed queries, late rows and dead letters.

use std::collections::{BTreeMap, HashSet};
use std::sync::Arc;

use sqlparser::ast::{Ident, Query};
use sqlparser::tokenizer::{Location, Span};

use super::assignment_cast::check_key_precision;
use super::builder::{Planner, Sink};
use super::column_type::is_storable;
use super::error::{AtPosition, PlanError};
use super::parse::find_index;
use super::relation::{Column, Relation, Windows};
use super::select::{limit, offset};
use crate::batch::{Field, Schema, SchemaRef, rejected_schema};
use crate::capabilities;
use crate::expr::{Expr, type_name};
use crate::plan::{Kind, Node, SinkSpec};

impl Planner {
    pub(super) fn write(&mut self, sink: &Ident, columns: &[Ident], query: &Query) -> Result<(), PlanError> {
        let index = self.find_sink(sink)?;
        // Node names start with `sink` for the first INSERT into a sink, then with `sink.2` and so on.
        let Sink { spec, inputs, .. } = &self.sinks[index];
        let scope = match inputs.len() {
            0 => spec.name.clone(),
            earlier_inserts => format!("{}.{}", spec.name, earlier_inserts + 1),
        };
        let relation = self.query(query, &[], &scope)?;
        self.insert(relation, index, columns, sink, &scope)
    }

    /// Declares a sink. A sink without declared columns takes the columns of the first query that writes to it.
    pub(super) fn add_sink(&mut self, name: String, options: BTreeMap<String, String>, schema: SchemaRef) -> &mut Sink {
        self.sinks.push_mut(Sink {
            infers_columns: schema.fields().is_empty(),
            spec: SinkSpec { name, options, schema },
            inputs: Vec::new(),
            positions: Vec::new(),
            dead_letter: None,
        })
    }

    /// Adds the nodes of all sinks that are written. Those with dead letters come first, because they feed the others.
    pub(super) fn add_sink_nodes(&mut self) -> Result<(), PlanError> {
        for index in 0..self.sinks.len() {
            let Some(target) = self.sinks[index].dead_letter.clone() else {
                continue;
            };
            if self.sinks[self.find_sink(&target)?].dead_letter.is_some() {
                return plan_err!(
                    target.span,
                    "sink `{target}` cannot take dead letters, because it has the option dead_letter itself"
                );
            }
            if let Some(node) = self.add_sink_node(index) {
                self.dead_letter(node, &target)?;
            }
        }
        for index in 0..self.sinks.len() {
            self.add_sink_node(index);
        }
        Ok(())
    }

    /// Moves the inputs of a sink to a new node. Returns `None` if it has none.
    fn add_sink_node(&mut self, index: usize) -> Option<usize> {
        let sink = &mut self.sinks[index];
        if sink.inputs.is_empty() {
            return None;
        }
        let name = sink.spec.name.clone();
        self.settings.positions.insert(name.clone(), sink.positions.clone());
        self.nodes.push(Node {
            name,
            inputs: std::mem::take(&mut sink.inputs),
            schema: Arc::clone(&sink.spec.schema),
            event_time: None,
            kind: Kind::Sink(sink.spec.clone()),
        });
        Some(self.nodes.len() - 1)
    }

    /// Writes a query without a sink to a new sink that prints a table.
    pub(super) fn print(&mut self, query: &Query, at: Location) -> Result<(), PlanError> {
        let number = self.sinks.len() + 1;
        let names = ["query".to_owned()].into_iter();
        let mut names = names.chain((number..).map(|number| format!("query-{number}")));
        let name = names.find(|name| self.names.insert(name.clone())).unwrap_or_default();
        let mut options = BTreeMap::from([
            ("connector".to_owned(), "print".to_owned()),
            ("format".to_owned(), capabilities::TABLE_FORMAT.to_owned()),
        ]);
        let mut query = query.clone();
        if let (None, Some(rows), Some(0)) = (&query.order_by, limit(&query), offset(&query)) {
            // LIMIT without ORDER BY may return any rows, so the sink prints the first rows that arrive.
            options.insert(capabilities::ROWS_OPTION.to_owned(), rows.to_string());
            (query.limit_clause, query.fetch) = (None, None);
        }
        self.add_sink(name.clone(), options, Arc::new(Schema::empty()));
        let sink = Ident::with_span(Span::new(at, at), name);
        self.write(&sink, &[], &query)
    }

    pub(super) fn find_sink(&self, name: &Ident) -> Result<usize, PlanError> {
        find_index(name, "sink", self.sinks.iter().map(|sink| sink.spec.name.as_str()))
    }

    /// Writes a relation to a sink, by position or into the named columns.
    fn insert(
        &mut self,
        relation: Relation,
        sink: usize,
        names: &[Ident],
        at: &Ident,
        scope: &str,
    ) -> Result<(), PlanError> {
        let relation = self.materialize_deferred(relation, scope).at(at.span)?;
        let visible: Vec<Column> = relation.visible().cloned().collect();
        if self.sinks[sink].infers_columns {
            self.infer_sink_schema(sink, &visible, names, at)?;
        }
        let schema = Arc::clone(&self.sinks[sink].spec.schema);
        let mut assigned: Vec<Option<&Column>> = vec![None; schema.fields().len()];
        if names.is_empty() {
            if visible.len() != assigned.len() {
                let (sink, columns) = (&self.sinks[sink].spec.name, assigned.len());
                return plan_err!(
                    at.span,
                    "sink `{sink}` has {columns} columns, but the query returns {}",
                    visible.len()
                );
            }
            assigned = visible.iter().map(Some).collect();
        } else {
            if names.len() != visible.len() {
                return plan_err!(
                    at.span,
                    "INSERT names {} columns, but the query returns {}",
                    names.len(),
                    visible.len()
                );
            }
            for (name, column) in names.iter().zip(&visible) {
                let fields = schema.fields().iter().map(|field| field.name().as_str());
                assigned[find_index(name, "column", fields)?] = Some(column);
            }
        }
        let mut exprs = Vec::new();
        for (field, column) in schema.fields().iter().zip(assigned) {
            let expr = match column {
                Some(column) => {
                    check_key_precision(&self.sinks[sink].spec, column, field).at(at.span)?;
                    self.assignment_cast(relation.node, column, field).at(at.span)?
                }
                None => Expr::null(field.data_type().clone()),
            };
            if expr.nullable() && !field.is_nullable() {
                let name = field.name();
                return plan_err!(
                    at.span,
                    "column `{name}` is NOT NULL, but the inserted value may be NULL; use COALESCE"
                );
            }
            exprs.push((field.name().clone(), expr));
        }
        let node = self.project(relation.node, exprs, &format!("{scope}.select"))?;
        self.sinks[sink].inputs.push(node);
        self.sinks[sink].positions.push(at.span.start);
        Ok(())
    }

    /// Infers the schema of a sink that was declared without columns from its first query.
    fn infer_sink_schema(
        &mut self,
        sink: usize,
        visible: &[Column],
        names: &[Ident],
        at: &Ident,
    ) -> Result<(), PlanError> {
        let mut fields: Vec<Field> = Vec::new();
        let written = visible.iter().enumerate();
        let written = written.map(|(index, column)| names.get(index).map_or(&column.name, |name| &name.value));
        let distinct = distinct_names(&self.sinks[sink].spec, &written.collect::<Vec<_>>()).at(at.span)?;
        for (column, name) in visible.iter().zip(distinct) {
            if !is_storable(column.expr.data_type()) {
                let found = type_name(column.expr.data_type());
                return plan_err!(
                    at.span,
                    "column `{name}` has type {found}, which a sink cannot store; use CAST, or \
                     TIMESTAMPDIFF(SECOND, a, b) for an interval"
                );
            }
            fields.push(Field::new(name, column.expr.data_type().clone(), true));
        }
        let sink = &mut self.sinks[sink];
        sink.spec.schema = Arc::new(Schema::new(fields));
        sink.infers_columns = false;
        self.connectors
            .check_sink(&sink.spec.schema, &sink.spec.options)
            .map_err(|error| PlanError::new(at.span, format!("{}: {error}", sink.spec.name)))
    }

    /// Writes late rows or dead letters to a sink. Columns are matched by name. A sink without declared columns takes
    /// all columns of the relation.
    pub(super) fn write_side_output(
        &mut self,
        mut relation: Relation,
        sink: &Ident,
        scope: &str,
    ) -> Result<(), PlanError> {
        let index = self.find_sink(sink)?;
        if !self.sinks[index].infers_columns {
            let fields = self.sinks[index].spec.schema.fields().clone();
            let mut selected = Vec::new();
            for field in &fields {
                let name = Ident::with_span(sink.span, field.name().clone());
                selected.push(super::relation::column(&relation.columns, &[name])?.clone());
            }
            relation.columns = selected;
        }
        self.insert(relation, index, &[], sink, scope)
    }

    /// Writes the dead letters of the source or sink node `origin` to a sink.
    pub(super) fn dead_letter(&mut self, origin: usize, sink: &Ident) -> Result<(), PlanError> {
        let schema = rejected_schema();
        let name = format!("{}.rejected", self.nodes[origin].name);
        let node = self.push(&name, vec![origin], Arc::clone(&schema), None, Kind::Rejected)?;
        self.write_side_output(Relation::of_node(node, &schema, Windows::None), sink, &name)
    }
}

/// Returns the column names of a sink, with a numeric suffix for each repeated one. Fails if the sink looks that name up.
fn distinct_names(sink: &SinkSpec, names: &[&String]) -> Result<Vec<String>, String> {
    let mut taken: HashSet<String> = names.iter().map(|name| (*name).clone()).collect();
    let mut distinct = Vec::with_capacity(names.len());
    for (index, &name) in names.iter().enumerate() {
        if !names[..index].contains(&name) {
            distinct.push(name.clone());
            continue;
        }
        let lists_name = |value: &String| value.split(',').any(|part| part.trim() == name);
        let is_looked_up = ["key", "partition_by"]
            .iter()
            .any(|key| sink.options.get(*key).is_some_and(lists_name));
        if is_looked_up || capabilities::has_option(&sink.options, "connector", "postgres") {
            return Err(format!(
                "sink `{}` finds column `{name}` by its name, which the query has twice; rename one with AS",
                sink.name
            ));
        }
        let mut numbered = (2..).map(|number| format!("{name}_{number}"));
        distinct.extend(numbered.find(|name| taken.insert(name.clone())));
    }
    Ok(distinct)
}
