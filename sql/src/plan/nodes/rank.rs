//! `ROW_NUMBER()` and `LIMIT`: Top-N and deduplication. The output is the input, then the rank number if it is read.
//!
//! `ROW_NUMBER()` gets its rank bound when a condition on the number is pushed into the node.

use crate::error::{DataFusionResult, Pos};
use crate::plan::extension::exactly;
use crate::plan::pushdown::{self, FilterPushdown};
use crate::plan::time_attributes::{Preserved, passes_proctime};
use crate::plan::{
    self, ChangelogMode, ColumnLineage, Decorrelation, ExtensionNode, InputColumn, KeyContext, KeyRule,
    KeyedNode, LogicalNode, QualifiedField, TimeAttributes, UpsertKey, WindowBound,
};
use arrow::datatypes::DataType;
use datafusion_common::ScalarValue;
use datafusion_expr::{BinaryExpr, Expr, LogicalPlan, Operator};
use holdfast_dataflow::operator::ResultKey;
use holdfast_functions::BoundFunction;
use std::sync::Arc;

/// The rows of each partition whose rank numbers are in a range.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct LogicalRank {
    pub input: LogicalPlan,
    /// `PARTITION BY`: columns of the input.
    pub keys: Vec<Expr>,
    /// `ORDER BY`, up to processing time.
    pub order: Vec<RankOrder>,
    /// Whether the order ends with descending processing time.
    pub newest_first: bool,
    /// The first rank number that is emitted.
    pub first: u64,
    /// The rank bound: the last number that is emitted, once it is known.
    pub last: Option<u64>,
    /// The column with the rank number.
    pub number: Option<QualifiedField>,
    pub pos: Pos,
}

#[derive(Debug, Clone, PartialEq)]
pub(crate) struct RankOrder {
    pub column: Expr,
    pub descending: bool,
    pub nulls_first: bool,
}

impl RankOrder {
    /// The same orders by other columns.
    pub(super) fn with_columns(order: &[Self], columns: Vec<Expr>) -> Vec<Self> {
        let pairs = columns.into_iter().zip(order);
        pairs.map(|(column, order)| Self { column, ..*order }).collect()
    }

    /// Whether it is an event-time attribute of `input`, ascending.
    pub(crate) fn is_event_time(&self, input: &LogicalPlan) -> bool {
        let column = plan::column_indexes(input, [&self.column]);
        !self.descending && column.is_ok_and(|column| plan::time_attributes(input).rowtime[column[0]])
    }
}

impl LogicalRank {
    /// The `window_end` among the keys, if `window_start` is a key too and a watermark closes the window.
    pub(crate) fn window_end(&self, input: &TimeAttributes) -> Option<usize> {
        let keys = plan::column_indexes(&self.input, &self.keys).ok()?;
        let key = |bound| keys.iter().copied().find(|key| input.bound(*key) == Some(bound));
        key(WindowBound::Start)
            .and(key(WindowBound::End))
            .filter(|_| input.has_event_time_window())
    }

    /// Whether the order is event time and nothing else.
    pub(crate) fn is_by_event_time(&self, input: &TimeAttributes) -> bool {
        let order = plan::column_indexes(&self.input, self.order.iter().map(|order| &order.column));
        matches!(order.as_deref(), Ok([column]) if input.rowtime[*column])
    }

    pub(super) fn has_one_row_per_key(&self) -> bool {
        self.last == Some(self.first)
    }

    /// Narrows the range to the rank numbers that conditions allow. Returns the conditions that the range does not imply.
    fn narrow(&mut self, number_column: &str, mut conditions: Vec<Expr>) -> Vec<Expr> {
        for RankRange { last, .. } in conditions
            .iter()
            .filter_map(|condition| RankRange::of(condition, number_column))
        {
            if last < u64::MAX {
                // The range is never empty. If no number is allowed, the condition stays.
                self.last = Some(self.last.unwrap_or(last).min(last).max(self.first));
            }
        }
        conditions.retain(|condition| {
            let last = self.last.unwrap_or(u64::MAX);
            let range = RankRange::of(condition, number_column)
                .filter(|range| range.first <= last && last <= range.last);
            self.first = self.first.max(range.map_or(1, |range| range.first));
            !range.is_some_and(|range| range.is_exact)
        });
        conditions
    }
}

impl LogicalNode for LogicalRank {
    fn time_attributes(&self) -> TimeAttributes {
        let input = plan::time_attributes(&self.input);
        let preserved = if self.window_end(&input).is_some() {
            Preserved::RowtimeAndWindow
        } else if self.order.is_empty() || self.is_by_event_time(&input) {
            Preserved::Rowtime
        } else {
            Preserved::Nothing
        };
        TimeAttributes::passed_through(self, &[input], &[preserved])
    }

    fn is_proctime(&self, column: usize) -> bool {
        passes_proctime(self, column)
    }

    fn key_rule(&self, _context: KeyContext<'_>) -> KeyRule<'_> {
        // Without a bound the numbers are updated row by row, so two rows have the same one for a moment.
        let (Some(_), Ok(keys)) = (self.last, plan::column_indexes(&self.input, &self.keys)) else {
            return KeyRule::Unknown;
        };
        let key = ResultKey::Rank {
            keys: &keys,
            is_numbered: self.number.is_some(),
            is_single: self.has_one_row_per_key(),
        };
        KeyRule::Own(UpsertKey::of_results(key, self.width()))
    }

    fn changelog_mode(&self) -> ChangelogMode {
        ChangelogMode::Updating
    }

    fn has_at_most_one_row(&self) -> bool {
        self.keys.is_empty() && self.has_one_row_per_key()
    }

    fn column_lineage(&self, _column: usize) -> ColumnLineage<'_> {
        ColumnLineage::SameName
    }
}

