//! Column lineage: traces rows and columns from one stateful operator to the next.
//!
//! A column's lineage is a digest of how it is computed from the columns of its *origin*, the nearest source or stateful
//! operator. An origin names its columns by their positions in the stored state. Two plans therefore agree on a lineage if
//! they compute the same value from the same state, whatever the names are and however the expression is cut into operators.

use super::values::{LineageRules, ValueLineage, derive, digest, evaluate, in_another_zone, reads_zone};
use super::{
    AggregateDescription, ColumnType, InputDescription, PathDescription, StateDescription, StatePart,
    TableIdentity, table,
};
use crate::expr::{Connective, ExprRef};
use crate::graph::{JobGraph, OperatorNode};
use crate::identity::type_text;
use crate::operator::{AggregateFunction, AggregateSpec, OperatorSpec, StateReuse, StateShape, list};
use arrow::datatypes::{DataType, Schema, SchemaRef};

/// The rows that go from an origin to one input of an operator.
#[derive(Debug, Clone)]
pub(super) struct InputRoute {
    /// As it is stored, with an index of the plan as its origin.
    pub path: PathDescription,
    /// Its first operator that does not get all rows of the origin's task: the first of another vertex, or a sink.
    pub branch: usize,
    /// The operators without state that it passes, in their order.
    pub through: Vec<usize>,
    /// The operator that it leads to.
    pub consumer: usize,
    /// One for each part.
    pub parts: Vec<ValueLineage>,
    /// One of its conditions or keys reads a part that starts empty beside kept state.
    pub selects_by_added: bool,
    /// One of them [`ValueLineage::is_late`].
    pub selects_by_late: bool,
    /// One of its conditions, keys or parts [`ValueLineage::is_refined`].
    pub is_refined: bool,
}

/// For each input and part of an operator, its index in the stored state; `None` if it starts empty.
pub(super) type PartIndexes = Vec<Vec<Option<usize>>>;

/// An operator with its state and with the rows that it gets.
pub(super) struct TracedOperator {
    pub details: StateDescription,
    /// By input.
    pub routes: Vec<Vec<InputRoute>>,
}

impl TracedOperator {
    /// Whether two operators of one plan get the same rows.
    pub fn has_rows_of(&self, other: &Self) -> bool {
        let is_same =
            |(a, b): (&InputRoute, &InputRoute)| a.path.from == b.path.from && a.path.distance(&b.path) == 0;
        self.routes
            .iter()
            .map(Vec::len)
            .eq(other.routes.iter().map(Vec::len))
            && self
                .routes
                .iter()
                .flatten()
                .zip(other.routes.iter().flatten())
                .all(is_same)
    }

    /// Every part is where it is.
    pub fn own_layout(&self) -> PartIndexes {
        let inputs = self.details.inputs.iter();
        inputs
            .map(|input| (0..input.parts.len()).map(Some).collect())
            .collect()
    }
}

/// For each input of an origin, its parts under the names that they have in the stored state.
pub(super) type StoredParts = Vec<Vec<ValueLineage>>;

/// Names the parts of an operator that has this layout. `is_swapped`: each of its two inputs was stored as the other.
pub(super) fn stored_parts(layout: &PartIndexes, is_swapped: bool) -> StoredParts {
    let of_input = |(input, parts): (usize, &Vec<Option<usize>>)| {
        let input = input ^ usize::from(is_swapped);
        let named = |(index, stored): (usize, &Option<usize>)| match stored {
            Some(stored) => ValueLineage::own(format!("{input}.{stored}")),
            None => ValueLineage::own(format!("new {input}.{index}")),
        };
        parts.iter().enumerate().map(named).collect()
    };
    layout.iter().enumerate().map(of_input).collect()
}

/// Rows on their way.
#[derive(Default)]
pub struct TracedStream {
    origin: usize,
    branch: Option<usize>,
    through: Vec<usize>,
    pub(crate) rules: LineageRules,
    pub(crate) conditions: Vec<ValueLineage>,
    pub(crate) columns: Vec<ValueLineage>,
}

