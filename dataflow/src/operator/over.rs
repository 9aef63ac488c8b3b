//! Functions with `OVER`: each row gets results that are computed from the rows around it in its partition.

use super::semantics::{ChangelogRole, DependsOn, EventTimeRole, Semantics, StateReuse};
use super::{
    AggregateSpec, ExplainContext, InputShape, OperatorProperties, RankBound, SortKey, StateShape,
    StateSignature, all, list, name, names, numbers, ttl, type_of, types, when,
};
use crate::compatibility::lineage::TracedStream;
use crate::compatibility::values::ValueLineage;
use arrow::datatypes::{Schema, SchemaRef};

/// One window and its calls. The output has the input's columns, then one for each call.
#[derive(Debug, Clone)]
pub struct OverWindowSpec {
    /// `PARTITION BY`. The in-edge is hashed by them; with none, the vertex has parallelism 1.
    pub keys: Vec<usize>,
    /// `ORDER BY`.
    pub order: Vec<SortKey>,
    /// The rows that aggregates read.
    pub frame: OverFrame,
    /// The input columns that the calls read.
    pub arguments: Vec<usize>,
    /// The calls. Their columns are indexes into `arguments`.
    pub calls: Vec<OverFunction>,
    /// Lets a batch sort drop rows that are beyond it. A filter after the sort must drop the rest of them.
    pub bound: Option<RankBound>,
}

/// A frame, by the distances of its ends from the current row. `PRECEDING` is negative, and `None` is `UNBOUNDED`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct OverFrame {
    /// What the distances count.
    pub unit: FrameUnit,
    /// To the first row.
    pub start: Option<i64>,
    /// To the last row.
    pub end: Option<i64>,
}

/// What the distances of a frame count.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FrameUnit {
    Rows,
    /// `RANGE`: values of the order, which are milliseconds for a time. Rows that tie are peers, and have the same frame.
    Range,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum OverFunction {
    Aggregate(AggregateSpec),
    /// `LAG` and `LEAD`: a value of another row, or NULL if there is none.
    Shift {
        argument: usize,
        /// The distance of that row; negative for `LAG`.
        rows: i64,
    },
    RowNumber,
    Rank,
    DenseRank,
    PercentRank,
    CumeDist,
    /// `NTILE`, with the number of buckets.
    Ntile(u64),
}

impl OverFrame {
    /// The frame of a window that names none: all rows up to the current one and its peers.
    pub const DEFAULT: Self = Self {
        unit: FrameUnit::Range,
        start: None,
        end: Some(0),
    };

    fn text(self) -> String {
        let bound = |distance: Option<i64>, unbounded: &str| match distance {
            None => format!("UNBOUNDED {unbounded}"),
            Some(0) => "CURRENT ROW".to_owned(),
            Some(distance @ ..0) => format!("{} PRECEDING", distance.unsigned_abs()),
            Some(distance) => format!("{distance} FOLLOWING"),
        };
        let unit = match self.unit {
            FrameUnit::Rows => "rows",
            FrameUnit::Range => "range",
        };
        format!(
            "{unit}({} to {})",
            bound(self.start, "PRECEDING"),
            bound(self.end, "FOLLOWING")
        )
    }
}

impl OverFunction {
    #[must_use]
    pub fn name(&self) -> &'static str {
        match self {
            Self::Aggregate(call) => call.function.name(),
            Self::Shift { rows: ..=0, .. } => "LAG",
            Self::Shift { .. } => "LEAD",
            Self::RowNumber => "ROW_NUMBER",
            Self::Rank => "RANK",
            Self::DenseRank => "DENSE_RANK",
            Self::PercentRank => "PERCENT_RANK",
            Self::CumeDist => "CUME_DIST",
            Self::Ntile(_) => "NTILE",
        }
    }

    /// Whether its result depends on later rows, whatever the frame is.
    #[must_use]
    pub fn looks_ahead(&self) -> bool {
        matches!(
            self,
            Self::Shift { rows: 1.., .. } | Self::PercentRank | Self::CumeDist | Self::Ntile(_)
        )
    }

    fn call(&self, argument: impl Fn(usize) -> String) -> String {
        let name = self.name();
        match self {
            Self::Aggregate(call) => {
                let value = call.argument.map_or_else(|| "*".to_owned(), &argument);
                let filter = call.filter.map(|at| format!(" FILTER (WHERE {})", argument(at)));
                let distinct = when(call.distinct, "DISTINCT ");
                format!("{name}({distinct}{value}){}", filter.unwrap_or_default())
            }
            Self::Shift { argument: at, rows } => {
                format!("{name}({}, {})", argument(*at), rows.unsigned_abs())
            }
            Self::Ntile(buckets) => format!("{name}({buckets})"),
            _ => format!("{name}()"),
        }
    }
}

impl OverWindowSpec {
    /// The order, the frame and the calls, with `column` for each input column.
    pub(super) fn described(&self, column: impl Fn(usize) -> String) -> String {
        let bound = self.bound.map(|bound| format!(" {}", bound.text()));
        format!(
            "order({}) {} select({}){}",
            list(&self.order, |key| key.text(&column)),
            self.frame.text(),
            list(&self.calls, |call| call.call(|at| column(self.arguments[at]))),
            bound.unwrap_or_default()
        )
    }

    /// The same without the input's columns, whose positions an update may change.
    pub(super) fn state_parameters(&self) -> String {
        format!(
            "[{}] {} [{}]",
            list(&self.order, |key| key.text(|_| String::new())),
            self.frame.text(),
            list(&self.calls, |call| call.call(|at| format!("${at}")))
        )
    }

