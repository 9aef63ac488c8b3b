//! What every job graph keeps, whatever the script.

use arrow::datatypes::{DataType, Schema, SchemaRef};
use holdfast_dataflow::graph::{Edge, JobGraph, OperatorNode, Partitioning};
use holdfast_dataflow::operator::{
    CalcSpec, JoinKind, JoinSpec, OperatorSpec, WindowAggregateSpec, WindowOutput,
};
use std::collections::BTreeSet;

/// Panics if the graph breaks a rule that workers rely on.
pub(super) fn check(graph: &JobGraph) {
    let text = graph.canonical_text();
    let mut uids = BTreeSet::new();
    assert!(graph.sinks().count() > 0, "{text}");
    for (index, vertex) in graph.vertices.iter().enumerate() {
        assert_eq!(vertex.id.0 as usize, index, "{text}");
        assert!(
            vertex.parallelism >= 1 && vertex.parallelism <= graph.parallelism,
            "{text}"
        );
        let inputs: Vec<&Edge> = graph.inputs(vertex.id).collect();
        let is_source = matches!(vertex.chain[0].spec, OperatorSpec::Source(_));
        assert_eq!(is_source, inputs.is_empty(), "vertex {index}: {text}");
        for edge in &inputs {
            check_edge(graph, edge);
            assert_eq!(
                edge.schema,
                graph.input_schemas(vertex.id)[edge.input as usize],
                "{text}"
            );
        }
        let mut changes = inputs.iter().any(|edge| edge.changes);
        if let OperatorSpec::Join(join) = &vertex.chain[0].spec {
            check_join(join, &vertex.chain[0], &graph.input_schemas(vertex.id));
        }
        let mut schema = inputs.first().map(|edge| edge.schema.as_ref().clone());
        for (index, node) in vertex.chain.iter().enumerate() {
            assert!(uids.insert(node.uid.clone()), "{} twice: {text}", node.uid);
            let is_sink = matches!(node.spec, OperatorSpec::Sink(_));
            if is_sink {
                assert_eq!(index + 1, vertex.chain.len(), "{text}");
                assert_eq!(graph.outputs(vertex.id).count(), 0, "{text}");
            } else if index + 1 == vertex.chain.len() {
                assert!(graph.outputs(vertex.id).count() > 0, "{text}");
            }
            check_node(node, schema.as_ref(), index);
            changes = check_changes(node, changes);
            schema = Some(node.schema.as_ref().clone());
        }
        assert!(
            graph.outputs(vertex.id).all(|edge| edge.changes == changes),
            "{text}"
        );
    }
    for (index, edge) in graph.edges.iter().enumerate() {
        assert_eq!(edge.id as usize, index);
        assert!(edge.from < edge.to, "{text}");
    }
}

fn check_edge(graph: &JobGraph, edge: &Edge) {
    let from = graph.vertex(edge.from).unwrap();
    let to = graph.vertex(edge.to).unwrap();
    assert_eq!(edge.schema, from.chain.last().unwrap().schema);
    match &edge.partitioning {
        Partitioning::Forward => assert_eq!(from.parallelism, to.parallelism),
        Partitioning::Rebalance => assert!(!edge.changes || to.parallelism == 1),
        Partitioning::Hash(columns) => {
            assert!(!columns.is_empty());
            assert!(columns.iter().all(|c| *c < edge.schema.fields().len()));
        }
    }
    let keys = match &to.chain[0].spec {
        OperatorSpec::SessionAssign(spec) => &spec.keys,
        OperatorSpec::WindowAggregate(spec) => &spec.keys,
        OperatorSpec::GroupAggregate(spec) => &spec.keys,
        OperatorSpec::Join(spec) => &spec.sides[edge.input as usize].keys,
        OperatorSpec::TemporalJoin(spec) => &spec.keys[edge.input as usize],
        OperatorSpec::FiringWindow(spec) => &spec.aggregate.keys,
        OperatorSpec::Rank(spec) => &spec.keys,
        OperatorSpec::RankWithTies(spec) => &spec.keys,
        OperatorSpec::OverAggregate(spec) => &spec.window.keys,
        OperatorSpec::UpdatingOver(spec) => &spec.window.keys,
        OperatorSpec::BatchSort(spec) => &spec.keys,
        OperatorSpec::Normalize(spec) => &spec.keys,
        OperatorSpec::Materialize(spec) => &spec.keys,
        OperatorSpec::Recall(spec) => &spec.keys,
        OperatorSpec::MatchRecognize(spec) => &spec.keys,
        _ => return,
    };
    match &edge.partitioning {
        Partitioning::Hash(columns) => assert_eq!(columns, keys),
        _ => assert!(keys.is_empty() && to.parallelism == 1, "{}", to.name),
    }
}