/// One operator of a plan.
pub(super) struct TracedNode<'a> {
    pub operator: &'a OperatorNode,
    /// `None` for one without state.
    pub shape: Option<StateShape<'a>>,
    /// [`StateDescription::form`].
    form: String,
    /// Of a join: the form that it would have with its sides swapped.
    pub mirrored_form: Option<String>,
    /// How many stateful operators its longest way from a source has.
    pub depth: usize,
    /// The operators that it reads, each with the number of the input.
    producers: Vec<(usize, usize)>,
    schemas: Vec<SchemaRef>,
    is_chained: bool,
    pub changes: bool,
    /// Neither it nor an operator after it goes by time, so that they may get stored rows.
    pub takes_backfill: bool,
    /// All sinks that its rows reach take upserts.
    pub ends_in_upserts: bool,
}

/// The operators of a graph in the order of descriptions, in which producers come first.
pub(super) struct TracedPlan<'a> {
    pub nodes: Vec<TracedNode<'a>>,
    pub rules: LineageRules,
    /// The columns that each origin emits, once it is known what state it has.
    outputs: Vec<Vec<ValueLineage>>,
}

impl<'a> TracedPlan<'a> {
    pub fn of(graph: &'a JobGraph, rules: LineageRules) -> Self {
        let (mut nodes, mut last_of_vertex) = (Vec::<TracedNode<'a>>::new(), Vec::new());
        for vertex in &graph.vertices {
            for (position, (operator, schemas)) in graph.operators(vertex).enumerate() {
                let producer = |edge: &crate::graph::Edge| {
                    Some((*last_of_vertex.get(edge.from.0 as usize)?, edge.input as usize))
                };
                let producers: Vec<(usize, usize)> = match position {
                    0 => graph.inputs(vertex.id).filter_map(producer).collect(),
                    _ => vec![(nodes.len() - 1, 0)],
                };
                let node = TracedNode::new(operator, schemas, producers, position > 0, &nodes);
                nodes.push(node);
            }
            last_of_vertex.push(nodes.len().saturating_sub(1));
        }
        for index in (0..nodes.len()).rev() {
            let (upstream, rest) = nodes.split_at_mut(index);
            for (producer, _) in &rest[0].producers {
                upstream[*producer].takes_backfill &= rest[0].takes_backfill;
                upstream[*producer].ends_in_upserts &= rest[0].ends_in_upserts;
            }
        }
        Self {
            outputs: vec![Vec::new(); nodes.len()],
            nodes,
            rules,
        }
    }

    /// The state of each operator, as a checkpoint of this plan has it.
    pub fn describe(mut self) -> Vec<Option<StateDescription>> {
        let count = self.nodes.len();
        let describe = |index| {
            let traced = self.trace(index)?;
            self.set_parts(index, &stored_parts(&traced.own_layout(), false));
            Some(traced.details)
        };
        (0..count).map(describe).collect()
    }

    /// An operator whose upstream operators are decided; `None` if it has no state.
    pub fn trace(&self, index: usize) -> Option<TracedOperator> {
        let node = &self.nodes[index];
        let shape = node.shape.as_ref()?;
        let mut traced = TracedOperator {
            details: StateDescription {
                form: self.form(node),
                pane_ms: match node.operator.spec.semantics().reuse {
                    StateReuse::Windows { pane_ms } => pane_ms,
                    _ => None,
                },
                ttl_ms: shape.inputs.iter().map(|input| input.ttl_ms).collect(),
                table: node.operator.table().map(TableIdentity::of),
                is_bounded: matches!(&node.operator.spec, OperatorSpec::Source(source) if source.bounded),
                late_filters: match &node.operator.spec {
                    OperatorSpec::Sink(table) => Some(table.late_filters.clone()),
                    _ => None,
                },
                ..StateDescription::default()
            },
            routes: Vec::new(),
        };
        for number in 0..shape.inputs.len() {
            let mut routes = Vec::new();
            for (producer, _) in node.producers.iter().filter(|(_, to)| *to == number) {
                let changes = self.nodes[*producer].changes;
                let flows = self.flows(*producer).into_iter();
                routes.extend(flows.map(|flow| self.route(index, shape, number, flow, changes)));
            }
            let labels = routes.iter().take(1).flat_map(|route| &route.parts);
            let labels = labels.map(|part| part.label.clone()).collect();
            traced.details.inputs.push(InputDescription {
                parts: node.parts(node.input_schema(number), shape.aggregates, labels),
                paths: routes.iter().map(|route| route.path.clone()).collect(),
            });
            traced.routes.push(routes);
        }
        let keys = shape.inputs[0].keys.iter();
        traced.details.keys = keys.map(|key| column_part(node.input_schema(0), *key)).collect();
        traced.details.condition = self
            .condition(index, &stored_parts(&traced.own_layout(), false))
            .id;
        Some(traced)
    }

    /// Rows as they arrive at the input with this number.
    fn route(
        &self,
        consumer: usize,
        shape: &StateShape<'_>,
        number: usize,
        flow: TracedStream,
        changes: bool,
    ) -> InputRoute {
        let (node, input) = (&self.nodes[consumer], &shape.inputs[number]);
        let (schema, is_canonical) = (node.input_schema(number), self.rules.is_canonical);
        let column = |index: usize, type_text: Option<String>| {
            let mut value = flow.column(index);
            if let Some(type_text) = type_text {
                value.id = digest([value.id.as_str(), type_text.as_str()]);
            }
            if value.label.is_empty() {
                value.label.clone_from(schema.field(index).name());
            }
            value
        };
        let literal_type = |ty: &DataType| (!is_canonical).then(|| type_text(ty));
        let part = |index: usize| column(index, literal_type(schema.field(index).data_type()));
        let parts: Vec<ValueLineage> = match shape.aggregates {
            Some(calls) => {
                let of_call = |call: &AggregateSpec| aggregate(call, &part, literal_type(&call.result));
                calls.iter().map(of_call).collect()
            }
            None => (0..schema.fields().len()).map(part).collect(),
        };
        // Keys are never converted, so their bytes must stay.
        let key = |index: &usize| {
            let ty = schema.field(*index).data_type();
            let text = match is_canonical && node.converts_types() {
                true => ColumnType::of(ty).encoding(),
                false => type_text(ty),
            };
            column(*index, Some(text))
        };
        let keys: Vec<ValueLineage> = input.keys.iter().chain(&input.ordered_by).map(key).collect();
        let conditions = flow.conditions.iter();
        let mut ids: Vec<String> = conditions
            .flat_map(|value| value.operands_of(Connective::And))
            .collect();
        if is_canonical {
            ids.sort_unstable();
        }
        let selectors = || keys.iter().chain(&flow.conditions);
        InputRoute {
            selects_by_added: selectors().any(|value| value.is_added || value.is_mixed()),
            selects_by_late: selectors().any(ValueLineage::is_late),
            is_refined: selectors().chain(&parts).any(|value| value.is_refined),
            path: PathDescription {
                from: flow.origin,
                changes,
                conditions: digest(ids.iter().map(String::as_str)),
                conjuncts: if is_canonical { ids } else { Vec::new() },
                keys: keys.iter().map(|key| key.id.clone()).collect(),
                parts: parts.iter().map(|part| part.id.clone()).collect(),
            },
            branch: flow.branch.unwrap_or(consumer),
            through: flow.through,
            consumer,
            parts,
        }
    }

    /// [`StateDescription::form`]. The form of a `MATCH_RECOGNIZE` names its expressions without their time zone.
    fn form(&self, node: &TracedNode<'_>) -> String {
        let spec = &node.operator.spec;
        let is_changed = self.rules.is_zone_changed
            && matches!(spec, OperatorSpec::MatchRecognize(_))
            && spec.semantics().expressions.into_iter().any(reads_zone);
        match is_changed {
            true => in_another_zone(&node.form),
            false => node.form.clone(),
        }
    }

    /// The rules for what is computed from the rows that an operator emits.
    fn rules_after(&self, index: usize) -> LineageRules {
        LineageRules {
            retracts: self.nodes[index].changes,
            ..self.rules
        }
    }

    /// [`StateDescription::condition`] of an operator that has these parts.
    pub fn condition(&self, index: usize, parts: &StoredParts) -> ValueLineage {
        let (node, rules) = (&self.nodes[index], self.rules_after(index));
        let of_pairs = match node.operator.spec.semantics().reuse {
            StateReuse::Joined(join) => join.condition.as_ref(),
            StateReuse::Unjoined(condition) => condition,
            StateReuse::ByShape
            | StateReuse::Fills
            | StateReuse::TakesBackfill
            | StateReuse::Windows { .. } => None,
        };
        let condition = match &node.operator.spec {
            OperatorSpec::Source(source) => {
                let watermark = source.watermark.as_ref();
                watermark.and_then(|watermark| node.output(parts, rules).into_iter().nth(watermark.column))
            }
            _ => of_pairs.map(|condition| evaluate(condition, &parts.concat(), rules)),
        };
        condition.unwrap_or_default()
    }

    /// [`PathDescription::conjuncts`] of a condition over the columns that an origin emits.
    pub fn conjuncts(&self, origin: usize, condition: &ExprRef) -> Vec<String> {
        evaluate(condition, &self.outputs[origin], self.rules_after(origin)).operands_of(Connective::And)
    }

    /// An origin has these parts.
    pub fn set_parts(&mut self, index: usize, parts: &StoredParts) {
        self.outputs[index] = self.nodes[index].output(parts, self.rules_after(index));
    }

    /// What an operator emits, by origin.
    fn flows(&self, index: usize) -> Vec<TracedStream> {
        let node = &self.nodes[index];
        if node.shape.is_some() {
            return vec![TracedStream {
                origin: index,
                rules: self.rules_after(index),
                columns: self.outputs[index].clone(),
                ..TracedStream::default()
            }];
        }
        let mut flows: Vec<TracedStream> = node
            .producers
            .iter()
            .flat_map(|(producer, _)| self.flows(*producer))
            .collect();
        for flow in &mut flows {
            flow.branch = flow.branch.or((!node.is_chained).then_some(index));
            flow.through.push(index);
            node.operator.spec.properties().trace(flow, &node.operator.schema);
        }
        flows
    }
}

impl<'a> TracedNode<'a> {
    /// `upstream` are the operators before it in the plan's order.
    fn new(
        operator: &'a OperatorNode,
        schemas: Vec<SchemaRef>,
        producers: Vec<(usize, usize)>,
        follows_in_vertex: bool,
        upstream: &[Self],
    ) -> Self {
        let retracts = |input| {
            producers
                .iter()
                .any(|(from, to)| *to == input && upstream[*from].changes)
        };
        let changes: Vec<bool> = (0..schemas.len()).map(retracts).collect();
        let (spec, properties) = (&operator.spec, operator.spec.properties());
        let shape = properties.state_shape();
        debug_assert_eq!(shape.is_some(), properties.state_signature(&schemas).is_some());
        let depth = producers.iter().map(|(from, _)| upstream[*from].depth).max();
        let mirrored_form = match (spec, &shape) {
            (OperatorSpec::Join(join), Some(shape)) => {
                let changes: Vec<bool> = changes.iter().rev().copied().collect();
                let parameters = join.mirrored_parameters();
                parameters.map(|parameters| state_form(spec, shape, &parameters, &changes))
            }
            _ => None,
        };
        Self {
            operator,
            depth: depth.unwrap_or(0) + usize::from(shape.is_some()),
            form: shape
                .as_ref()
                .map(|shape| state_form(spec, shape, &shape.parameters, &changes))
                .unwrap_or_default(),
            mirrored_form,
            shape,
            producers,
            schemas,
            is_chained: follows_in_vertex && !matches!(spec, OperatorSpec::Sink(_)),
            changes: properties.changes(changes.contains(&true)),
            takes_backfill: match spec.semantics().reuse {
                StateReuse::Fills | StateReuse::TakesBackfill => true,
                StateReuse::Joined(join) => join.time.is_none(),
                StateReuse::ByShape | StateReuse::Windows { .. } | StateReuse::Unjoined(_) => {
                    !spec.is_stateful()
                }
            },
            ends_in_upserts: !matches!(spec, OperatorSpec::Sink(table) if !table::takes_upserts(table)),
        }
    }

