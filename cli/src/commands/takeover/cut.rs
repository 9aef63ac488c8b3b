//! Makes the cut of a takeover from Flink's position, and checks it against what Kafka has. Pure, but for its [`TakeoverLogs`].

use super::analysis::PlanAnalysis;
use super::flink::{FlinkOperator, FlinkPosition, OpenPartFile, SavepointCause};
use super::probe::{OffsetRanges, SAMPLE_RECORDS, TimeSample};
use super::report::{SourceAssessment, TakeoverAssessment, TakeoverFinding};
use super::watermarks::{GivenWatermark, stored_watermark, unknown_watermark};
use holdfast_dataflow::connector::{Changelog, ConnectorError};
use holdfast_dataflow::graph::JobGraph;
use holdfast_dataflow::operator::SourceSpec;
use holdfast_dataflow::takeover::{LogExtent, RequiredHistory, SourceCut, TakeoverCut, TakeoverRole};
use holdfast_worker::operators::WindowEnds;
use std::collections::{BTreeMap, BTreeSet};

/// Flink's offsets of a partition from which it has emitted nothing, and where it was to start.
const FLINK_EARLIEST: i64 = -2;
const FLINK_COMMITTED: i64 = -3;

/// The servers of a job's logs. Each call may block.
pub trait TakeoverLogs {
    fn extents(&self, source: &SourceSpec) -> Result<BTreeMap<String, LogExtent>, ConnectorError>;
    fn changelog(&self, source: &SourceSpec) -> Changelog;
    fn sample(&self, source: &SourceSpec, ranges: OffsetRanges) -> BTreeMap<String, TimeSample>;
}

/// What a cut is made from.
pub struct CutRequest<'a> {
    pub graph: &'a JobGraph,
    pub analysis: &'a PlanAnalysis,
    /// `None` in a dry run that goes by the consumer groups.
    pub flink: Option<&'a FlinkPosition>,
    /// The job writes from this cut on.
    pub is_final: bool,
    pub watermarks: &'a [GivenWatermark],
    /// The sink tables of the script's other jobs. Those jobs may use the same consumer groups.
    pub other_sinks: &'a [String],
    /// The cut of the muted job, if it runs already.
    pub previous: Option<&'a TakeoverCut>,
}

struct CutDraft<'a> {
    uid: &'a str,
    spec: &'a SourceSpec,
    extents: BTreeMap<String, LogExtent>,
    previous: Option<&'a SourceCut>,
    cut: SourceCut,
    report: SourceAssessment,
}