    /// The lineage of the output, given that of the input's columns.
    pub(super) fn trace_output(&self, mut stored: Vec<ValueLineage>) -> Vec<ValueLineage> {
        stored.extend((0..self.calls.len()).map(|index| ValueLineage::own(format!("added {index}"))));
        stored
    }

    fn text(&self, operator: &str, ttl_ms: Option<i64>) -> String {
        let window = self.described(|column| format!("${column}"));
        format!(
            "{operator} keys [{}] {window}{}",
            numbers(&self.keys),
            ttl(ttl_ms)
        )
    }

    fn explain(&self, operator: &str, ttl_ms: Option<i64>, inputs: &[SchemaRef]) -> String {
        let window = self.described(|column| name(inputs, column));
        format!(
            "{operator} by({}) {window}{}",
            names(inputs, &self.keys),
            ttl(ttl_ms)
        )
    }

    fn state_signature(&self, kind: &str, inputs: &[SchemaRef]) -> StateSignature {
        StateSignature {
            state: format!(
                "{kind} of [{}] by [{}] {}",
                types(inputs, &all(inputs)),
                types(inputs, &self.keys),
                self.described(|column| type_of(inputs, column))
            ),
            about: format!(
                "of [{}] by [{}]",
                names(inputs, &all(inputs)),
                names(inputs, &self.keys)
            ),
        }
    }
}

/// `OVER` in the order of time, over append-only input. Each row is emitted once. The frame ends with the current row, and no
/// call looks ahead.
#[derive(Debug, Clone)]
pub struct OverAggregateSpec {
    /// Its order is the event time, or empty for processing time.
    pub window: OverWindowSpec,
    /// `table.exec.state.ttl`: a partition is forgotten this long after its last row was emitted.
    pub ttl_ms: Option<i64>,
}

impl OverAggregateSpec {
    /// The input's event time; `None` for processing time.
    #[must_use]
    pub fn time_column(&self) -> Option<usize> {
        self.window.order.first().map(|key| key.column)
    }
}

impl OperatorProperties for OverAggregateSpec {
    fn kind(&self) -> &'static str {
        "over-aggregate"
    }

    fn name(&self) -> String {
        "OverAggregate".to_owned()
    }

    fn text(&self) -> String {
        self.window.text("OverAggregate", self.ttl_ms)
    }

    fn explain(&self, context: &ExplainContext<'_>) -> String {
        self.window.explain("OverAggregate", self.ttl_ms, context.inputs)
    }

    fn state_signature(&self, inputs: &[SchemaRef]) -> Option<StateSignature> {
        Some(self.window.state_signature("frames", inputs))
    }

    fn state_shape(&self) -> Option<StateShape<'_>> {
        // The arguments are stored apart from their rows, so an update must keep them as it keeps the order.
        let pinned = self
            .time_column()
            .into_iter()
            .chain(self.window.arguments.iter().copied());
        let input = InputShape {
            keys: &self.window.keys,
            ordered_by: pinned.collect(),
            ttl_ms: self.ttl_ms,
        };
        Some(StateShape::of_rows(self.window.state_parameters(), input))
    }

    fn trace(&self, stream: &mut TracedStream, _output: &Schema) {
        stream.columns = self.window.trace_output(std::mem::take(&mut stream.columns));
    }

    fn changes(&self, input_changes: bool) -> bool {
        input_changes
    }

    fn semantics(&self) -> Semantics<'_> {
        Semantics {
            event_time: EventTimeRole::OrdersRows.unless(self.time_column().is_none()),
            changelog: ChangelogRole::ByValue,
            depends_on: DependsOn::ArrivalOrder,
            reuse: StateReuse::ByShape,
            expressions: Vec::new(),
        }
    }
}

/// `OVER` in any other order, over any changelog. A row updates the results of those after it. The frame has all rows up to the
/// current one, and no call looks ahead.
#[derive(Debug, Clone)]
pub struct UpdatingOverSpec {
    pub window: OverWindowSpec,
    /// The number of the input's columns.
    pub width: usize,
    /// `table.exec.state.ttl`: a partition is forgotten this long after its rows last changed.
    pub ttl_ms: Option<i64>,
}

impl OperatorProperties for UpdatingOverSpec {
    fn kind(&self) -> &'static str {
        "updating-over"
    }

    fn name(&self) -> String {
        "UpdatingOverAggregate".to_owned()
    }

    fn text(&self) -> String {
        self.window.text("UpdatingOverAggregate", self.ttl_ms)
    }

    fn explain(&self, context: &ExplainContext<'_>) -> String {
        self.window
            .explain("UpdatingOverAggregate", self.ttl_ms, context.inputs)
    }

    fn state_signature(&self, inputs: &[SchemaRef]) -> Option<StateSignature> {
        Some(self.window.state_signature("partitions", inputs))
    }

    fn changes(&self, _input_changes: bool) -> bool {
        true
    }

    fn state_shape(&self) -> Option<StateShape<'_>> {
        // Rows that tie are in the order of their values, so every column is part of the order.
        let input = InputShape {
            keys: &self.window.keys,
            ordered_by: (0..self.width).collect(),
            ttl_ms: self.ttl_ms,
        };
        let parameters = self.window.described(|column| format!("${column}"));
        Some(StateShape::of_rows(parameters, input))
    }

    fn trace(&self, stream: &mut TracedStream, _output: &Schema) {
        stream.columns = self.window.trace_output(std::mem::take(&mut stream.columns));
    }

    fn semantics(&self) -> Semantics<'_> {
        Semantics {
            event_time: EventTimeRole::Ignores,
            changelog: ChangelogRole::ByValue,
            // Rows that tie are in the order of their values.
            depends_on: DependsOn::Rows,
            reuse: StateReuse::TakesBackfill,
            expressions: Vec::new(),
        }
    }
}
