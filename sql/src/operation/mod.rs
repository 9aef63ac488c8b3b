//! The nodes of a logical plan that group, join, rank or unnest a stream. They are ours and not DataFusion's, whose rules for
//! such nodes count on inputs that end. `join` reads a join's conditions, `filters` moves conditions towards the sources.

pub(crate) mod filters;
pub(crate) mod join;

use crate::error::Pos;
use crate::functions::drawn::Draw;
use crate::lookup::Columns;
use crate::lower::drawn::Drawing;
use crate::nodes::{self, Props};
use datafusion_common::{DFSchema, DFSchemaRef, DataFusionError, TableReference};
use datafusion_expr::logical_plan::{Extension, UserDefinedLogicalNodeCore};
use datafusion_expr::{Expr, LogicalPlan};
use holdfast_dataflow::operator::JoinKind;
use std::cmp::Ordering;
use std::fmt;
use std::hash::{Hash, Hasher};
use std::sync::Arc;

/// What DataFusion answers.
pub(crate) type Planned<T> = Result<T, DataFusionError>;

/// A column of a plan with its table.
pub(crate) type Named = (Option<TableReference>, arrow::datatypes::FieldRef);

/// What an operation does, and what its expressions are.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum Action {
    /// The expressions are so many key columns, then calls of aggregates over columns. It emits the keys, and adds the results.
    Group { keys: usize, ttl_ms: Option<i64> },
    /// The expressions are conditions for a pair.
    Join(Joining),
    /// The expressions are the columns of the keys, then those of the order. It adds the place, unless nobody reads that.
    Rank(Ranking),
    /// The expression is the column with the arrays. It emits the other columns, and adds those of an element.
    Unnest { ordinality: bool, outer: bool },
}

/// How two inputs are joined.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Joining {
    pub kind: JoinKind,
    /// Whether the right input is a table that is asked for each row.
    pub looks_up: bool,
    /// What the hint `STATE_TTL` says of each side.
    pub ttl_ms: [Option<i64>; 2],
}

impl Joining {
    pub(crate) fn of(kind: JoinKind) -> Self {
        Joining {
            kind,
            looks_up: false,
            ttl_ms: [None; 2],
        }
    }

    /// Whether it emits the columns of both sides.
    pub(crate) fn pairs(self) -> bool {
        !matches!(self.kind, JoinKind::Semi | JoinKind::Anti)
    }

    /// Whether it fills the columns of a side with NULL where a row of the other has no partner.
    pub(crate) fn pads(self, side: usize) -> bool {
        self.kind == JoinKind::Full || self.kind == [JoinKind::Right, JoinKind::Left][side]
    }
}

/// How rows are ranked.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Ranking {
    /// For each column of the order: whether it descends, and whether NULLs come first.
    pub order: Vec<(bool, bool)>,
    /// Whether the order is that of processing time, backwards. Such an order has no column.
    pub newest_first: bool,
    /// The first place that is kept.
    pub first: u64,
    /// The last one, once a condition has said so.
    pub last: Option<u64>,
}

/// One node.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) struct Operation {
    pub action: Action,
    pub inputs: Vec<LogicalPlan>,
    pub exprs: Vec<Expr>,
    /// The columns that it makes, which are its last ones.
    pub added: Vec<Named>,
    /// Where it stands in the script.
    pub pos: Pos,
    schema: DFSchemaRef,
}

impl Operation {
    /// One that adds no column. [`Self::plan`] completes it.
    pub(crate) fn new(action: Action, inputs: Vec<LogicalPlan>, exprs: Vec<Expr>, pos: Pos) -> Self {
        Operation {
            action,
            inputs,
            exprs,
            added: Vec::new(),
            pos,
            schema: Arc::new(DFSchema::empty()),
        }
    }

    pub(crate) fn adding(self, added: Vec<Named>) -> Self {
        Operation { added, ..self }
    }

    /// The operation at the top of a plan, if there is one.
    pub(crate) fn of(plan: &LogicalPlan) -> Option<&Operation> {
        match plan {
            LogicalPlan::Extension(extension) => extension.node.as_any().downcast_ref(),
            _ => None,
        }
    }

    /// The operation as a plan, with the columns that follow from its parts.
    pub(crate) fn plan(self) -> Planned<LogicalPlan> {
        let node = Arc::new(self.with_schema()?);
        Ok(LogicalPlan::Extension(Extension { node }))
    }

