//! The job graph: vertices (chains of operators) and the edges between them.
//!
//! A graph is rebuilt from SQL text on every process that needs it. Equal graphs have equal fingerprints: all that run one
//! attempt must have the same. Over versions they may differ; then the graph takes over its operators' uids
//! ([`crate::adopt`]).

use crate::dead_letter::SideOutput;
use crate::descriptor::ConnectorDescriptor;
use crate::failed_rows::FailedRowRule;
use crate::guarantee::SinkGuarantee;
use crate::operator::{OperatorSpec, list};
use crate::outdated_state::OutdatedState;
use crate::resnapshot::{ResnapshotEffect, SnapshotSupport};
use crate::retractions::{PartialImages, RepeatedRows, RetractionRule};
use crate::udf::UdfCall;
use arrow::datatypes::{Schema, SchemaRef};
use holdfast_common::config::options::MAX_PARALLELISM;
use holdfast_common::{VertexId, keygroup};
use sha2::{Digest, Sha256};
use std::collections::BTreeMap;
use std::fmt::Write;
use std::sync::Arc;

/// A job, ready to be scheduled.
#[derive(Debug, Clone)]
pub struct JobGraph {
    pub name: String,
    /// Vertices in topological order; `VertexId` is the index.
    pub vertices: Vec<Vertex>,
    pub edges: Vec<Edge>,
    /// Subtasks of the widest vertex: the slots that the job needs.
    pub parallelism: u32,
    /// No vertex follows `parallelism.default`, so a rescale changes nothing. Not part of the fingerprint.
    pub has_fixed_parallelism: bool,
    pub max_parallelism: u32,
    /// Settings from the script's `SET` statements, checked.
    pub settings: BTreeMap<String, String>,
}

/// A chain of operators that runs in one task per subtask.
#[derive(Debug, Clone)]
pub struct Vertex {
    /// Position in the graph.
    pub id: VertexId,
    /// The display name, like `Source: flights -> Calc`.
    pub name: String,
    pub parallelism: u32,
    /// The slot of subtask 0; the others follow it. Above 0 only if the vertex is narrower than its job. Not part of the
    /// fingerprint.
    pub first_slot: u32,
    /// First to last. The first is a source, or takes the in-edges; a sink is last.
    pub chain: Vec<OperatorNode>,
}

impl Vertex {
    #[must_use]
    pub fn slot_of(&self, subtask: u32) -> u32 {
        self.first_slot + subtask
    }

    /// Its subtasks that run in these slots.
    pub fn subtasks_in<'a>(&'a self, slots: &'a [u32]) -> impl Iterator<Item = u32> + 'a {
        let subtasks = slots.iter().filter_map(|slot| slot.checked_sub(self.first_slot));
        subtasks.filter(|subtask| *subtask < self.parallelism)
    }
}

/// One operator of a chain.
#[derive(Debug, Clone)]
pub struct OperatorNode {
    /// Names the operator's state and its files, for as long as the job lives: see [`crate::identity`].
    pub uid: String,
    pub name: String,
    pub spec: OperatorSpec,
    /// Schema of what it emits; for a sink, of what it takes.
    pub schema: SchemaRef,
    /// The lines of the script that it comes from, counted from 1, in their order. Not part of the fingerprint.
    pub lines: Vec<u32>,
    /// How it treats retractions. Not part of the fingerprint.
    pub retractions: RetractionRule,
    /// Set if the rows on which it fails become dead letters. Not part of the fingerprint.
    pub failed_rows: Option<FailedRowRule>,
    /// Why a retraction may miss its row in the state of an old job. Not part of the fingerprint.
    pub outdated: OutdatedState,
}

impl OperatorNode {
    /// The table of a sink or a source.
    #[must_use]
    pub fn table(&self) -> Option<&TableSpec> {
        match &self.spec {
            OperatorSpec::Source(source) => Some(&source.table),
            OperatorSpec::Sink(table) => Some(table),
            _ => None,
        }
    }

    /// The dead-letter table for which the operator has a writer, with the uid that names its committables and files.
    #[must_use]
    pub fn dead_letter_sink(&self) -> Option<(String, &TableSpec)> {
        let own = self.table().and_then(|table| table.dead_letter.as_deref());
        let of_failed_rows = self.failed_rows.as_ref().filter(|rule| rule.has_writer);
        let table = own.or(of_failed_rows.map(|rule| &*rule.dead_letter_table))?;
        Some((SideOutput::DeadLetters.uid(&self.uid), table))
    }
}

