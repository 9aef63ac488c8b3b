//! Operators before chaining: a DAG in which equal operators over equal inputs are shared.

use super::retractions::OperatorLineage;
use crate::catalog::FIRST_STORED_LINE;
use arrow::datatypes::SchemaRef;
use datafusion_expr::{Expr, LogicalPlan};
use holdfast_dataflow::failed_rows::FailedRowRule;
use holdfast_dataflow::identity::schema_text;
use holdfast_dataflow::operator::OperatorSpec;
use holdfast_dataflow::retractions::RetractionRule;
use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

/// How rows come to an operator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Exchange {
    /// From the same subtask where the parallelism allows it.
    Forward,
    /// By key.
    Hash(Vec<usize>),
    /// All to one subtask.
    Single,
    /// Into the two inputs of a join, each by its keys. So many of the operators before it feed the left one.
    Sides {
        left_inputs: usize,
        keys: [Vec<usize>; 2],
    },
}

impl Exchange {
    pub(super) fn by(keys: &[usize]) -> Self {
        if keys.is_empty() {
            Exchange::Single
        } else {
            Exchange::Hash(keys.to_vec())
        }
    }

    /// The input that the upstream operator with this index feeds, and how its rows are partitioned.
    pub(super) fn of(&self, index: usize) -> (u32, Exchange) {
        match self {
            Exchange::Sides { left_inputs, keys } => {
                let is_right = index >= *left_inputs;
                (u32::from(is_right), Exchange::by(&keys[usize::from(is_right)]))
            }
            other => (0, other.clone()),
        }
    }
}

#[derive(Debug, Clone)]
pub(super) struct DagNode {
    pub spec: OperatorSpec,
    /// Schema of what it emits.
    pub schema: SchemaRef,
    /// Where its rows come from.
    pub inputs: Vec<usize>,
    pub exchange: Exchange,
}

/// Operators; inputs come before their consumers.
#[derive(Debug, Clone, Default)]
pub(super) struct Dag {
    pub nodes: Vec<DagNode>,
    /// One for each of them.
    infos: Vec<DagNodeInfo>,
    known: BTreeMap<String, usize>,
    /// Where the INSERT that is being lowered begins.
    pub statement_line: u32,
    /// Lines that the next operator comes from.
    lines: BTreeSet<u32>,
}

/// Where an operator and its changes come from.
#[derive(Debug, Clone, Default)]
struct DagNodeInfo {
    lines: BTreeSet<u32>,
    /// Where the first INSERT that needs it begins.
    statement_line: u32,
    /// If it emits retractions: the part of the script that causes them, for error messages.
    changes: Option<String>,
    lineage: OperatorLineage,
    retractions: RetractionRule,
    failed_rows: Option<FailedRowRule>,
    plans: Vec<LogicalPlan>,
}

impl Dag {
    /// Records a line of the script for the next operator; 0 is none.
    pub(super) fn add_line(&mut self, line: u32) {
        self.lines
            .extend(Some(line).filter(|line| (1..FIRST_STORED_LINE).contains(line)));
    }

