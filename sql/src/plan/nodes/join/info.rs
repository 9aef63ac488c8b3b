//! Sorts the conditions of a join into its equi-join keys, its time bound, and the remaining conditions.

use super::LogicalJoin;
use crate::columns::ColumnResolver;
use crate::plan::predicates::{Equality, conjuncts};
use crate::plan::{self, InputColumn, LogicalWindow, TimeAttributes, WindowBound, is_proctime};
use arrow::datatypes::{DataType, TimeUnit};
use datafusion_common::ScalarValue;
use datafusion_expr::expr::BinaryExpr;
use datafusion_expr::{Expr, ExprSchemable, LogicalPlan, Operator};
use holdfast_functions::BoundFunction;
use holdfast_functions::operators::decimal::saturated_as_cast;
use holdfast_functions::operators::interval::ConstantInterval;

pub(crate) struct JoinColumns<'a>([ColumnResolver<'a>; 2]);

impl<'a> JoinColumns<'a> {
    pub(crate) fn new(inputs: &'a [LogicalPlan]) -> Self {
        JoinColumns([0, 1].map(|side| ColumnResolver::new(inputs[side].schema())))
    }

    /// Whether an expression reads no column of the other side, and none of a query around the join.
    pub(crate) fn is_within(&self, expr: &Expr, side: usize) -> bool {
        let columns = expr.column_refs();
        !expr.contains_outer()
            && columns
                .iter()
                .all(|column| self.0[side].index_of(column).is_some())
    }

    /// The only side that an expression reads.
    pub(super) fn only(&self, expr: &Expr) -> Option<usize> {
        (0..2).find(|side| expr.any_column_refs() && self.is_within(expr, *side))
    }

    /// The left value and the right one, if an equality has one of each side.
    pub(super) fn by_side(&self, equality: &Equality<'_>) -> Option<[Expr; 2]> {
        match (self.only(equality.left)?, self.only(equality.right)?) {
            (0, 1) => Some([equality.left.clone(), equality.right.clone()]),
            (1, 0) => Some([equality.right.clone(), equality.left.clone()]),
            _ => None,
        }
    }

    /// The input column that an expression refers to.
    fn column(&self, expr: &Expr) -> Option<InputColumn> {
        let column = plan::plain_column(expr)?;
        (0..2).find_map(|input| {
            self.0[input]
                .index_of(column)
                .map(|index| InputColumn { input, index })
        })
    }

    pub(super) fn type_of(&self, expr: &Expr, side: usize) -> Option<DataType> {
        expr.get_type(&self.0[side]).ok()
    }
}

/// Two values that are equal in every pair.
#[derive(Debug, Clone)]
pub(crate) struct EquiJoinKey {
    /// Over the left input, and over the right one.
    pub values: [Expr; 2],
    pub nulls_equal: bool,
    /// The condition that says so.
    pub condition: Expr,
}

/// The condition on time that lets a join drop old rows from its state.
#[derive(Debug, Clone, Copy)]
pub(crate) enum JoinTimeBound {
    /// The left time minus the right one is between two numbers. Processing time has no columns.
    Interval {
        times: Option<[usize; 2]>,
        lower_ms: i64,
        upper_ms: i64,
    },
    /// Both rows are in the same window.
    Window {
        ends: [usize; 2],
        windows: LogicalWindow,
    },
}

/// The conditions of a join, sorted.
pub(crate) struct JoinInfo {
    pub keys: Vec<EquiJoinKey>,
    pub bound: Option<JoinTimeBound>,
    /// What neither the keys nor the bound say.
    pub rest: Vec<Expr>,
}

impl JoinInfo {
    /// The keys of a join, without looking for a time bound.
    pub(crate) fn keys_of(join: &LogicalJoin) -> Vec<EquiJoinKey> {
        JoinInfo::without_bound(join).keys
    }

    /// The keys of a join and its other conditions, without looking for a time bound.
    pub(crate) fn without_bound(join: &LogicalJoin) -> JoinInfo {
        let conditions: Vec<Expr> = join.conditions.iter().cloned().flat_map(conjuncts).collect();
        JoinInfo::unbounded(&conditions, &JoinColumns::new(&join.inputs))
    }