/// A table of the script with its connector.
#[derive(Debug, Clone)]
pub struct TableSpec {
    pub name: String,
    /// The `connector` option.
    pub connector: String,
    /// What that connector declares about itself. Set on the tables of a planned graph.
    pub descriptor: &'static ConnectorDescriptor,
    /// All other options of its WITH clause.
    pub options: BTreeMap<String, String>,
    /// Physical columns: what the connector reads or writes (no computed columns).
    pub schema: SchemaRef,
    /// The indexes of source columns that the job does not read; each may be NULL. A format need not parse them.
    pub unread: Vec<usize>,
    /// Columns of the PRIMARY KEY in its order, by their indexes in the schema; empty without one.
    pub primary_key: Vec<usize>,
    /// For a source of changes: the plan needs nothing but the primary key of a retraction, so a format may pass on a
    /// `before` image that lacks the other columns.
    pub retracts_by_key: bool,
    /// For a source of changes: what the plan does with a `before` image that has only the key.
    pub partial_images: PartialImages,
    /// For a source of changes: what the plan does with a snapshot that is sent twice.
    pub repeated_rows: RepeatedRows,
    /// For a source: [`crate::connector::SourceProperties::snapshots`].
    pub snapshots: SnapshotSupport,
    /// For a source of changes: what the plan does with the rows of a resnapshot, and so with a `TRUNCATE`.
    pub resnapshot: ResnapshotEffect,
    /// For the format of a source that may apply truncate events. The connector registry sets it, and no plan has it.
    pub truncate_events: Option<Arc<crate::truncate_events::TruncateEvents>>,
    /// Set if an option refers to a file. The connector registry sets it, and no plan has it.
    pub reload: Option<crate::table_reload::TableReload>,
    /// For a source: the result depends on the order of its rows, so a file must not be read in parallel segments.
    pub needs_order: bool,
    /// For a source: its job is a query that any failure ends, so its server need not keep anything for a later attempt.
    pub is_never_resumed: bool,
    /// For a source: [`crate::connector::SourceProperties::leftover`].
    pub leftover: Option<String>,
    /// For a source: a sink of its job holds changes, so a checkpoint's rows are written only by the time of the next one.
    pub precedes_held_sink: bool,
    /// Its job is in a takeover ([`crate::takeover`]): a sink discards its rows, and a source commits no offsets.
    pub is_muted: bool,
    /// For a muted source of a log: what it reads.
    pub cut: Option<Arc<crate::takeover::SourceCut>>,
    /// For a sink: what a failure does to its table. Not part of the fingerprint.
    pub guarantee: SinkGuarantee,
    /// For a sink: the plan sends it nothing but inserts.
    pub gets_only_inserts: bool,
    /// For a sink with a key: it finds the row of a retraction by its other values too, as a dynamic index does.
    pub needs_old_rows: bool,
    /// For a sink: its INSERT has `ON CONFLICT DO ERROR` or `DO NOTHING`. Not part of the fingerprint.
    pub checks_conflicts: bool,
    /// For a sink: another sink of the job writes its table too.
    pub has_other_writer: bool,
    /// Columns of PARTITIONED BY in its order, by their indexes in the schema.
    pub partitioned_by: Vec<usize>,
    /// For a source: the partitions that it need not read. Not part of the fingerprint.
    pub partition_filter: Option<crate::partition_filter::PartitionFilter>,
    /// For a source: the rows that it need not read. Not part of the fingerprint.
    pub scan_filter: Option<crate::scan_filter::ScanFilter>,
    /// METADATA columns: from the index in the schema to Flink's metadata key, like `timestamp` or `value.source.table`. A
    /// sink's schema has no VIRTUAL ones.
    pub metadata: BTreeMap<usize, String>,
    /// The `n` of `CHAR(n)` and `VARCHAR(n)` columns, by their names: Arrow's types have none.
    pub lengths: BTreeMap<String, u64>,
    /// The table that takes the records which this one rejects ([`crate::dead_letter`]).
    pub dead_letter: Option<Arc<TableSpec>>,
    /// For a source: the table that takes its late rows ([`crate::late_rows`]).
    pub late_rows: Option<Arc<TableSpec>>,
    /// For a sink: the job's `table.local-time-zone`.
    pub zone: crate::zone::Zone,
    /// For a sink: a digest of the filters that its INSERT has after a stateful operator, and that the planner may have pushed
    /// below it; empty without any. Then the ids of its held filters ([`crate::compatibility::with_held_filters`]). Not part of
    /// the fingerprint.
    pub late_filters: String,
}

impl TableSpec {
    /// The dead-letter and late-rows tables that it names.
    pub fn side_tables(&self) -> impl Iterator<Item = &Self> {
        self.dead_letter.iter().chain(&self.late_rows).map(Arc::as_ref)
    }

    /// The same, to change them.
    pub fn side_tables_mut(&mut self) -> impl Iterator<Item = &mut Self> {
        self.dead_letter
            .iter_mut()
            .chain(&mut self.late_rows)
            .map(Arc::make_mut)
    }
}