impl ExtensionNode for LogicalRank {
    fn name(&self) -> &'static str {
        "Rank"
    }

    fn inputs(&self) -> Vec<&LogicalPlan> {
        vec![&self.input]
    }

    fn expressions(&self) -> Vec<Expr> {
        let order = self.order.iter().map(|order| &order.column);
        self.keys.iter().chain(order).cloned().collect()
    }

    fn rebuild(
        &self,
        mut exprs: Vec<Expr>,
        inputs: Vec<LogicalPlan>,
    ) -> DataFusionResult<Arc<dyn ExtensionNode>> {
        let [input] = exactly(inputs)?;
        let order = RankOrder::with_columns(&self.order, exprs.split_off(self.keys.len()));
        Ok(Arc::new(Self {
            input,
            keys: exprs,
            order,
            number: self.number.clone(),
            ..*self
        }))
    }

    fn passed_columns(&self) -> DataFusionResult<Vec<InputColumn>> {
        Ok(InputColumn::all(0, &self.input).collect())
    }

    fn added_columns(&self) -> &[QualifiedField] {
        self.number.as_slice()
    }

    fn pads_input(&self, _input: usize) -> bool {
        false
    }

    fn filter_pushdown(&self) -> FilterPushdown {
        FilterPushdown::Eager
    }

    fn push_filters(&self, conditions: &[Expr]) -> DataFusionResult<Option<LogicalPlan>> {
        let (input, mut remaining) = pushdown::push_on_keys(&self.input, conditions, &self.keys)?;
        let mut rank = Self {
            input,
            ..self.clone()
        };
        if let Some((_, number)) = &self.number {
            remaining = rank.narrow(number.name(), remaining);
        }
        pushdown::filter_above(rank.into_plan()?, remaining).map(Some)
    }

    fn needs_filter(&self) -> bool {
        self.last.is_none()
    }

    /// Without the number, a new first row does not update all other rows.
    fn prune_added_columns(&self, is_read: &dyn Fn(&str) -> bool) -> DataFusionResult<Option<LogicalPlan>> {
        match &self.number {
            Some((_, number)) if !is_read(number.name()) => Self {
                number: None,
                ..self.clone()
            }
            .into_plan()
            .map(Some),
            _ => Ok(None),
        }
    }

    fn decorrelation(&self) -> Decorrelation<'_> {
        Decorrelation::PerKey(self)
    }
}

impl KeyedNode for LogicalRank {
    fn with_leading_keys(&self, input: LogicalPlan, mut keys: Vec<Expr>) -> DataFusionResult<LogicalPlan> {
        keys.extend_from_slice(&self.keys);
        Self {
            input,
            keys,
            ..self.clone()
        }
        .into_plan()
    }
}

/// The rank numbers outside of which a condition does not hold.
#[derive(Clone, Copy)]
pub(super) struct RankRange {
    pub first: u64,
    pub last: u64,
    /// Whether it holds for all between them.
    pub is_exact: bool,
}

impl RankRange {
    pub(super) fn of(condition: &Expr, number_column: &str) -> Option<RankRange> {
        let is_rank_number = |expr: &Expr| is_rank_number(expr, number_column);
        let number = |expr: &Expr| match expr {
            Expr::Literal(ScalarValue::Int64(Some(number)), _) => Some(i128::from(*number)),
            Expr::Literal(ScalarValue::Int32(Some(number)), _) => Some(i128::from(*number)),
            _ => None,
        };
        let between = |first: i128, last: i128, is_exact| RankRange {
            first: u64::try_from(first).unwrap_or(0),
            last: u64::try_from(last).unwrap_or(0),
            is_exact,
        };
        match condition {
            Expr::InList(list) if is_rank_number(&list.expr) && !list.negated => {
                let numbers: Vec<i128> = list.list.iter().map(number).collect::<Option<_>>()?;
                Some(between(*numbers.iter().min()?, *numbers.iter().max()?, false))
            }
            Expr::BinaryExpr(either) if either.op == Operator::Or => {
                let a = RankRange::of(&either.left, number_column)?;
                let b = RankRange::of(&either.right, number_column)?;
                Some(between(
                    a.first.min(b.first).into(),
                    a.last.max(b.last).into(),
                    false,
                ))
            }
            Expr::BinaryExpr(BinaryExpr { left, op, right }) => {
                let (op, limit) = match (is_rank_number(left), is_rank_number(right)) {
                    (true, _) => (*op, right),
                    (_, true) => (op.swap()?, left),
                    _ => return None,
                };
                let Some(limit) = number(limit) else {
                    // A column may allow any rank number, so all rows are numbered.
                    let is_upper = matches!(op, Operator::Eq | Operator::LtEq | Operator::Lt);
                    return is_upper.then(|| between(1, i32::MAX.into(), false));
                };
                match op {
                    Operator::Eq => Some(between(limit, limit, true)),
                    Operator::LtEq => Some(between(1, limit, true)),
                    Operator::Lt => Some(between(1, limit - 1, true)),
                    Operator::GtEq => Some(between(limit, u64::MAX.into(), true)),
                    Operator::Gt => Some(between(limit + 1, u64::MAX.into(), true)),
                    _ => None,
                }
            }
            _ => None,
        }
    }
}

/// Whether an expression is the column named `number_column`, perhaps as an INT.
fn is_rank_number(expr: &Expr, number_column: &str) -> bool {
    match (expr, BoundFunction::of(expr)) {
        (Expr::Column(column), _) => column.relation.is_none() && column.name == number_column,
        (Expr::ScalarFunction(call), Some(cast)) => {
            cast.name == "CAST"
                && matches!(cast.result, DataType::Int32 | DataType::Int64)
                && is_rank_number(&call.args[0], number_column)
        }
        _ => false,
    }
}
