//! Turns a logical plan into operators. Projections and filters are collected symbolically over the last real operator
//! and become one Calc where rows leave for an exchange, a window or a sink; over a union, one in each of its inputs.

use super::dag::{Dag, Exchange, Node};
use super::drawn::Drawing;
use super::reads::Reads;
use super::retractions::Lineage;
use super::sink::SinkPath;
use super::tuning::Tuning;
use crate::error::{self, PlanError, Pos, Result};
use crate::lookup::{self, Columns};
use crate::nodes::{self, WINDOW_COLUMNS, Windows};
use crate::operation::{Action, Operation};
use crate::physical::{self, Compiler};
use arrow::datatypes::{Field, Schema, SchemaRef};
use datafusion_common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion_common::{Column, DFSchema};
use datafusion_expr::utils::{conjunction, split_conjunction_owned};
use datafusion_expr::{Expr, ExprSchemable, LogicalPlan};
use holdfast_dataflow::connector::ConnectorRegistry;
use holdfast_dataflow::operator::{CalcSpec, OperatorSpec, WindowAssignSpec};
use holdfast_dataflow::zone::Zone;
use std::collections::HashSet;
use std::sync::Arc;

/// Operators whose rows flow together, and the window that is still to be assigned to them.
#[derive(Debug, Clone)]
pub(super) struct Base {
    pub inputs: Vec<usize>,
    /// Columns with distinct names, including the window's three at the end if there is one.
    pub schema: SchemaRef,
    /// The windows, the time column, and their line in the script.
    pub window: Option<(Windows, usize, u32)>,
}

/// A base with what is still to be computed from it.
#[derive(Debug, Clone)]
pub(super) struct Branch {
    pub base: Base,
    pub columns: Vec<Expr>,
    pub filters: Vec<Expr>,
}

/// The inputs of a union, one below the other; mostly a single one.
pub(super) type Flow = Vec<Branch>;

impl Base {
    /// Whether an expression needs the window's columns.
    pub(super) fn needs_window(&self, expr: &Expr) -> bool {
        let width = self.schema.fields().len();
        self.window.is_some()
            && expr
                .column_refs()
                .iter()
                .any(|c| self.schema.index_of(&c.name).is_ok_and(|i| i + 3 >= width))
    }

    /// All columns as they are.
    pub(super) fn all(self) -> Branch {
        let columns = (0..self.schema.fields().len())
            .map(|i| column(&self.schema, i))
            .collect();
        Branch {
            base: self,
            columns,
            filters: Vec::new(),
        }
    }
}

/// Builds the operators of a job.
pub(super) struct Lowering<'a> {
    pub(super) registry: &'a dyn ConnectorRegistry,
    pub(super) dag: Dag,
    pub(super) read: Reads,
    /// `table.local-time-zone`.
    pub(super) zone: Zone,
    pub(super) tuning: Tuning,
    /// What lies between the rows that are being lowered and their sink.
    pub(super) path: SinkPath,
    /// Whether the INSERT that is being lowered normalizes a source that earlier releases read as it is.
    pub(super) has_added_normalize: bool,
}

/// A reference to a column of a base.
pub(super) fn column(schema: &Schema, index: usize) -> Expr {
    Expr::Column(Column::new_unqualified(schema.field(index).name().clone()))
}

/// The index of a base column, if the expression is one.
fn column_index(expr: &Expr, schema: &Schema) -> Option<usize> {
    match expr {
        Expr::Column(c) => schema.index_of(&c.name).ok(),
        _ => None,
    }
}

/// Replaces a plan's columns by the flow's expressions.
pub(super) fn substitute(expr: &Expr, input: &Columns<'_>, columns: &[Expr], pos: Pos) -> Result<Expr> {
    expr.clone()
        .unalias_nested()
        .data
        .transform_up(|e| match &e {
            Expr::Column(c) => {
                let index = input
                    .index_of(c)
                    .map_or_else(|| input.schema().index_of_column(c), Ok)?;
                Ok(Transformed::yes(columns[index].clone()))
            }
            _ => Ok(Transformed::no(e)),
        })
        .map(|t| t.data)
        .map_err(error::at(pos))
}

