//! Bound expressions as [`RowExpr`]s: DataFusion evaluates them, errors carry the SQL text, and AND and OR evaluate
//! their right side only where the left one has not decided, as a user of Flink expects of `b <> 0 AND a / b > 1`.

use crate::columns;
use crate::common_subexpressions::{FactoredExpr, Factoring};
use crate::error::{self, PlanError, Pos, Result};
use crate::functions::BoundFunction;
use crate::functions::nondeterministic::{self, NonDeterministic, ValueGenerator};
use crate::functions::operators::{choice, decimal, logic, text_equality};
use crate::sqltext;
use arrow::array::{Array, ArrayRef, AsArray, BooleanArray, RecordBatch};
use arrow::compute::kernels::boolean::{and_kleene, or_kleene};
use arrow::datatypes::{DataType, Field, Schema};
use datafusion_common::tree_node::{Transformed, TreeNode, TreeNodeRecursion};
use datafusion_common::{DFSchema, DataFusionError};
use datafusion_expr::execution_props::ExecutionProps;
use datafusion_expr::physical_planning_context::PhysicalPlanningContext;
use datafusion_expr::{ColumnarValue, Expr, Operator};
use datafusion_physical_expr::expressions::{BinaryExpr, CastExpr, Column as PhysicalColumn};
use datafusion_physical_expr::{PhysicalExpr, ScalarFunctionExpr, create_physical_expr};
use holdfast_dataflow::expr::{CommonValues, ExprError, ExprRef, RowExpr, RuntimeContext, Term};
use std::collections::{BTreeSet, HashMap};
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

/// An expression with its text.
#[derive(Debug)]
struct PlannedExpr {
    text: String,
    terms: Vec<Term>,
    physical: Arc<dyn PhysicalExpr>,
    /// The same over common subexpressions, if it has some.
    factored: Option<FactoredExpr>,
}

impl RowExpr for PlannedExpr {
    fn evaluate(&self, batch: &RecordBatch) -> std::result::Result<ArrayRef, ExprError> {
        self.evaluate_with(batch, &mut CommonValues::default())
    }

    fn evaluate_with(
        &self,
        batch: &RecordBatch,
        common: &mut CommonValues,
    ) -> std::result::Result<ArrayRef, ExprError> {
        if let Some(Ok(values)) = self.factored.as_ref().map(|expr| expr.evaluate(batch, common)) {
            return Ok(values);
        }
        self.physical
            .evaluate(batch)
            .and_then(|value| value.into_array(batch.num_rows()))
            .map_err(|error| ExprError {
                expression: self.text.clone(),
                reason: reason(&error),
            })
    }

    fn describe(&self) -> String {
        self.text.clone()
    }

    fn terms(&self) -> Vec<Term> {
        self.terms.clone()
    }
}

/// An expression with non-deterministic calls, which it reads as columns before those of the batch.
#[derive(Debug)]
struct NonDeterministicExpr {
    text: String,
    terms: Vec<Term>,
    over_columns: ExprRef,
    calls: Vec<NonDeterministic>,
    /// One for each call, once a subtask has the expression.
    generators: Vec<ValueGenerator>,
}

impl RowExpr for NonDeterministicExpr {
    fn evaluate(&self, batch: &RecordBatch) -> std::result::Result<ArrayRef, ExprError> {
        let failed = |reason| ExprError {
            expression: self.text.clone(),
            reason,
        };
        if self.generators.is_empty() {
            return Err(failed(nondeterministic::NO_RUNTIME_CONTEXT.into()));
        }
        let generated = self
            .generators
            .iter()
            .map(|generator| generator.next(batch.num_rows()));
        let columns = generated.chain(batch.columns().iter().cloned()).collect();
        let schema = Arc::new(with_call_columns(&self.calls, batch.schema_ref()));
        let batch = RecordBatch::try_new(schema, columns).map_err(|e| failed(e.to_string()))?;
        self.over_columns.evaluate(&batch).map_err(|e| failed(e.reason))
    }

    fn describe(&self) -> String {
        self.text.clone()
    }

    fn terms(&self) -> Vec<Term> {
        self.terms.clone()
    }

    fn reads_watermark(&self) -> bool {
        let is_watermark = |call| matches!(call, &NonDeterministic::Watermark { .. });
        self.calls.iter().any(is_watermark)
    }

    fn with_runtime_context(&self, runtime: &RuntimeContext) -> Option<ExprRef> {
        Some(Arc::new(NonDeterministicExpr {
            text: self.text.clone(),
            terms: self.terms.clone(),
            over_columns: Arc::clone(&self.over_columns),
            calls: self.calls.clone(),
            generators: self
                .calls
                .iter()
                .map(|call| ValueGenerator::new(*call, runtime))
                .collect(),
        }))
    }
}