/// Whether an operator emits changes. It must know whether it takes some.
fn check_changes(node: &OperatorNode, takes_changes: bool) -> bool {
    match &node.spec {
        OperatorSpec::MatchRecognize(_) => assert!(!takes_changes),
        OperatorSpec::GroupAggregate(spec) => assert_eq!(spec.retracts, takes_changes),
        OperatorSpec::Rank(spec) => assert_eq!(spec.retracts, takes_changes),
        OperatorSpec::RankWithTies(spec) => assert_eq!(spec.retracts, takes_changes),
        OperatorSpec::BatchSort(spec) => assert_eq!(spec.retracts, takes_changes),
        OperatorSpec::OverAggregate(_) | OperatorSpec::TemporalSort(_) => assert!(!takes_changes),
        OperatorSpec::WindowAggregate(spec) => assert_eq!(spec.retracts, takes_changes),
        OperatorSpec::Join(JoinSpec { time: Some(_), .. }) | OperatorSpec::SessionAssign(_) => {
            assert!(!takes_changes)
        }
        _ => {}
    }
    assert!(!node.lines.is_empty(), "{} has no line", node.name);
    node.spec.properties().changes(takes_changes)
}

fn check_join(join: &JoinSpec, node: &OperatorNode, inputs: &[SchemaRef]) {
    let keys = |side: usize| {
        join.sides[side]
            .keys
            .iter()
            .map(move |key| inputs[side].field(*key).data_type())
    };
    assert!(keys(0).eq(keys(1)) && keys(0).count() == join.nulls_equal.len());
    let emitted = if matches!(join.kind, JoinKind::Semi | JoinKind::Anti) {
        &inputs[..1]
    } else {
        inputs
    };
    let columns = emitted.iter().flat_map(|input| input.fields());
    assert!(
        columns
            .map(|f| f.data_type())
            .eq(node.schema.fields().iter().map(|f| f.data_type()))
    );
}

fn types(schema: &Schema) -> Vec<(&str, &DataType)> {
    schema
        .fields()
        .iter()
        .map(|f| (f.name().as_str(), f.data_type()))
        .collect()
}

fn check_node(node: &OperatorNode, input: Option<&Schema>, index: usize) {
    let names: BTreeSet<&String> = node.schema.fields().iter().map(|f| f.name()).collect();
    assert_eq!(names.len(), node.schema.fields().len(), "{:?}", node.schema);
    match &node.spec {
        OperatorSpec::Source(source) => {
            assert_eq!(index, 0);
            if source.computed.is_none() {
                assert_eq!(node.schema, source.table.schema);
            }
            if let Some(watermark) = &source.watermark {
                let ty = node.schema.field(watermark.column).data_type();
                assert!(matches!(ty, DataType::Timestamp(..)));
            }
        }
        OperatorSpec::Calc(calc) => check_calc(calc, node, input.unwrap()),
        OperatorSpec::WindowAssign(assign) => {
            let input = input.unwrap();
            assert_eq!(node.schema.fields().len(), input.fields().len() + 3);
            assert!(matches!(
                input.field(assign.time_column).data_type(),
                DataType::Timestamp(..)
            ));
        }
        OperatorSpec::WindowAggregate(spec) => check_aggregate(spec, node, input.unwrap()),

        OperatorSpec::Sink(table) => {
            assert_eq!(node.schema, table.schema);
            assert_eq!(types(input.unwrap()), types(&table.schema));
        }
        _ => assert!(input.is_some()),
    }
}

fn check_calc(calc: &CalcSpec, node: &OperatorNode, input: &Schema) {
    assert_eq!(calc.schema, node.schema);
    match &calc.projection {
        Some(projection) => assert_eq!(projection.len(), node.schema.fields().len()),
        None => {
            assert!(calc.filter.is_some());
            assert_eq!(types(input), types(&node.schema));
        }
    }
}

fn check_aggregate(spec: &WindowAggregateSpec, node: &OperatorNode, input: &Schema) {
    let timestamp = |ty: &DataType| matches!(ty, DataType::Timestamp(..));
    assert!(timestamp(input.field(spec.time_column).data_type()));
    assert_eq!(spec.output.len(), node.schema.fields().len());
    for (output, field) in spec.output.iter().zip(node.schema.fields()) {
        match output {
            WindowOutput::Key(k) => assert_eq!(field.data_type(), input.field(spec.keys[*k]).data_type()),
            WindowOutput::Aggregate(a) => assert_eq!(*field.data_type(), spec.aggregates[*a].result),
            WindowOutput::Start | WindowOutput::End | WindowOutput::Time => {
                assert!(timestamp(field.data_type()));
            }
        }
    }
    for aggregate in &spec.aggregates {
        assert!(aggregate.argument.is_none_or(|a| a < input.fields().len()));
        if let Some(filter) = aggregate.filter {
            assert_eq!(*input.field(filter).data_type(), DataType::Boolean);
        }
    }
}
