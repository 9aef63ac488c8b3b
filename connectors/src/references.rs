//! `${env:NAME}` and `${file:/path}` in the values of options.
//!
//! Plans keep the reference, and planning validates a table with placeholders, so every process builds the same plan whatever
//! it can read. The value is resolved when a reader, a writer or a commit starts, and is redacted from their errors. Any other
//! `${…}` keeps a new job from starting.
// A wrapper that leaves a method to its default would change the connector in silence.
#![warn(clippy::missing_trait_methods)]

use crate::registry::factory_of;
use crate::rotation::SecretWatch;
use arrow::array::ArrayRef;
use arrow::record_batch::RecordBatch;
use holdfast_common::secrets::{self, HIDDEN, REFERENCES};
use holdfast_common::{AttemptId, CheckpointId, JobId};
use holdfast_dataflow::cascade::{CascadeTargets, SinkCascade};
use holdfast_dataflow::catalog::{CatalogAction, CatalogRequest, CatalogResponse, is_in_hive_metastore};
use holdfast_dataflow::compatibility::SourceEdits;
use holdfast_dataflow::connector::{
    Cells, CheckResult, CommitScope, Committable, ConnectorError, ConnectorRegistry, EarlyWrites, Lookup,
    LookupContext, LookupResult, PrepareJob, Readiness, Rerun, RowKind, Sink, SinkContext, SinkProperties,
    SinkWriter, SnapshotChanges, Source, SourceContext, SourceLag, SourcePoll, SourceProperties,
    SourceReader, SplitDemand, SplitState,
};
use holdfast_dataflow::descriptor::ConnectorDescriptor;
use holdfast_dataflow::graph::TableSpec;
use holdfast_dataflow::ineffective_options::IneffectiveOption;
use holdfast_dataflow::rejection::{Rejections, RowOrigins};
use holdfast_dataflow::resnapshot::{TruncateContext, TruncateSinks, WrittenRows};
use holdfast_dataflow::scan_filter::ColumnCondition;
use holdfast_dataflow::table_check::TableFinding;
use holdfast_dataflow::table_reload::TableReload;
use holdfast_dataflow::takeover::{LogExtent, MidInputStart};
use holdfast_runtime::outages::{self, Redactor};
use std::collections::BTreeMap;
use std::io::Read;
use std::sync::Arc;
use std::time::Duration;

type ConnectorResult<T> = Result<T, ConnectorError>;

/// A file with a value: a bundle of certificates fits.
const FILE_BYTES_MAX: u64 = 1 << 20;

/// Why a reference cannot be resolved. No variant holds the value.
#[derive(Debug, thiserror::Error)]
enum ReferenceError {
    #[error(
        "invalid reference; expected ${{env:NAME}} or ${{file:/absolute/path}}; write $${{env: for the text ${{env:"
    )]
    Malformed,
    #[error("this worker has no environment variable {0}, or it is not UTF-8; start every worker with it")]
    Variable(String),
    #[error("this worker cannot read {path}: {source}; every worker needs the file")]
    File { path: String, source: std::io::Error },
    #[error(
        "plans or checkpoints store its value, so write it out; references are for secrets, users and addresses"
    )]
    NotSupported,
}

/// Connectors whose options may hold references.
pub(crate) struct ResolvingRegistry(pub(crate) Arc<dyn ConnectorRegistry>);

impl ResolvingRegistry {
    fn defer<T>(&self, table: &TableSpec, planned: T) -> Arc<Deferred<T>> {
        Arc::new(Deferred {
            connectors: Arc::clone(&self.0),
            table: table.clone(),
            planned,
        })
    }
}

