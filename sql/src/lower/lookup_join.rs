//! Lookup joins. The right input is no stream: what its plan selects and filters is done to the rows that are found.

use super::dag::{Exchange, Node};
use super::flow::{Branch, Lowering, column, substitute};
use super::input::beside;
use super::join::{compiled, over_pair};
use super::reads::unread;
use super::sink::SinkPath;
use crate::bind::{Typed, operator};
use crate::catalog::Table;
use crate::error::{self, PlanError, Pos, Result};
use crate::functions::Native;
use crate::lookup::Columns;
use crate::nodes;
use crate::operation::join::{Terms, conjuncts, equality};
use crate::operation::{self, Joining, Operation};
use crate::types::{self, SqlType};
use arrow::datatypes::{DataType, Schema};
use datafusion_common::DFSchema;
use datafusion_expr::{Expr, LogicalPlan};
use holdfast_common::features::EXACT_RETRACTIONS;
use holdfast_dataflow::operator::{LookupJoinSpec, OperatorSpec, RecallSpec};
use std::sync::Arc;

/// A table with what a plan makes of it, over its physical columns.
struct Asked<'a> {
    table: &'a Table,
    columns: Vec<Expr>,
    filters: Vec<Expr>,
}

impl Lowering<'_> {
    pub(super) fn lookup_join(&mut self, join: &Operation, joining: Joining) -> Result<Branch> {
        let pos = join.pos;
        let asked = self.asked(&join.inputs[1], pos)?;
        let table = asked.table;
        if !self
            .connector_of(table)?
            .has_lookup()
            .map_err(|e| table.refused(&e))?
        {
            let (name, connector) = (&table.name, &table.spec.connector);
            let text = format!(
                "the table '{name}' cannot be looked up, since its connector '{connector}' only reads it whole: leave FOR \
                 SYSTEM_TIME AS OF out, or use the connector 'jdbc'"
            );
            return Err(PlanError::new(pos, text));
        }
        let (values, table_keys): (Vec<Expr>, Vec<usize>) = keys(join, &asked)?.into_iter().unzip();
        if values.is_empty() {
            let text = format!(
                "a lookup needs a condition that a column of '{}' equals a value of the left row",
                table.name
            );
            return Err(PlanError::new(pos, text));
        }
        let retracts_by_value = !matches!(self.path, SinkPath::ByKey | SinkPath::FilteredByKey);
        let left = self.input(&join.inputs[0], operation::columns(&join.inputs[0]), &values, pos)?;
        let pair = beside(left.base.schema.fields().iter().chain(table.physical.fields()));
        let found: Vec<Expr> = (left.base.schema.fields().len()..pair.fields().len())
            .map(|at| column(&pair, at))
            .collect();
        let physical = DFSchema::try_from(Arc::clone(&table.physical)).map_err(error::at(pos))?;
        let of_found = |expr| substitute(expr, &Columns::new(&physical), &found, pos);
        let mut columns: Vec<Expr> = (0..join.inputs[0].schema().fields().len())
            .map(|at| column(&pair, at))
            .collect();
        let left_width = columns.len();
        for expr in &asked.columns {
            columns.push(of_found(expr)?);
        }
        // As in Flink the database alone says which texts equal a key. A key that was cast is compared again.
        let compared: Vec<_> = over_pair(join, &values, &columns)?
            .into_iter()
            .zip(&table_keys)
            .collect();
        let was_asked = |condition: &Expr| {
            let is_key = |a: &Expr, b: &Expr| {
                compared
                    .iter()
                    .any(|(value, key)| value == a && found[**key] == *b)
            };
            matches!(equality(condition), Some((a, b, false)) if is_key(a, b) || is_key(b, a))
        };
        let conditions = over_pair(join, &join.exprs, &columns)?
            .into_iter()
            .flat_map(conjuncts);
        let mut conditions: Vec<Expr> = conditions.filter(|condition| !was_asked(condition)).collect();
        for filter in &asked.filters {
            conditions.push(of_found(filter)?);
        }
        let outer = joining.pads(1);
        for expr in columns
            .iter_mut()
            .skip(left_width)
            .filter(|expr| outer && expr.try_as_col().is_none())
        {
            *expr = datafusion_expr::when(found[table_keys[0]].clone().is_not_null(), expr.clone())
                .end()
                .map_err(error::at(pos))?;
        }
        let mut spec = table.spec.clone();
        if let Some(read) = self.read.get(&table.name) {
            spec.unread = unread(table, read);
        }
        // A Recall gives a retraction the one row that was found before. It needs a row for each input row, found or not.
        let primary_key = &table.spec.primary_key;
        let finds_one_row =
            !primary_key.is_empty() && primary_key.iter().all(|column| table_keys.contains(column));
        let recalls = crate::level::reached(EXACT_RETRACTIONS)
            && retracts_by_value
            && finds_one_row
            && self.dag.changes(&left.base.inputs).is_some();
        let is_found = found[table_keys[0]].clone().is_not_null();
        let node = Node {
            spec: OperatorSpec::LookupJoin(LookupJoinSpec {
                table: spec,
                keys: left.places,
                table_keys,
                condition: compiled(conditions, &pair, pos)?,
                outer: outer || recalls,
            }),
            schema: pair,
            inputs: left.base.inputs,
            exchange: Exchange::Forward,
        };
        self.dag.note(table.declared.line);
        let mut base = self.operator(node, "the lookup", pos).base;
        if recalls {
            let key = self.upsert_key(&join.inputs[0]).and_then(|key| key.columns());
            let keys = key.unwrap_or_else(|| (0..left.base.schema.fields().len()).collect());
            let spec = RecallSpec {
                keys: keys.clone(),
                ttl_ms: self.tuning.ttl_ms(None),
            };
            base = self.by_key(OperatorSpec::Recall(spec), base, &keys);
        }
        Ok(Branch {
            base,
            columns,
            filters: (recalls && !outer).then_some(is_found).into_iter().collect(),
        })
    }

    fn asked<'p>(&self, plan: &'p LogicalPlan, pos: Pos) -> Result<Asked<'p>> {
        let over = |input: &LogicalPlan, expr: &Expr, asked: &Asked<'_>| {
            substitute(expr, &Columns::new(input.schema()), &asked.columns, pos)
        };
        match plan {
            LogicalPlan::TableScan(scan) if let Some(table) = nodes::scanned(&scan.source) => {
                let of_table = |place: usize| match &table.computed {
                    Some(exprs) => super::zone::expr(&exprs[place], self.zone, pos),
                    None => Ok(column(&table.physical, place)),
                };
                let places = scan
                    .projection
                    .clone()
                    .unwrap_or_else(|| (0..table.schema.fields().len()).collect());
                let columns = places.into_iter().map(of_table).collect::<Result<_>>()?;
                Ok(Asked {
                    table,
                    columns,
                    filters: Vec::new(),
                })
            }
            LogicalPlan::SubqueryAlias(alias) => self.asked(&alias.input, pos),
            LogicalPlan::Filter(filter) => {
                let mut asked = self.asked(&filter.input, pos)?;
                asked
                    .filters
                    .extend(conjuncts(over(&filter.input, &filter.predicate, &asked)?));
                Ok(asked)
            }
            LogicalPlan::Projection(projection) => {
                let asked = self.asked(&projection.input, pos)?;
                let columns = projection
                    .expr
                    .iter()
                    .map(|expr| over(&projection.input, expr, &asked));
                Ok(Asked {
                    columns: columns.collect::<Result<_>>()?,
                    ..asked
                })
            }
            _ => Err(PlanError::new(
                pos,
                "FOR SYSTEM_TIME AS OF processing time takes a table, or a view that only selects and filters one",
            )),
        }
    }
}