/// Field names made distinct.
pub(super) fn distinct_names(names: impl Iterator<Item = String>) -> Vec<String> {
    lookup::distinct(names, 1, |name, n| format!("{name}_{n}"))
}

impl<'a> Lowering<'a> {
    pub(super) fn new(registry: &'a dyn ConnectorRegistry, read: Reads, zone: Zone, tuning: Tuning) -> Self {
        Lowering {
            registry,
            read,
            zone,
            tuning,
            path: SinkPath::ByValue,
            has_added_normalize: false,
            dag: Dag::default(),
        }
    }

    pub(super) fn finish(self) -> Dag {
        self.dag
    }

    pub(super) fn flow(&mut self, plan: &LogicalPlan, pos: Pos) -> Result<Flow> {
        match plan {
            LogicalPlan::TableScan(scan) => Ok(vec![self.scan(scan, pos)?]),
            LogicalPlan::SubqueryAlias(alias) => self.flow(&alias.input, pos),
            LogicalPlan::Filter(filter) => {
                let mut flow = self.flow(&filter.input, pos)?;
                let input = Columns::new(filter.input.schema());
                self.dag.note_columns([&filter.predicate]);
                for branch in &mut flow {
                    let predicate = substitute(&filter.predicate, &input, &branch.columns, pos)?;
                    branch.filters.extend(split_conjunction_owned(predicate));
                }
                Ok(flow)
            }
            LogicalPlan::Projection(projection) => {
                let input = Columns::new(projection.input.schema());
                let mut flow = self.flow(&projection.input, pos)?;
                if flow
                    .iter()
                    .any(|branch| repeats_work(&projection.expr, &input, branch))
                    && !flow
                        .iter()
                        .any(|branch| super::deferred::guards_a_column(&projection.expr, &input, branch))
                {
                    flow = vec![self.settle(flow, input.schema(), pos)?];
                }
                self.dag.note_columns(&projection.expr);
                for branch in &mut flow {
                    branch.columns = projection
                        .expr
                        .iter()
                        .map(|e| substitute(e, &input, &branch.columns, pos))
                        .collect::<Result<_>>()?;
                }
                Ok(flow)
            }
            LogicalPlan::Union(union) => {
                let mut all = Vec::new();
                let path = self.path;
                for input in &union.inputs {
                    // An operator with state in one input does not lie between the next input and the sink.
                    self.path = path;
                    all.extend(self.flow(input, pos)?);
                }
                Ok(all)
            }
            LogicalPlan::Aggregate(aggregate) => {
                let branch = self.aggregate(aggregate, plan.schema(), pos)?;
                self.dag
                    .note_columns(aggregate.group_expr.iter().chain(&aggregate.aggr_expr));
                self.dag.credit(&branch.base.inputs);
                Ok(vec![branch])
            }
            LogicalPlan::Extension(extension) if let Some(drawing) = Drawing::of(extension) => {
                Ok(vec![self.drawing(drawing, pos)?])
            }
            LogicalPlan::Extension(_) if let Some(operation) = Operation::of(plan) => {
                Ok(vec![self.operation(operation)?])
            }
            LogicalPlan::Extension(extension) => match nodes::window_tvf(extension) {
                Some(tvf) if tvf.windows.are_sessions() => Ok(vec![self.sessions(tvf, pos)?]),
                Some(tvf) => Ok(vec![self.window(tvf, pos)?]),
                None => Err(unexpected(plan, pos)),
            },
            other => Err(unexpected(other, pos)),
        }
    }

    fn operation(&mut self, operation: &Operation) -> Result<Branch> {
        self.path = match &operation.action {
            Action::Join(joining) if joining.looks_up => self.path,
            Action::Unnest { .. } => self.path,
            _ => SinkPath::ThroughState,
        };
        let branch = match &operation.action {
            Action::Group { ttl_ms, .. } => self.group_aggregate(operation, *ttl_ms),
            Action::Join(joining) if joining.looks_up => self.lookup_join(operation, *joining),
            Action::Join(joining) => self.join(operation, *joining),
            Action::Rank(ranking) => self.rank(operation, ranking),
            Action::Unnest { ordinality, outer } => self.unnest(operation, *ordinality, *outer),
        }?;
        self.dag.note_columns(&operation.exprs);
        self.dag.credit(&branch.base.inputs);
        Ok(branch)
    }