impl ConnectorRegistry for ResolvingRegistry {
    fn descriptors(&self) -> Vec<&'static ConnectorDescriptor> {
        self.0.descriptors()
    }

    fn source(&self, table: &TableSpec) -> ConnectorResult<Arc<dyn Source>> {
        match with_placeholders(table)? {
            Some(planned) => Ok(self.defer(table, self.0.source(&planned)?)),
            None => self.0.source(table),
        }
    }

    fn sink(&self, table: &TableSpec) -> ConnectorResult<Arc<dyn Sink>> {
        match with_placeholders(table)? {
            Some(planned) => Ok(self.defer(table, self.0.sink(&planned)?)),
            None => self.0.sink(table),
        }
    }

    fn ineffective_options(&self, table: &TableSpec) -> Vec<IneffectiveOption> {
        let mut found = self.0.ineffective_options(table);
        let mut unresolved = unresolved_references(table);
        // The value of an option without effect names nothing.
        unresolved.retain(|option| {
            !found
                .iter()
                .any(|other| other.key == option.key && other.parameter.is_none())
        });
        found.extend(unresolved);
        found
    }

    fn catalog(&self, request: &CatalogRequest) -> ConnectorResult<CatalogResponse> {
        let written = request.table();
        let creates = matches!(
            request.action,
            CatalogAction::CreateDatabase { .. } | CatalogAction::CreateTable { .. }
        );
        if creates && let Some(option) = unresolved_references(&written).first() {
            return Err(ConnectorError::definition(format!(
                "cannot create '{}': {option}",
                written.name
            )));
        }
        let (table, resolved) = ResolvedValues::table(&written)?;
        resolved.redact(self.0.catalog(&CatalogRequest {
            options: table.options,
            ..request.clone()
        }))
    }

    fn cells(&self, rows: &RecordBatch) -> ConnectorResult<Vec<Cells>> {
        self.0.cells(rows)
    }
}

/// `value` with what `resolve` says in the place of each reference. `$${env:` is the text `${env:`.
fn substitute(
    value: &str,
    mut resolve: impl FnMut(&str) -> Result<String, ReferenceError>,
) -> Result<String, ReferenceError> {
    let (mut done, mut copied) = (String::new(), 0);
    for (at, _) in value.match_indices("${") {
        let rest = &value[at..];
        if at < copied || !REFERENCES.iter().any(|start| rest.starts_with(start)) {
            continue;
        }
        done.push_str(&value[copied..at]);
        if value[..at].ends_with('$') {
            copied = at + 1;
            continue;
        }
        let reference = rest
            .find('}')
            .map(|end| &rest[..=end])
            .filter(|text| OptionReference::of(text).is_some());
        let reference = reference.ok_or(ReferenceError::Malformed)?;
        done.push_str(&resolve(reference)?);
        copied = at + reference.len();
    }
    Ok(done + &value[copied..])
}

