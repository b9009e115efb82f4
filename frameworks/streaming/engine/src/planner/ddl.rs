//! CREATE SOURCE, CREATE TABLE and CREATE SINK: columns, watermarks, primary keys and connector options.

use std::collections::BTreeMap;
use std::sync::Arc;

use sqlparser::ast::{Ident, Spanned};
use sqlparser::tokenizer::{Location, Span};

use super::binder::Binder;
use super::builder::{Planner, STATE_TTL, check_column_count};
use super::column_type::{data_type, is_storable};
use super::error::{AtPosition, PlanError};
use super::parse::{ColumnKind, Declaration, Setting, find_index, validated_name};
use super::relation::{Column, Relation, Windows, append_fields};
use super::{flink_options, volatile};
use crate::batch::{Field, Schema};
use crate::capabilities::{CONVERSION_OPTION, LEGACY_CONVERSION};
use crate::expr::{Expr, Function, Value, compat, type_name};
use crate::options::table::all::{DEAD_LETTER, IDLE_MS};
use crate::options::{OptionError, Role};
use crate::plan::{Kind, Node, SourceSpec, Watermark};
use crate::timestamp;

impl Planner {
    pub(super) fn source(&mut self, declaration: &Declaration) -> Result<(), PlanError> {
        let declaration = &flink_options::translated(declaration, Role::Source)?;
        check_column_count(declaration.columns.len(), declaration.name.span)?;
        let name = validated_name(&declaration.name)?;
        let mut fields: Vec<Field> = Vec::new();
        let mut columns: Vec<Column> = Vec::new();
        for (index, column) in declaration.columns.iter().enumerate() {
            let earlier = declaration.columns[..index].iter();
            check_unique_column(&column.name, earlier.map(|column| column.name.value.as_str()))?;
            if let ColumnKind::Plain {
                data_type: sql_type,
                not_null,
                at,
            } = &column.kind
            {
                let data_type = data_type(sql_type).at(*at)?;
                let (index, name) = (fields.len(), &column.name.value);
                let expr = Expr::column_of(index, name, data_type.clone(), !not_null);
                columns.push(Column {
                    hidden: column.hidden,
                    ..Column::new(name, expr)
                });
                fields.push(Field::new(name, data_type, !not_null));
            }
        }
        if fields.is_empty() {
            return plan_err!(
                declaration.name.span,
                "a source must declare its columns: (name TYPE, ...)"
            );
        }
        // A computed column may use all physical columns and the computed columns before it.
        let mut all_columns = Vec::new();
        let mut physical = columns.into_iter();
        let mut in_scope: Vec<Column> = physical.clone().collect();
        for column in &declaration.columns {
            all_columns.push(match &column.kind {
                ColumnKind::Plain { .. } => physical.next().expect("every physical column was bound above"),
                ColumnKind::Computed(ast) => {
                    let computed = Column::new(&column.name.value, Binder::new(&in_scope).bind(ast)?);
                    if !is_storable(computed.expr.data_type()) {
                        let found = type_name(computed.expr.data_type());
                        return plan_err!(ast.span(), "a column cannot have type {found}");
                    }
                    in_scope.push(computed.clone());
                    computed
                }
            });
        }
        let schema = Arc::new(Schema::new(fields));
        let mut spec = SourceSpec {
            name: name.clone(),
            options: BTreeMap::new(),
            used: (0..schema.fields().len()).collect(),
            schema: Arc::clone(&schema),
            computed: Vec::new(),
            watermark: None,
            primary_key: Vec::new(),
        };
        let mut output = schema;
        if let Some(watermark) = &declaration.watermark {
            let (index, delay_ms) = watermark_of(watermark, &all_columns)?;
            let time = all_columns[index].expr.clone();
            let column = time.as_column().unwrap_or_else(|| {
                // A computed event time is evaluated in the source, which generates the watermarks.
                let field = Field::new(&all_columns[index].name, time.data_type().clone(), time.nullable());
                output = append_fields(&output, [field]);
                spec.computed.push((all_columns[index].name.clone(), time.clone()));
                let column = output.fields().len() - 1;
                for other in &mut all_columns {
                    other.expr = other
                        .expr
                        .transform(&mut |expr| (*expr == time).then(|| Expr::column(&output, column)));
                }
                column
            });
            spec.watermark = Some(Watermark { column, delay_ms });
        }
        volatile::materialize_at_source(&mut spec, &mut output, &mut all_columns);
        for key in &declaration.primary_key {
            let index = find_index(key, "column", all_columns.iter().map(|column| column.name.as_str()))?;
            let column = all_columns[index].expr.as_column();
            let column = column
                .ok_or_else(|| PlanError::new(key.span, "a computed column cannot be part of the primary key"))?;
            spec.primary_key.push(column);
        }
        if !declaration.is_table && !spec.primary_key.is_empty() {
            return plan_err!(
                declaration.name.span,
                "a SOURCE cannot have a primary key; use CREATE TABLE"
            );
        }
        let (options, dead_letter) = options(&declaration.options, Some(DEAD_LETTER.name))?;
        spec.options = options;
        mark_precision(&mut spec);
        super::connector_defaults::add_to_source(&mut spec.options);
        if !crate::expr::compat::CONNECTOR_DEFAULTS.applies() && spec.has_option("connector", "postgres") {
            let conversion = spec.options.entry(CONVERSION_OPTION.to_owned());
            conversion.or_insert_with(|| LEGACY_CONVERSION.to_owned());
        }
        if spec.is_cdc() {
            check_cdc_source(declaration, &spec)?;
        }
        if let Some((sink, at)) = dead_letter {
            let sink = Ident::with_span(Span::new(at, at), sink);
            self.dead_letters.push((self.nodes.len(), sink));
        }
        let checked = connector_options(&spec.options).and_then(|options| self.check_source(&spec, &options));
        checked.map_err(|error| option_error(declaration, &error))?;
        let event_time = spec.watermark.map(|watermark| watermark.column);
        let primary_key = spec.primary_key.clone();
        self.nodes.push(Node {
            name: name.clone(),
            inputs: Vec::new(),
            schema: output,
            event_time,
            kind: Kind::Source(spec),
        });
        let mut relation = Relation::new(self.nodes.len() - 1, all_columns, Windows::None);
        relation.primary_key = primary_key;
        self.tables.push((name.clone(), relation.named(&name)));
        Ok(())
    }