fn with_call_columns(calls: &[NonDeterministic], schema: &Schema) -> Schema {
    let generated = calls.iter().enumerate().map(|(n, call)| {
        Arc::new(Field::new(
            nondeterministic::column_name(n),
            call.data_type(),
            true,
        ))
    });
    Schema::new(
        generated
            .chain(schema.fields().iter().cloned())
            .collect::<Vec<_>>(),
    )
}

/// The cause, in words that do not name libraries.
fn reason(error: &DataFusionError) -> String {
    match error.find_root() {
        DataFusionError::Execution(text) => text.clone(),
        DataFusionError::ArrowError(error, _) => error.to_string(),
        other => other.strip_backtrace(),
    }
}

/// Makes expressions over the columns of one schema ready to run.
pub(crate) struct Compiler<'a> {
    schema: &'a Schema,
    indexes: HashMap<&'a str, usize>,
}

impl<'a> Compiler<'a> {
    /// For the columns of a schema, whose names are distinct.
    pub(crate) fn new(schema: &'a Schema) -> Self {
        Compiler {
            schema,
            indexes: columns::indexes_by_name(schema),
        }
    }

    /// All of these.
    pub(crate) fn all(&self, exprs: &[Expr], pos: Pos) -> Result<Vec<ExprRef>> {
        exprs.iter().map(|expr| self.compile(expr, pos)).collect()
    }

    /// The filter and the projection of a Calc, which compute their common subexpressions once.
    pub(crate) fn calc(
        &self,
        filter: Option<&Expr>,
        projection: &[Expr],
        pos: Pos,
    ) -> Result<(Option<ExprRef>, Vec<ExprRef>)> {
        let mut factoring = Factoring::new(self, filter.into_iter().chain(projection), pos);
        filter
            .into_iter()
            .for_each(|filter| factoring.add_unconditional(filter));
        let filter = filter.map(|filter| self.compile_with(filter, factoring.factor(filter), pos));
        projection
            .iter()
            .for_each(|expr| factoring.add_unconditional(expr));
        let projection = projection
            .iter()
            .map(|expr| self.compile_with(expr, factoring.factor(expr), pos));
        let projection = projection.collect::<Result<_>>()?;
        Ok((filter.transpose()?, projection))
    }

    /// The index and the type of a column.
    pub(crate) fn column(&self, name: &str) -> Option<(usize, &DataType)> {
        let index = *self.indexes.get(name)?;
        Some((index, self.schema.field(index).data_type()))
    }

    /// See [`RowExpr::terms`].
    fn terms(&self, expr: &Expr) -> std::result::Result<Vec<Term>, DataFusionError> {
        let mut terms = Vec::new();
        // Each node leaves a placeholder, so that its parent's text has nothing but the parent.
        expr.clone().transform_up(|node| {
            let mut arguments = 0;
            node.apply_children(|_| {
                arguments += 1;
                Ok(TreeNodeRecursion::Continue)
            })?;
            terms.extend(match &node {
                Expr::Alias(_) => None,
                // The check changes no value, and its text has the name of a sink.
                Expr::ScalarFunction(_)
                    if BoundFunction::of(&node).is_some_and(|function| function.name == "NOT_NULL") =>
                {
                    None
                }
                Expr::Column(column) if let Some(index) = self.indexes.get(column.name.as_str()) => {
                    Some(Term::Column(*index))
                }
                Expr::Literal(value, _) => {
                    let ty = crate::types::name(&value.data_type());
                    Some(Term::Call(format!("{} {ty}", sqltext::text(&node)), 0))
                }
                _ => Some(Term::Call(sqltext::text(&node), arguments)),
            });
            Ok(Transformed::yes(Expr::Column(
                datafusion_common::Column::new_unqualified("$"),
            )))
        })?;
        Ok(terms)
    }

    /// One of them.
    pub(crate) fn compile(&self, expr: &Expr, pos: Pos) -> Result<ExprRef> {
        let mut factoring = Factoring::new(self, [expr], pos);
        factoring.add_unconditional(expr);
        self.compile_with(expr, factoring.factor(expr), pos)
    }