    /// Whether its state may be read with wider types. Others store values in forms that no conversion knows.
    pub fn converts_types(&self) -> bool {
        use OperatorSpec as Spec;
        matches!(
            self.operator.spec,
            Spec::GroupAggregate(_)
                | Spec::WindowAggregate(_)
                | Spec::SessionAssign(_)
                | Spec::Join(_)
                | Spec::TemporalJoin(_)
                | Spec::Rank(_)
                | Spec::RankWithTies(_)
                | Spec::OverAggregate(_)
                | Spec::TemporalSort(_)
                | Spec::Normalize(_)
                | Spec::Materialize(_)
                | Spec::Recall(_)
                | Spec::Sink(_)
        )
    }

    fn input_schema(&self, number: usize) -> &Schema {
        match self.operator.table() {
            Some(table) => &table.schema,
            None => self.schemas.get(number).unwrap_or(&self.operator.schema),
        }
    }

    fn parts(
        &self,
        schema: &Schema,
        aggregates: Option<&[AggregateSpec]>,
        labels: Vec<String>,
    ) -> Vec<StatePart> {
        let of_call = |(call, label): (&AggregateSpec, String)| StatePart {
            label,
            ty: ColumnType::of(&call.result),
            aggregate: Some(AggregateDescription {
                function: call.function.name().to_owned(),
                argument: call
                    .argument
                    .map(|column| ColumnType::of(schema.field(column).data_type())),
                distinct: call.distinct,
            }),
        };
        let of_column = |column| match &self.operator.spec {
            OperatorSpec::Source(source) => StatePart {
                label: table::column_label(&source.table, column),
                ..column_part(schema, column)
            },
            _ => column_part(schema, column),
        };
        match aggregates {
            Some(calls) => calls.iter().zip(labels).map(of_call).collect(),
            None => (0..schema.fields().len()).map(of_column).collect(),
        }
    }

