//! Joins of two streams: regular, interval and window joins. The output is the columns of both inputs, or those of the left one
//! for a semi or anti join. `info` analyses the conditions, and `rewrite` gives a join its keys and filters.

mod early_filters;
mod implied;
mod info;
mod order;
mod rewrite;

pub(crate) use early_filters::with_early_filters;
pub(crate) use info::{EquiJoinKey, JoinInfo, JoinTimeBound};
pub(crate) use rewrite::{has_rewritten_join, rewrite};

use crate::error::{DataFusionResult, Pos};
use crate::plan::extension::exactly;
use crate::plan::predicates::{conjuncts, is_never_true};
use crate::plan::pushdown::{self, FilterPushdown};
use crate::plan::time_attributes::{Preserved, passes_proctime};
use crate::plan::{
    self, ChangelogMode, ColumnLineage, Decorrelation, ExtensionNode, InputColumn, KeyContext, KeyRule,
    LogicalNode, QualifiedField, TimeAttributes,
};
use datafusion_expr::{Expr, LogicalPlan};
use holdfast_dataflow::operator::JoinKind;
use info::JoinColumns;
use std::sync::Arc;

/// The pairs of rows that meet all conditions.
#[derive(Debug, Clone, PartialEq)]
pub(crate) struct LogicalJoin {
    /// Left and right.
    pub inputs: [LogicalPlan; 2],
    pub conditions: Vec<Expr>,
    pub options: JoinOptions,
    pub pos: Pos,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct JoinOptions {
    pub kind: JoinKind,
    /// Whether the right input is a table that is queried for each left row.
    pub is_lookup: bool,
    /// For a temporal join: the event-time attribute of each input, by its index there at the time of binding.
    pub as_of: Option<[usize; 2]>,
    /// For each side, from the hint `STATE_TTL`.
    pub ttl_ms: [Option<i64>; 2],
    /// Whether the optimizer has chosen its inputs. It then stays a regular join, whatever it says of their times.
    pub is_reordered: bool,
    /// Whether the optimizer has moved or derived conditions of it, which it must not do twice.
    pub is_rewritten: bool,
    /// Whether a semi or anti join is an interval join. Any other join is one as soon as it has a time condition.
    pub is_bounded_subquery: bool,
}

impl JoinOptions {
    pub(crate) fn of(kind: JoinKind) -> Self {
        JoinOptions {
            kind,
            is_lookup: false,
            as_of: None,
            ttl_ms: [None; 2],
            is_reordered: false,
            is_rewritten: false,
            is_bounded_subquery: false,
        }
    }

    /// Whether the join emits the columns of both sides.
    pub(crate) fn emits_both_sides(self) -> bool {
        !matches!(self.kind, JoinKind::Semi | JoinKind::Anti)
    }

    /// Whether the join fills the columns of a side with NULL where a row of the other side has no match.
    pub(crate) fn pads(self, side: usize) -> bool {
        self.kind == JoinKind::Full || self.kind == [JoinKind::Right, JoinKind::Left][side]
    }

    /// Whether each emitted row has the values of a row of this side.
    pub(crate) fn emits_unpadded(self, side: usize) -> bool {
        !self.pads(side) && (side == 0 || self.emits_both_sides())
    }

    /// Whether the join emits the rows of a side that have no match.
    pub(crate) fn emits_unmatched(self, side: usize) -> bool {
        self.pads(1 - side) || (side == 0 && self.kind == JoinKind::Anti)
    }
}

impl LogicalJoin {
    pub(super) fn with_parts(
        &self,
        conditions: Vec<Expr>,
        inputs: Vec<LogicalPlan>,
    ) -> DataFusionResult<Self> {
        Ok(Self {
            inputs: exactly(inputs)?,
            conditions,
            ..*self
        })
    }

