//! Queries that the planner rewrites: tables in any order, keys inside an OR, filters on keys, and ANY or ALL in an expression.
//! Their rows are computed as they are written.

use crate::batch;
use crate::expression::{Condition, Expression, Scope, condition};
use crate::query::{Composer, Relation, select};
use crate::value::{Random, Row, Type};
use crate::{case_of, judge};
use holdfast_worker::testing::TestHarness;
use std::cell::Cell;

const CASES: u64 = 150;
/// The product of four inputs is computed row by row.
const INPUT_ROWS_MAX: usize = 10;
const ROWS_MAX: usize = 250;
/// Most conditions over several tables leave no row, so a query is drawn up to so many times.
const DRAWS: usize = 8;

/// The two values of an equality.
type Key = [Expression; 2];

impl Composer<'_> {
    fn small_relation(&self) -> Relation {
        let mut relations = std::iter::repeat_with(|| self.relation(usize::from(self.random.one_in(4))));
        relations
            .find(|relation| (2..=INPUT_ROWS_MAX).contains(&relation.rows.len()))
            .unwrap()
    }

    fn key(&self, one: &Scope<'_>, other: &Scope<'_>) -> Key {
        let ty = self.random.pick(&[Type::Int, Type::Int, Type::Int, Type::Text]);
        [one.column(ty), other.column(ty)]
    }

    /// In either direction.
    fn equality(&self, key: &Key, operator: &'static str) -> Condition {
        let first = self.random.below(2);
        key[first].clone().compared(operator, key[1 - first].clone())
    }

    /// A condition on one value of a key.
    fn key_filter(&self, key: &Key) -> Condition {
        let scope = Scope {
            random: self.random,
            columns: vec![self.random.pick(key)],
        };
        scope.condition()
    }

    /// The equalities of the keys, beside an OR or in its branches, and sometimes a filter on a key.
    fn keyed_condition(&self, keys: &[Key], scopes: &[Scope<'_>]) -> Condition {
        let mut terms = Vec::new();
        let mut branches = vec![Vec::new(); self.random.pick(&[0, 2, 2, 3])];
        for key in keys {
            let operator = self.random.pick(&["=", "=", "=", "IS NOT DISTINCT FROM"]);
            if branches.is_empty() || self.random.one_in(2) {
                terms.push(self.equality(key, operator));
            } else {
                // A key that one branch lacks is none.
                for branch in branches.iter_mut().filter(|_| !self.random.one_in(12)) {
                    branch.push(self.equality(key, operator));
                }
            }
            terms.extend(self.random.one_in(3).then(|| self.key_filter(key)));
        }
        for branch in &mut branches {
            let filtered = scopes.iter().filter(|_| !self.random.one_in(3));
            branch.extend(filtered.map(Scope::condition));
        }
        if !branches.is_empty() {
            let branches = branches.into_iter().map(|branch| Condition::chain("AND", branch));
            terms.push(Condition::chain("OR", branches.collect()));
        }
        Condition::chain("AND", terms)
    }

    /// Most inputs are listed without a condition, and WHERE relates them in another order.
    fn joined(&self, inputs: &[Relation]) -> Relation {
        let mut scopes = vec![self.scope("j0.", &inputs[0].types, 0)];
        let mut from = inputs[0].from("j0");
        let mut rows = inputs[0].rows.clone();
        let mut width = inputs[0].types.len();
        let mut listed = vec![0];
        for (number, input) in inputs.iter().enumerate().skip(1) {
            scopes.push(self.scope(&format!("j{number}."), &input.types, width));
            let table = input.from(&format!("j{number}"));
            let (kind, on) = if self.random.one_in(3) {
                let key = self.key(&scopes[self.random.below(number)], &scopes[number]);
                let on = self.keyed_condition(&[key], &scopes[number - 1..]);
                let kind = self.random.pick(&["INNER", "LEFT", "LEFT", "RIGHT", "FULL"]);
                from = format!("{from} {kind} JOIN {table} ON {}", on.sql);
                (kind, on)
            } else {
                listed.push(number);
                from = format!("{from} CROSS JOIN {table}");
                ("INNER", Condition::chain("AND", Vec::new()))
            };
            rows = batch::join(kind, [&rows, &input.rows], [width, input.types.len()], &on);
            width += input.types.len();
        }
        let listed = self.random.some(listed, inputs.len());
        let keys: Vec<Key> = (1..listed.len())
            .map(|at| self.key(&scopes[listed[self.random.below(at)]], &scopes[listed[at]]))
            .collect();
        let filter = self.keyed_condition(&keys, &scopes);
        let shown: Vec<_> = scopes
            .into_iter()
            .flat_map(|scope| self.random.some(scope.columns, 2))
            .collect();
        select(
            &shown,
            &format!("{from} WHERE {}", filter.sql),
            &batch::filter(&rows, &filter),
        )
    }

    /// EXISTS with its correlation inside an OR, or a comparison with ANY or ALL inside one.
    fn tested(&self, left: &Relation, right: &Relation) -> Relation {
        let sides = self.sides(&left.types, &right.types);
        let key = self.key(&sides[0], &sides[1]);
        let (others, table) = (right.rows.clone(), right.from("r"));
        let filter = if self.random.one_in(2) {
            let on = self.keyed_condition(std::slice::from_ref(&key), &sides);
            let is_negated = self.random.one_in(2);
            let sql = format!(
                "{}EXISTS (SELECT * FROM {table} WHERE {})",
                if is_negated { "NOT " } else { "" },
                on.sql
            );
            let exists = condition(sql, move |row| {
                Some(others.iter().any(|other| on.holds(&batch::pair(row, other))) != is_negated)
            });
            let [own, _] = key;
            Condition::chain("AND", vec![exists, self.key_filter(&[own.clone(), own])])
        } else {
            let correlation = self.random.one_in(2).then(|| self.equality(&key, "="));
            let correlation = Condition::chain("AND", Vec::from_iter(correlation));
            let [value, candidate] = self.key(&sides[0], &sides[1]);
            let operator = self.random.pick(&["=", "<>", "<", ">="]);
            let is_all = self.random.one_in(2);
            // NOT tells FALSE from UNKNOWN.
            let is_negated = self.random.one_in(2);
            let sql = format!(
                "{}({} {operator} {} (SELECT {} FROM {table} WHERE {}))",
                if is_negated { "NOT " } else { "" },
                value.sql,
                if is_all { "ALL" } else { "ANY" },
                candidate.sql,
                correlation.sql
            );
            let comparison = value.compared(operator, candidate);
            let quantified = condition(sql, move |row| {
                let pairs: Vec<Row> = others.iter().map(|other| batch::pair(row, other)).collect();
                let pairs = batch::filter(&pairs, &correlation);
                let truths: Vec<_> = pairs.iter().map(|pair| (comparison.truth)(pair)).collect();
                Condition::decided(&truths, !is_all).map(|truth| truth != is_negated)
            });
            Condition::chain("OR", vec![sides[0].condition(), quantified])
        };
        let from = format!("{} WHERE {}", left.from("l"), filter.sql);
        select(&sides[0].columns, &from, &batch::filter(&left.rows, &filter))
    }

    fn rewritten(&self) -> Relation {
        let is_subquery = self.random.one_in(3);
        let count = if is_subquery {
            2
        } else {
            self.random.pick(&[2, 3, 3, 3, 4])
        };
        let inputs: Vec<Relation> = (0..count).map(|_| self.small_relation()).collect();
        let draws = std::iter::repeat_with(|| match is_subquery {
            true => self.tested(&inputs[0], &inputs[1]),
            false => self.joined(&inputs),
        });
        let mut draws = draws
            .filter(|relation| relation.rows.len() <= ROWS_MAX)
            .enumerate();
        draws
            .find(|(draw, relation)| !relation.rows.is_empty() || *draw == DRAWS)
            .unwrap()
            .1
    }
}

/// Whether the rewrites of joins change a script's plan. An error is reported when the script runs.
fn is_rewritten(script: &str) -> bool {
    let [rewritten, written] = ["true", "false"].map(|value| {
        let mut job = TestHarness::new("", 0);
        job.settings.set("pipeline.plan-rewrites-joins", value).unwrap();
        job.plan(script).map(|graph| graph.fingerprint()).ok()
    });
    rewritten != written
}

#[test]
fn rewritten_joins_leave_the_rows_of_the_query_as_it_is_written() {
    let rewritten = Cell::new(0);
    let cases = judge(CASES, |seed| {
        let case = case_of(&Random::new(seed), seed % 5 == 4, |composer| composer.rewritten());
        rewritten.set(rewritten.get() + u64::from(is_rewritten(&case.script)));
        case
    });
    assert!(
        cases < CASES || 4 * rewritten.get() > cases,
        "only {} of {cases} plans are rewritten",
        rewritten.get()
    );
}
