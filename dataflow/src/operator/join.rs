//! Joins of two inputs. Regular joins keep their rows and retract results; interval and window joins expire their rows and
//! are append-only.

use super::semantics::{ChangelogRole, DependsOn, EventTimeRole, Semantics, StateReuse};
use super::{
    ExplainContext, InputShape, OperatorProperties, StateShape, StateSignature, all, length, list, names,
    numbers, ttl, types,
};
use crate::compatibility::lineage::TracedStream;
use crate::expr::ExprRef;
use crate::zone::Zone;
use arrow::datatypes::{Schema, SchemaRef};

/// A join. Both in-edges are hashed by their keys; with none, the vertex has parallelism 1.
///
/// A pair is the left columns, then the right ones. The output has the columns of a pair, that of a semi or anti join the left
/// ones.
#[derive(Debug, Clone)]
pub struct JoinSpec {
    pub kind: JoinKind,
    pub sides: [JoinSide; 2],
    /// For each key, whether NULL equals NULL (`IS NOT DISTINCT FROM`).
    pub nulls_equal: Vec<bool>,
    /// What a pair must meet beside equal keys; a boolean over its columns.
    pub condition: Option<ExprRef>,
    /// The bound in time. Both inputs of such a join only insert.
    pub time: Option<JoinTime>,
}

/// One input of a join.
#[derive(Debug, Clone, Default)]
pub struct JoinSide {
    /// Its keys; they have the same types as those of the other side.
    pub keys: Vec<usize>,
    /// `table.exec.state.ttl`: a regular join forgets a row this long after it came.
    pub ttl_ms: Option<i64>,
    /// Whether rows with a NULL key may be kept, although they have no pairs, so that their retractions can be checked. The
    /// side then retracts rows, and its job has done so from its start. It is not part of the plan's identity.
    pub checks_null_keys: bool,
    /// Set if the join feeds only an upsert sink whose key is a unique key of this side. It is not part of the plan's
    /// identity.
    pub forwards_deletes: Option<ForwardedDeletes>,
}

/// A deleted row of one side of a join must leave the sink also if the join no longer knows it, or its partners.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ForwardedDeletes {
    /// The side's columns that become the sink's key.
    pub key: Vec<usize>,
    /// Whether a delete without a partner may have NULLs for the other side; else only deletes with one are forwarded.
    pub pads: bool,
}

/// Which rows a join emits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JoinKind {
    Inner,
    /// Pairs, and left rows that are in none.
    Left,
    /// Pairs, and right rows that are in none.
    Right,
    /// Pairs, and all rows that are in none.
    Full,
    /// Left rows that are in a pair.
    Semi,
    /// Left rows that are in no pair.
    Anti,
}

impl JoinKind {
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Inner => "inner",
            Self::Left => "left",
            Self::Right => "right",
            Self::Full => "full",
            Self::Semi => "semi",
            Self::Anti => "anti",
        }
    }
}

/// What bounds a join in time.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JoinTime {
    /// Rows pair up if the left time minus the right time is within bounds. The join holds the watermark back by as long as
    /// it keeps a row, so both times remain time attributes.
    Interval {
        /// The event time of each side; `None` for processing time.
        columns: Option<[usize; 2]>,
        /// The least difference, in whole milliseconds.
        lower_ms: i64,
        /// The greatest difference, in whole milliseconds.
        upper_ms: i64,
    },
    /// Rows pair up within their window, whose bounds are among the keys. Rows of a window that has ended are late.
    Window {
        /// The `window_end` of each side.
        ends: [usize; 2],
        /// The clocks that the windows go by.
        zone: Zone,
    },
}

impl JoinTime {
    /// How long after its time a row of the left (0) or right (1) side is forgotten.
    #[must_use]
    #[inline]
    pub fn kept_ms(self, side: usize) -> i64 {
        match self {
            // One more, since rows of the watermark's own time may still come.
            Self::Interval { lower_ms, .. } if side == 0 => 1i64.saturating_sub(lower_ms),
            Self::Interval { upper_ms, .. } => upper_ms.saturating_add(1),
            Self::Window { .. } => 0,
        }
    }
}

impl JoinSpec {
    /// Whether a side keeps the rows whose key equals nothing. A before image that has only the primary key looks like one.
    #[must_use]
    pub fn keeps_null_keys(&self, side: usize) -> bool {
        let emits_unpaired = matches!(
            (self.kind, side),
            (JoinKind::Full, _) | (JoinKind::Left | JoinKind::Anti, 0) | (JoinKind::Right, 1)
        );
        let own = &self.sides[side];
        own.checks_null_keys && (emits_unpaired || own.forwards_deletes.is_some())
    }

    fn bound(&self) -> String {
        match self.time {
            None => self.sides.iter().map(|side| ttl(side.ttl_ms)).collect(),
            Some(JoinTime::Interval {
                columns,
                lower_ms,
                upper_ms,
            }) => {
                let time = if columns.is_some() { "event" } else { "processing" };
                format!(" {time} time({} to {})", length(lower_ms), length(upper_ms))
            }
            Some(JoinTime::Window { zone, .. }) if zone.is_utc() => String::new(),
            Some(JoinTime::Window { zone, .. }) => format!(" in {zone}"),
        }
    }

