//! Functions with `OVER` that share a window. The output is the input, then the result of each call.
//!
//! In an order other than time, a condition on `RANK` or `DENSE_RANK` becomes the node's bound.

use super::rank::{RankOrder, RankRange};
use crate::error::{DataFusionResult, Pos};
use crate::plan::extension::exactly;
use crate::plan::predicates::conjuncts;
use crate::plan::pushdown::{self, FilterPushdown};
use crate::plan::time_attributes::{Preserved, passes_proctime};
use crate::plan::{
    self, ChangelogMode, ColumnLineage, Decorrelation, ExtensionNode, InputColumn, KeyContext, KeyRule,
    KeyedNode, LogicalNode, QualifiedField, TimeAttributes,
};
use datafusion_common::tree_node::Transformed;
use datafusion_expr::{Expr, LogicalPlan};
use holdfast_dataflow::operator::{OverFrame, OverFunction, RankBound, TiedRanking, UserAggregateCall};
use std::sync::Arc;

/// From this rank on, a condition allows every row. So does a comparison with a column.
const UNBOUNDED_RANK: u64 = i32::MAX as u64;

/// Each row with results that are computed from the rows around it.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct LogicalOver {
    pub input: LogicalPlan,
    /// `PARTITION BY`: columns of the input.
    pub keys: Vec<Expr>,
    /// `ORDER BY`; empty for processing time.
    pub order: Vec<RankOrder>,
    /// Whether the order is processing time.
    pub by_arrival: bool,
    pub frame: OverFrame,
    /// The columns of the input that the calls read.
    pub arguments: Vec<Expr>,
    pub calls: Vec<OverFunction>,
    /// A user-defined function whose frame only grows, in the place of `calls`. Its columns are indexes into `arguments`.
    pub user_call: Option<UserAggregateCall>,
    /// Only the rows within it are emitted. No call reads a later row, so the others decide no result.
    pub bound: Option<RankBound>,
    /// One column for each call.
    pub results: Vec<QualifiedField>,
    pub pos: Pos,
}

impl LogicalOver {
    /// Whether the order is a time attribute and nothing else, so that a stream has the rows in it.
    pub(crate) fn is_by_time(&self) -> bool {
        self.by_arrival || matches!(&self.order[..], [only] if only.is_event_time(&self.input))
    }

    /// The bound that conditions give the node, and those of them that the bound does not imply.
    fn narrowed(&self, mut conditions: Vec<Expr>) -> Option<(RankBound, Vec<Expr>)> {
        let mut calls = self.calls.iter().zip(&self.results);
        let (bound, column) = calls.find_map(|(call, (_, result))| {
            let ranking = TiedRanking::of(call)?;
            let ranges = conditions
                .iter()
                .filter_map(|condition| RankRange::of(condition, result.name()));
            let last = ranges
                .map(|range| range.last)
                .min()
                .filter(|last| *last < UNBOUNDED_RANK)?;
            // If no rank is allowed, the condition stays.
            let last = match self.bound {
                Some(known) if known.ranking != ranking => return None,
                Some(known) => last.max(1).min(known.last),
                None => last.max(1),
            };
            Some((RankBound { ranking, last }, result.name()))
        })?;
        let is_implied = |range: RankRange| range.is_exact && range.first <= 1 && range.last >= bound.last;
        conditions.retain(|condition| !RankRange::of(condition, column).is_some_and(is_implied));
        Some((bound, conditions))
    }
}

/// Moves a bound on a rank from the filter at the root of a plan into the [`LogicalOver`] below it.
pub(crate) fn push_bound(plan: LogicalPlan) -> DataFusionResult<Transformed<LogicalPlan>> {
    let LogicalPlan::Filter(filter) = &plan else {
        return Ok(Transformed::no(plan));
    };
    // In the order of time, a rank needs no more state than a counter.
    let takes_bound =
        |over: &&LogicalOver| !over.is_by_time() && !over.calls.iter().any(OverFunction::looks_ahead);
    let Some(over) = plan::downcast::<LogicalOver>(&filter.input).filter(takes_bound) else {
        return Ok(Transformed::no(plan));
    };
    let Some((bound, remaining)) = over.narrowed(conjuncts(filter.predicate.clone())) else {
        return Ok(Transformed::no(plan));
    };
    let bounded = LogicalOver {
        bound: Some(bound),
        ..over.clone()
    };
    pushdown::filter_above(bounded.into_plan()?, remaining).map(Transformed::yes)
}