    /// The columns that an origin emits.
    fn output(&self, parts: &StoredParts, rules: LineageRules) -> Vec<ValueLineage> {
        let mut stream = TracedStream {
            columns: parts.concat(),
            rules,
            ..TracedStream::default()
        };
        let properties = self.operator.spec.properties();
        properties.trace(&mut stream, &self.operator.schema);
        let mut columns = stream.columns;
        columns.truncate(self.operator.schema.fields().len());
        columns.iter_mut().for_each(|column| column.label.clear());
        columns
    }
}

/// [`StateDescription::form`]. `changes`: whether each input has retractions. The text is stored, so it never changes.
fn state_form(spec: &OperatorSpec, shape: &StateShape<'_>, parameters: &str, changes: &[bool]) -> String {
    let mode = |changes: &bool| if *changes { "changes" } else { "inserts" }.to_owned();
    let (key_count, modes) = match spec {
        OperatorSpec::Sink(_) => (0, String::new()),
        _ => (shape.inputs[0].keys.len(), list(changes, mode)),
    };
    format!("{}|{parameters}|{key_count}|{modes}", spec.properties().kind())
}

impl TracedStream {
    /// Appends the remaining columns of `output`, which a stateful operator computes itself.
    pub(crate) fn append_own(&mut self, output: &Schema) {
        let added = 0..output.fields().len().saturating_sub(self.columns.len());
        self.columns
            .extend(added.map(|index| ValueLineage::own(format!("added {index}"))));
    }