    fn with_schema(mut self) -> Planned<Self> {
        let passed = self.passed()?.into_iter().map(|(side, column)| {
            let (relation, field) = self.inputs[side].schema().qualified_field(column);
            let is_padded = matches!(self.action, Action::Join(joining) if joining.pads(side));
            let nullable = field.is_nullable() || is_padded;
            let field = field.as_ref().clone().with_nullable(nullable);
            (relation.cloned(), Arc::new(field))
        });
        let fields = passed.chain(self.added.iter().cloned()).collect();
        self.schema = Arc::new(DFSchema::new_with_metadata(fields, Default::default())?);
        Ok(self)
    }

    /// The columns that it passes on, each by its input and its place there.
    fn passed(&self) -> Planned<Vec<(usize, usize)>> {
        let all =
            |side: usize| (0..self.inputs[side].schema().fields().len()).map(move |column| (side, column));
        Ok(match &self.action {
            Action::Group { .. } => self
                .places(self.keys())?
                .into_iter()
                .map(|key| (0, key))
                .collect(),
            Action::Join(joining) if joining.pairs() => all(0).chain(all(1)).collect(),
            Action::Join(_) | Action::Rank(_) => all(0).collect(),
            Action::Unnest { .. } => {
                let arrays = self.places(&self.exprs)?;
                all(0).filter(|(_, column)| !arrays.contains(column)).collect()
            }
        })
    }

    /// The keys of a group or a rank.
    pub(crate) fn keys(&self) -> &[Expr] {
        match &self.action {
            Action::Group { keys, .. } => &self.exprs[..*keys],
            Action::Rank(ranking) => &self.exprs[..self.exprs.len() - ranking.order.len()],
            Action::Join(_) | Action::Unnest { .. } => &[],
        }
    }

    /// Where some columns stand in the first input.
    pub(crate) fn places(&self, columns: &[Expr]) -> Planned<Vec<usize>> {
        let input = Columns::new(self.inputs[0].schema());
        let place = |expr: &Expr| {
            let place = nodes::plain_column(expr).and_then(|column| input.index_of(column));
            place.ok_or_else(|| DataFusionError::Plan(format!("{expr} is no column of the input")))
        };
        columns.iter().map(place).collect()
    }

    /// The `window_end` among the keys of a rank, if `window_start` is there too and a watermark ends the window.
    pub(crate) fn window_end(&self, input: &Props) -> Option<usize> {
        let keys = self.places(self.keys()).ok()?;
        let bound = |role| keys.iter().copied().find(|key| input.role(*key) == Some(role));
        bound(0).and(bound(1)).filter(|_| input.ends_by_watermark())
    }

    /// Whether a rank goes by event time and nothing else.
    pub(crate) fn is_by_event_time(&self, input: &Props) -> bool {
        let order = self.places(&self.exprs[self.keys().len()..]);
        matches!(order.as_deref(), Ok([column]) if input.rowtime[*column])
    }

    /// Which columns are still time attributes and bounds of a window. They are where no row is held back beyond the watermark.
    pub(crate) fn props(&self) -> Props {
        let inputs: Vec<Props> = self.inputs.iter().map(nodes::props).collect();
        let (keeps_times, window_of) = match &self.action {
            Action::Group { .. } => (false, [false; 2]),
            Action::Join(joining) if !joining.looks_up => match join::Terms::of(self, &inputs).bound {
                None => (false, [false; 2]),
                Some(join::Bound::Interval { .. }) => (true, [false; 2]),
                Some(join::Bound::Window { .. }) => (false, [!joining.pads(0), !joining.pads(1)]),
            },
            Action::Rank(_) if self.window_end(&inputs[0]).is_some() => (false, [true, false]),
            Action::Rank(ranking) => {
                let by_time = ranking.order.is_empty() || self.is_by_event_time(&inputs[0]);
                (by_time, [false; 2])
            }
            Action::Join(_) | Action::Unnest { .. } => (false, [true, false]),
        };
        let mut props = Props::nothing(self.schema.fields().len());
        let mut roles = vec![None; props.rowtime.len()];
        for (at, (side, column)) in self.passed().unwrap_or_default().into_iter().enumerate() {
            props.rowtime[at] = inputs[side].rowtime[column] && (keeps_times || window_of[side]);
            roles[at] = inputs[side].role(column).filter(|_| window_of[side]);
        }
        let windows = inputs.into_iter().zip(window_of).filter(|(_, is_kept)| *is_kept);
        props.window = windows.filter_map(|(input, _)| input.window).next();
        if let Some(window) = &mut props.window {
            window.roles = roles;
        }
        props
    }

