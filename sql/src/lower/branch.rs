//! Pending work between two operators. Projections and filters are collected symbolically over the last operator, and become one
//! Calc where rows enter an exchange, a window or a sink. A union gets one Calc in each of its inputs.

use super::Lowering;
use super::dag::{DagNode, Exchange};
use super::retractions::OperatorLineage;
use crate::columns::{self, ColumnResolver};
use crate::error::{self, PlanError, Pos, Result};
use crate::physical::Compiler;
use crate::plan::{self, ColumnDefinitions, LogicalWindow, WINDOW_COLUMNS};
use arrow::datatypes::{Field, Schema, SchemaRef};
use datafusion_common::{Column, DFSchema};
use datafusion_expr::utils::{conjunction, split_conjunction_owned};
use datafusion_expr::{Expr, ExprSchemable};
use holdfast_common::plan_rules::PlanRules;
use holdfast_dataflow::operator::{CalcSpec, OperatorSpec, WindowAssignSpec};
use holdfast_functions::typing;
use std::collections::HashSet;
use std::sync::Arc;

/// Operators whose outputs form one stream, and the window that is still to be assigned to them.
#[derive(Debug, Clone)]
pub(super) struct Upstream {
    pub inputs: Vec<usize>,
    /// Columns with distinct names, including the window's three at the end if there is one.
    pub schema: SchemaRef,
    pub window: Option<PendingWindow>,
}

/// A window table function without an operator yet: an aggregation directly above it assigns the windows itself.
#[derive(Debug, Clone, Copy)]
pub(super) struct PendingWindow {
    pub windows: LogicalWindow,
    pub time_column: usize,
    /// Its line in the script.
    pub line: u32,
}

/// Upstream operators, with the projection and filters that are still to be applied to their rows.
#[derive(Debug, Clone)]
pub(super) struct Branch {
    pub upstream: Upstream,
    pub columns: Vec<Expr>,
    pub filters: Vec<Expr>,
}

/// The inputs of a union, one below the other; mostly a single one.
pub(super) type Branches = Vec<Branch>;

impl Upstream {
    /// Whether an expression needs the window's columns.
    pub(super) fn needs_window(&self, expr: &Expr) -> bool {
        let is_bound = |name: &String| {
            let mut bounds = self.schema.fields().iter().rev().take(WINDOW_COLUMNS.len());
            bounds.any(|field| field.name() == name)
        };
        self.window.is_some() && expr.column_refs().iter().any(|column| is_bound(&column.name))
    }

    pub(super) fn all(self) -> Branch {
        let columns = (0..self.schema.fields().len())
            .map(|i| column(&self.schema, i))
            .collect();
        Branch {
            upstream: self,
            columns,
            filters: Vec::new(),
        }
    }
}

impl Branch {
    /// The same over another upstream, which has so many columns more at its end.
    pub(super) fn extended(mut self, upstream: Upstream, added: usize) -> Self {
        let width = upstream.schema.fields().len();
        self.columns
            .extend((width - added..width).map(|index| column(&upstream.schema, index)));
        Self { upstream, ..self }
    }

    /// Adds a condition over its columns, which `input` names.
    pub(super) fn filter(
        &mut self,
        predicate: &Expr,
        input: &ColumnResolver<'_>,
        rules: PlanRules,
        pos: Pos,
    ) -> Result<()> {
        let definitions = ColumnDefinitions {
            columns: input,
            exprs: &self.columns,
        };
        let conditions = definitions.inline_conditions(split_conjunction_owned(predicate.clone()), rules);
        self.filters.extend(conditions.map_err(error::at(pos))?);
        Ok(())
    }

    /// Replaces its columns, which `input` names, by expressions over them.
    pub(super) fn project(
        &mut self,
        exprs: &[Expr],
        input: &ColumnResolver<'_>,
        rules: PlanRules,
        pos: Pos,
    ) -> Result<()> {
        let definitions = ColumnDefinitions {
            columns: input,
            exprs: &self.columns,
        };
        let columns = exprs
            .iter()
            .map(|expr| definitions.inline(expr.clone(), rules).map_err(error::at(pos)));
        self.columns = columns.collect::<Result<_>>()?;
        Ok(())
    }
}

/// A reference to an upstream column.
pub(super) fn column(schema: &Schema, index: usize) -> Expr {
    Expr::Column(Column::new_unqualified(schema.field(index).name().clone()))
}