    fn condition_text(&self) -> String {
        let condition = self.condition.as_ref();
        condition.map_or_else(String::new, |c| format!(" where({})", c.describe()))
    }

    fn state_parameters(&self, kind: JoinKind, time: Option<JoinTime>) -> String {
        let time = match time {
            None => String::new(),
            Some(JoinTime::Interval {
                lower_ms, upper_ms, ..
            }) => format!("{lower_ms} to {upper_ms}"),
            Some(JoinTime::Window { zone, .. }) => zone.to_string(),
        };
        format!(
            "{} [{}] {time}",
            kind.name(),
            list(&self.nulls_equal, bool::to_string)
        )
    }

    /// [`StateShape::parameters`] of the join that gives the same pairs from swapped inputs, if there is one.
    pub(crate) fn mirrored_parameters(&self) -> Option<String> {
        let kind = match self.kind {
            JoinKind::Left => JoinKind::Right,
            JoinKind::Right => JoinKind::Left,
            JoinKind::Inner | JoinKind::Full => self.kind,
            JoinKind::Semi | JoinKind::Anti => return None,
        };
        let mut time = self.time;
        if let Some(JoinTime::Interval {
            lower_ms, upper_ms, ..
        }) = &mut time
        {
            (*lower_ms, *upper_ms) = (upper_ms.checked_neg()?, lower_ms.checked_neg()?);
        }
        Some(self.state_parameters(kind, time))
    }

    fn input_shape(&self, side: usize) -> InputShape<'_> {
        let times = match self.time {
            Some(JoinTime::Interval { columns, .. }) => columns,
            Some(JoinTime::Window { ends, .. }) => Some(ends),
            None => None,
        };
        InputShape {
            keys: &self.sides[side].keys,
            ordered_by: times.iter().map(|times| times[side]).collect(),
            ttl_ms: self.sides[side].ttl_ms,
        }
    }
}

impl OperatorProperties for JoinSpec {
    fn kind(&self) -> &'static str {
        match self.time {
            None => "join",
            Some(JoinTime::Interval { .. }) => "interval-join",
            Some(JoinTime::Window { .. }) => "window-join",
        }
    }

    fn name(&self) -> String {
        let name = match self.time {
            None => "Join",
            Some(JoinTime::Interval { .. }) => "IntervalJoin",
            Some(JoinTime::Window { .. }) => "WindowJoin",
        };
        name.to_owned()
    }

    fn text(&self) -> String {
        let times = match &self.time {
            Some(
                JoinTime::Interval {
                    columns: Some(times), ..
                }
                | JoinTime::Window { ends: times, .. },
            ) => numbers(times),
            _ => String::new(),
        };
        format!(
            "Join {} keys [{}] = [{}] nulls [{}] times [{times}]{}{}",
            self.kind.name(),
            numbers(&self.sides[0].keys),
            numbers(&self.sides[1].keys),
            list(&self.nulls_equal, bool::to_string),
            self.condition_text(),
            self.bound()
        )
    }

    fn explain(&self, context: &ExplainContext<'_>) -> String {
        let keys = |side: usize| {
            names(
                context.inputs.get(side..).unwrap_or_default(),
                &self.sides[side].keys,
            )
        };
        let on = if self.nulls_equal.is_empty() {
            String::new()
        } else {
            format!(" on({} = {})", keys(0), keys(1))
        };
        format!(
            "{} {}{on}{}{}",
            self.name(),
            self.kind.name(),
            self.condition_text(),
            self.bound()
        )
    }

    fn state_signature(&self, inputs: &[SchemaRef]) -> Option<StateSignature> {
        let sides = |columns: fn(&[SchemaRef], &[usize]) -> String| {
            list(&[0, 1], |side| {
                let input = inputs.get(*side..).unwrap_or_default();
                format!(
                    "[{}] by [{}]",
                    columns(input, &all(input)),
                    columns(input, &self.sides[*side].keys)
                )
            })
        };
        let state = format!(
            "{} {} of {}",
            OperatorProperties::kind(self),
            self.kind.name(),
            sides(types)
        );
        Some(StateSignature {
            state,
            about: sides(names),
        })
    }

    fn changes(&self, input_changes: bool) -> bool {
        self.time.is_none() && (input_changes || !matches!(self.kind, JoinKind::Inner | JoinKind::Semi))
    }

    fn state_shape(&self) -> Option<StateShape<'_>> {
        Some(StateShape {
            parameters: self.state_parameters(self.kind, self.time),
            inputs: vec![self.input_shape(0), self.input_shape(1)],
            aggregates: None,
        })
    }

    fn trace(&self, _stream: &mut TracedStream, _output: &Schema) {}

    fn semantics(&self) -> Semantics<'_> {
        Semantics {
            event_time: match self.time {
                None | Some(JoinTime::Interval { columns: None, .. }) => EventTimeRole::Ignores,
                Some(JoinTime::Window { .. }) => EventTimeRole::ClosesAssignedWindows,
                Some(interval) => EventTimeRole::CleansUp {
                    watermark_delay_ms: interval.kept_ms(0).max(interval.kept_ms(1)).max(0),
                },
            },
            changelog: ChangelogRole::Joins(self),
            depends_on: DependsOn::Rows,
            reuse: StateReuse::Joined(self),
            expressions: self.condition.iter().collect(),
        }
    }
}