    pub(crate) fn column(&self, index: usize) -> ValueLineage {
        self.columns.get(index).cloned().unwrap_or_default()
    }

    /// Appends the remaining columns of `output`. They derive from `source`, which also decides which rows exist.
    pub(crate) fn append_derived(&mut self, source: ValueLineage, output: &Schema) {
        let count = output.fields().len().saturating_sub(self.columns.len());
        let derived = (0..count).map(|index| derive(&index.to_string(), std::slice::from_ref(&source)));
        self.columns.extend(derived);
        self.conditions.push(source);
    }
}

fn column_part(schema: &Schema, column: usize) -> StatePart {
    StatePart {
        label: schema.field(column).name().clone(),
        ty: ColumnType::of(schema.field(column).data_type()),
        aggregate: None,
    }
}

/// `result_type` is part of the literal lineage.
fn aggregate(
    call: &AggregateSpec,
    column: &dyn Fn(usize) -> ValueLineage,
    result_type: Option<String>,
) -> ValueLineage {
    let (argument, filter) = (call.argument.map(column), call.filter.map(column));
    let (function, distinct) = (call.function.name(), if call.distinct { "DISTINCT " } else { "" });
    let id = |value: &Option<ValueLineage>| value.as_ref().map(|value| value.id.clone()).unwrap_or_default();
    let filtered = filter
        .as_ref()
        .map(|filter| format!(" FILTER (WHERE {})", filter.label));
    let shown = argument.as_ref().map_or("*", |argument| &argument.label);
    let result = result_type.unwrap_or_default();
    let id = digest([function, distinct, &id(&argument), &id(&filter), &result]);
    ValueLineage {
        label: format!("{function}({distinct}{shown}){}", filtered.unwrap_or_default()),
        // Only lists count NULLs.
        was_null: call.function != AggregateFunction::List
            && argument.as_ref().is_some_and(|argument| argument.was_null),
        ..ValueLineage::reading(id, argument.iter().chain(&filter))
    }
}