/// Replaces a plan's columns by a branch's expressions.
pub(super) fn substitute(
    expr: &Expr,
    input: &ColumnResolver<'_>,
    columns: &[Expr],
    pos: Pos,
) -> Result<Expr> {
    let definitions = ColumnDefinitions {
        columns: input,
        exprs: columns,
    };
    definitions.copy_into(expr.clone()).map_err(error::at(pos))
}

/// Field names made distinct.
pub(super) fn distinct_names(names: impl Iterator<Item = String>) -> Vec<String> {
    columns::distinct(names, 1, |name, n| format!("{name}_{n}"))
}

impl<'a> Lowering<'a> {
    /// Makes everything pending into operators; the result's columns are plain.
    pub(super) fn flush(&mut self, branches: Branches, schema: &DFSchema, pos: Pos) -> Result<Branch> {
        Ok(self.flush_as(branches, &plain_schema(schema), pos)?.all())
    }

    /// The operators whose output has exactly `wanted`'s columns.
    pub(super) fn flush_as(&mut self, branches: Branches, wanted: &SchemaRef, pos: Pos) -> Result<Upstream> {
        let mut inputs = Vec::new();
        for branch in branches {
            inputs.extend(self.flush_branch(branch, wanted, pos)?);
        }
        Ok(Upstream {
            inputs,
            schema: Arc::clone(wanted),
            window: None,
        })
    }

    fn flush_branch(&mut self, branch: Branch, wanted: &SchemaRef, pos: Pos) -> Result<Vec<usize>> {
        let branch = self.assign_window(branch, pos)?;
        let upstream = &branch.upstream;
        let in_place = branch.columns.len() == upstream.schema.fields().len()
            && branch
                .columns
                .iter()
                .zip(wanted.fields())
                .enumerate()
                .all(|(i, (expr, field))| {
                    let same = upstream.schema.field(i);
                    matches!(expr, Expr::Column(c) if c.name == *same.name())
                        && same.name() == field.name()
                        && same.data_type() == field.data_type()
                });
        let filter = ordered_conjunction(branch.filters.clone());
        if in_place && filter.is_none() {
            return Ok(branch.upstream.inputs);
        }
        let compiler = Compiler::new(&upstream.schema);
        let (filter, projection) = compiler.calc(filter.as_ref(), &branch.columns, pos)?;
        let spec = OperatorSpec::Calc(CalcSpec {
            filter,
            projection: (!in_place).then_some(projection),
            schema: Arc::clone(wanted),
        });
        let calcs = self.forward(&branch.upstream.inputs, &spec, wanted);
        for calc in &calcs {
            let columns = branch.columns.clone();
            let filters = branch.filters.clone();
            self.dag.set_lineage(
                *calc,
                OperatorLineage::Calc {
                    columns,
                    filters,
                    pos,
                },
            );
        }
        Ok(calcs)
    }

    /// One operator after each of these.
    fn forward(&mut self, inputs: &[usize], spec: &OperatorSpec, schema: &SchemaRef) -> Vec<usize> {
        let mut add = |input: &usize| {
            self.dag.add(DagNode {
                spec: spec.clone(),
                schema: Arc::clone(schema),
                inputs: vec![*input],
                exchange: Exchange::Forward,
            })
        };
        inputs.iter().map(&mut add).collect()
    }