    fn compile_with(&self, expr: &Expr, factored: Option<FactoredExpr>, pos: Pos) -> Result<ExprRef> {
        let text = sqltext::text(expr);
        let terms = self.terms(expr).map_err(error::at(pos))?;
        if let Expr::Column(column) = expr
            && let Some(index) = self.indexes.get(column.name.as_str())
        {
            let physical = Arc::new(PhysicalColumn::new(&column.name, *index));
            return Ok(Arc::new(PlannedExpr {
                text,
                terms,
                physical,
                factored,
            }));
        }
        let mut calls = Vec::new();
        let plain = nondeterministic::as_columns(expr.clone(), &mut calls).map_err(error::at(pos))?;
        if !calls.is_empty() {
            let calls: Vec<NonDeterministic> = calls.iter().filter_map(NonDeterministic::of).collect();
            let over_columns = Compiler::new(&with_call_columns(&calls, self.schema)).compile(&plain, pos)?;
            return Ok(Arc::new(NonDeterministicExpr {
                text,
                terms,
                over_columns,
                calls,
                generators: Vec::new(),
            }));
        }
        Ok(Arc::new(PlannedExpr {
            physical: self.physical(plain, pos)?,
            text,
            terms,
            factored,
        }))
    }

    /// What DataFusion evaluates for a deterministic expression.
    pub(crate) fn physical(&self, expr: Expr, pos: Pos) -> Result<Arc<dyn PhysicalExpr>> {
        let text = sqltext::text(&expr);
        // DataFusion looks through all columns for each name: it gets only those that the expression reads.
        let read: BTreeSet<usize> = expr
            .column_refs()
            .iter()
            .filter_map(|column| self.indexes.get(column.name.as_str()).copied())
            .collect();
        let read: Vec<usize> = read.into_iter().collect();
        let narrow = self
            .schema
            .project(&read)
            .map_err(|e| PlanError::new(pos, e.to_string()))?;
        let columns = DFSchema::try_from(narrow).map_err(error::at(pos))?;
        let flat = merge_cases(expr).and_then(|flat| choice::replace_cases(flat, &columns));
        let flat = flat.and_then(|flat| text_equality::replace_comparisons(flat, &columns));
        let flat = flat.and_then(|flat| decimal::replace_integer_casts(flat, &columns));
        let flat = flat.map_err(error::at(pos))?;
        let physical = create_physical_expr(
            &flat,
            &columns,
            &ExecutionProps::new(),
            &PhysicalPlanningContext::default(),
        )
        .map_err(|e| PlanError::new(pos, format!("{text}: {}", e.strip_backtrace())))?;
        let in_place = read.iter().enumerate().all(|(narrow, index)| narrow == *index);
        let physical = if in_place {
            Ok(physical)
        } else {
            widen(physical, &read)
        };
        physical.and_then(guard).map_err(error::at(pos))
    }
}

/// Gives columns their indexes in the whole schema.
fn widen(
    expr: Arc<dyn PhysicalExpr>,
    indexes: &[usize],
) -> std::result::Result<Arc<dyn PhysicalExpr>, DataFusionError> {
    expr.transform_up(|e| {
        Ok(match e.downcast_ref::<PhysicalColumn>() {
            Some(column) => {
                let wide = PhysicalColumn::new(column.name(), indexes[column.index()]);
                Transformed::yes(Arc::new(wide) as Arc<dyn PhysicalExpr>)
            }
            None => Transformed::no(e),
        })
    })
    .map(|t| t.data)
}

/// Makes a CASE that is the ELSE of another one into further branches of that. DataFusion builds a CASE anew for every one
/// around it, each of which does the same to those inside: its time would double with every level.
fn merge_cases(expr: Expr) -> std::result::Result<Expr, DataFusionError> {
    expr.transform_up(|e| {
        let Expr::Case(mut outer) = e else {
            return Ok(Transformed::no(e));
        };
        match outer.else_expr.take().map(|otherwise| *otherwise) {
            Some(Expr::Case(inner)) if outer.expr.is_none() && inner.expr.is_none() => {
                outer.when_then_expr.extend(inner.when_then_expr);
                outer.else_expr = inner.else_expr;
                Ok(Transformed::yes(Expr::Case(outer)))
            }
            otherwise => {
                outer.else_expr = otherwise.map(Box::new);
                Ok(Transformed::no(Expr::Case(outer)))
            }
        }
    })
    .map(|t| t.data)
}

/// Replaces AND and OR whose right side can fail, and those of many conditions.
fn guard(expr: Arc<dyn PhysicalExpr>) -> std::result::Result<Arc<dyn PhysicalExpr>, DataFusionError> {
    expr.transform_up(|e| {
        let (is_and, parts) = if let Some(binary) = e.downcast_ref::<BinaryExpr>() {
            let is_and = match binary.op() {
                Operator::And => true,
                Operator::Or => false,
                _ => return Ok(Transformed::no(e)),
            };
            if !physical_fallible(binary.right()) {
                return Ok(Transformed::no(e));
            }
            (
                is_and,
                vec![Arc::clone(binary.left()), Arc::clone(binary.right())],
            )
        } else if let Some(function) = e.downcast_ref::<ScalarFunctionExpr>()
            && let Some(is_and) = native(function).and_then(logic::is_and)
        {
            (is_and, function.args().to_vec())
        } else {
            return Ok(Transformed::no(e));
        };
        Ok(Transformed::yes(Arc::new(ShortCircuitExpr::new(is_and, parts))))
    })
    .map(|t| t.data)
}