/// Where a value is kept.
enum OptionReference<'a> {
    Variable(&'a str),
    File(&'a str),
}

impl<'a> OptionReference<'a> {
    fn of(reference: &'a str) -> Option<Self> {
        let in_name = |c: char| c.is_ascii_alphanumeric() || "_.-".contains(c);
        match reference.strip_suffix('}')?.split_once(':')? {
            ("${env", name) if !name.is_empty() && name.chars().all(in_name) => Some(Self::Variable(name)),
            ("${file", path) if path.starts_with('/') => Some(Self::File(path)),
            _ => None,
        }
    }

    fn read(&self) -> Result<String, ReferenceError> {
        match self {
            // The library's own error would quote a value that is not UTF-8.
            Self::Variable(name) => {
                std::env::var(name).map_err(|_| ReferenceError::Variable((*name).to_owned()))
            }
            Self::File(path) => read_file(path).map_err(|source| ReferenceError::File {
                path: (*path).to_owned(),
                source,
            }),
        }
    }
}

fn read_file(path: &str) -> std::io::Result<String> {
    holdfast_runtime::security::cluster_files::check(path.as_ref()).map_err(std::io::Error::other)?;
    // Opening a pipe would wait for ever.
    let about = std::fs::metadata(path)?;
    if !about.is_file() || about.len() > FILE_BYTES_MAX {
        return Err(std::io::Error::other(format!(
            "not a regular file of at most {FILE_BYTES_MAX} bytes"
        )));
    }
    let text = std::io::read_to_string(std::fs::File::open(path)?.take(FILE_BYTES_MAX))?;
    // Editors and `echo` add these.
    Ok(text
        .trim_start_matches('\u{feff}')
        .trim_end_matches(['\r', '\n'])
        .to_owned())
}

fn option_error(table: &TableSpec, key: &str, reason: &ReferenceError) -> String {
    format!("table '{}': option '{key}': {reason}", table.name)
}

fn resolves_references(table: &TableSpec) -> bool {
    factory_of(table).is_none_or(|factory| factory.resolves_references())
}

/// The options with a `${…}` that the connector would take as plain text. Stored jobs may have them, so planning accepts them.
fn unresolved_references(table: &TableSpec) -> Vec<IneffectiveOption> {
    let is_resolved = resolves_references(table);
    let options = table.options.iter();
    options
        .filter_map(|(key, value)| IneffectiveOption::unresolved(key, value, is_resolved))
        .collect()
}

/// The table as planning checks it; `None` if it has nothing to resolve.
fn with_placeholders(table: &TableSpec) -> ConnectorResult<Option<TableSpec>> {
    let refers = |value: &String| REFERENCES.iter().any(|start| value.contains(start));
    if !resolves_references(table) || !table.options.values().any(refers) {
        return Ok(None);
    }
    let secures = |key: &str| {
        key.split('.')
            .any(|part| ["ssl", "sasl", "security"].contains(&part))
    };
    let (mut planned, mut defers_security) = (table.clone(), false);
    for (key, value) in &mut planned.options {
        let refuse = |reason: &ReferenceError| ConnectorError::definition(option_error(table, key, reason));
        let mut has_reference = false;
        let plain = substitute(value, |_| {
            has_reference = true;
            Ok(String::new())
        });
        *value = plain.map_err(|reason| refuse(&reason))?;
        if has_reference && secures(key) {
            defers_security = true;
        } else if has_reference {
            *value = placeholder(table, key).ok_or_else(|| refuse(&ReferenceError::NotSupported))?;
        }
    }
    // Keys, certificates and logins are checked against each other, so the worker checks them all.
    planned
        .options
        .retain(|key, _| !(defers_security && secures(key)));
    Ok(Some(planned))
}

/// A value of the option's shape, if no plan and no checkpoint depends on the real one.
fn placeholder(table: &TableSpec, key: &str) -> Option<String> {
    let option = |key: &str| table.options.get(key).map_or("", String::as_str);
    let text = match key {
        "url" => {
            let scheme = option("url").split_once("://").map(|(scheme, _)| scheme);
            // PostgreSQL takes every column that MySQL takes.
            return Some(format!(
                "{}://host.invalid/db",
                scheme.filter(|s| !s.contains('$')).unwrap_or("jdbc:postgresql")
            ));
        }
        "hosts" => "https://host.invalid:9200",
        "cluster-nodes" | "sentinels.info" => "host.invalid:6379",
        "host" | "hostname" => "host.invalid",
        "properties.bootstrap.servers" => "host.invalid:9092",
        "username" | "jdbc.user" | "properties.group.id" | "properties.client.id" => "name",
        "client.assume-role.arn" | "client.assume-role.external-id" => "name",
        "uri"
            if ["catalog-impl", "catalog-type"]
                .into_iter()
                .any(|key| option(key).to_lowercase().contains("jdbc")) =>
        {
            "jdbc:postgresql://host.invalid/db"
        }
        "uri" if is_in_hive_metastore(table) => "thrift://host.invalid",
        "uri" | "oauth2-server-uri" | "s3.endpoint" => "https://host.invalid",
        _ if key.ends_with(".url") => "https://user:password@host.invalid",
        _ if secrets::is_secret(key) && !key.ends_with("source") => "user:password",
        _ => return None,
    };
    Some(text.to_owned())
}

/// Values that were read, each with what errors show in its place; the longest first.
struct ResolvedValues(Vec<(String, String)>);

impl ResolvedValues {
    /// The table with its real values.
    fn table(table: &TableSpec) -> ConnectorResult<(TableSpec, Self)> {
        let (mut real, mut values) = (table.clone(), Vec::new());
        for (key, value) in &mut real.options {
            let resolved = substitute(value, |reference| {
                let text = OptionReference::of(reference)
                    .ok_or(ReferenceError::Malformed)?
                    .read()?;
                // Connectors quote a URL without its password, and single addresses of a list.
                let shown = secrets::shown("", &text);
                let forms = text
                    .split(',')
                    .map(str::trim)
                    .chain([text.as_str(), shown.as_str()]);
                values.extend(forms.map(|form| (form.to_owned(), reference.to_owned())));
                values.extend(
                    secrets::within("", &text)
                        .into_iter()
                        .map(|secret| (secret, HIDDEN.to_owned())),
                );
                Ok(text)
            });
            // A commit is tried again after this kind, also on a worker that has the value.
            *value = resolved.map_err(|reason| ConnectorError::io(option_error(table, key, &reason)))?;
        }
        values.sort_by(|a, b| b.0.len().cmp(&a.0.len()).then_with(|| a.cmp(b)));
        values.dedup_by(|a, b| a.0 == b.0);
        Ok((real, Self(values)))
    }

    /// The cause is dropped, because its text cannot be redacted.
    fn redact<T>(&self, outcome: ConnectorResult<T>) -> ConnectorResult<T> {
        outcome.map_err(|mut error| {
            self.redact_in(&mut error.message);
            ConnectorError::new(error.kind, error.message)
        })
    }

    fn redact_in(&self, text: &mut String) {
        for (value, shown) in &self.0 {
            *text = secrets::replace(text, value, shown);
        }
    }
}

impl Redactor for ResolvedValues {
    fn redact_text(&self, text: &mut String) {
        self.redact_in(text);
    }
}

/// A source or sink that is made again, with the real values, for each unit of work.
struct Deferred<T> {
    connectors: Arc<dyn ConnectorRegistry>,
    table: TableSpec,
    /// Made with placeholders; it answers what planning asks.
    planned: T,
}

impl<T> Deferred<T> {
    fn run<R>(&self, work: impl FnOnce(&TableSpec) -> ConnectorResult<R>) -> ConnectorResult<Redacting<R>> {
        let (mut table, resolved) = ResolvedValues::table(&self.table)?;
        if self.table.options.values().any(|value| value.contains("${file:")) {
            let written = self.table.clone();
            table.reload = Some(TableReload::new(move || {
                Some(ResolvedValues::table(&written).ok()?.0)
            }));
        }
        let resolved = Arc::new(resolved);
        // An error that is retried is reported as an outage, and never returned.
        if !resolved.0.is_empty() {
            let redactor: Arc<dyn Redactor> = resolved.clone();
            outages::redact_with(&redactor);
        }
        Ok(Redacting {
            inner: resolved.redact(work(&table))?,
            resolved,
            watch: SecretWatch::default(),
        })
    }

    /// Lists every reference that this process cannot resolve, or else runs the connector's `check` with the values.
    fn check_with(&self, check: impl FnOnce(&TableSpec) -> CheckResult) -> CheckResult {
        let mut unresolved = Vec::new();
        for (key, value) in &self.table.options {
            // Planning has refused a malformed reference.
            let _ = substitute(value, |text| {
                if let Some(Err(reason)) = OptionReference::of(text).map(|reference| reference.read()) {
                    unresolved.push(TableFinding::error(option_error(&self.table, key, &reason)));
                }
                Ok(String::new())
            });
        }
        if !unresolved.is_empty() {
            return Ok(unresolved);
        }
        let mut checked = self.run(check)?;
        for finding in &mut checked.inner {
            checked.resolved.redact_in(&mut finding.message);
        }
        Ok(checked.inner)
    }
}

impl<T> Redacting<T> {
    /// The reasons of rejected records are shown to users, as errors are.
    fn redacting_in(self, rejections: &Rejections) -> Self {
        let resolved = Arc::clone(&self.resolved);
        rejections.redact_with(Box::new(move |text| resolved.redact_in(text)));
        self
    }
}

#[deny(clippy::missing_trait_methods)]
impl Source for Deferred<Arc<dyn Source>> {
    fn properties(&self) -> SourceProperties {
        self.planned.properties()
    }

    fn can_filter(&self, condition: &ColumnCondition) -> bool {
        self.planned.can_filter(condition)
    }

    fn can_read_twice(&self) -> bool {
        self.planned.can_read_twice()
    }

    fn size_bytes(&self) -> Option<u64> {
        let size = self.run(|table| Ok(self.connectors.source(table)?.size_bytes()));
        size.ok()?.inner
    }

    fn check(&self) -> CheckResult {
        self.check_with(|table| self.connectors.source(table)?.check())
    }

    fn reader(
        &self,
        context: SourceContext,
        restored: Vec<SplitState>,
    ) -> ConnectorResult<Box<dyn SourceReader>> {
        let rejections = Arc::clone(&context.rejections);
        let reader = self.run(|table| self.connectors.source(table)?.reader(context, restored))?;
        Ok(Box::new(reader.redacting_in(&rejections)))
    }

    fn adapt_splits(
        &self,
        context: &SourceContext,
        restored: Vec<SplitState>,
        edits: &SourceEdits,
    ) -> ConnectorResult<Vec<SplitState>> {
        self.run(|table| {
            self.connectors
                .source(table)?
                .adapt_splits(context, restored, edits)
        })
        .map(|splits| splits.inner)
    }

    fn commit_offsets(&self, splits: &[SplitState]) -> ConnectorResult<()> {
        self.run(|table| self.connectors.source(table)?.commit_offsets(splits))
            .map(drop)
    }

    fn check_replay(&self, replay: &holdfast_dataflow::connector::Replay) -> ConnectorResult<()> {
        self.run(|table| self.connectors.source(table)?.check_replay(replay))
            .map(drop)
    }

    fn missing_input(&self, rerun: &Rerun) -> Result<Option<String>, ConnectorError> {
        self.run(|table| self.connectors.source(table)?.missing_input(rerun))
            .map(|missing| missing.inner)
    }

    fn log_extents(&self) -> Result<BTreeMap<String, LogExtent>, ConnectorError> {
        self.run(|table| self.connectors.source(table)?.log_extents())
            .map(|extents| extents.inner)
    }

    fn find_leftover(&self) -> ConnectorResult<Option<holdfast_dataflow::connector::ServerLeftover>> {
        self.run(|table| self.connectors.source(table)?.find_leftover())
            .map(|found| {
                let mut leftover = found.inner?;
                found.resolved.redact_in(&mut leftover.description);
                Some(leftover)
            })
    }

    fn delete_leftover(&self) -> ConnectorResult<()> {
        self.run(|table| self.connectors.source(table)?.delete_leftover())
            .map(drop)
    }

    fn lookup(&self, keys: &[usize], context: LookupContext) -> ConnectorResult<Box<dyn Lookup>> {
        let lookup = self.run(|table| self.connectors.source(table)?.lookup(keys, context))?;
        Ok(Box::new(lookup))
    }
}

#[deny(clippy::missing_trait_methods)]
impl Sink for Deferred<Arc<dyn Sink>> {
    /// The planned location would name a placeholder. The shared directory is right, since no path takes a reference.
    fn properties(&self) -> SinkProperties {
        SinkProperties {
            location: None,
            ..self.planned.properties()
        }
    }

    fn check(&self) -> CheckResult {
        self.check_with(|table| self.connectors.sink(table)?.check())
    }

    fn writer(&self, context: SinkContext) -> ConnectorResult<Box<dyn SinkWriter>> {
        let rejections = Arc::clone(&context.rejections);
        let mut watch = SecretWatch::default();
        let mut writer = self.run(|table| {
            let (written, used) = (self.table.clone(), table.options.clone());
            watch = SecretWatch::start(table.name.clone(), &context, move || {
                // A file that is missing or empty is about to be replaced.
                let (now, _) = ResolvedValues::table(&written).ok()?;
                let changed = now
                    .options
                    .into_iter()
                    .find(|(key, value)| used.get(key) != Some(value));
                changed.filter(|(_, value)| !value.is_empty()).map(|(key, _)| key)
            });
            self.connectors.sink(table)?.writer(context)
        })?;
        writer.watch = watch;
        Ok(Box::new(writer.redacting_in(&rejections)))
    }

    fn commit(&self, checkpoint: CheckpointId, committables: &[Committable]) -> ConnectorResult<()> {
        self.run(|table| self.connectors.sink(table)?.commit(checkpoint, committables))
            .map(drop)
    }

    fn recover(&self, job: JobId, attempt: AttemptId, restored: Option<CheckpointId>) -> ConnectorResult<()> {
        self.conclude(&CommitScope::of_recovery(job, attempt, restored))
    }

    fn commit_in(&self, scope: &CommitScope, committables: &[Committable]) -> ConnectorResult<()> {
        self.run(|table| self.connectors.sink(table)?.commit_in(scope, committables))
            .map(drop)
    }

    fn hides_committed_rows(&self) -> bool {
        self.planned.hides_committed_rows()
    }

    fn conclude(&self, scope: &CommitScope) -> ConnectorResult<()> {
        // A recovery is tried for ever. Where there is nothing to undo, a missing value fails the deployment instead.
        if !self.properties().commits {
            return Ok(());
        }
        self.run(|table| self.connectors.sink(table)?.conclude(scope))
            .map(drop)
    }

    fn is_known_empty(&self) -> bool {
        self.run(|table| Ok(self.connectors.sink(table)?.is_known_empty()))
            .is_ok_and(|is_empty| is_empty.inner)
    }

    fn truncate(&self, written: &WrittenRows, context: &TruncateContext) -> ConnectorResult<()> {
        self.run(|table| self.connectors.sink(table)?.truncate(written, context))
            .map(drop)
    }

    fn cascade(&self, request: &SinkCascade, context: &TruncateContext) -> ConnectorResult<Vec<u64>> {
        self.run(|table| self.connectors.sink(table)?.cascade(request, context))
            .map(|deleted| deleted.inner)
    }
}

/// A reader or writer whose errors show references in the place of their values.
struct Redacting<T> {
    inner: T,
    resolved: Arc<ResolvedValues>,
    watch: SecretWatch,
}

#[deny(clippy::missing_trait_methods)]
impl Lookup for Redacting<Box<dyn Lookup>> {
    fn request(&mut self, keys: &[ArrayRef]) -> ConnectorResult<()> {
        self.resolved.redact(self.inner.request(keys))
    }

    fn poll_result(&mut self) -> ConnectorResult<Option<LookupResult>> {
        self.resolved.redact(self.inner.poll_result())
    }

    fn state(&self) -> Option<Vec<u8>> {
        self.inner.state()
    }
}

#[deny(clippy::missing_trait_methods)]
impl SourceReader for Redacting<Box<dyn SourceReader>> {
    fn poll(&mut self, max_rows: usize) -> ConnectorResult<SourcePoll> {
        self.resolved.redact(self.inner.poll(max_rows))
    }

    fn poll_by_event_time(&mut self, demand: &dyn Fn(usize) -> SplitDemand) -> ConnectorResult<SourcePoll> {
        self.resolved.redact(self.inner.poll_by_event_time(demand))
    }

    fn pace_by_checkpoints(&mut self, interval: Duration) -> Duration {
        self.inner.pace_by_checkpoints(interval)
    }

    fn end_input(&mut self) -> bool {
        self.inner.end_input()
    }

    fn truncate_sinks_with(&mut self, truncate: TruncateSinks) {
        self.inner.truncate_sinks_with(truncate);
    }

    fn apply_cascades_with(&mut self, targets: CascadeTargets) {
        self.inner.apply_cascades_with(targets);
    }

    fn origins(&self) -> Option<RowOrigins> {
        self.inner.origins()
    }

    fn shared_connection(&self) -> Option<usize> {
        self.inner.shared_connection()
    }

    fn splits(&self) -> Vec<String> {
        self.inner.splits()
    }

    fn splits_from(&self, first: usize) -> Vec<String> {
        self.inner.splits_from(first)
    }

    fn mid_input_start(&self) -> Option<MidInputStart> {
        self.inner.mid_input_start()
    }

    fn has_no_assigned_splits(&self) -> bool {
        self.inner.has_no_assigned_splits()
    }

    fn idle_time(&self, split: usize) -> Option<Duration> {
        self.inner.idle_time(split)
    }

    fn has_caught_up(&self, is_waiting: bool) -> bool {
        self.inner.has_caught_up(is_waiting)
    }

    fn lag(&self) -> SourceLag {
        self.inner.lag()
    }

    fn snapshot(&mut self) -> ConnectorResult<Vec<SplitState>> {
        self.resolved.redact(self.inner.snapshot())
    }

    fn snapshot_changes(&mut self) -> Option<SnapshotChanges> {
        self.inner.snapshot_changes()
    }

    fn notify_checkpoint_complete(&mut self, checkpoint: CheckpointId) {
        self.inner.notify_checkpoint_complete(checkpoint);
    }
}

#[deny(clippy::missing_trait_methods)]
impl SinkWriter for Redacting<Box<dyn SinkWriter>> {
    fn write_early(&mut self, terms: EarlyWrites) {
        self.inner.write_early(terms);
    }

    fn debloat(&mut self, target: Duration) {
        self.inner.debloat(target);
    }

    fn poll(&mut self, now_ms: u64) -> ConnectorResult<Readiness> {
        self.watch.check()?;
        self.resolved.redact(self.inner.poll(now_ms))
    }

    fn notify_checkpoint_complete(&mut self, checkpoint: CheckpointId) {
        self.inner.notify_checkpoint_complete(checkpoint);
    }

    fn flush_soon(&mut self) {
        self.inner.flush_soon();
    }

    fn memory_bytes(&self) -> usize {
        self.inner.memory_bytes()
    }

    fn is_writing(&self) -> bool {
        self.inner.is_writing()
    }

    fn end_replay(&mut self) -> ConnectorResult<()> {
        self.resolved.redact(self.inner.end_replay())
    }

    fn watermark(&mut self, watermark_ms: i64) {
        self.inner.watermark(watermark_ms);
    }

    fn write(&mut self, rows: &RecordBatch) -> ConnectorResult<()> {
        self.resolved.redact(self.inner.write(rows))
    }

    fn write_changelog(&mut self, rows: &RecordBatch, kinds: &[RowKind]) -> ConnectorResult<()> {
        self.resolved.redact(self.inner.write_changelog(rows, kinds))
    }

    fn state(&self) -> Option<holdfast_dataflow::connector::SinkState> {
        self.inner.state()
    }

    fn prepare(&mut self, checkpoint: CheckpointId) -> ConnectorResult<PrepareJob> {
        let job = self.resolved.redact(self.inner.prepare(checkpoint))?;
        let resolved = Arc::clone(&self.resolved);
        Ok(Box::new(move || resolved.redact(job())))
    }
}

#[cfg(test)]
mod tests;
