//! What each kind of operator keeps, in the terms in which all are compared.

use super::table;
use crate::operator::{
    AggregateSpec, JoinSpec, JoinTime, OperatorSpec, RankEmit, RankSpec, WindowKind, list, window_text,
};
use crate::zone::Zone;

/// See the module.
pub(super) struct StateShape<'a> {
    /// See [`super::StateDescription::form`]. The text is stored, and never changes.
    pub form: String,
    /// By their numbers.
    pub inputs: Vec<InputShape<'a>>,
    /// What it keeps of rows; `None` if it keeps all their columns.
    pub aggregates: Option<&'a [AggregateSpec]>,
}

#[derive(Default)]
pub(super) struct InputShape<'a> {
    pub keys: &'a [usize],
    /// The columns that it sorts or keeps time by.
    pub ordered_by: Vec<usize>,
    pub ttl_ms: Option<i64>,
}

impl<'a> StateShape<'a> {
    /// `None` for an operator without state, unless it is a sink. `changes`: whether each input retracts rows.
    pub fn of(spec: &'a OperatorSpec, changes: &[bool]) -> Option<Self> {
        let keyed = |keys: &'a [usize], ttl_ms| InputShape {
            keys,
            ordered_by: Vec::new(),
            ttl_ms,
        };
        let timed = |keys: &'a [usize], time_column: usize, processing_time: bool| InputShape {
            keys,
            ordered_by: (!processing_time).then_some(time_column).into_iter().collect(),
            ttl_ms: None,
        };
        let (manner, inputs, aggregates) = match spec {
            OperatorSpec::Calc(_)
            | OperatorSpec::WindowAssign(_)
            | OperatorSpec::LookupJoin(_)
            | OperatorSpec::Unnest(_) => {
                return None;
            }
            OperatorSpec::Source(source) => (
                table::source_form(&source.table),
                vec![InputShape::default()],
                None,
            ),
            OperatorSpec::Sink(table) => (
                table.connector.clone(),
                vec![keyed(&table.primary_key, None)],
                None,
            ),
            OperatorSpec::GroupAggregate(group) => (
                String::new(),
                vec![keyed(&group.keys, group.ttl_ms)],
                Some(&group.aggregates[..]),
            ),
            OperatorSpec::WindowAggregate(window) => (
                windows(window.kind, window.zone, window.processing_time),
                vec![timed(&window.keys, window.time_column, window.processing_time)],
                Some(&window.aggregates[..]),
            ),
            OperatorSpec::SessionAssign(session) => (
                windows(
                    WindowKind::Session {
                        gap_ms: session.gap_ms,
                    },
                    session.zone,
                    session.processing_time,
                ),
                vec![timed(&session.keys, session.time_column, session.processing_time)],
                None,
            ),
            OperatorSpec::Join(join) => (
                join_manner(join),
                vec![join_side(join, 0), join_side(join, 1)],
                None,
            ),
            OperatorSpec::Rank(rank) => (rank_manner(rank), vec![rank_input(rank)], None),
            OperatorSpec::Normalize(rows) => (String::new(), vec![keyed(&rows.keys, rows.ttl_ms)], None),
            OperatorSpec::Materialize(rows) => (String::new(), vec![keyed(&rows.keys, rows.ttl_ms)], None),
            OperatorSpec::Recall(rows) => (String::new(), vec![keyed(&rows.keys, rows.ttl_ms)], None),
        };
        let modes = match spec {
            OperatorSpec::Sink(_) => String::new(),
            _ => list(changes, |changes| {
                if *changes { "changes" } else { "inserts" }.to_owned()
            }),
        };
        let key_count = if matches!(spec, OperatorSpec::Sink(_)) {
            0
        } else {
            inputs[0].keys.len()
        };
        Some(Self {
            form: format!("{}|{manner}|{key_count}|{modes}", spec.properties().kind()),
            inputs,
            aggregates,
        })
    }
}

fn windows(kind: WindowKind, zone: Zone, processing_time: bool) -> String {
    let time = if processing_time { "processing" } else { "event" };
    format!("{} in {time} time", window_text(kind, zone))
}

fn join_manner(join: &JoinSpec) -> String {
    let time = match join.time {
        None => String::new(),
        Some(JoinTime::Interval {
            lower_ms, upper_ms, ..
        }) => format!("{lower_ms} to {upper_ms}"),
        Some(JoinTime::Window { zone, .. }) => zone.to_string(),
    };
    format!(
        "{} [{}] {time}",
        join.kind.name(),
        list(&join.nulls_equal, bool::to_string)
    )
}

fn join_side(join: &JoinSpec, side: usize) -> InputShape<'_> {
    let times = match join.time {
        Some(JoinTime::Interval { columns, .. }) => columns,
        Some(JoinTime::Window { ends, .. }) => Some(ends),
        None => None,
    };
    InputShape {
        keys: &join.sides[side].keys,
        ordered_by: times.iter().map(|times| times[side]).collect(),
        ttl_ms: join.sides[side].ttl_ms,
    }
}

fn rank_manner(rank: &RankSpec) -> String {
    let order = list(&rank.order, |key| {
        format!("{} {}", key.descending, key.nulls_first)
    });
    let emit = match rank.emit {
        RankEmit::Changes => "changes".to_owned(),
        RankEmit::AtWindowEnd { zone, .. } => format!("at window end in {zone}"),
        RankEmit::FirstInTime { .. } => "once".to_owned(),
    };
    format!(
        "[{order}] {} {} to {} {emit}",
        rank.newest_first, rank.first, rank.last
    )
}

fn rank_input(rank: &RankSpec) -> InputShape<'_> {
    let time = match rank.emit {
        RankEmit::Changes => None,
        RankEmit::AtWindowEnd { column, .. } | RankEmit::FirstInTime { column } => Some(column),
    };
    InputShape {
        keys: &rank.keys,
        ordered_by: rank.order.iter().map(|key| key.column).chain(time).collect(),
        ttl_ms: rank.ttl_ms,
    }
}