/// The name of the table that generates the row numbers of a `VALUES` clause.
pub const VALUES_TABLE: &str = "$values";

/// The option of any table that sets how many subtasks read it. The planner reads it, and connectors ignore it.
pub const SCAN_PARALLELISM: &str = "scan.parallelism";
/// The same for the subtasks that write it.
pub const SINK_PARALLELISM: &str = "sink.parallelism";

/// A table without columns, for tests to begin with.
impl Default for TableSpec {
    fn default() -> Self {
        Self {
            name: String::new(),
            connector: String::new(),
            descriptor: ConnectorDescriptor::UNLISTED,
            options: BTreeMap::new(),
            schema: SchemaRef::new(Schema::empty()),
            unread: Vec::new(),
            primary_key: Vec::new(),
            retracts_by_key: false,
            needs_order: false,
            is_never_resumed: false,
            precedes_held_sink: false,
            is_muted: false,
            cut: None,
            guarantee: SinkGuarantee::None,
            gets_only_inserts: false,
            needs_old_rows: false,
            checks_conflicts: false,
            has_other_writer: false,
            partial_images: PartialImages::Harmless,
            repeated_rows: RepeatedRows::Harmless,
            snapshots: SnapshotSupport::None,
            resnapshot: ResnapshotEffect::Duplicates,
            truncate_events: None,
            reload: None,
            partitioned_by: Vec::new(),
            partition_filter: None,
            scan_filter: None,
            metadata: BTreeMap::new(),
            lengths: BTreeMap::new(),
            dead_letter: None,
            late_rows: None,
            leftover: None,
            zone: crate::zone::Zone::UTC,
            late_filters: String::new(),
        }
    }
}

/// Rows go from every subtask of one vertex to subtasks of another.
#[derive(Debug, Clone)]
pub struct Edge {
    /// Position in the graph's list: the channel's identity between workers.
    pub id: u32,
    pub from: VertexId,
    pub to: VertexId,
    /// Which input of the consumer: 1 is the right side of a join. UNION ALL is several edges into one input.
    pub input: u32,
    pub partitioning: Partitioning,
    pub schema: SchemaRef,
    /// Whether the edge carries retractions; otherwise it is append-only.
    pub changes: bool,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Partitioning {
    /// Subtask i to subtask i; equal parallelism.
    Forward,
    /// By key group of these columns.
    Hash(Vec<usize>),
    /// Round-robin by batch.
    Rebalance,
}

impl Partitioning {
    /// Its text in [`JobGraph::canonical_text`]. The fingerprint hashes it, so it never changes.
    fn canonical_text(&self) -> String {
        match self {
            Self::Forward => "Forward".to_owned(),
            Self::Hash(columns) => format!("Hash([{}])", list(columns, usize::to_string)),
            Self::Rebalance => "Rebalance".to_owned(),
        }
    }
}

impl JobGraph {
    /// The source tables that have a [`TableSpec::leftover`].
    pub fn tables_with_leftovers(&self) -> impl Iterator<Item = &TableSpec> {
        let nodes = self.vertices.iter().flat_map(|vertex| &vertex.chain);
        nodes.filter_map(|node| node.table().filter(|table| table.leftover.is_some()))
    }

    /// SHA-256 over a canonical text of the graph, as hexadecimal digits. Of the graph as it was planned: one that has adopted
    /// other uids has another.
    #[must_use]
    pub fn fingerprint(&self) -> String {
        let digest = Sha256::digest(self.canonical_text().as_bytes());
        digest.iter().fold(String::with_capacity(64), |mut text, byte| {
            let _ = write!(text, "{byte:02x}");
            text
        })
    }

    /// Chooses the key groups of a job that starts without state, unless its settings name them. The choice becomes a setting, so
    /// that every version plans the job with it.
    pub fn choose_key_groups(&mut self) {
        let key = MAX_PARALLELISM.info.key;
        let chosen = keygroup::max_parallelism_of_new_job(self.parallelism);
        if !self.settings.contains_key(key) && chosen > self.max_parallelism {
            self.max_parallelism = chosen;
            self.settings.insert(key.to_owned(), chosen.to_string());
        }
    }

    #[must_use]
    pub fn vertex(&self, id: VertexId) -> Option<&Vertex> {
        self.vertices.get(id.0 as usize)
    }

    pub fn inputs(&self, id: VertexId) -> impl Iterator<Item = &Edge> {
        self.edges.iter().filter(move |edge| edge.to == id)
    }

