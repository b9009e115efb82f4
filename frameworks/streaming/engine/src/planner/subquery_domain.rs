//! The domain of a correlated subquery: the distinct values of the outer columns, which are the columns of the
//! enclosing query that the subquery uses.
//!
//! The domain is added to the subquery's FROM as a table whose hidden columns have the names of the outer columns.
//! References to outer columns then resolve like ordinary columns, also in nested subqueries. To find the outer
//! columns, the subquery is planned repeatedly, and each name that it cannot resolve is added to the domain.

use sqlparser::ast::{
    Expr as Ast, GroupByExpr, Ident, JoinOperator, ObjectName, OrderByExpr, Query, Select, SetExpr, Spanned,
    TableFactor, TableWithJoins,
};
use sqlparser::tokenizer::Span;

use super::aggregate_function::AggregateCall;
use super::binder::Binder;
use super::builder::Planner;
use super::decorrelation::{Decorrelated, KeyedRows, SubqueryPlan, group_keys, key_name, same_key};
use super::error::PlanError;
use super::relation::{self, Column, Relation, Windows, uses};
use super::scalar_subquery::{join_input_columns, with_columns};
use super::select::{Ctes, has_limit, order_by_keys};
use super::subquery_predicate::boolean_literal;
use crate::batch::DataType;
use crate::encoding::json_nested::is_nested;
use crate::expr::{Expr, Value};
use crate::plan::Kind;

/// The name of the domain in FROM.
const DOMAIN: &str = "outer rows";

/// A subquery that needs a domain.
#[derive(Debug)]
pub(super) struct DependentSubquery {
    query: Query,
    ctes: Vec<(String, Relation)>,
    /// The columns of the enclosing query that the subquery uses.
    columns: Vec<Column>,
    /// True if the subquery looks up rows of a TABLE. The domain is then planned as a changelog, so that later outer
    /// rows get up-to-date results.
    has_lookup: bool,
}

/// Converts a value to a type that can be a key: ARRAY and ROW values become JSON text.
pub(super) fn encode_key(value: &Expr) -> Expr {
    match is_nested(value.data_type()) {
        true => value.clone().cast_to(&DataType::Utf8),
        false => value.clone(),
    }
}

pub(super) fn decode_key(value: Expr, data_type: &DataType) -> Expr {
    value.cast_to(data_type)
}

/// Finds the outer column for the name that a subquery could not resolve, or returns the error to report.
pub(super) fn outer_column<'a>(outer: &'a [Column], error: &PlanError) -> Result<&'a Column, PlanError> {
    let Some(path) = &error.unresolved else {
        return Err(error.clone());
    };
    // Only the first one or two parts of a name identify the column. Further parts name fields of a ROW.
    let mut prefixes = (1..=path.len().min(2)).rev();
    if let Some(column) = prefixes.find_map(|length| relation::column(outer, &path[..length]).ok()) {
        return Ok(column);
    }
    let is_outer_table = |column: &Column| {
        let table = column.table.as_ref().filter(|_| !column.hidden && path.len() == 2);
        table.is_some_and(|table| table.eq_ignore_ascii_case(&path[0].value))
    };
    Err(match relation::column(outer, path) {
        Err(other) if other.unresolved.is_none() || outer.iter().any(is_outer_table) => other,
        _ => error.clone(),
    })
}

/// Returns references to the key columns of the innermost domain in `ctes`. The keys are the first half of a domain's
/// columns, and their names are unique across nested domains.
fn domain_keys(ctes: &Ctes) -> Vec<Ast> {
    let Some((_, domain)) = ctes.last().filter(|(name, _)| name == DOMAIN) else {
        return Vec::new();
    };
    let keys = &domain.columns[..domain.columns.len() / 2];
    let name = |key: &Column| Ast::Identifier(Ident::with_quote('"', &key.name));
    keys.iter().map(name).collect()
}