/// Values of a left row, each with the table's column that must equal it and in that column's type.
fn keys(join: &Operation, asked: &Asked<'_>) -> Result<Vec<(Expr, usize)>> {
    let (pos, physical) = (join.pos, &asked.table.physical);
    let right = Columns::new(join.inputs[1].schema());
    let mut equal = Vec::new();
    for key in Terms::of(join, &[])
        .keys
        .into_iter()
        .filter(|key| !key.nulls_equal)
    {
        let [value, of_table] = key.values;
        equal.push((value, substitute(&of_table, &right, &asked.columns, pos)?));
    }
    for (a, b, _) in asked
        .filters
        .iter()
        .filter_map(equality)
        .filter(|(.., nulls_equal)| !nulls_equal)
    {
        let constant = [(a, b), (b, a)]
            .into_iter()
            .find(|(value, _)| matches!(value, Expr::Literal(..)));
        equal.extend(constant.map(|(value, of_table)| (value.clone(), of_table.clone())));
    }
    let mut keys: Vec<(Expr, usize)> = Vec::new();
    for key in equal
        .into_iter()
        .filter_map(|(value, of_table)| key(value, &of_table, physical, pos))
    {
        if keys.iter().all(|known| known.1 != key.1) {
            keys.push(key);
        }
    }
    Ok(keys)
}

fn key(value: Expr, of_table: &Expr, physical: &Schema, pos: Pos) -> Option<(Expr, usize)> {
    let place = |expr: &Expr| physical.index_of(&expr.try_as_col()?.name).ok();
    let (Expr::ScalarFunction(call), Some(cast)) =
        (of_table, Native::of(of_table).filter(|f| f.name == "CAST"))
    else {
        return Some((value, place(of_table)?));
    };
    // The column was cast up for the comparison. The value is cast down instead.
    let place = place(call.args.first()?)?;
    let (ty, is_exact) = (physical.field(place).data_type(), |ty: &DataType| {
        types::as_decimal(ty).is_some()
    });
    let is_widened = is_exact(ty)
        && is_exact(&cast.result)
        && types::compared(ty, &cast.result).as_ref() == Some(&cast.result);
    let value = Typed::new(value, cast.result.clone(), pos);
    is_widened.then(|| {
        (
            operator::cast_to(value, &SqlType::plain(ty.clone()), true).expr,
            place,
        )
    })
}