impl LogicalNode for LogicalOver {
    fn time_attributes(&self) -> TimeAttributes {
        let preserved = match self.is_by_time() {
            true => Preserved::Rowtime,
            false => Preserved::Nothing,
        };
        TimeAttributes::passed_through(self, &[plan::time_attributes(&self.input)], &[preserved])
    }

    fn is_proctime(&self, column: usize) -> bool {
        passes_proctime(self, column)
    }

    fn key_rule(&self, _context: KeyContext<'_>) -> KeyRule<'_> {
        KeyRule::Unknown
    }

    fn changelog_mode(&self) -> ChangelogMode {
        match self.is_by_time() {
            true => ChangelogMode::Inherited,
            false => ChangelogMode::Updating,
        }
    }

    fn column_lineage(&self, column: usize) -> ColumnLineage<'_> {
        let call = column.checked_sub(self.input.schema().fields().len());
        let argument = match call.and_then(|call| self.calls.get(call)) {
            Some(OverFunction::Aggregate(call)) => call.argument,
            Some(OverFunction::Shift { argument, .. }) => Some(*argument),
            _ => None,
        };
        argument.map_or(ColumnLineage::SameName, |at| {
            ColumnLineage::Computed(&self.arguments[at])
        })
    }
}

impl ExtensionNode for LogicalOver {
    fn name(&self) -> &'static str {
        "Over"
    }

    fn inputs(&self) -> Vec<&LogicalPlan> {
        vec![&self.input]
    }

    fn expressions(&self) -> Vec<Expr> {
        let order = self.order.iter().map(|order| &order.column);
        self.keys
            .iter()
            .chain(order)
            .chain(&self.arguments)
            .cloned()
            .collect()
    }

    fn rebuild(
        &self,
        mut exprs: Vec<Expr>,
        inputs: Vec<LogicalPlan>,
    ) -> DataFusionResult<Arc<dyn ExtensionNode>> {
        let [input] = exactly(inputs)?;
        let arguments = exprs.split_off(self.keys.len() + self.order.len());
        let order = RankOrder::with_columns(&self.order, exprs.split_off(self.keys.len()));
        Ok(Arc::new(Self {
            input,
            keys: exprs,
            order,
            arguments,
            calls: self.calls.clone(),
            user_call: self.user_call.clone(),
            results: self.results.clone(),
            ..*self
        }))
    }

    fn passed_columns(&self) -> DataFusionResult<Vec<InputColumn>> {
        Ok(InputColumn::all(0, &self.input).collect())
    }

    fn added_columns(&self) -> &[QualifiedField] {
        &self.results
    }

    fn pads_input(&self, _input: usize) -> bool {
        false
    }

    fn filter_pushdown(&self) -> FilterPushdown {
        FilterPushdown::Late
    }

    fn push_filters(&self, conditions: &[Expr]) -> DataFusionResult<Option<LogicalPlan>> {
        let (input, remaining) = pushdown::push_on_keys(&self.input, conditions, &self.keys)?;
        let over = Self {
            input,
            ..self.clone()
        };
        pushdown::filter_above(over.into_plan()?, remaining).map(Some)
    }

    fn prune_added_columns(&self, is_read: &dyn Fn(&str) -> bool) -> DataFusionResult<Option<LogicalPlan>> {
        let all = self.calls.iter().cloned().zip(self.results.iter().cloned());
        let (calls, results): (Vec<_>, Vec<_>) =
            all.filter(|(_, (_, result))| is_read(result.name())).unzip();
        if calls.len() == self.calls.len() {
            return Ok(None);
        }
        if calls.is_empty() && self.bound.is_none() {
            return Ok(Some(self.input.clone()));
        }
        let over = Self {
            calls,
            results,
            ..self.clone()
        };
        over.into_plan().map(Some)
    }

    fn decorrelation(&self) -> Decorrelation<'_> {
        Decorrelation::PerKey(self)
    }
}

impl KeyedNode for LogicalOver {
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