    /// Distributes `filters` on the result, and the join's own conditions, over the inputs and the join. Also returns the filters
    /// that must stay above it.
    pub(super) fn with_filters(&self, filters: &[Expr]) -> DataFusionResult<(Self, Vec<Expr>)> {
        let columns = JoinColumns::new(&self.inputs);
        let filters: Vec<Expr> = filters.iter().cloned().flat_map(conjuncts).collect();
        let options = JoinOptions {
            kind: self.simplified_kind(&filters, &columns),
            ..self.options
        };

        let mut on: Vec<Expr> = self.conditions.iter().cloned().flat_map(conjuncts).collect();
        let mut below = [Vec::new(), Vec::new()];
        let mut remaining = Vec::new();
        // Without a version that fails a condition, the one before it would stay valid.
        let takes_filters = |side: usize| side == 0 || options.as_of.is_none();
        // A lookup table has no operators of its own.
        let takes = |side: usize, condition: &Expr| {
            takes_filters(side) && !(side == 1 && options.is_lookup && plan::has_udf_call(condition))
        };
        for filter in filters {
            let goes_to = |side: &usize| {
                takes(*side, &filter) && options.emits_unpadded(*side) && columns.is_within(&filter, *side)
            };
            let side = (0..2).find(goes_to);
            match side {
                Some(side) => below[side].push(filter),
                None if options.kind == JoinKind::Inner => on.push(filter),
                None => remaining.push(filter),
            }
        }

        let mut conditions = Vec::new();
        for condition in on {
            let goes_to = |side: &usize| {
                takes(*side, &condition)
                    && !options.emits_unmatched(*side)
                    && columns.is_within(&condition, *side)
            };
            let side = (0..2).find(goes_to);
            match side {
                Some(side) => below[side].push(condition),
                None => conditions.push(condition),
            }
        }

        let [left, right] = below;
        let inputs = [
            pushdown::filtered_input(&self.inputs[0], left)?,
            pushdown::filtered_input(&self.inputs[1], right)?,
        ];
        Ok((
            Self {
                inputs,
                conditions,
                options,
                pos: self.pos,
            },
            remaining,
        ))
    }

    /// An outer join need not emit the padded rows that a filter drops.
    fn simplified_kind(&self, filters: &[Expr], columns: &JoinColumns<'_>) -> JoinKind {
        if !self.options.emits_both_sides() {
            return self.options.kind;
        }
        let drops_padded = |side: usize| {
            let is_null = |column: &Expr| columns.is_within(column, side);
            filters.iter().any(|filter| is_never_true(filter, &is_null))
        };
        match [0, 1].map(|side| self.options.pads(side) && !drops_padded(side)) {
            [false, false] => JoinKind::Inner,
            [false, true] => JoinKind::Left,
            [true, false] => JoinKind::Right,
            [true, true] => JoinKind::Full,
        }
    }
}

impl LogicalNode for LogicalJoin {
    fn time_attributes(&self) -> TimeAttributes {
        let inputs = self.inputs.each_ref().map(plan::time_attributes);
        let bound = JoinInfo::of(self, &inputs).bound;
        let preserved = [0, 1].map(|side| match bound {
            Some(JoinTimeBound::Interval { .. }) => Preserved::Rowtime,
            Some(JoinTimeBound::Window { .. }) if !self.options.pads(side) => Preserved::RowtimeAndWindow,
            Some(JoinTimeBound::Window { .. }) | None => Preserved::Nothing,
        });
        TimeAttributes::passed_through(self, &inputs, &preserved)
    }

    fn is_proctime(&self, column: usize) -> bool {
        passes_proctime(self, column)
    }

    fn key_rule(&self, _context: KeyContext<'_>) -> KeyRule<'_> {
        KeyRule::Unknown
    }

    fn changelog_mode(&self) -> ChangelogMode {
        match self.options.kind {
            JoinKind::Inner | JoinKind::Semi => ChangelogMode::Inherited,
            JoinKind::Left | JoinKind::Right | JoinKind::Full | JoinKind::Anti => ChangelogMode::Updating,
        }
    }

    fn column_lineage(&self, _column: usize) -> ColumnLineage<'_> {
        ColumnLineage::SameName
    }
}

impl ExtensionNode for LogicalJoin {
    fn name(&self) -> &'static str {
        "Join"
    }

    fn inputs(&self) -> Vec<&LogicalPlan> {
        self.inputs.iter().collect()
    }

    fn expressions(&self) -> Vec<Expr> {
        self.conditions.clone()
    }

    fn rebuild(
        &self,
        exprs: Vec<Expr>,
        inputs: Vec<LogicalPlan>,
    ) -> DataFusionResult<Arc<dyn ExtensionNode>> {
        Ok(Arc::new(self.with_parts(exprs, inputs)?))
    }

    fn passed_columns(&self) -> DataFusionResult<Vec<InputColumn>> {
        let emitted = if self.options.emits_both_sides() {
            0..2
        } else {
            0..1
        };
        Ok(emitted
            .flat_map(|side| InputColumn::all(side, &self.inputs[side]))
            .collect())
    }

    fn added_columns(&self) -> &[QualifiedField] {
        &[]
    }

    fn filter_pushdown(&self) -> FilterPushdown {
        FilterPushdown::Eager
    }

    fn pads_input(&self, input: usize) -> bool {
        self.options.pads(input)
    }

    fn push_filters(&self, conditions: &[Expr]) -> DataFusionResult<Option<LogicalPlan>> {
        let (join, remaining) = self.with_filters(conditions)?;
        pushdown::filter_above(join.into_plan()?, remaining).map(Some)
    }

    fn decorrelation(&self) -> Decorrelation<'_> {
        Decorrelation::Join(self.options)
    }
}
