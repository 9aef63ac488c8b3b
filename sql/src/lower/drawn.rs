//! Gives the draws of a query an operator of their own, which appends them to the rows as columns.
//!
//! The optimizer sees those columns and no draw, so it neither folds nor repeats one. It moves nothing through the operator
//! and takes no column away below it. All INSERTs that read one view therefore plan the same operators up to there, and
//! share them with their values.

use super::dag::{Exchange, Node};
use super::flow::{Base, Branch, Lowering, plain_schema};
use super::retractions::Lineage;
use super::sink::SinkPath;
use crate::error::{self, Pos, Result};
use crate::functions::drawn::{self, Draw};
use crate::operation::{Operation, Planned, filters};
use crate::physical::Compiler;
use datafusion_common::tree_node::{Transformed, TreeNode};
use datafusion_common::{Column, DFSchema, DFSchemaRef, DataFusionError};
use datafusion_expr::logical_plan::{Extension, Filter, Projection, UserDefinedLogicalNodeCore};
use datafusion_expr::utils::{conjunction, split_conjunction_owned};
use datafusion_expr::{Expr, ExprSchemable, LogicalPlan, lit};
use holdfast_dataflow::operator::{CalcSpec, OperatorSpec, RecallSpec};
use std::cmp::Ordering;
use std::collections::HashSet;
use std::fmt;
use std::sync::Arc;

/// The input's columns, and one more for each draw.
#[derive(Debug, Clone, PartialEq, Eq, Hash)]
pub(crate) struct Drawing {
    pub input: LogicalPlan,
    /// Each under the name of its column.
    pub draws: Vec<Expr>,
    schema: DFSchemaRef,
}

impl Drawing {
    pub(super) fn new(input: LogicalPlan, draws: Vec<Expr>) -> Planned<Self> {
        let kept = input
            .schema()
            .iter()
            .map(|(relation, field)| Ok((relation.cloned(), Arc::clone(field))));
        let fields = kept.chain(draws.iter().map(|draw| draw.to_field(input.schema())));
        let schema = Arc::new(DFSchema::new_with_metadata(
            fields.collect::<Planned<_>>()?,
            Default::default(),
        )?);
        Ok(Drawing { input, draws, schema })
    }

    /// The node of an extension, if it is one of these.
    pub(crate) fn of(extension: &Extension) -> Option<&Drawing> {
        extension.node.as_any().downcast_ref()
    }
}

/// Takes the draws out of a plan's expressions. `known` are those of the job so far: their numbers keep the operators of two
/// calls apart, which would else look alike and be shared.
pub(super) fn separate(plan: LogicalPlan, known: &mut Vec<Expr>, pos: Pos) -> Result<LogicalPlan> {
    let draws = |expr: &Expr| expr.exists(|e| Ok(Draw::of(e).is_some())).unwrap_or(false);
    let separated = plan.transform_up(|node| {
        let projection = match node {
            LogicalPlan::Projection(p) if p.expr.iter().any(draws) => {
                let mut exprs = Vec::new();
                for expr in p.expr {
                    let name = expr.schema_name().to_string();
                    exprs.push(drawn::as_columns(expr, known)?.alias_if_changed(name)?);
                }
                let read: HashSet<&Column> = exprs.iter().flat_map(Expr::column_refs).collect();
                let columns = p
                    .input
                    .schema()
                    .columns()
                    .into_iter()
                    .filter(|column| read.contains(column));
                let below = Projection::try_new(columns.map(Expr::Column).collect(), p.input)?;
                let input = drawing(LogicalPlan::Projection(below), &read, known)?;
                Projection::try_new_with_schema(exprs, input, p.schema)?
            }
            LogicalPlan::Filter(filter) if draws(&filter.predicate) => {
                let schema = Arc::clone(filter.input.schema());
                let (mut predicate, mut input) = (filter.predicate, Arc::unwrap_or_clone(filter.input));
                // The other conditions may be the keys of a join or the bounds of a rank, and have to reach it.
                if input.exists(|node| Ok(Operation::of(node).is_some()))? {
                    let (drawing, others): (Vec<Expr>, _) =
                        split_conjunction_owned(predicate).into_iter().partition(draws);
                    (predicate, input) = (
                        conjunction(drawing).unwrap_or_else(|| lit(true)),
                        filters::above(input, others)?,
                    );
                }
                let predicate = drawn::as_columns(predicate, known)?;
                let input = drawing(input, &predicate.column_refs(), known)?;
                Projection::new_from_schema(
                    Arc::new(LogicalPlan::Filter(Filter::try_new(predicate, input)?)),
                    schema,
                )
            }
            other => return Ok(Transformed::no(other)),
        };
        Ok(Transformed::yes(LogicalPlan::Projection(projection)))
    });
    separated.map(|plan| plan.data).map_err(error::at(pos))
}