    fn window(&mut self, tvf: &nodes::WindowTvf, pos: Pos) -> Result<Branch> {
        let mut flow = self.flow(&tvf.input, pos)?;
        let picks = |branch: &Branch| {
            branch.base.window.is_none() && branch.columns.iter().all(|c| matches!(c, Expr::Column(_)))
        };
        // A time column that is only picked needs no operator before the window.
        let branch = match flow.pop() {
            Some(only) if flow.is_empty() && picks(&only) => only,
            last => {
                flow.extend(last);
                self.settle(flow, tvf.input.schema(), pos)?
            }
        };
        let index = tvf
            .input
            .schema()
            .index_of_column(&tvf.time)
            .map_err(error::at(pos))?;
        let time = column_index(&branch.columns[index], &branch.base.schema)
            .ok_or_else(|| PlanError::new(pos, "the time attribute is no column"))?;
        let schema = with_window(&branch.base.schema, time);
        let width = schema.fields().len();
        let mut columns = branch.columns;
        columns.extend((width - 3..width).map(|i| column(&schema, i)));
        Ok(Branch {
            base: Base {
                inputs: branch.base.inputs,
                schema,
                window: Some((tvf.windows, time, tvf.line())),
            },
            columns,
            filters: branch.filters,
        })
    }

    /// Makes everything pending into operators; the result's columns are plain.
    pub(super) fn settle(&mut self, flow: Flow, schema: &DFSchema, pos: Pos) -> Result<Branch> {
        Ok(self.materialize(flow, &plain_schema(schema), pos)?.all())
    }

    /// The operators whose output has exactly `wanted`'s columns.
    pub(super) fn materialize(&mut self, flow: Flow, wanted: &SchemaRef, pos: Pos) -> Result<Base> {
        let mut inputs = Vec::new();
        for branch in flow {
            inputs.extend(self.materialize_branch(branch, wanted, pos)?);
        }
        Ok(Base {
            inputs,
            schema: Arc::clone(wanted),
            window: None,
        })
    }

    fn materialize_branch(&mut self, branch: Branch, wanted: &SchemaRef, pos: Pos) -> Result<Vec<usize>> {
        let branch = self.assign_window(branch, pos)?;
        let base = &branch.base;
        let in_place = branch.columns.len() == base.schema.fields().len()
            && branch
                .columns
                .iter()
                .zip(wanted.fields())
                .enumerate()
                .all(|(i, (expr, field))| {
                    let same = base.schema.field(i);
                    matches!(expr, Expr::Column(c) if c.name == *same.name())
                        && same.name() == field.name()
                        && same.data_type() == field.data_type()
                });
        let filter = ordered_conjunction(branch.filters.clone());
        if in_place && filter.is_none() {
            return Ok(branch.base.inputs);
        }
        let compiler = Compiler::new(&base.schema);
        let projection = compiler.all(&branch.columns, pos)?;
        let filter = filter.map(|f| compiler.compile(&f, pos)).transpose()?;
        let spec = OperatorSpec::Calc(CalcSpec {
            filter,
            projection: (!in_place).then_some(projection),
            schema: Arc::clone(wanted),
        });
        let calcs = self.forward(&branch.base.inputs, &spec, wanted);
        for calc in &calcs {
            let (columns, filters) = (branch.columns.clone(), branch.filters.clone());
            self.dag.set_lineage(
                *calc,
                Lineage::Calc {
                    columns,
                    filters,
                    pos,
                },
            );
        }
        Ok(calcs)
    }