/// Rejects an aggregate that uses only outer columns. In standard SQL it would aggregate the rows of the outer query.
pub(super) fn check_aggregates(
    relation: &Relation,
    calls: &[AggregateCall],
    ctes: &Ctes,
    span: Span,
) -> Result<(), PlanError> {
    let keys = domain_keys(ctes);
    let keys = keys
        .iter()
        .filter_map(|key| Binder::new(&relation.columns).bind(key).ok());
    let outer: Vec<Expr> = keys.collect();
    let is_inner = |column: usize| !outer.iter().any(|key| uses(key, |other| other == column));
    let is_outer = |call: &AggregateCall| {
        let mut inputs = call.argument.iter().chain(&call.filter);
        inputs.clone().any(|input| uses(input, |_| true)) && !inputs.any(|input| uses(input, is_inner))
    };
    match calls.iter().any(is_outer) {
        true => plan_err!(
            span,
            "an aggregate in a subquery must use a column of that subquery; aggregate outer columns in a \
             subquery in FROM"
        ),
        false => Ok(()),
    }
}

impl Planner {
    /// Finds the outer columns that a subquery uses. `error` is the error from planning it without any outer column.
    pub(super) fn plan_dependent(
        &mut self,
        query: &Query,
        outer: &[Column],
        mut error: PlanError,
        ctes: &Ctes,
        scope: &str,
    ) -> Result<Decorrelated, PlanError> {
        let mut dependent = DependentSubquery {
            query: query.clone(),
            ctes: ctes.to_vec(),
            columns: Vec::new(),
            has_lookup: false,
        };
        loop {
            let column = outer_column(outer, &error).map_err(|error| error.or_at(query.span()))?;
            let is_same_column = |other: &Column| (&other.table, &other.name) == (&column.table, &column.name);
            if dependent.columns.iter().any(is_same_column) {
                return plan_err!(
                    error.at,
                    "cannot reference outer column `{}` here; a subquery can use outer columns in SELECT, \
                     WHERE, ON, GROUP BY, HAVING and ORDER BY, but not in WITH, VALUES or the table argument \
                     of a window",
                    column.name
                );
            }
            dependent.columns.push(column.clone());
            let columns = dependent.columns.iter();
            let outer: Vec<Expr> = columns.map(|column| encode_key(&column.expr)).collect();
            match self.dry_run(|planner| planner.plan_over_null_row(&dependent, &outer, scope)) {
                Ok((types, has_lookup)) => {
                    dependent.has_lookup = has_lookup;
                    let rows = SubqueryPlan::Dependent(Box::new(dependent));
                    return Ok(Decorrelated { rows, outer, types });
                }
                Err(next) => error = next,
            }
        }
    }

    /// Plans a subquery for one outer row of NULLs. Returns the types of its columns, and whether it looks up rows of a TABLE.
    fn plan_over_null_row(
        &mut self,
        dependent: &DependentSubquery,
        outer: &[Expr],
        scope: &str,
    ) -> Result<(Vec<DataType>, bool), PlanError> {
        let mut row = self.one_row(scope)?;
        let nulls = outer
            .iter()
            .map(|value| ("outer".to_owned(), Expr::null(value.data_type().clone())));
        row.node = self.project(row.node, nulls.collect(), scope)?;
        let schema = self.schema(row.node);
        let outer: Vec<Expr> = (0..outer.len()).map(|index| Expr::column(&schema, index)).collect();
        let types = self.plan_over_domain(dependent, &row, &outer, scope)?.types();
        let mut added = self.nodes[row.node..].iter();
        Ok((types, added.any(|node| matches!(node.kind, Kind::TableJoin { .. }))))
    }

