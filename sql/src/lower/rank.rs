//! Top-N, the first or last row of each key, the same in windows, and LIMIT.

use super::dag::{Exchange, Node};
use super::flow::{Branch, Lowering};
use super::input::{beside, key};
use crate::error::{PlanError, Result};
use crate::functions::floats;
use crate::nodes;
use crate::operation::{self, Operation, Ranking};
use arrow::datatypes::DataType;
use datafusion_expr::lit;
use holdfast_dataflow::operator::{OperatorSpec, RankEmit, RankSpec, SortKey};

impl Lowering<'_> {
    pub(super) fn rank(&mut self, rank: &Operation, ranking: &Ranking) -> Result<Branch> {
        let (pos, plan) = (rank.pos, &rank.inputs[0]);
        let Some(last) = ranking.last else {
            return Err(PlanError::unsupported(
                pos,
                "ROW_NUMBER() without a greatest number",
                "keep the first rows with a condition like rn <= 10, in QUALIFY or in the WHERE of a query around this one",
            ));
        };
        let props = nodes::props(plan);
        let values = rank
            .exprs
            .iter()
            .map(|value| key(value, plan, floats::as_nested_key));
        let input = self.input(plan, operation::columns(plan), &values.collect::<Vec<_>>(), pos)?;
        let retracts = self.dag.changes(&input.base.inputs).is_some();
        let (keys, sorted) = input.places.split_at(rank.keys().len());
        let order = sorted.iter().zip(&ranking.order);
        let order: Vec<SortKey> = order
            .map(|(column, (descending, nulls_first))| SortKey {
                column: *column,
                descending: *descending,
                nulls_first: *nulls_first,
            })
            .collect();
        let only = order.first().filter(|_| order.len() == 1 && last == 1);
        let window = rank
            .window_end(&props)
            .zip(props.window.as_ref())
            .filter(|_| !retracts);
        let by_event_time = rank.is_by_event_time(&props);
        let emit = match (window, only) {
            (Some((column, window)), _) => RankEmit::AtWindowEnd {
                column,
                zone: window.windows.zone(self.zone),
            },
            (None, Some(time)) if by_event_time && !time.descending && !retracts => {
                RankEmit::FirstInTime { column: time.column }
            }
            _ => RankEmit::Changes,
        };
        // As in Flink, the last row by time is the one that came later, if two have the same.
        let is_time = |key: &SortKey| {
            matches!(
                input.base.schema.field(key.column).data_type(),
                DataType::Timestamp(..)
            )
        };
        let keeps_last =
            only.is_some_and(|key| key.descending && is_time(key)) && (by_event_time || window.is_some());
        // Where there is one place, its number is a constant.
        let number = rank.added.first().map(|(_, field)| field);
        let (number, constant) = if ranking.first < last {
            (number, None)
        } else {
            (None, number)
        };
        let node = Node {
            spec: OperatorSpec::Rank(RankSpec {
                keys: keys.to_vec(),
                newest_first: ranking.newest_first || keeps_last,
                order,
                first: ranking.first,
                last,
                numbered: number.is_some(),
                retracts,
                emit,
                ttl_ms: self.tuning.ttl_ms(None).filter(|_| window.is_none()),
            }),
            schema: beside(input.base.schema.fields().iter().chain(number)),
            inputs: input.base.inputs,
            exchange: Exchange::by(keys),
        };
        let mut branch = self.operator(node, "the ROW_NUMBER or LIMIT", pos);
        branch
            .columns
            .drain(plan.schema().fields().len()..input.base.schema.fields().len());
        branch
            .columns
            .extend(constant.map(|_| lit(i64::try_from(last).unwrap_or(i64::MAX))));
        Ok(branch)
    }
}