    /// Whether it can take rows back although its inputs do not.
    pub(crate) fn may_change(&self) -> bool {
        match &self.action {
            Action::Group { .. } => !self.added.is_empty(),
            Action::Join(joining) => {
                !joining.looks_up && !matches!(joining.kind, JoinKind::Inner | JoinKind::Semi)
            }
            Action::Rank(_) => true,
            Action::Unnest { .. } => false,
        }
    }
}

/// All columns of a plan.
pub(crate) fn columns(plan: &LogicalPlan) -> Vec<Expr> {
    plan.schema().iter().map(Expr::from).collect()
}

/// Whether a plan's column is `PROCTIME()` or the `window_time` of windows over it, passed on unchanged.
pub(crate) fn is_proctime(plan: &LogicalPlan, column: usize) -> bool {
    let is = |expr: &Expr| Draw::of(&expr.clone().unalias()) == Some(Draw::Proctime);
    match plan {
        LogicalPlan::TableScan(scan) => {
            let column = scan.projection.as_ref().map_or(column, |read| read[column]);
            let computed =
                nodes::scanned(&scan.source).and_then(|table| table.computed.as_ref()?.get(column));
            computed.is_some_and(is)
        }
        LogicalPlan::Projection(projection) => {
            let (expr, input) = (&projection.expr[column], &projection.input);
            match nodes::plain_column(expr).and_then(|c| input.schema().maybe_index_of_column(c)) {
                Some(below) => is_proctime(input, below),
                None => is(expr),
            }
        }
        LogicalPlan::Filter(_) | LogicalPlan::SubqueryAlias(_) | LogicalPlan::Union(_) => {
            plan.inputs().iter().any(|input| is_proctime(input, column))
        }
        LogicalPlan::Extension(extension) if let Some(drawing) = Drawing::of(extension) => {
            match column.checked_sub(drawing.input.schema().fields().len()) {
                Some(drawn) => is(&drawing.draws[drawn]),
                None => is_proctime(&drawing.input, column),
            }
        }
        LogicalPlan::Extension(extension) if let Some(tvf) = nodes::window_tvf(extension) => {
            tvf.windows.processing_time && column + 1 == plan.schema().fields().len()
        }
        LogicalPlan::Aggregate(_) => {
            let props = nodes::props(plan);
            props.role(column) == Some(2) && !props.ends_by_watermark()
        }
        _ => Operation::of(plan).is_some_and(|operation| {
            let from = operation
                .passed()
                .ok()
                .and_then(|passed| passed.get(column).copied());
            !matches!(operation.action, Action::Group { .. })
                && from.is_some_and(|(side, column)| is_proctime(&operation.inputs[side], column))
        }),
    }
}

impl Hash for Operation {
    fn hash<H: Hasher>(&self, state: &mut H) {
        (&self.inputs, &self.exprs, &self.added).hash(state);
    }
}

impl PartialOrd for Operation {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        (self == other).then_some(Ordering::Equal)
    }
}

/// By default DataFusion pushes no condition over columns through a node: [`filters`] does.
impl UserDefinedLogicalNodeCore for Operation {
    fn name(&self) -> &str {
        "Operation"
    }

    fn inputs(&self) -> Vec<&LogicalPlan> {
        self.inputs.iter().collect()
    }

    fn schema(&self) -> &DFSchemaRef {
        &self.schema
    }

    fn expressions(&self) -> Vec<Expr> {
        self.exprs.clone()
    }

    fn fmt_for_explain(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?}", self.action)
    }

    fn with_exprs_and_inputs(&self, exprs: Vec<Expr>, inputs: Vec<LogicalPlan>) -> Planned<Self> {
        let exprs = exprs.into_iter().map(Expr::unalias).collect();
        let operation = Operation::new(self.action.clone(), inputs, exprs, self.pos);
        operation.adding(self.added.clone()).with_schema()
    }

    /// The optimizer adds the columns of the expressions.
    fn necessary_children_exprs(&self, output_columns: &[usize]) -> Option<Vec<Vec<usize>>> {
        let passed = self.passed().ok()?;
        let mut needed = vec![Vec::new(); self.inputs.len()];
        for (side, column) in output_columns.iter().filter_map(|column| passed.get(*column)) {
            needed[*side].push(*column);
        }
        needed.iter_mut().for_each(|columns| columns.sort_unstable());
        Some(needed)
    }
}