    pub(super) fn sink(&mut self, declaration: &Declaration) -> Result<(), PlanError> {
        let declaration = &flink_options::translated(declaration, Role::Sink)?;
        check_column_count(declaration.columns.len(), declaration.name.span)?;
        let mut fields: Vec<Field> = Vec::new();
        for column in &declaration.columns {
            check_unique_column(&column.name, fields.iter().map(|field| field.name().as_str()))?;
            match &column.kind {
                ColumnKind::Plain {
                    data_type: sql_type,
                    not_null,
                    at,
                } => {
                    let data_type = data_type(sql_type).at(*at)?;
                    fields.push(Field::new(&column.name.value, data_type, !not_null));
                }
                ColumnKind::Computed(ast) => {
                    return plan_err!(
                        ast.span(),
                        "a sink cannot have computed columns; compute the value in the query that inserts into it"
                    );
                }
            }
        }
        if let Some(watermark) = &declaration.watermark {
            return plan_err!(watermark.at, "a sink cannot have a watermark; declare it on the source");
        }
        if let Some(key) = declaration.primary_key.first() {
            return plan_err!(key.span, "a sink cannot have a primary key");
        }
        let (mut options, ttl) = options(&declaration.options, Some(STATE_TTL))?;
        super::connector_defaults::add_to_sink(&mut options);
        if let Some((value, at)) = ttl {
            let key = STATE_TTL.to_owned();
            self.set_state_ttl(Some(&declaration.name.value), &Setting { key, value, at })?;
        }
        options.remove(DEAD_LETTER.name);
        let dead_letter = declaration.option(DEAD_LETTER.name);
        let dead_letter =
            dead_letter.map(|setting| Ident::with_span(Span::new(setting.at, setting.at), &setting.value));
        let schema = Arc::new(Schema::new(fields));
        if !schema.fields().is_empty() {
            self.connectors
                .check_sink(&schema, &options)
                .map_err(|error| option_error(declaration, &error))?;
        }
        self.add_sink(validated_name(&declaration.name)?, options, schema)
            .dead_letter = dead_letter;
        Ok(())
    }
}

/// Tells the reader of a source, through the metadata of its fields, where it must not round and where it must.
fn mark_precision(spec: &mut SourceSpec) {
    let is_binary = |format: &String| ["avro", "protobuf", "parquet"].iter().any(|name| format.contains(name));
    let has_legacy_rules = spec.options.get("format").is_some_and(is_binary) || spec.options.contains_key("timestamps");
    let fields = spec.schema.fields().iter().enumerate();
    let fields = fields.map(|(index, field)| {
        let is_exact = compat::MICROSECONDS.applies();
        if !is_exact && has_legacy_rules {
            timestamp::as_legacy(field)
        } else if is_exact && spec.primary_key.contains(&index) {
            timestamp::as_exact_key(field)
        } else {
            Field::clone(field)
        }
    });
    spec.schema = Arc::new(Schema::new(fields.collect::<Vec<_>>()));
}