fn native(function: &ScalarFunctionExpr) -> Option<&BoundFunction> {
    function.fun().inner().downcast_ref::<BoundFunction>()
}

fn physical_fallible(expr: &Arc<dyn PhysicalExpr>) -> bool {
    let here = if let Some(function) = expr.downcast_ref::<ScalarFunctionExpr>() {
        native(function).is_none_or(|f| f.fallible)
    } else {
        expr.is::<CastExpr>()
    };
    here || expr.children().into_iter().any(physical_fallible)
}

/// Whether some row can make an expression fail.
pub(crate) fn fallible(expr: &Expr) -> bool {
    expr.exists(|e| {
        Ok(match e {
            Expr::ScalarFunction(f) => f
                .func
                .inner()
                .downcast_ref::<BoundFunction>()
                .is_none_or(|f| f.fallible),
            Expr::Cast(_) => true,
            _ => false,
        })
    })
    .unwrap_or(true)
}

/// AND or OR that spares a condition that can fail the rows on which those before it decide.
#[derive(Debug, Clone, Eq)]
struct ShortCircuitExpr {
    is_and: bool,
    conditions: Vec<Arc<dyn PhysicalExpr>>,
    /// Which of them can fail.
    fallible: Vec<bool>,
}

impl ShortCircuitExpr {
    fn new(is_and: bool, conditions: Vec<Arc<dyn PhysicalExpr>>) -> Self {
        let fallible = conditions.iter().map(physical_fallible).collect();
        ShortCircuitExpr {
            is_and,
            conditions,
            fallible,
        }
    }
}

impl PartialEq for ShortCircuitExpr {
    fn eq(&self, other: &Self) -> bool {
        self.is_and == other.is_and && self.conditions == other.conditions
    }
}

impl Hash for ShortCircuitExpr {
    fn hash<H: Hasher>(&self, state: &mut H) {
        self.is_and.hash(state);
        self.conditions.hash(state);
    }
}

impl fmt::Display for ShortCircuitExpr {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let op = if self.is_and { " AND " } else { " OR " };
        let all: Vec<String> = self.conditions.iter().map(ToString::to_string).collect();
        write!(f, "({})", all.join(op))
    }
}

impl PhysicalExpr for ShortCircuitExpr {
    fn data_type(&self, _schema: &Schema) -> datafusion_common::Result<DataType> {
        Ok(DataType::Boolean)
    }

    fn nullable(&self, _schema: &Schema) -> datafusion_common::Result<bool> {
        Ok(true)
    }

    fn evaluate(&self, batch: &RecordBatch) -> datafusion_common::Result<ColumnarValue> {
        let rows = batch.num_rows();
        let mut decided: Option<BooleanArray> = None;
        for (condition, fallible) in self.conditions.iter().zip(&self.fallible) {
            let Some(before) = &decided else {
                let first = condition.evaluate(batch)?.into_array(rows)?;
                decided = Some(first.as_boolean().clone());
                continue;
            };
            let deciding = if self.is_and {
                before.false_count()
            } else {
                before.true_count()
            };
            if deciding == rows {
                break;
            }
            let next = if *fallible && deciding > 0 {
                let open = if self.is_and {
                    before.values().clone()
                } else {
                    !before.values()
                };
                let undecided = match before.nulls() {
                    Some(nulls) => &open | &!nulls.inner(),
                    None => open,
                };
                condition.evaluate_selection(batch, &BooleanArray::new(undecided, None))?
            } else {
                condition.evaluate(batch)?
            };
            let next = next.into_array(rows)?;
            decided = Some(if self.is_and {
                and_kleene(before, next.as_boolean())?
            } else {
                or_kleene(before, next.as_boolean())?
            });
        }
        let all = decided.unwrap_or_else(|| BooleanArray::from(vec![self.is_and; rows]));
        debug_assert_eq!(all.len(), rows);
        Ok(ColumnarValue::Array(Arc::new(all)))
    }

    fn children(&self) -> Vec<&Arc<dyn PhysicalExpr>> {
        self.conditions.iter().collect()
    }

    fn with_new_children(
        self: Arc<Self>,
        children: Vec<Arc<dyn PhysicalExpr>>,
    ) -> datafusion_common::Result<Arc<dyn PhysicalExpr>> {
        Ok(Arc::new(ShortCircuitExpr::new(self.is_and, children)))
    }

    fn fmt_sql(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}
