//! `/v1/jobs/:id/plan` and EXPLAIN: the job graph in the shape of Flink's JSON plan.

use holdfast_common::secrets;
use holdfast_dataflow::compatibility::StateReport;
use holdfast_dataflow::connector::ConnectorRegistry;
use holdfast_dataflow::graph::{Edge, JobGraph, Partitioning, Vertex};
use holdfast_dataflow::operator::OperatorSpec;
use holdfast_dataflow::state_query::shown_settings;
use serde::{Deserialize, Serialize};
use std::collections::BTreeMap;

/// Response of `/v1/jobs/:id/plan`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobPlanInfo {
    /// The plan.
    pub plan: PlanInfo,
}

/// The plan.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlanInfo {
    /// The job's id; empty for a script that is only explained.
    pub jid: String,
    /// The job's name.
    pub name: String,
    /// Always STREAMING.
    #[serde(rename = "type")]
    pub kind: String,
    /// Vertices, sinks last.
    pub nodes: Vec<PlanNode>,
}

/// A vertex.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlanNode {
    /// Its identity in every answer.
    pub id: String,
    /// Subtasks.
    pub parallelism: u32,
    /// Its name (Flink calls it so).
    pub description: String,
    /// Flink's field of batch plans.
    #[serde(default)]
    pub operator: String,
    /// The same.
    #[serde(default)]
    pub operator_strategy: String,
    /// The same.
    #[serde(default)]
    pub optimizer_properties: BTreeMap<String, String>,
    /// The operators of its chain.
    pub operators: Vec<String>,
    /// The same, with where they come from.
    #[serde(default)]
    pub chain: Vec<PlanOperator>,
    /// Where its rows come from.
    #[serde(default)]
    pub inputs: Vec<PlanInput>,
}

/// An operator of a chain.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlanOperator {
    /// The display name.
    pub name: String,
    /// Lines of the job's script, from 1.
    pub lines: Vec<u32>,
}

/// An edge, seen from its consumer.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlanInput {
    /// Which input.
    pub num: u32,
    /// The producer.
    pub id: String,
    /// FORWARD, HASH or REBALANCE.
    pub ship_strategy: String,
    /// Flink's field.
    pub exchange: String,
}

/// The plan of a graph.
#[must_use]
pub fn job_plan(jid: &str, name: &str, graph: &JobGraph) -> PlanInfo {
    PlanInfo {
        jid: jid.to_owned(),
        name: name.to_owned(),
        kind: "STREAMING".to_owned(),
        nodes: graph.vertices.iter().map(|vertex| node(graph, vertex)).collect(),
    }
}

fn node(graph: &JobGraph, vertex: &Vertex) -> PlanNode {
    PlanNode {
        id: vertex.id.to_rest(),
        parallelism: vertex.parallelism,
        description: vertex.name.clone(),
        operator: String::new(),
        operator_strategy: String::new(),
        optimizer_properties: BTreeMap::new(),
        operators: vertex.chain.iter().map(|o| o.name.clone()).collect(),
        chain: vertex
            .chain
            .iter()
            .map(|o| PlanOperator {
                name: o.name.clone(),
                lines: o.lines.clone(),
            })
            .collect(),
        inputs: graph.inputs(vertex.id).map(input).collect(),
    }
}

fn input(edge: &Edge) -> PlanInput {
    let strategy = match &edge.partitioning {
        Partitioning::Forward => "FORWARD",
        Partitioning::Hash(_) => "HASH",
        Partitioning::Rebalance => "REBALANCE",
    };
    PlanInput {
        num: edge.input,
        id: edge.from.to_rest(),
        ship_strategy: strategy.to_owned(),
        exchange: "pipelined_bounded".to_owned(),
    }
}

/// Response of `/v1/sql/explain`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize)]
pub struct ExplainResponse {
    /// The script's first job.
    #[serde(flatten)]
    first: Option<JobExplanation>,
    /// All its jobs, if it has several.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    jobs: Vec<JobExplanation>,
    /// What has no effect in the script.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    warnings: Vec<String>,
}

impl ExplainResponse {
    /// The response for a script with these jobs and warnings.
    #[must_use]
    pub fn of(mut jobs: Vec<JobExplanation>, warnings: impl IntoIterator<Item = impl ToString>) -> Self {
        let warnings = warnings.into_iter().map(|warning| warning.to_string()).collect();
        let first = if jobs.len() > 1 {
            jobs.first().cloned()
        } else {
            jobs.pop()
        };
        Self {
            first,
            jobs,
            warnings,
        }
    }
}

/// What one job would be.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JobExplanation {
    /// The job's name.
    pub name: String,
    /// Slots that it would take.
    pub parallelism: u32,
    /// Key groups.
    pub max_parallelism: u32,
    /// Digest of the plan.
    pub fingerprint: String,
    /// The plan as text.
    pub text: String,
    /// The plan for programs.
    pub plan: PlanInfo,
    /// Whether all its sources end.
    #[serde(default)]
    pub bounded: bool,
    /// Where results go.
    pub sinks: Vec<SinkInfo>,
    /// The settings in force that are not defaults.
    pub settings: BTreeMap<String, String>,
    /// Of a script with `execution.state-recovery.path`: what becomes of that state.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub state: Option<StateReport>,
    /// Why the job may not start from it.
    #[serde(default, skip_serializing_if = "Option::is_none", rename = "refusal")]
    pub restore_error: Option<String>,
}

/// A sink of a job.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SinkInfo {
    /// The table.
    pub table: String,
    /// Its connector.
    pub connector: String,
    /// The directory where results become visible; null for sinks without one.
    pub location: Option<String>,
    /// The table's columns.
    pub columns: Vec<String>,
}

/// Whether all sources of a job end.
#[must_use]
pub fn is_bounded(graph: &JobGraph) -> bool {
    let mut operators = graph.vertices.iter().flat_map(|vertex| &vertex.chain);
    !operators.any(|o| matches!(&o.spec, OperatorSpec::Source(source) if !source.bounded))
}

/// What a script would become.
#[must_use]
pub fn explain_job(graph: &JobGraph, registry: &dyn ConnectorRegistry, text: String) -> JobExplanation {
    JobExplanation {
        bounded: is_bounded(graph),
        name: graph.name.clone(),
        parallelism: graph.parallelism,
        max_parallelism: graph.max_parallelism,
        fingerprint: graph.fingerprint(),
        text,
        plan: job_plan("", &graph.name, graph),
        sinks: graph
            .sinks()
            .map(|(_, table)| SinkInfo {
                table: table.name.clone(),
                connector: table.connector.clone(),
                location: registry
                    .sink(table)
                    .ok()
                    .and_then(|sink| sink.properties().location)
                    .map(|location| secrets::shown("", &location)),
                columns: table.schema.fields().iter().map(|f| f.name().clone()).collect(),
            })
            .collect(),
        settings: shown_settings(&graph.settings),
        state: None,
        restore_error: None,
    }
}