impl CutRequest<'_> {
    pub fn decide(
        &self,
        logs: &dyn TakeoverLogs,
    ) -> Result<(TakeoverCut, TakeoverAssessment), ConnectorError> {
        let mut drafts = Vec::new();
        for (node, spec) in self.graph.sources() {
            if TakeoverRole::of(spec) != Some(TakeoverRole::ReadsToCut) {
                continue;
            }
            let mut draft = CutDraft {
                uid: &node.uid,
                spec,
                extents: logs.extents(spec)?,
                previous: self.previous.and_then(|cut| cut.sources.get(&node.uid)),
                cut: SourceCut::default(),
                report: SourceAssessment::default(),
            };
            draft.find_ends(self);
            draft.find_watermark(self, logs);
            drafts.push(draft);
        }
        // An operator waits for the slowest of its sources.
        let timed = drafts
            .iter()
            .filter(|draft| self.analysis.timed_sources.contains(draft.uid));
        let slowest_ms = timed.map(|draft| draft.cut.watermark_ms).min().flatten();
        let mut cut = TakeoverCut::default();
        let mut assessment = TakeoverAssessment {
            name: self.graph.name.clone(),
            queries: self.analysis.queries.clone(),
            sources: Vec::new(),
            findings: self.findings(),
        };
        for mut draft in drafts {
            let history = self.analysis.history.get(draft.uid).copied();
            draft.find_starts(history.unwrap_or(RequiredHistory::All), slowest_ms, logs);
            let earlier_end = |split: &String| Some(draft.previous?.offsets.get(split)?.1);
            let ranges = draft.cut.offsets.iter();
            let records =
                ranges.map(|(split, (start, end))| (end - earlier_end(split).unwrap_or(*start)).max(0));
            let records = records.sum::<i64>().unsigned_abs();
            assessment.sources.push(SourceAssessment {
                table: draft.spec.table.name.clone(),
                partitions: draft.extents.len(),
                records,
                watermark_ms: draft.cut.watermark_ms,
                ..draft.report
            });
            cut.sources.insert(draft.uid.to_owned(), draft.cut);
        }
        Ok((cut, assessment))
    }

    fn findings(&self) -> Vec<TakeoverFinding> {
        let mut findings = Vec::new();
        if self.graph.sources().all(|(_, source)| source.bounded) {
            let text =
                "all its sources are bounded; let Flink finish the job, or run it again with `holdfast run`";
            findings.push(TakeoverFinding::error(text.to_owned()));
        }
        for table in self.watermarks.iter().filter_map(|given| given.table.as_ref()) {
            if self
                .graph
                .sources()
                .all(|(_, source)| source.table.name != *table)
            {
                findings.push(TakeoverFinding::error(format!(
                    "--watermark names '{table}', which the job does not read"
                )));
            }
        }
        let operators = || self.flink.iter().flat_map(|flink| &flink.operators);
        let is_own = |sink: &String| self.analysis.queries.iter().any(|query| query.sink == *sink);
        for sink in self.other_sinks.iter().filter(|sink| !is_own(sink)) {
            let prefix = format!("{sink}[");
            if operators().any(|operator| operator.name.trim_start_matches("Sink: ").starts_with(&prefix)) {
                findings.push(TakeoverFinding::error(format!(
                    "Flink's savepoint is that of the script's job into '{sink}'"
                )));
            }
        }
        let Some(flink) = self.flink.filter(|_| self.is_final) else {
            return findings;
        };
        let difference = match flink.cause {
            SavepointCause::Stop => None,
            SavepointCause::Drain if self.analysis.firing.is_empty() => None,
            SavepointCause::Drain => {
                Some("`flink stop --drain` has written incomplete windows, which are written again")
            }
            SavepointCause::Other => Some(
                "the savepoint is not known to come from `flink stop`, so Flink may still be writing, or may have written later \
                 rows, or may not have committed the last ones",
            ),
        };
        for operator in operators().filter(|operator| operator.has_rows_in_flight) {
            findings.push(TakeoverFinding::difference(format!(
                "the savepoint holds rows that waited for an asynchronous call in '{}', and that would be lost; resume Flink's \
                 job, and stop it while its input is quiet",
                operator.name
            )));
        }
        let open_files = flink.operators.iter().flat_map(|operator| &operator.open_files);
        let differences = difference.map(str::to_owned).into_iter();
        findings.extend(
            differences
                .chain(open_files.filter_map(OpenPartFile::obstacle))
                .map(TakeoverFinding::difference),
        );
        findings
    }
}