    /// Records the lines in which the columns of expressions are named.
    pub(super) fn add_lines_of<'a>(&mut self, exprs: impl IntoIterator<Item = &'a Expr>) {
        let spans = exprs
            .into_iter()
            .flat_map(Expr::column_refs)
            .flat_map(|column| column.spans.iter());
        spans.for_each(|span| self.add_line(span.start.line.try_into().unwrap_or(0)));
    }

    /// Gives the lines that were recorded to operators that are there already.
    pub(super) fn assign_lines(&mut self, ids: &[usize]) {
        let lines = std::mem::take(&mut self.lines);
        ids.iter().for_each(|id| self.infos[*id].lines.extend(&lines));
    }

    /// The lines of the script that an operator comes from. One that the script does not name, as that which only leaves
    /// columns out, belongs to the operator before it.
    pub(super) fn lines(&self, id: usize) -> Vec<u32> {
        let mut upstream = std::iter::successors(Some(id), |id| self.nodes[*id].inputs.first().copied());
        match upstream.find(|id| !self.infos[*id].lines.is_empty()) {
            Some(named) if named == id || !self.nodes[named].inputs.is_empty() => {
                self.infos[named].lines.iter().copied().collect()
            }
            // The operator before it is a table, whose lines are its declaration.
            _ => vec![self.infos[id].statement_line],
        }
    }

    /// Why any of these operators emits retractions, if one does.
    pub(super) fn update_cause(&self, ids: &[usize]) -> Option<&str> {
        ids.iter().find_map(|id| self.infos[*id].changes.as_deref())
    }

    /// Names the part of the script that an operator is, if it would emit retractions whatever its input does.
    pub(super) fn set_update_cause(&mut self, id: usize, what: String) {
        if self.nodes[id].spec.properties().changes(false) {
            self.infos[id].changes = Some(what);
        }
    }

    /// Adds an operator that comes from the lines that were recorded.
    pub(super) fn add(&mut self, node: DagNode) -> usize {
        let lines = std::mem::take(&mut self.lines);
        self.add_from(node, lines)
    }

    /// Adds an operator, or finds the equal one. Sinks are never shared: two equal INSERTs write twice.
    pub(super) fn add_from(&mut self, node: DagNode, lines: BTreeSet<u32>) -> usize {
        self.add_beside(node, lines, &BTreeSet::new())
    }

    /// The sources whose rows reach these operators.
    pub(super) fn sources_of(&self, ids: &[usize]) -> BTreeSet<usize> {
        let (mut open, mut upstream) = (ids.to_vec(), BTreeSet::new());
        while let Some(id) = open.pop() {
            if upstream.insert(id) {
                open.extend(&self.nodes[id].inputs);
            }
        }
        upstream.retain(|id| self.nodes[*id].inputs.is_empty());
        upstream
    }

    /// As [`Self::add_from`], but the result is none of `others`.
    pub(super) fn add_beside(
        &mut self,
        node: DagNode,
        mut lines: BTreeSet<u32>,
        others: &BTreeSet<usize>,
    ) -> usize {
        lines.retain(|line| *line < FIRST_STORED_LINE);
        let mut key = format!(
            "{}|{}|{:?}|{:?}",
            node.spec.properties().text(),
            schema_text(&node.schema),
            node.inputs,
            node.exchange
        );
        while self.known.get(&key).is_some_and(|known| others.contains(known)) {
            key.push_str("|again");
        }
        let is_sink = matches!(node.spec, OperatorSpec::Sink(_));
        if !is_sink && let Some(known) = self.known.get(&key) {
            self.infos[*known].lines.extend(lines);
            return *known;
        }
        let properties = node.spec.properties();
        let cause = self.update_cause(&node.inputs);
        let changes = properties
            .changes(cause.is_some())
            .then(|| cause.map_or_else(|| properties.name(), str::to_owned));
        self.infos.push(DagNodeInfo {
            lines,
            statement_line: self.statement_line,
            changes,
            ..DagNodeInfo::default()
        });
        let id = self.nodes.len();
        self.nodes.push(node);
        self.known.insert(key, id);
        id
    }

    /// Records what an operator's specification does not say.
    pub(super) fn set_lineage(&mut self, id: usize, lineage: OperatorLineage) {
        self.infos[id].lineage = lineage;
    }

    pub(super) fn lineage(&self, id: usize) -> &OperatorLineage {
        &self.infos[id].lineage
    }

    /// Records that lowering a logical node has ended with this operator. State queries match views with such nodes.
    pub(super) fn add_plan(&mut self, id: usize, plan: &LogicalPlan) {
        self.infos[id].plans.push(plan.clone());
    }

    pub(super) fn plans(&self, id: usize) -> &[LogicalPlan] {
        &self.infos[id].plans
    }

    /// Records how an operator treats retractions.
    pub(super) fn set_retractions(&mut self, id: usize, rule: RetractionRule) {
        self.infos[id].retractions = rule;
    }

    pub(super) fn retractions(&self, id: usize) -> &RetractionRule {
        &self.infos[id].retractions
    }

    /// Records that the rows on which an operator fails become dead letters.
    pub(super) fn set_failed_rows(&mut self, id: usize, rule: FailedRowRule) {
        self.infos[id].failed_rows = Some(rule);
    }

    pub(super) fn failed_rows(&self, id: usize) -> Option<&FailedRowRule> {
        self.infos[id].failed_rows.as_ref()
    }

    pub(super) fn consumer_ids(&self, id: usize) -> impl Iterator<Item = usize> {
        (id + 1..self.nodes.len()).filter(move |consumer| self.nodes[*consumer].inputs.contains(&id))
    }

    /// How many edges leave an operator.
    pub(super) fn consumers(&self, id: usize) -> usize {
        self.nodes
            .iter()
            .flat_map(|node| &node.inputs)
            .filter(|input| **input == id)
            .count()
    }

    /// A projection that only picks and renames columns right after a window aggregation, and nothing else reads the
    /// aggregation: the aggregation emits those columns itself.
    pub(super) fn absorb_projections(&mut self) {
        for id in 0..self.nodes.len() {
            let Some((input, picked)) = self.pure_pick(id) else {
                continue;
            };
            if self.consumers(input) != 1 {
                continue;
            }
            let schema = Arc::clone(&self.nodes[id].schema);
            let mut merged = self.nodes[input].clone();
            if let OperatorSpec::WindowAggregate(spec) = &mut merged.spec {
                spec.output = picked.iter().map(|i| spec.output[*i]).collect();
                merged.schema = schema;
                self.nodes[id] = merged;
                let lines = std::mem::take(&mut self.infos[input].lines);
                self.infos[id].lines.extend(lines);
                self.infos[id].plans = std::mem::take(&mut self.infos[input].plans);
                self.nodes[input].inputs.clear();
            }
        }
        self.drop_unread();
    }

    /// The window aggregation under a Calc and the columns that the Calc picks, if it does nothing else.
    fn pure_pick(&self, id: usize) -> Option<(usize, Vec<usize>)> {
        let node = &self.nodes[id];
        let (OperatorSpec::Calc(calc), [input]) = (&node.spec, node.inputs.as_slice()) else {
            return None;
        };
        let below = &self.nodes[*input];
        if calc.filter.is_some() || !matches!(below.spec, OperatorSpec::WindowAggregate(_)) {
            return None;
        }
        let fields = below.schema.fields().iter().enumerate();
        let indexes: HashMap<String, usize> = fields
            .map(|(index, field)| (crate::sqltext::identifier(field.name()), index))
            .collect();
        let picked = calc
            .projection
            .as_ref()?
            .iter()
            .map(|expr| indexes.get(&expr.describe()).copied());
        picked.collect::<Option<Vec<_>>>().map(|picked| (*input, picked))
    }

    /// Removes operators that no sink reads, and renumbers the rest.
    fn drop_unread(&mut self) {
        let mut read = vec![false; self.nodes.len()];
        for id in (0..self.nodes.len()).rev() {
            read[id] |= matches!(self.nodes[id].spec, OperatorSpec::Sink(_));
            if read[id] {
                for input in &self.nodes[id].inputs {
                    read[*input] = true;
                }
            }
        }
        let mut renumbered = Vec::with_capacity(read.len());
        let mut next = 0;
        for kept in &read {
            renumbered.push(next);
            next += usize::from(*kept);
        }
        let nodes = std::mem::take(&mut self.nodes);
        self.nodes = nodes
            .into_iter()
            .zip(&read)
            .filter(|(_, kept)| **kept)
            .map(|(mut node, _)| {
                node.inputs
                    .iter_mut()
                    .for_each(|input| *input = renumbered[*input]);
                node
            })
            .collect();
        let mut kept = read.iter();
        self.infos.retain(|_| kept.next() == Some(&true));
        self.known.clear();
    }
}
