//! What the conditions of a join say: its keys, what bounds it in time, and the rest.

use super::{Action, Operation, is_proctime};
use crate::functions::Native;
use crate::functions::decimal::saturated_as_cast;
use crate::lookup::Columns;
use crate::nodes::{self, Props, Windows};
use arrow::datatypes::{DataType, TimeUnit};
use datafusion_common::ScalarValue;
use datafusion_expr::expr::BinaryExpr;
use datafusion_expr::utils::split_conjunction_owned;
use datafusion_expr::{Expr, ExprSchemable, LogicalPlan, Operator};

/// The columns of a join's two inputs.
pub(crate) struct Sides<'a>([Columns<'a>; 2]);

impl<'a> Sides<'a> {
    pub(crate) fn new(inputs: &'a [LogicalPlan]) -> Self {
        Sides([0, 1].map(|side| Columns::new(inputs[side].schema())))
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
    fn only(&self, expr: &Expr) -> Option<usize> {
        (0..2).find(|side| expr.any_column_refs() && self.is_within(expr, *side))
    }

    /// The side and the place of a column.
    pub(crate) fn place(&self, expr: &Expr) -> Option<(usize, usize)> {
        let column = nodes::plain_column(expr)?;
        (0..2).find_map(|side| Some((side, self.0[side].index_of(column)?)))
    }

    fn type_of(&self, expr: &Expr, side: usize) -> Option<DataType> {
        expr.get_type(self.0[side].schema()).ok()
    }
}

/// Two values that are equal in every pair.
#[derive(Debug, Clone)]
pub(crate) struct Key {
    /// Over the left input, and over the right one.
    pub values: [Expr; 2],
    pub nulls_equal: bool,
}

/// What lets a join forget its rows.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Bound {
    /// The left time minus the right one lies between two numbers. Processing time has no columns.
    Interval {
        times: Option<[usize; 2]>,
        lower_ms: i64,
        upper_ms: i64,
    },
    /// Both rows lie in one window.
    Window { ends: [usize; 2], windows: Windows },
}

/// The conditions of a join, sorted.
pub(crate) struct Terms {
    pub keys: Vec<Key>,
    pub bound: Option<Bound>,
    /// What neither the keys nor the bound say.
    pub rest: Vec<Expr>,
}

impl Terms {
    /// Those of a join whose inputs have these properties. Without properties no bound is looked for.
    pub(crate) fn of(join: &Operation, props: &[Props]) -> Terms {
        let sides = Sides::new(&join.inputs);
        let conditions: Vec<Expr> = join.exprs.iter().cloned().flat_map(conjuncts).collect();
        let mut terms = Terms::unbounded(&conditions, &sides);
        if props.is_empty() {
            return terms;
        }
        terms.bound = window(&terms.keys, &sides, props);
        // As in Flink, times do not bound IN and EXISTS.
        let pairs = matches!(join.action, Action::Join(joining) if joining.pairs());
        if terms.bound.is_none()
            && pairs
            && let Some((bound, rest)) = interval(&conditions, &join.inputs, &sides, props)
        {
            terms = Terms::unbounded(&rest, &sides);
            terms.bound = Some(bound);
        }
        terms
    }

    fn unbounded(conditions: &[Expr], sides: &Sides<'_>) -> Terms {
        let (mut keys, mut rest) = (Vec::new(), Vec::new());
        for condition in conditions {
            let key = equality(condition).and_then(|(a, b, nulls_equal)| {
                let values = match (sides.only(a)?, sides.only(b)?) {
                    (0, 1) => [a.clone(), b.clone()],
                    (1, 0) => [b.clone(), a.clone()],
                    _ => return None,
                };
                Some(Key { values, nulls_equal })
            });
            // Two ROWs with NULL in a field are the same key, and not equal.
            let says_all = |key: &Key| {
                match key.nulls_equal {
                    // As a key, a DECIMAL that is too large for the other side's scale is NULL.
                    true => key.values.iter().all(|value| saturated_as_cast(value).is_none()),
                    false => sides.type_of(&key.values[0], 0).is_some_and(|ty| !ty.is_nested()),
                }
            };
            if !key.as_ref().is_some_and(says_all) {
                rest.push(condition.clone());
            }
            keys.extend(key.map(|key| Key {
                values: key.values.map(|value| saturated_as_cast(&value).unwrap_or(value)),
                ..key
            }));
        }
        Terms {
            keys,
            bound: None,
            rest,
        }
    }
}