impl CutDraft<'_> {
    /// Reports a finding for the first partition that has it.
    fn report_first(&mut self, splits: &[String], finding: fn(String) -> TakeoverFinding, text: &str) {
        if let Some(first) = splits.first() {
            let more = match splits.len() - 1 {
                0 => String::new(),
                more => format!(" (and {more} more)"),
            };
            let split = self.spec.table.descriptor.splits.describe(first);
            self.report
                .findings
                .push(finding(format!("{split}{more}: {text}")));
        }
    }

    /// The offsets of Flink's source for this table, by its name or else by its partitions.
    fn flink_offsets(&mut self, operators: &[FlinkOperator]) -> BTreeMap<String, i64> {
        let name = &self.spec.table.name;
        let reads_topic = |operator: &&FlinkOperator| {
            operator
                .offsets
                .keys()
                .any(|split| self.extents.contains_key(split))
        };
        let mut candidates: Vec<&FlinkOperator> = operators.iter().filter(reads_topic).collect();
        // The name is `Source: orders[1]` or `Source: KafkaSource-catalog.database.orders`, by the connector's release.
        let has_name = |operator: &&FlinkOperator| {
            operator.name.starts_with(&format!("Source: {name}["))
                || operator.name.ends_with(&format!(".{name}"))
        };
        if candidates.iter().any(has_name) {
            candidates.retain(has_name);
        }
        let Some(first) = candidates.first() else {
            self.report.findings.push(TakeoverFinding::error(format!(
                "Flink's savepoint has no offsets for the topics of table '{name}' that Kafka has; is it the savepoint of this script?"
            )));
            return BTreeMap::new();
        };
        if candidates.iter().any(|other| other.offsets != first.offsets) {
            self.report.findings.push(TakeoverFinding::error(format!(
                "several of Flink's sources read the topics of table '{name}', and are at different offsets; resume Flink's job \
                 from the savepoint, and stop it while nothing is written to those topics"
            )));
        }
        first.offsets.clone()
    }

    fn find_ends(&mut self, request: &CutRequest<'_>) {
        let offsets = match request.flink {
            Some(flink) => self.flink_offsets(&flink.operators),
            None => {
                let extents = self.extents.iter();
                let by_group = |extent: &LogExtent| {
                    extent
                        .committed
                        .unwrap_or(extent.end)
                        .clamp(extent.oldest, extent.end.max(extent.oldest))
                };
                extents
                    .map(|(split, extent)| (split.clone(), by_group(extent)))
                    .collect()
            }
        };
        let [mut unstarted, mut beyond, mut deleted, mut moved, mut older] = [const { Vec::new() }; 5];
        for (split, extent) in &self.extents {
            let earlier = self
                .previous
                .and_then(|cut| cut.offsets.get(split))
                .map(|(_, end)| *end);
            let unread = extent.oldest.max(earlier.unwrap_or(0));
            let end = match (offsets.get(split).copied(), extent.committed) {
                (Some(offset @ 0..), _) | (Some(FLINK_COMMITTED), Some(offset)) => offset,
                (None | Some(FLINK_EARLIEST), _) => unread,
                (Some(_), _) => {
                    unstarted.extend((request.is_final && extent.end > unread).then(|| split.clone()));
                    unread
                }
            };
            let has_moved = request.is_final && extent.committed.is_some_and(|committed| committed > end);
            for (splits, is_so) in [
                (&mut beyond, end > extent.end),
                (&mut deleted, end < extent.oldest),
                (&mut moved, has_moved && offsets.contains_key(split)),
                (
                    &mut older,
                    request.flink.is_some() && earlier.is_some_and(|earlier| end < earlier),
                ),
            ] {
                splits.extend(is_so.then(|| split.clone()));
            }
            let end = end.max(extent.oldest);
            self.cut.offsets.insert(split.clone(), (end, end));
        }
        let (error, difference) = (TakeoverFinding::error, TakeoverFinding::difference);
        self.report_first(
            &beyond,
            error,
            "Flink's offset is beyond its end, so the topic is not the one that Flink has read",
        );
        self.report_first(
            &older,
            error,
            "the warm-up has read past this offset of Flink's; cancel the job, and start again",
        );
        self.report_first(
            &deleted,
            difference,
            "Kafka has deleted records that Flink has not read",
        );
        let of_group = match request.other_sinks.is_empty() {
            true => TakeoverFinding::difference,
            false => TakeoverFinding::note,
        };
        self.report_first(
            &moved,
            of_group,
            "the consumer group is past the savepoint, so a job has run since; if that was this job, rows would repeat",
        );
        self.report_first(
            &unstarted,
            difference,
            "Flink has read no record and stored no offset, so it is read from its beginning",
        );
    }

    fn find_watermark(&mut self, request: &CutRequest<'_>, logs: &dyn TakeoverLogs) {
        let analysis = request.analysis;
        if self.spec.watermark.is_none() || !analysis.timed_sources.contains(self.uid) {
            return;
        }
        let name = &self.spec.table.name;
        let given_for = |table: Option<&String>| {
            request
                .watermarks
                .iter()
                .find(|given| given.table.as_ref() == table)
        };
        let given = given_for(Some(name))
            .or(given_for(None))
            .map(|given| given.watermark_ms);
        let fires = analysis
            .firing
            .iter()
            .any(|operator| operator.sources.contains(self.uid));
        let stored = request.flink.filter(|_| fires).and_then(|flink| {
            stored_watermark(&analysis.firing, &flink.operators, &WindowEnds::of(request.graph))
        });
        let earlier_ms = self.previous.and_then(|cut| cut.watermark_ms);
        if let Some(exact_ms) = given.or(stored) {
            if earlier_ms.is_some_and(|earlier_ms| earlier_ms > exact_ms) {
                self.report.findings.push(TakeoverFinding::error(format!(
                    "the warm-up has passed Flink's watermark of '{name}'; cancel the job, and start again"
                )));
            }
            self.cut.watermark_ms = Some(exact_ms).filter(|ms| *ms != i64::MIN);
            return;
        }
        self.report.findings.extend(fires.then(|| match request.flink {
            Some(flink) => TakeoverFinding::difference(unknown_watermark(name, &flink.operators)),
            None => TakeoverFinding::note(
                "Flink's savepoint has the watermark only for window table functions; other operators need --watermark".to_owned(),
            ),
        }));
        let last_records = self.cut.offsets.iter().map(|(split, (_, end))| {
            let oldest = self.extents.get(split).map_or(0, |extent| extent.oldest);
            (split.clone(), ((end - SAMPLE_RECORDS).max(oldest), *end))
        });
        let samples = logs.sample(self.spec, last_records.collect());
        let estimate_ms = samples.values().map(|sample| sample.watermark_ms).min();
        self.cut.watermark_ms = estimate_ms.max(earlier_ms);
    }

    fn find_starts(&mut self, history: RequiredHistory, slowest_ms: Option<i64>, logs: &dyn TakeoverLogs) {
        self.report.has_history = true;
        if let Some(previous) = self.previous {
            for (split, (start, _)) in &mut self.cut.offsets {
                let oldest = self.extents.get(split).map_or(0, |extent| extent.oldest);
                *start = previous.offsets.get(split).map_or(oldest, |(start, _)| *start);
            }
            return;
        }
        if history == RequiredHistory::Nothing {
            return;
        }
        let keeps_last_rows = logs.changelog(self.spec) == Changelog::Upsert;
        let [mut deleted, mut compacted, mut unknown] = [const { Vec::new() }; 3];
        for (split, (start, end)) in &mut self.cut.offsets {
            let extent = &self.extents[split];
            let first = extent.start.unwrap_or(0);
            *start = first.max(extent.oldest).min(*end);
            // Compaction leaves the oldest offset as it is, so only a deletion moves it.
            deleted.extend((first < extent.oldest).then(|| split.clone()));
            let may_be_compacted = extent.is_compacted.unwrap_or(history == RequiredHistory::All);
            compacted.extend((may_be_compacted && !keeps_last_rows).then(|| split.clone()));
            unknown
                .extend((extent.start.is_none() && history == RequiredHistory::All).then(|| split.clone()));
        }
        if let (RequiredHistory::Recent(span_ms), Some(watermark_ms)) = (history, slowest_ms) {
            // Any record that Kafka still has may belong to an open window, so none is skipped.
            let sufficient =
                self.have_deleted_only_older_rows(&deleted, watermark_ms.saturating_sub(span_ms), logs);
            let assumption = "the oldest records that Kafka has show that the deleted ones are in closed windows; that holds \
                              unless those oldest records are all late";
            self.report
                .findings
                .extend((!sufficient.is_empty()).then(|| TakeoverFinding::note(assumption.to_owned())));
            deleted.retain(|split| !sufficient.contains(split));
        }
        self.report.has_history = deleted.is_empty() && compacted.is_empty();
        let difference = TakeoverFinding::difference;
        self.report_first(
            &deleted,
            difference,
            "Kafka has deleted records that the state may depend on",
        );
        self.report_first(
            &compacted,
            difference,
            "the topic is compacted, or its 'cleanup.policy' cannot be read (DescribeConfigs), so it may lack records that the state depends on",
        );
        let advice = "it is unknown where Flink's job has started, so the replay starts at the oldest record; set \
                      'scan.startup.mode' to 'earliest-offset', 'timestamp' or 'specific-offsets' to say where";
        self.report_first(&unknown, difference, advice);
    }

    /// Those of the splits whose oldest records show that the deleted ones before them are older than `needed_ms`.
    fn have_deleted_only_older_rows(
        &self,
        splits: &[String],
        needed_ms: i64,
        logs: &dyn TakeoverLogs,
    ) -> BTreeSet<String> {
        let ranges = self
            .cut
            .offsets
            .iter()
            .filter(|(split, _)| splits.contains(split));
        let oldest =
            ranges.map(|(split, (start, end))| (split.clone(), (*start, (start + SAMPLE_RECORDS).min(*end))));
        let mut samples = logs.sample(self.spec, oldest.collect());
        samples.retain(|_, sample| sample.earlier_below_ms <= needed_ms);
        samples.into_keys().collect()
    }
}
