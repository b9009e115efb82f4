//! INSERT INTO and other writes to sinks: printed queries, late rows and dead letters.

use std::collections::BTreeMap;
use std::sync::Arc;

use sqlparser::ast::{Ident, Query};
use sqlparser::tokenizer::{Location, Span};

use super::builder::{Planner, Sink};
use super::column_type::storable;
use super::error::PlanError;
use super::parse::find;
use super::relation::{Column, Relation, Windows};
use super::select::{limit, offset};
use crate::batch::{Field, Schema, rejected_schema};
use crate::capabilities;
use crate::expr::{Expr, type_name};
use crate::plan::{Kind, SinkSpec};

impl Planner {
    pub(super) fn write(&mut self, sink: &Ident, columns: &[Ident], query: &Query) -> Result<(), PlanError> {
        let place = self.sink_of(sink)?;
        let scope = self.insert_scope(&self.sinks[place].spec.name, self.sinks[place].inputs.len());
        let relation = self.query(query, &[], &scope)?;
        self.insert(relation, place, columns, sink, &scope)
    }

    /// Returns the prefix for the node names of an INSERT: the sink's name, with a number from the second INSERT on.
    fn insert_scope(&self, sink: &str, before: usize) -> String {
        match before {
            0 => sink.to_owned(),
            before => format!("{sink}.{}", before + 1),
        }
    }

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
            // LIMIT without ORDER BY accepts any rows, so the sink prints the first to arrive.
            options.insert(capabilities::ROWS_OPTION.to_owned(), rows.to_string());
            (query.limit_clause, query.fetch) = (None, None);
        }
        self.sinks.push(Sink {
            spec: SinkSpec {
                name: name.clone(),
                options,
                schema: Arc::new(Schema::empty()),
            },
            open: true,
            inputs: Vec::new(),
            places: Vec::new(),
        });
        let sink = Ident::with_span(Span::new(at, at), name);
        self.write(&sink, &[], &query)
    }

    pub(super) fn sink_of(&self, name: &Ident) -> Result<usize, PlanError> {
        let sinks = self
            .sinks
            .iter()
            .enumerate()
            .map(|(place, sink)| (sink.spec.name.as_str(), place));
        find(name, "sink", sinks)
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
        let relation = self
            .materialize_deferred(relation, scope)
            .map_err(|error| error.or_at(at.span))?;
        let shown: Vec<Column> = relation.shown().cloned().collect();
        if self.sinks[sink].open {
            self.infer_sink_schema(sink, &shown, names, at)?;
        }
        let schema = Arc::clone(&self.sinks[sink].spec.schema);
        let mut given: Vec<Option<&Column>> = vec![None; schema.fields().len()];
        if names.is_empty() {
            if shown.len() != given.len() {
                let (sink, columns) = (&self.sinks[sink].spec.name, given.len());
                let message = format!(
                    "sink `{sink}` has {columns} columns, but the query returns {}",
                    shown.len()
                );
                return Err(PlanError::new(at.span, message));
            }
            given = shown.iter().map(Some).collect();
        } else {
            if names.len() != shown.len() {
                let message = format!(
                    "INSERT names {} columns, but the query returns {}",
                    names.len(),
                    shown.len()
                );
                return Err(PlanError::new(at.span, message));
            }
            for (name, column) in names.iter().zip(&shown) {
                let fields = schema
                    .fields()
                    .iter()
                    .enumerate()
                    .map(|(place, field)| (field.name().as_str(), place));
                given[find(name, "column", fields)?] = Some(column);
            }
        }
        let mut exprs = Vec::new();
        for (field, column) in schema.fields().iter().zip(given) {
            let expr = match column {
                Some(column) => self
                    .assignment_cast(relation.node, column, field)
                    .map_err(|message| PlanError::new(at.span, message))?,
                None => Expr::null(field.data_type().clone()),
            };
            if expr.nullable() && !field.is_nullable() {
                let name = field.name();
                let message = format!("column `{name}` is NOT NULL, but the inserted value may be NULL; use COALESCE");
                return Err(PlanError::new(at.span, message));
            }
            exprs.push((field.name().clone(), expr));
        }
        let node = self.project(relation.node, exprs, &format!("{scope}.select"))?;
        self.sinks[sink].inputs.push(node);
        self.sinks[sink].places.push(at.span.start);
        Ok(())
    }

    /// Infers the schema of a sink that was declared without columns from its first query.
    fn infer_sink_schema(
        &mut self,
        sink: usize,
        shown: &[Column],
        names: &[Ident],
        at: &Ident,
    ) -> Result<(), PlanError> {
        let mut fields: Vec<Field> = Vec::new();
        for (place, column) in shown.iter().enumerate() {
            let name = names.get(place).map_or(&column.name, |name| &name.value);
            if fields.iter().any(|field| field.name() == name) {
                let message = format!("duplicate column name `{name}`; rename one with AS");
                return Err(PlanError::new(at.span, message));
            }
            if !storable(column.expr.data_type()) {
                let found = type_name(column.expr.data_type());
                return Err(PlanError::new(
                    at.span,
                    format!(
                        "column `{name}` has type {found}, which a sink cannot store; use CAST, or \
                     TIMESTAMPDIFF(SECOND, a, b) for an interval"
                    ),
                ));
            }
            fields.push(Field::new(name, column.expr.data_type().clone(), true));
        }
        let sink = &mut self.sinks[sink];
        sink.spec.schema = Arc::new(Schema::new(fields));
        sink.open = false;
        self.connectors
            .check_sink(&sink.spec.schema, &sink.spec.options)
            .map_err(|error| PlanError::new(at.span, format!("{}: {error}", sink.spec.name)))
    }

    /// Writes late rows or dead letters to a sink. Columns are matched by name. A sink without declared columns takes
    /// all.
    pub(super) fn write_side_output(&mut self, relation: Relation, sink: &Ident, scope: &str) -> Result<(), PlanError> {
        let place = self.sink_of(sink)?;
        let mut relation = relation;
        if !self.sinks[place].open {
            let fields = self.sinks[place].spec.schema.fields().clone();
            let mut chosen = Vec::new();
            for field in &fields {
                let name = Ident::with_span(sink.span, field.name().clone());
                chosen.push(super::relation::column(&relation.columns, &[name])?.clone());
            }
            relation.columns = chosen;
        }
        self.insert(relation, place, &[], sink, scope)
    }

    pub(super) fn dead_letter(&mut self, source: usize, sink: &Ident) -> Result<(), PlanError> {
        let schema = rejected_schema();
        let name = format!("{}.rejected", self.nodes[source].name);
        let node = self.push(&name, vec![source], Arc::clone(&schema), None, Kind::Rejected)?;
        let column = |place: usize| Column::new(schema.field(place).name(), Expr::column(&schema, place));
        let relation = Relation::new(node, (0..schema.fields().len()).map(column).collect(), Windows::None);
        self.write_side_output(relation, sink, &name)
    }
}