    /// Appends the window's columns by an operator of its own, if they are still to come. Filters that do not need them
    /// stay before it, and only columns that are read go through it.
    fn assign_window(&mut self, branch: Branch, pos: Pos) -> Result<Branch> {
        let Some(PendingWindow {
            windows,
            time_column: time,
            line,
        }) = branch.upstream.window
        else {
            return Ok(branch);
        };
        let (late, early): (Vec<Expr>, Vec<Expr>) = branch
            .filters
            .into_iter()
            .partition(|f| branch.upstream.needs_window(f));
        let width = branch.upstream.schema.fields().len() - 3;
        let readers = branch.columns.iter().chain(&late);
        let names: HashSet<&str> = readers
            .flat_map(|e| e.column_refs().into_iter().map(|c| c.name.as_str()))
            .collect();
        let read = |i: usize| i == time || names.contains(branch.upstream.schema.field(i).name().as_str());
        let kept: Vec<usize> = (0..width).filter(|i| read(*i)).collect();
        let time_column = kept.iter().position(|i| *i == time).unwrap_or(0);
        let below = Branch {
            columns: kept.iter().map(|i| column(&branch.upstream.schema, *i)).collect(),
            filters: early,
            upstream: Upstream {
                inputs: branch.upstream.inputs,
                schema: Arc::new(project(&branch.upstream.schema, 0..width)),
                window: None,
            },
        };
        let wanted = Arc::new(project(&branch.upstream.schema, kept.iter().copied()));
        let inputs = self.flush_branch(below, &wanted, pos)?;
        let schema = Arc::new(project(
            &branch.upstream.schema,
            kept.into_iter().chain(width..width + 3),
        ));
        self.dag.add_line(line);
        let spec = OperatorSpec::WindowAssign(WindowAssignSpec {
            kind: windows.kind(),
            zone: windows.zone(self.zone),
            time_column,
        });
        Ok(Branch {
            upstream: Upstream {
                inputs: self.forward(&inputs, &spec, &schema),
                schema,
                window: None,
            },
            columns: branch.columns,
            filters: late,
        })
    }
}

fn project(schema: &Schema, indexes: impl IntoIterator<Item = usize>) -> Schema {
    let fields: Vec<Arc<Field>> = indexes
        .into_iter()
        .map(|i| Arc::clone(&schema.fields()[i]))
        .collect();
    Schema::new(fields)
}

/// The columns with the window's three after them.
pub(super) fn with_window(schema: &Schema, time: usize) -> SchemaRef {
    let types = plan::window_types(schema.field(time).data_type());
    let mut fields: Vec<Arc<Field>> = schema.fields().iter().cloned().collect();
    let names = fields.iter().map(|f| f.name().clone());
    let names = distinct_names(names.chain(WINDOW_COLUMNS.iter().map(|n| (*n).to_owned())));
    for (name, ty) in names[schema.fields().len()..].iter().zip(types) {
        fields.push(Arc::new(Field::new(name, ty, true)));
    }
    Arc::new(Schema::new(fields))
}

/// The input column that a plain expression is.
pub(super) fn plain_index(expr: &Expr, input: &ColumnResolver<'_>, pos: Pos) -> Result<usize> {
    match expr {
        Expr::Column(c) => input.require(c).map_err(error::at(pos)),
        Expr::Alias(alias) => plain_index(&alias.expr, input, pos),
        other => Err(PlanError::new(pos, format!("{other} is not a column"))),
    }
}

/// A plan's columns without qualifiers, under distinct names.
pub(super) fn plain_schema(schema: &DFSchema) -> SchemaRef {
    let names = distinct_names(schema.fields().iter().map(|f| f.name().clone()));
    let fields: Vec<Field> = schema
        .fields()
        .iter()
        .zip(names)
        .map(|(f, name)| Field::new(name, f.data_type().clone(), true))
        .collect();
    Arc::new(Schema::new(fields))
}

/// Fields that hold the values of expressions over a schema.
pub(super) fn typed_fields(
    exprs: &[Expr],
    names: Vec<String>,
    schema: &SchemaRef,
    pos: Pos,
) -> Result<Vec<Field>> {
    let schema = DFSchema::try_from(Arc::clone(schema)).map_err(error::at(pos))?;
    let columns = ColumnResolver::new(&schema);
    let fields = exprs.iter().zip(names).map(|(expr, name)| {
        let ty = expr.get_type(&columns).map_err(error::at(pos))?;
        Ok(Field::new(name, ty, true))
    });
    fields.collect()
}

/// All of the [`ordered_conditions`].
pub(super) fn ordered_conjunction(filters: Vec<Expr>) -> Option<Expr> {
    conjunction(ordered_conditions(filters))
}

/// The conditions that cannot fail come first, so that they keep bad rows from the others.
pub(super) fn ordered_conditions(filters: Vec<Expr>) -> Vec<Expr> {
    let always = |f: &Expr| {
        matches!(
            f,
            Expr::Literal(datafusion_common::ScalarValue::Boolean(Some(true)), _)
        )
    };
    let (fallible, safe): (Vec<Expr>, Vec<Expr>) = filters
        .into_iter()
        .filter(|f| !always(f))
        .partition(typing::fallible);
    [safe, fallible].concat()
}