    /// Analyses a join whose inputs have these time attributes.
    pub(crate) fn of(join: &LogicalJoin, attributes: &[TimeAttributes]) -> JoinInfo {
        let sides = JoinColumns::new(&join.inputs);
        let conditions: Vec<Expr> = join.conditions.iter().cloned().flat_map(conjuncts).collect();
        let mut info = JoinInfo::unbounded(&conditions, &sides);
        if join.options.is_reordered {
            return info;
        }
        info.bound = window(&info.keys, &sides, attributes);
        if info.bound.is_none()
            && (join.options.emits_both_sides() || join.options.is_bounded_subquery)
            && let Some((bound, rest)) = interval(&conditions, &join.inputs, &sides, attributes)
        {
            let untimed = JoinInfo::unbounded(&rest, &sides);
            // An equality of the times stays a key of a subquery, which would otherwise lose its parallelism.
            if join.options.emits_both_sides() {
                info.keys = untimed.keys;
            }
            info.rest = untimed.rest;
            info.bound = Some(bound);
        }
        info
    }

    fn unbounded(conditions: &[Expr], sides: &JoinColumns<'_>) -> JoinInfo {
        let mut keys = Vec::new();
        let mut rest = Vec::new();
        for condition in conditions {
            let key = Equality::of(condition).and_then(|equality| {
                Some(EquiJoinKey {
                    values: sides.by_side(&equality)?,
                    nulls_equal: equality.nulls_equal,
                    condition: condition.clone(),
                })
            });
            // Two ROWs with NULL in a field are the same key, and not equal.
            let implies_condition = |key: &EquiJoinKey| {
                match key.nulls_equal {
                    // As a key, a DECIMAL that is too large for the other side's scale is NULL.
                    true => key.values.iter().all(|value| saturated_as_cast(value).is_none()),
                    false => sides.type_of(&key.values[0], 0).is_some_and(|ty| !ty.is_nested()),
                }
            };
            if !key.as_ref().is_some_and(implies_condition) {
                rest.push(condition.clone());
            }
            keys.extend(key.map(|key| EquiJoinKey {
                values: key.values.map(|value| saturated_as_cast(&value).unwrap_or(value)),
                ..key
            }));
        }
        JoinInfo {
            keys,
            bound: None,
            rest,
        }
    }
}

/// The window of both inputs, if its start and its end are keys.
fn window(
    keys: &[EquiJoinKey],
    sides: &JoinColumns<'_>,
    attributes: &[TimeAttributes],
) -> Option<JoinTimeBound> {
    let windows = attributes[0].window.as_ref()?.windows;
    let bounds = |bound: WindowBound| {
        keys.iter().find_map(|key| {
            let indexes = [
                sides.column(&key.values[0])?.index,
                sides.column(&key.values[1])?.index,
            ];
            (0..2)
                .all(|side| attributes[side].bound(indexes[side]) == Some(bound))
                .then_some(indexes)
        })
    };
    let ends = bounds(WindowBound::Start)
        .and(bounds(WindowBound::End))
        .filter(|_| attributes[0].has_event_time_window())?;
    (attributes[1].window.as_ref()?.windows == windows).then_some(JoinTimeBound::Window { ends, windows })
}

/// The bounds that conditions set to the difference of two time attributes, if they set both, and the other conditions.
fn interval(
    conditions: &[Expr],
    inputs: &[LogicalPlan],
    sides: &JoinColumns<'_>,
    attributes: &[TimeAttributes],
) -> Option<(JoinTimeBound, Vec<Expr>)> {
    let differences: Vec<Option<Difference>> = conditions.iter().map(|c| Difference::of(c, sides)).collect();
    differences.iter().flatten().find_map(|Difference { times, .. }| {
        let is_event_time = (0..2).all(|side| attributes[side].rowtime[times[side]]);
        if !is_event_time && !(0..2).all(|side| is_proctime(&inputs[side], times[side])) {
            return None;
        }
        let of_these = || differences.iter().flatten().filter(|other| other.times == *times);
        let lower_ms = of_these().filter_map(|difference| difference.lower_ms).max()?;
        let upper_ms = of_these().filter_map(|difference| difference.upper_ms).min()?;
        let rest = conditions.iter().zip(&differences);
        let rest = rest.filter(|(_, other)| other.as_ref().is_none_or(|other| other.times != *times));
        let bound = JoinTimeBound::Interval {
            times: is_event_time.then_some(*times),
            lower_ms,
            upper_ms,
        };
        (lower_ms <= upper_ms).then(|| (bound, rest.map(|(condition, _)| condition.clone()).collect()))
    })
}