    /// The schemas of a vertex's inputs, by their numbers.
    #[must_use]
    pub fn input_schemas(&self, id: VertexId) -> Vec<SchemaRef> {
        let numbered = |input| self.inputs(id).find(|edge| edge.input == input);
        (0..)
            .map_while(numbered)
            .map(|edge| edge.schema.clone())
            .collect()
    }

    /// The operators of a vertex, each with the schemas of its inputs.
    pub fn operators<'a>(
        &self,
        vertex: &'a Vertex,
    ) -> impl Iterator<Item = (&'a OperatorNode, Vec<SchemaRef>)> + use<'a> {
        let mut inputs = self.input_schemas(vertex.id);
        let chain = vertex.chain.iter();
        chain.map(move |node| (node, std::mem::replace(&mut inputs, vec![node.schema.clone()])))
    }

    pub fn outputs(&self, id: VertexId) -> impl Iterator<Item = &Edge> {
        self.edges.iter().filter(move |edge| edge.from == id)
    }

    /// The operators in or downstream of a vertex that keep state from their input rows.
    #[must_use]
    pub fn stateful_from(&self, first: &Vertex) -> Vec<&OperatorNode> {
        let mut reached = vec![first.id];
        // Vertices are in topological order.
        for vertex in &self.vertices {
            if self.inputs(vertex.id).any(|edge| reached.contains(&edge.from)) {
                reached.push(vertex.id);
            }
        }
        let vertices = self.vertices.iter().filter(|vertex| reached.contains(&vertex.id));
        vertices
            .flat_map(|vertex| &vertex.chain)
            .filter(|node| node.spec.is_stateful() && !matches!(node.spec, OperatorSpec::Source(_)))
            .collect()
    }

    /// The dead-letter and late-rows tables that a vertex writes, each with the uid of its committables.
    pub fn side_sinks<'a>(
        &'a self,
        vertex: &'a Vertex,
    ) -> impl Iterator<Item = (SideOutput, String, &'a TableSpec)> {
        let of_kind = |kind: SideOutput| move |(uid, table): (String, &'a TableSpec)| (kind, uid, table);
        let dead_letters = vertex.chain.iter().filter_map(OperatorNode::dead_letter_sink);
        let late_rows = self.late_rows_sink(vertex).map(of_kind(SideOutput::LateRows));
        dead_letters
            .map(of_kind(SideOutput::DeadLetters))
            .chain(late_rows)
    }

    /// Every table that is written, with the uid of its committables: the sinks, then the dead-letter and late-rows tables.
    pub fn sinks(&self) -> impl Iterator<Item = (String, &TableSpec)> {
        let nodes = self.vertices.iter().flat_map(|v| &v.chain);
        let sinks = nodes.filter_map(|node| match &node.spec {
            OperatorSpec::Sink(table) => Some((node.uid.clone(), table)),
            _ => None,
        });
        let beside = self.vertices.iter().flat_map(|vertex| self.side_sinks(vertex));
        sinks.chain(beside.map(|(_, uid, table)| (uid, table)))
    }

    /// All calls of user-defined functions, in the order of the operators.
    #[must_use]
    pub fn udf_calls(&self) -> Vec<&Arc<UdfCall>> {
        let nodes = self.vertices.iter().flat_map(|vertex| &vertex.chain);
        nodes.flat_map(|node| node.spec.udf_calls()).collect()
    }

    /// One line per operator and edge, stable over processes and builds of one version.
    #[must_use]
    pub fn canonical_text(&self) -> String {
        let mut text = format!("parallelism {} max {}\n", self.parallelism, self.max_parallelism);
        for vertex in &self.vertices {
            let _ = writeln!(
                text,
                "vertex {} x{} {}",
                vertex.id, vertex.parallelism, vertex.name
            );
            for node in &vertex.chain {
                let _ = writeln!(text, "  {} {}", node.uid, node.spec.properties().text());
                for call in node.spec.udf_calls() {
                    let _ = writeln!(text, "    code {}", call.function.code_digest());
                }
                for field in node.schema.fields() {
                    let _ = writeln!(text, "    {}: {}", field.name(), field.data_type());
                }
            }
        }
        for edge in &self.edges {
            let _ = writeln!(
                text,
                "edge {} {}->{}.{} {}{}",
                edge.id,
                edge.from,
                edge.to,
                edge.input,
                edge.partitioning.canonical_text(),
                if edge.changes { " changes" } else { "" }
            );
        }
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_hashed_text_of_a_partitioning_is_pinned() {
        assert_eq!(Partitioning::Forward.canonical_text(), "Forward");
        assert_eq!(Partitioning::Rebalance.canonical_text(), "Rebalance");
        assert_eq!(Partitioning::Hash(Vec::new()).canonical_text(), "Hash([])");
        assert_eq!(Partitioning::Hash(vec![2, 0]).canonical_text(), "Hash([2, 0])");
    }
}