    /// Plans a subquery for the distinct values `outer` of a relation.
    pub(super) fn plan_over_domain(
        &mut self,
        dependent: &DependentSubquery,
        relation: &Relation,
        outer: &[Expr],
        scope: &str,
    ) -> Result<KeyedRows, PlanError> {
        let query = &dependent.query;
        let mut ctes = self.plan_ctes(query.with.as_ref(), &dependent.ctes, scope)?;
        let domain = self.domain(dependent, relation, outer, ctes.len(), &format!("{scope}.domain"))?;
        ctes.push((DOMAIN.to_owned(), domain));
        let (mut body, order) = (query.body.clone(), order_by_keys(query)?);
        let is_global = self.add_domain(&mut body, order, &ctes, scope)?;
        let relation = match &*body {
            SetExpr::Select(select) => self.select(select, order, &ctes, scope)?,
            body => self.query_body(body, &ctes, scope)?,
        };
        self.limit_per_key(relation, query, outer.len(), is_global, scope)
    }

    /// The domain: its keys, then the same values with the names and types of the outer columns.
    fn domain(
        &mut self,
        dependent: &DependentSubquery,
        relation: &Relation,
        outer: &[Expr],
        depth: usize,
        scope: &str,
    ) -> Result<Relation, PlanError> {
        let mut domain = with_columns(relation, outer);
        for (key, column) in domain.columns.iter_mut().zip(&dependent.columns) {
            key.name.clone_from(&column.name);
        }
        if dependent.has_lookup {
            let rows = KeyedRows::by_domain(domain, outer.len());
            domain = self
                .aggregate_per_key(&rows, vec![("rows", "COUNT", None, None)], scope)?
                .relation;
            domain.columns.remove(0);
            domain.primary_key.clear();
        } else {
            self.distinct(&mut domain, scope)?;
        }
        for (index, column) in dependent.columns.iter().enumerate() {
            let key = &mut domain.columns[index];
            key.name = format!("outer {depth}.{index}");
            let expr = decode_key(key.expr.clone(), column.expr.data_type());
            domain.columns.push(Column { expr, ..column.clone() });
        }
        domain.columns.iter_mut().for_each(|column| column.hidden = true);
        Ok(domain)
    }

    /// Adds the domain and its keys to each SELECT of a query. Returns true if the query is an aggregate without GROUP
    /// BY.
    fn add_domain(
        &mut self,
        body: &mut SetExpr,
        order: &[OrderByExpr],
        ctes: &Ctes,
        scope: &str,
    ) -> Result<bool, PlanError> {
        match body {
            SetExpr::Select(select) => {
                self.join_domain(select, ctes, scope)?;
                return self.add_keys(select, order, &domain_keys(ctes), true, ctes, scope);
            }
            SetExpr::SetOperation { left, right, .. } => {
                self.add_domain(left, &[], ctes, scope)?;
                self.add_domain(right, &[], ctes, scope)?;
            }
            SetExpr::Query(query) if query.with.is_none() && query.order_by.is_none() && !has_limit(query) => {
                self.add_domain(&mut query.body, &[], ctes, scope)?;
            }
            other => {
                return plan_err!(
                    other.span(),
                    "this part of a correlated subquery must be a SELECT; wrap it in SELECT * FROM (...)"
                );
            }
        }
        Ok(false)
    }

    /// Adds the domain to a FROM. The domain goes first, so that its windows are preserved and other tables can use it.
    /// It goes last if the FROM has outer joins and uses no outer columns.
    fn join_domain(&mut self, select: &mut Select, ctes: &Ctes, scope: &str) -> Result<(), PlanError> {
        let is_correlated = self.inner_columns(select, ctes, scope).is_none();
        let (mut has_left_join, mut has_right_join) = (false, false);
        for table in &mut select.from {
            for join in &table.joins {
                match join.join_operator {
                    JoinOperator::Left(_) | JoinOperator::LeftOuter(_) => has_left_join = true,
                    JoinOperator::Right(_) | JoinOperator::RightOuter(_) | JoinOperator::FullOuter(_) => {
                        has_right_join = true;
                    }
                    _ => {}
                }
            }
            let joined = table.joins.iter_mut().map(|join| &mut join.relation);
            for factor in joined.chain([&mut table.relation]) {
                if let TableFactor::Derived { lateral, .. } = factor {
                    *lateral |= is_correlated;
                }
            }
        }
        if is_correlated && has_right_join {
            return plan_err!(
                select.span(),
                "a FROM clause with a RIGHT or FULL JOIN cannot reference outer columns; use them in WHERE"
            );
        }
        let is_last = !is_correlated && (has_left_join || has_right_join);
        let index = if is_last { select.from.len() } else { 0 };
        select.from.insert(index, domain_table());
        Ok(())
    }