/// Checks that a CDC source can represent deletes, which may carry only the primary key.
fn check_cdc_source(declaration: &Declaration, spec: &SourceSpec) -> Result<(), PlanError> {
    if !declaration.is_table {
        return plan_err!(
            declaration.name.span,
            "Debezium records and the changes of a PostgreSQL table require CREATE TABLE with a PRIMARY KEY"
        );
    }
    let fields = spec.schema.fields().iter().enumerate();
    let mut not_null_fields = fields.filter(|(index, field)| !field.is_nullable() && !spec.primary_key.contains(index));
    match not_null_fields.next() {
        None => Ok(()),
        Some((_, field)) => {
            plan_err!(
                declaration.name.span,
                "column `{}` cannot be NOT NULL, because a delete may carry only the primary key",
                field.name()
            )
        }
    }
}

fn check_unique_column<'a>(name: &Ident, mut earlier: impl Iterator<Item = &'a str>) -> Result<(), PlanError> {
    match earlier.any(|other| other == name.value) {
        true => plan_err!(name.span, "column `{name}` is declared more than once"),
        false => Ok(()),
    }
}

/// The value and position of an option that the planner handles itself.
type PlannerOption = Option<(String, Location)>;

/// Collects the options of a WITH clause and rejects duplicates. Returns the option `planner_key` separately.
pub(super) fn options(
    settings: &[Setting],
    planner_key: Option<&str>,
) -> Result<(BTreeMap<String, String>, PlannerOption), PlanError> {
    let (mut options, mut planner_option) = (BTreeMap::new(), None);
    for setting in settings {
        if planner_key == Some(&setting.key) {
            planner_option = Some((setting.value.clone(), setting.at));
        } else if options.insert(setting.key.clone(), setting.value.clone()).is_some() {
            return plan_err!(setting.at, "option `{}` is specified more than once", setting.key);
        }
    }
    Ok((options, planner_option))
}

/// Checks and removes `idle_ms`, which the dataflow handles, and returns the connector's options.
fn connector_options(options: &BTreeMap<String, String>) -> Result<BTreeMap<String, String>, OptionError> {
    let mut options = options.clone();
    if let Some(text) = options.remove(IDLE_MS.name) {
        IDLE_MS.parse::<u64>(&text)?;
    }
    Ok(options)
}

/// Positions an option error at the option, at the column of that name, or else at the name of the source or sink.
fn option_error(declaration: &Declaration, error: &OptionError) -> PlanError {
    let setting = declaration.option(&error.key);
    let column = declaration.columns.iter().find(|column| column.name.value == error.key);
    let at = match (setting, column) {
        (Some(setting), _) => setting.at,
        (None, Some(column)) => column.name.span.start,
        (None, None) => declaration.name.span.start,
    };
    PlanError::new(at, error.to_string())
}

/// Binds `ts` or `ts - INTERVAL '4' SECOND`. Returns the column index and the delay.
fn watermark_of(watermark: &super::parse::WatermarkFor, columns: &[Column]) -> Result<(usize, i64), PlanError> {
    let names = columns.iter().map(|column| column.name.as_str());
    let index = find_index(&watermark.column, "column", names)?;
    let time = &columns[index].expr;
    if !timestamp::is_timestamp(time.data_type()) {
        return plan_err!(
            watermark.column.span,
            "the watermark column must be a TIMESTAMP, found {}",
            type_name(time.data_type())
        );
    }
    let expr = Binder::new(columns).bind(&watermark.expr)?;
    let is_time = |expr: &Expr| expr.without_precision_cast() == time.without_precision_cast();
    let delay = match expr.as_call() {
        _ if is_time(&expr) => Some(0),
        Some((Function::Subtract, [operand, interval])) if is_time(operand) => match interval.as_literal() {
            Some(Value::Interval(ms)) if *ms >= 0 => Some(*ms),
            _ => None,
        },
        _ => None,
    };
    let name = &watermark.column;
    let message =
        format!("the watermark must be {name}, or {name} minus a constant delay, as in {name} - INTERVAL '4' SECOND");
    delay
        .map(|delay| (index, delay))
        .ok_or_else(|| PlanError::new(watermark.expr.span(), message))
}
