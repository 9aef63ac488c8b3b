//! `RANK()` and `DENSE_RANK()` with a bound: a Top-N in which rows that tie share their rank.

use super::semantics::{ChangelogRole, DependsOn, EventTimeRole, Semantics, StateReuse};
use super::{
    ExplainContext, InputShape, OperatorProperties, OverFunction, SortKey, StateShape, StateSignature, all,
    list, name, names, numbers, ttl, type_of, types, when,
};
use crate::compatibility::lineage::TracedStream;
use crate::compatibility::values::ValueLineage;
use arrow::datatypes::{Schema, SchemaRef};

/// A ranking function that gives rows which tie the same number.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum TiedRanking {
    /// One more than the rows that sort before a row.
    Rank,
    /// One more than the distinct values that sort before a row.
    DenseRank,
}

impl TiedRanking {
    /// `None` for any other function.
    #[must_use]
    pub fn of(function: &OverFunction) -> Option<Self> {
        match function {
            OverFunction::Rank => Some(Self::Rank),
            OverFunction::DenseRank => Some(Self::DenseRank),
            _ => None,
        }
    }

    #[must_use]
    pub fn function(self) -> OverFunction {
        match self {
            Self::Rank => OverFunction::Rank,
            Self::DenseRank => OverFunction::DenseRank,
        }
    }

    fn call(self) -> String {
        format!("{}()", self.function().name())
    }
}

/// The condition `ranking <= last`. The rows that meet it are the first ones of their partition, with all their peers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct RankBound {
    pub ranking: TiedRanking,
    /// At least 1.
    pub last: u64,
}

impl RankBound {
    /// Operator texts have it, so it never changes.
    pub(super) fn text(self) -> String {
        format!("bound({} <= {})", self.ranking.call(), self.last)
    }
}

/// The rows of each partition that are within a bound. The output has the input's columns, then one for each of `numbers`.
#[derive(Debug, Clone)]
pub struct RankWithTiesSpec {
    /// `PARTITION BY`. The in-edge is hashed by them; with none, the vertex has parallelism 1.
    pub keys: Vec<usize>,
    /// `ORDER BY`.
    pub order: Vec<SortKey>,
    pub bound: RankBound,
    /// The ranks that are emitted too, each as a BIGINT.
    pub numbers: Vec<TiedRanking>,
    /// Whether the input has retractions: then all rows are kept.
    pub retracts: bool,
    /// `table.exec.state.ttl`: a partition is forgotten this long after its stored rows last changed.
    pub ttl_ms: Option<i64>,
}

impl RankWithTiesSpec {
    /// Whether the state has the distinct values of the order beside the rows.
    #[must_use]
    pub fn needs_dense_rank(&self) -> bool {
        self.bound.ranking == TiedRanking::DenseRank || self.numbers.contains(&TiedRanking::DenseRank)
    }

    fn sorted(&self, column: impl Fn(usize) -> String) -> String {
        let order = list(&self.order, |key| key.text(&column));
        format!("order({order}) {}", self.bound.text())
    }

    fn selected(&self) -> String {
        let calls = list(&self.numbers, |ranking| ranking.call());
        when(!calls.is_empty(), &format!(" select({calls})")).to_owned()
    }

    fn state_parameters(&self, column: impl Fn(usize) -> String) -> String {
        format!(
            "{}{}",
            self.sorted(column),
            when(self.needs_dense_rank(), " dense")
        )
    }
}

impl OperatorProperties for RankWithTiesSpec {
    fn kind(&self) -> &'static str {
        "rank-with-ties"
    }

    fn name(&self) -> String {
        "RankWithTies".to_owned()
    }

    fn text(&self) -> String {
        format!(
            "RankWithTies keys [{}] {}{}{}{}",
            numbers(&self.keys),
            self.sorted(|column| format!("${column}")),
            self.selected(),
            when(self.retracts, " retracts"),
            ttl(self.ttl_ms)
        )
    }

    fn explain(&self, context: &ExplainContext<'_>) -> String {
        format!(
            "RankWithTies by({}) {}{}{}",
            names(context.inputs, &self.keys),
            self.sorted(|column| name(context.inputs, column)),
            self.selected(),
            ttl(self.ttl_ms)
        )
    }

    fn state_signature(&self, inputs: &[SchemaRef]) -> Option<StateSignature> {
        Some(StateSignature {
            state: format!(
                "tied ranks of [{}] by [{}] {}{}",
                types(inputs, &all(inputs)),
                types(inputs, &self.keys),
                self.state_parameters(|column| type_of(inputs, column)),
                when(self.retracts, " retracts")
            ),
            about: format!(
                "of [{}] by [{}]",
                names(inputs, &all(inputs)),
                names(inputs, &self.keys)
            ),
        })
    }

    fn state_shape(&self) -> Option<StateShape<'_>> {
        let input = InputShape {
            keys: &self.keys,
            ordered_by: self.order.iter().map(|key| key.column).collect(),
            ttl_ms: self.ttl_ms,
        };
        Some(StateShape::of_rows(
            self.state_parameters(|_| String::new()),
            input,
        ))
    }

    fn trace(&self, stream: &mut TracedStream, _output: &Schema) {
        let numbers = self
            .numbers
            .iter()
            .map(|ranking| ValueLineage::own(ranking.call()));
        stream.columns.extend(numbers);
    }

    fn changes(&self, _input_changes: bool) -> bool {
        true
    }

    fn semantics(&self) -> Semantics<'_> {
        Semantics {
            event_time: EventTimeRole::Ignores,
            // Rows that tie have the same rank, so the result has no key.
            changelog: ChangelogRole::ByValue,
            depends_on: DependsOn::Rows,
            reuse: StateReuse::TakesBackfill,
            expressions: Vec::new(),
        }
    }
}