/// What one comparison says of a left time minus a right one.
struct Difference {
    times: [usize; 2],
    lower_ms: Option<i64>,
    upper_ms: Option<i64>,
}

impl Difference {
    fn of(condition: &Expr, sides: &JoinColumns<'_>) -> Option<Difference> {
        let Expr::BinaryExpr(BinaryExpr { left, op, right }) = condition else {
            return None;
        };
        let a = shifted(left, sides)?;
        let b = shifted(right, sides)?;
        let (left, op, right) = match (a.side, b.side) {
            (0, 1) => (a, *op, b),
            (1, 0) => (b, op.swap()?, a),
            _ => return None,
        };
        let limit_ms = right.by_ms.checked_sub(left.by_ms)?;
        let (lower_ms, upper_ms) = match op {
            Operator::Eq => (Some(limit_ms), Some(limit_ms)),
            Operator::GtEq => (Some(limit_ms), None),
            Operator::Gt => (limit_ms.checked_add(1), None),
            Operator::LtEq => (None, Some(limit_ms)),
            Operator::Lt => (None, limit_ms.checked_sub(1)),
            _ => return None,
        };
        Some(Difference {
            times: [left.column, right.column],
            lower_ms,
            upper_ms,
        })
    }
}

/// A column of times in whole milliseconds, plus a constant.
struct Shifted {
    side: usize,
    column: usize,
    by_ms: i64,
}

/// The units of TIMESTAMPADD that have one length.
const UNITS_MS: [(&str, i64); 6] = [
    ("MILLISECOND", 1),
    ("SECOND", 1000),
    ("MINUTE", 60_000),
    ("HOUR", 3_600_000),
    ("DAY", 86_400_000),
    ("WEEK", 604_800_000),
];

fn shifted(expr: &Expr, sides: &JoinColumns<'_>) -> Option<Shifted> {
    if let Some(InputColumn {
        input: side,
        index: column,
    }) = sides.column(expr)
    {
        let is_whole = matches!(
            sides.type_of(expr, side)?,
            DataType::Timestamp(TimeUnit::Second | TimeUnit::Millisecond, _)
        );
        return is_whole.then_some(Shifted {
            side,
            column,
            by_ms: 0,
        });
    }
    let (Expr::ScalarFunction(call), Some(function)) = (expr, BoundFunction::of(expr)) else {
        return None;
    };
    let mut time = shifted(call.args.last()?, sides)?;
    let by_ms = match (
        function.name,
        function.parameters::<ConstantInterval>(),
        call.args.first()?,
    ) {
        (_, Some(ConstantInterval { months: 0, millis }), _) => *millis,
        ("TIMESTAMPADD", _, Expr::Literal(ScalarValue::Int64(Some(count)), _)) => {
            let (_, unit_ms) = UNITS_MS.iter().find(|(unit, _)| *unit == function.text)?;
            count.checked_mul(*unit_ms)?
        }
        // A comparison of seconds with milliseconds has put it there.
        ("CAST", _, seconds) => match (sides.type_of(seconds, time.side)?, &function.result) {
            (DataType::Timestamp(TimeUnit::Second, from), DataType::Timestamp(TimeUnit::Millisecond, to))
                if from == *to =>
            {
                0
            }
            _ => return None,
        },
        _ => return None,
    };
    time.by_ms = time.by_ms.checked_add(by_ms)?;
    Some(time)
}