/// Appends those draws whose columns are read.
fn drawing(input: LogicalPlan, read: &HashSet<&Column>, known: &[Expr]) -> Planned<Arc<LogicalPlan>> {
    let named = known
        .iter()
        .enumerate()
        .map(|(n, draw)| (drawn::column_name(n), draw));
    let wanted = named.filter(|(name, _)| read.contains(&Column::new_unqualified(name)));
    let node = Drawing::new(
        input,
        wanted.map(|(name, draw)| draw.clone().alias(name)).collect(),
    )?;
    Ok(Arc::new(LogicalPlan::Extension(Extension {
        node: Arc::new(node),
    })))
}

impl Lowering<'_> {
    pub(super) fn drawing(&mut self, drawing: &Drawing, pos: Pos) -> Result<Branch> {
        let recalls = self.path != SinkPath::ByKey;
        let flow = self.flow(&drawing.input, pos)?;
        let Branch {
            base, mut columns, ..
        } = self.settle(flow, drawing.input.schema(), pos)?;
        columns.extend(drawing.draws.iter().cloned().map(Expr::unalias));
        let schema = plain_schema(&drawing.schema);
        // One operator for all inputs of a union: equal inputs would share theirs, and two rows one UUID.
        let id = self.dag.add(Node {
            spec: OperatorSpec::Calc(CalcSpec {
                filter: None,
                projection: Some(Compiler::new(&base.schema).all(&columns, pos)?),
                schema: Arc::clone(&schema),
            }),
            schema: Arc::clone(&schema),
            inputs: base.inputs,
            exchange: Exchange::Forward,
        });
        let filters = Vec::new();
        self.dag.set_lineage(
            id,
            Lineage::Calc {
                columns,
                filters,
                pos,
            },
        );
        let mut base = Base {
            inputs: vec![id],
            schema,
            window: None,
        };
        if recalls && self.dag.changes(&base.inputs).is_some() {
            let key = self.upsert_key(&drawing.input).and_then(|key| key.columns());
            let keys = key.unwrap_or_else(|| (0..drawing.input.schema().fields().len()).collect());
            let spec = RecallSpec {
                keys: keys.clone(),
                ttl_ms: self.tuning.ttl_ms(None),
            };
            base = self.by_key(OperatorSpec::Recall(spec), base, &keys);
        }
        Ok(base.all())
    }
}

impl PartialOrd for Drawing {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        (self == other).then_some(Ordering::Equal)
    }
}

/// By default no condition is pushed through a node.
impl UserDefinedLogicalNodeCore for Drawing {
    fn name(&self) -> &str {
        "Drawing"
    }

    fn inputs(&self) -> Vec<&LogicalPlan> {
        vec![&self.input]
    }

    fn schema(&self) -> &DFSchemaRef {
        &self.schema
    }

    fn expressions(&self) -> Vec<Expr> {
        Vec::new()
    }

    fn fmt_for_explain(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Drawing")
    }

    fn with_exprs_and_inputs(&self, _: Vec<Expr>, mut inputs: Vec<LogicalPlan>) -> Planned<Self> {
        let input = inputs
            .pop()
            .ok_or_else(|| DataFusionError::Internal("draws need rows".into()))?;
        Self::new(input, self.draws.clone())
    }

    fn necessary_children_exprs(&self, _: &[usize]) -> Option<Vec<Vec<usize>>> {
        Some(vec![(0..self.input.schema().fields().len()).collect()])
    }
}