    /// One operator behind each of these.
    fn forward(&mut self, inputs: &[usize], spec: &OperatorSpec, schema: &SchemaRef) -> Vec<usize> {
        let mut add = |input: &usize| {
            self.dag.add(Node {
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
        let Some((windows, time, line)) = branch.base.window else {
            return Ok(branch);
        };
        let (late, early): (Vec<Expr>, Vec<Expr>) = branch
            .filters
            .into_iter()
            .partition(|f| branch.base.needs_window(f));
        let width = branch.base.schema.fields().len() - 3;
        let readers = branch.columns.iter().chain(&late);
        let names: HashSet<&str> = readers
            .flat_map(|e| e.column_refs().into_iter().map(|c| c.name.as_str()))
            .collect();
        let read = |i: usize| i == time || names.contains(branch.base.schema.field(i).name().as_str());
        let kept: Vec<usize> = (0..width).filter(|i| read(*i)).collect();
        let time_column = kept.iter().position(|i| *i == time).unwrap_or(0);
        let below = Branch {
            columns: kept.iter().map(|i| column(&branch.base.schema, *i)).collect(),
            filters: early,
            base: Base {
                inputs: branch.base.inputs,
                schema: Arc::new(project(&branch.base.schema, 0..width)),
                window: None,
            },
        };
        let wanted = Arc::new(project(&branch.base.schema, kept.iter().copied()));
        let inputs = self.materialize_branch(below, &wanted, pos)?;
        let schema = Arc::new(project(
            &branch.base.schema,
            kept.into_iter().chain(width..width + 3),
        ));
        self.dag.note(line);
        let spec = OperatorSpec::WindowAssign(WindowAssignSpec {
            kind: windows.kind(),
            zone: windows.zone(self.zone),
            time_column,
        });
        Ok(Branch {
            base: Base {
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

/// The columns with the window's three behind them.
pub(super) fn with_window(schema: &Schema, time: usize) -> SchemaRef {
    let types = nodes::window_types(schema.field(time).data_type());
    let mut fields: Vec<Arc<Field>> = schema.fields().iter().cloned().collect();
    let names = fields.iter().map(|f| f.name().clone());
    let names = distinct_names(names.chain(WINDOW_COLUMNS.iter().map(|n| (*n).to_owned())));
    for (name, ty) in names[schema.fields().len()..].iter().zip(types) {
        fields.push(Arc::new(Field::new(name, ty, true)));
    }
    Arc::new(Schema::new(fields))
}

fn unexpected(plan: &LogicalPlan, pos: Pos) -> PlanError {
    PlanError::new(
        pos,
        format!("the plan node {} is not supported yet", plan.display()),
    )
}

/// The input column that a plain expression is.
pub(super) fn plain_index(expr: &Expr, input: &Columns<'_>, pos: Pos) -> Result<usize> {
    match expr {
        Expr::Column(c) => {
            let index = input
                .index_of(c)
                .map_or_else(|| input.schema().index_of_column(c), Ok);
            index.map_err(error::at(pos))
        }
        Expr::Alias(alias) => plain_index(&alias.expr, input, pos),
        other => Err(PlanError::new(pos, format!("{other} is no column"))),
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
    let (places, columns) = (lookup::places(schema), DFSchema::try_from(Arc::clone(schema)));
    let columns = columns.map_err(error::at(pos))?;
    let fields = exprs.iter().zip(names).map(|(expr, name)| {
        let known = match expr {
            Expr::Column(c) => places
                .get(c.name.as_str())
                .map(|i| schema.field(*i).data_type().clone()),
            _ => None,
        };
        let ty = known.map_or_else(|| expr.get_type(&columns), Ok);
        Ok(Field::new(name, ty.map_err(error::at(pos))?, true))
    });
    fields.collect()
}

/// Whether a projection would compute a pending expression more than once.
fn repeats_work(exprs: &[Expr], input: &Columns<'_>, branch: &Branch) -> bool {
    let mut uses = vec![0usize; branch.columns.len()];
    for expr in exprs {
        let _ = expr.apply(|e| {
            if let Expr::Column(c) = e
                && let Some(index) = input.index_of(c)
            {
                uses[index] += 1;
            }
            Ok(TreeNodeRecursion::Continue)
        });
    }
    uses.iter()
        .zip(&branch.columns)
        .any(|(uses, column)| *uses > 1 && !matches!(column, Expr::Column(_) | Expr::Literal(..)))
}

/// All conditions; those that cannot fail come first, so that they keep bad rows from the others.
pub(super) fn ordered_conjunction(filters: Vec<Expr>) -> Option<Expr> {
    let always = |f: &Expr| {
        matches!(
            f,
            Expr::Literal(datafusion_common::ScalarValue::Boolean(Some(true)), _)
        )
    };
    let (fallible, safe): (Vec<Expr>, Vec<Expr>) = filters
        .into_iter()
        .filter(|f| !always(f))
        .partition(physical::fallible);
    conjunction(safe.into_iter().chain(fallible))
}