    /// If a SELECT is an aggregate without GROUP BY over a domain, adds a group for each key without rows. `relation`
    /// has the groups. The column indexes of its node do not change.
    pub(super) fn add_empty_groups(
        &mut self,
        relation: &mut Relation,
        select: &Select,
        ctes: &Ctes,
        scope: &str,
    ) -> Result<(), PlanError> {
        let keys = domain_keys(ctes);
        let is_by_keys =
            matches!(&select.group_by, GroupByExpr::Expressions(by, _) if by.iter().cloned().eq(group_keys(&keys)));
        let Some((_, domain)) = ctes.last().filter(|_| !keys.is_empty() && is_by_keys) else {
            return Ok(());
        };
        let Some(mut row) = self.empty_row(relation.node) else {
            return plan_err!(
                select.span(),
                "this aggregate is not supported in a correlated subquery; join a query with GROUP BY instead"
            );
        };
        let schema = self.schema(relation.node);
        let mut columns: Vec<Expr> = (0..row.len()).map(|index| Expr::column(&schema, index)).collect();
        columns.push(boolean_literal(true));
        let groups = with_columns(relation, &columns);
        let outer: Vec<Expr> = domain.columns[..keys.len()]
            .iter()
            .map(|key| key.expr.clone())
            .collect();
        let keys = (0..keys.len()).map(|key| relation::column(&relation.columns, &[Ident::new(key_name(key))]));
        let keys = keys.map(|key| Ok(key?.expr.clone()));
        let keys = keys.collect::<Result<Vec<Expr>, PlanError>>()?;
        let pairs = join_input_columns(&outer, &groups).0.into_iter().zip(&keys);
        let on = pairs.map(|(value, key)| same_key(value, key.remap(&|column| column + outer.len()), true));
        let on = on.collect::<Result<_, _>>()?;
        let scope = format!("{scope}.empty");
        let joined = self.left_join(&mut domain.clone(), &outer, groups, on, &scope)?;
        let (outer, columns) = joined.exprs.split_at(outer.len());
        let is_empty = columns[row.len()].clone().is_null();
        for (value, column) in row.iter_mut().zip(columns) {
            *value = match value.as_literal() {
                Some(Value::Null) => column.clone(),
                _ => Expr::case(vec![(is_empty.clone(), value.clone())], Some(column.clone()))?,
            };
        }
        for (key, value) in keys.iter().zip(outer) {
            if let Some(index) = key.as_column() {
                row[index] = value.clone();
            }
        }
        match (&relation.windows, &joined.windows) {
            (Windows::Columns(bounds), Windows::Columns(domain_bounds)) => {
                let starts = bounds.start.zip(domain_bounds.start);
                for (index, from) in starts.into_iter().chain([(bounds.end, domain_bounds.end)]) {
                    row[index] = Expr::column(&self.schema(joined.node), from);
                }
            }
            _ => relation.windows = Windows::None,
        }
        let names = schema.fields().iter().map(|field| field.name().clone());
        relation.node = self.project(joined.node, names.zip(row).collect(), &scope)?;
        Ok(())
    }
}

fn domain_table() -> TableWithJoins {
    let relation = TableFactor::Table {
        name: ObjectName::from(vec![Ident::with_quote('"', DOMAIN)]),
        alias: None,
        args: None,
        with_hints: Vec::new(),
        version: None,
        with_ordinality: false,
        partitions: Vec::new(),
        json_path: None,
        sample: None,
        index_directives: Vec::new(),
        inheritance: None,
    };
    TableWithJoins {
        relation,
        joins: Vec::new(),
    }
}