/// The conditions that AND joins. BETWEEN is two of them, and TRUE is none.
pub(crate) fn conjuncts(condition: Expr) -> Vec<Expr> {
    let parts = |part| match part {
        Expr::Between(between) if !between.negated => {
            vec![
                between.expr.clone().gt_eq(*between.low),
                between.expr.lt_eq(*between.high),
            ]
        }
        Expr::Literal(ScalarValue::Boolean(Some(true)), _) => Vec::new(),
        other => vec![other],
    };
    split_conjunction_owned(condition)
        .into_iter()
        .flat_map(parts)
        .collect()
}

/// The two values that a condition calls equal, and whether two NULLs are.
pub(crate) fn equality(condition: &Expr) -> Option<(&Expr, &Expr, bool)> {
    match condition {
        Expr::BinaryExpr(BinaryExpr { left, op, right }) => match op {
            Operator::Eq => Some((left, right, false)),
            Operator::IsNotDistinctFrom => Some((left, right, true)),
            // `a = b OR (a IS NULL AND b IS NULL)`
            Operator::Or => [(left, right), (right, left)]
                .into_iter()
                .find_map(|(equal, nulls)| {
                    let (a, b, _) = equality(equal)?;
                    let both = |a: &Expr, b: &Expr| a.clone().is_null().and(b.clone().is_null());
                    (**nulls == both(a, b) || **nulls == both(b, a)).then_some((a, b, true))
                }),
            _ => None,
        },
        Expr::ScalarFunction(call) => match (Native::of(condition)?.name, call.args.as_slice()) {
            ("=", [a, b]) => Some((a, b, false)),
            ("IS NOT DISTINCT FROM", [a, b]) => Some((a, b, true)),
            _ => None,
        },
        _ => None,
    }
}

/// The window of both inputs, if its start and its end are keys.
fn window(keys: &[Key], sides: &Sides<'_>, props: &[Props]) -> Option<Bound> {
    let windows = props[0].window.as_ref()?.windows;
    let bounds = |role: usize| {
        keys.iter().find_map(|key| {
            let places = [sides.place(&key.values[0])?.1, sides.place(&key.values[1])?.1];
            (0..2)
                .all(|side| props[side].role(places[side]) == Some(role))
                .then_some(places)
        })
    };
    let ends = bounds(0)
        .and(bounds(1))
        .filter(|_| props[0].ends_by_watermark())?;
    (props[1].window.as_ref()?.windows == windows).then_some(Bound::Window { ends, windows })
}

/// The bounds that conditions set to the difference of two time attributes, if they set both, and the other conditions.
fn interval(
    conditions: &[Expr],
    inputs: &[LogicalPlan],
    sides: &Sides<'_>,
    props: &[Props],
) -> Option<(Bound, Vec<Expr>)> {
    let differences: Vec<Option<Difference>> = conditions.iter().map(|c| Difference::of(c, sides)).collect();
    differences.iter().flatten().find_map(|Difference { times, .. }| {
        let is_event_time = (0..2).all(|side| props[side].rowtime[times[side]]);
        if !is_event_time && !(0..2).all(|side| is_proctime(&inputs[side], times[side])) {
            return None;
        }
        let of_these = || differences.iter().flatten().filter(|other| other.times == *times);
        let lower_ms = of_these().filter_map(|difference| difference.lower_ms).max()?;
        let upper_ms = of_these().filter_map(|difference| difference.upper_ms).min()?;
        let rest = conditions.iter().zip(&differences);
        let rest = rest.filter(|(_, other)| other.as_ref().is_none_or(|other| other.times != *times));
        let bound = Bound::Interval {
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
    fn of(condition: &Expr, sides: &Sides<'_>) -> Option<Difference> {
        let Expr::BinaryExpr(BinaryExpr { left, op, right }) = condition else {
            return None;
        };
        let (a, b) = (shifted(left, sides)?, shifted(right, sides)?);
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

fn shifted(expr: &Expr, sides: &Sides<'_>) -> Option<Shifted> {
    if let Some((side, column)) = sides.place(expr) {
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
    let (Expr::ScalarFunction(call), Some(function)) = (expr, Native::of(expr)) else {
        return None;
    };
    let mut time = shifted(call.args.last()?, sides)?;
    let by_ms = match (function.name, function.params.as_slice(), call.args.first()?) {
        ("INTERVAL", [0, by_ms], _) => *by_ms,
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
