//! The scripts that a session has read, and the mapping of an error's position back to them.

use super::functions::FunctionSources;
use super::variables::ScriptVariables;
use super::{catalog, state_tables};
use crate::args::{ClusterTarget, ScriptInputs};
use crate::error::CliError;
use crate::output::printable;
use holdfast_common::config::Configuration;
use holdfast_common::config::load::from_flag;
use holdfast_common::config::options::QUERIED_JOB;
use holdfast_common::limits::SQL_TEXT_BYTES_MAX;
use holdfast_common::secrets::hide_script;
use holdfast_dataflow::connector::ConnectorRegistry;
use holdfast_runner::LocalResolver;
use holdfast_sql::{AnalyzedScript, ColumnShifts, SqlSession};
use std::borrow::Cow;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use unicode_width::UnicodeWidthStr;

/// Characters that are quoted on either side of a mistake.
const QUOTED_CHARS: usize = 36;

/// A file or a typed statement that has been read, with the session that it leaves.
#[derive(Debug, Clone, Default)]
pub struct SqlScript {
    /// What it asks for.
    pub analyzed: AnalyzedScript,
    /// Its definitions, and those before it.
    pub session: SqlSession,
    /// Each text that the session's lines come from.
    parts: Vec<SessionPart>,
    /// The session has the cluster's persistent catalogs, with the changes of the files so far.
    has_catalog: bool,
    functions: FunctionSources,
    variables: ScriptVariables,
    /// The job settings of the command's flags, each as `KEY=VALUE`.
    flags: Vec<String>,
    offline_connectors: Option<OfflineConnectors>,
}

/// The connectors that replace the real ones in a test or a drill.
#[derive(Clone)]
struct OfflineConnectors(Arc<dyn ConnectorRegistry>);

impl std::fmt::Debug for OfflineConnectors {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("OfflineConnectors")
    }
}

/// A text of a session.
#[derive(Debug, Clone)]
struct SessionPart {
    /// The number that its first line has in the session.
    first_line: u32,
    origin: ScriptOrigin,
    columns: ColumnShifts,
}

/// A file that must hold a job, or use a persistent catalog.
#[derive(Debug)]
pub struct ScriptFile {
    name: String,
    text: String,
    /// What it asks for, unless that depends on the cluster's persistent catalogs or jobs, or on user-defined functions.
    pub script: Option<SqlScript>,
}

impl ScriptFile {
    /// Reads it as far as that needs no cluster.
    ///
    /// # Errors
    /// With exit code 2, file, line and column.
    pub fn read(file: &Path) -> Result<Self, CliError> {
        let name = script_name(file);
        let text = read_script(file)?;
        let (script, outcome) = SqlScript::default().attempt(&text, ScriptOrigin::File(name.clone()));
        let session = &script.session;
        let needs_cluster = session.has_consulted_catalog()
            || session.has_consulted_functions()
            || session.unresolved_job().is_some();
        let script = match needs_cluster {
            true => None,
            false => Some(outcome.and_then(|()| script.reported().with_purpose())?),
        };
        Ok(Self { name, text, script })
    }

    /// The scripts of files. Each has a session of its own, and sees what those before it change in persistent catalogs.
    pub async fn scripts(
        files: &[Self],
        target: &ClusterTarget,
        flags: &[String],
    ) -> Result<Vec<SqlScript>, CliError> {
        let mut scripts = Vec::new();
        let mut start = SqlScript::with_flags(flags);
        for file in files {
            if let Some(script) = &file.script {
                scripts.push(script.clone());
                continue;
            }
            scripts.push(start.then_sibling(target, &file.text, &file.name).await?);
        }
        Ok(scripts)
    }
}

#[derive(Debug, Clone)]
enum ScriptOrigin {
    File(String),
    Typed(String),
}

impl SqlScript {
    /// An empty script, whose jobs get these settings of flags, each as `KEY=VALUE`.
    pub fn with_flags(flags: &[String]) -> Self {
        Self {
            functions: FunctionSources::of(flags),
            flags: flags.to_vec(),
            ..Self::default()
        }
    }

    /// As [`Self::with_flags`], for a script that asks no cluster, even if one runs. `connectors` answer for its external
    /// catalogs.
    pub fn offline(
        flags: &[String],
        connectors: Arc<dyn ConnectorRegistry>,
        resolver: Arc<LocalResolver>,
    ) -> Self {
        Self {
            offline_connectors: Some(OfflineConnectors(connectors)),
            has_catalog: true,
            functions: FunctionSources::of(flags).offline(resolver),
            ..Self::with_flags(flags)
        }
    }

    /// The job settings of its flags, for a plan without a cluster.
    pub(super) fn flag_settings(&self) -> Result<Configuration, CliError> {
        let mut settings = Configuration::new();
        for flag in &self.flags {
            let entry = from_flag(flag).map_err(CliError::invalid)?;
            settings.set_for_job(&entry.key, &entry.value)?;
        }
        Ok(settings)
    }

    /// Lets the following statements query the state of a job, as `SET 'state.query.job'` does.
    ///
    /// # Errors
    /// If the text means no job of the cluster, or several.
    pub async fn querying(mut self, job: &str, target: &ClusterTarget) -> Result<Self, CliError> {
        let tables = state_tables::fetch(target, job).await?;
        self.session.job_states.insert(job.trim().to_owned(), tables);
        self.then_statement(&format!(
            "SET '{}' = '{}';",
            QUERIED_JOB.info.key,
            job.replace('\'', "''")
        ))
    }

    /// Takes the values of `--var`, and reads the files of `--init`. The result has the steps of all these files.
    ///
    /// # Errors
    /// With exit code 2, file, line and column.
    pub async fn with_inputs(
        mut self,
        inputs: &ScriptInputs,
        target: &ClusterTarget,
    ) -> Result<Self, CliError> {
        self.variables = ScriptVariables::parse(&inputs.var)?;
        let key = self.session.idempotency_key.clone();
        let mut steps = Vec::new();
        for file in &inputs.init {
            self = self.then_file(file, target).await?;
            if let Some(job) = self.analyzed.jobs().next() {
                let text = format!(
                    "line {}: an init file may only contain DDL and SET statements; move the job to a script",
                    self.line_in_file(job.pos.line)
                );
                return Err(CliError::usage(text).context(script_name(file)));
            }
            steps.append(&mut self.analyzed.steps);
            self.session.idempotency_key.clone_from(&key);
        }
        self.analyzed.steps = steps;
        Ok(self)
    }

    /// Refuses a `--var` that none of the files has used, because its name is probably misspelt.
    ///
    /// # Errors
    /// With exit code 2.
    pub fn require_used_variables(&self) -> Result<(), CliError> {
        self.variables.require_used()
    }

    /// Reads the last file of a command after this script. It must hold a job, or use a persistent catalog.
    ///
    /// # Errors
    /// With exit code 2, file, line and column.
    pub async fn then_job_file(&self, file: &Path, target: &ClusterTarget) -> Result<Self, CliError> {
        let script = self.then_file(file, target).await?.with_purpose()?;
        self.require_used_variables().map(|()| script)
    }

    /// As [`Self::then_job_file`] for each file. A file sees only what those before it change in persistent catalogs.
    ///
    /// # Errors
    /// With exit code 2, file, line and column.
    pub async fn then_job_files(
        &self,
        files: &[PathBuf],
        target: &ClusterTarget,
    ) -> Result<Vec<Self>, CliError> {
        let mut start = self.clone();
        let mut scripts = Vec::new();
        for file in files {
            scripts.push(
                start
                    .then_sibling(target, &read_script(file)?, &script_name(file))
                    .await?,
            );
        }
        self.require_used_variables().map(|()| scripts)
    }

    /// Reads a file's text after this script, and keeps only its changes of persistent catalogs for the next file.
    async fn then_sibling(
        &mut self,
        target: &ClusterTarget,
        text: &str,
        name: &str,
    ) -> Result<Self, CliError> {
        let script = self
            .then_on(target, text, ScriptOrigin::File(name.to_owned()))
            .await?;
        self.session.catalog = script.session.catalog.clone();
        self.has_catalog = script.has_catalog;
        script.with_purpose()
    }

    fn with_purpose(self) -> Result<Self, CliError> {
        self.analyzed
            .require_job()
            .map_err(|error| self.locate(error.into()))?;
        Ok(self)
    }

    /// Reads a file after this script.
    pub async fn then_file(&self, file: &Path, target: &ClusterTarget) -> Result<Self, CliError> {
        self.then_on(target, &read_script(file)?, ScriptOrigin::File(script_name(file)))
            .await
    }

    /// Reads a typed statement after this script, with the persistent catalogs and the queried job as they are now.
    pub async fn then_typed(&mut self, text: &str, target: &ClusterTarget) -> Result<Self, CliError> {
        self.has_catalog = false;
        self.session.job_states.clear();
        self.then_on(target, text, ScriptOrigin::Typed(text.to_owned()))
            .await
    }

    /// The cluster is asked only for a text that looks into its persistent catalogs or a job's state, or uses a user-defined
    /// function.
    async fn then_on(
        &self,
        target: &ClusterTarget,
        text: &str,
        origin: ScriptOrigin,
    ) -> Result<Self, CliError> {
        let (next, outcome) = self.attempt_on(target, text, origin.clone()).await?;
        if next.session.has_consulted_catalog() && !self.has_catalog {
            match catalog::fetch(target).await {
                Ok(store) => {
                    let mut start = self.clone();
                    start.session.catalog = store;
                    start.has_catalog = true;
                    let (next, outcome) = start.attempt_on(target, text, origin).await?;
                    return outcome.map(|()| next.reported());
                }
                Err(failure) if outcome.is_ok() && !next.analyzed.uses_persistent_catalog => {
                    notify!(
                        "warning: failed to read the persistent catalogs: {}",
                        failure.message
                    );
                }
                Err(failure) => return Err(failure.context("failed to read the persistent catalogs")),
            }
        }
        outcome.map(|()| next.reported())
    }

    /// Reads a statement after this script, without a cluster.
    pub fn then_statement(&self, text: &str) -> Result<Self, CliError> {
        self.then(text, ScriptOrigin::Typed(text.to_owned()))
    }

    fn then(&self, text: &str, origin: ScriptOrigin) -> Result<Self, CliError> {
        let (next, outcome) = self.attempt(text, origin);
        outcome.map(|()| next.reported())
    }

    /// As [`Self::attempt_with_functions`], with the tables of the jobs whose state the text queries.
    async fn attempt_on(
        &self,
        target: &ClusterTarget,
        text: &str,
        origin: ScriptOrigin,
    ) -> Result<(Self, Result<(), CliError>), CliError> {
        let mut start = Cow::Borrowed(self);
        loop {
            let (next, outcome) = start.attempt_with_functions(target, text, origin.clone()).await?;
            let unresolved = next.session.unresolved_job();
            let Some(job) = unresolved.filter(|_| self.offline_connectors.is_none()) else {
                return Ok((next, outcome));
            };
            let tables = state_tables::fetch(target, job).await?;
            start.to_mut().session.job_states.insert(job.to_owned(), tables);
        }
    }

    /// As [`Self::attempt`], with the text's user-defined functions resolved.
    async fn attempt_with_functions(
        &self,
        target: &ClusterTarget,
        text: &str,
        origin: ScriptOrigin,
    ) -> Result<(Self, Result<(), CliError>), CliError> {
        let (next, outcome) = self.attempt(text, origin.clone());
        if !next.session.has_consulted_functions() {
            return Ok((next, outcome));
        }
        let mut start = self.clone();
        let statements = std::mem::take(&mut start.functions.statements);
        let text = text.to_owned();
        let resolving = self.functions.resolve(target, move |resolver| {
            start.session.functions = Some(resolver);
            if !statements.is_empty() {
                let key = start.session.idempotency_key.take();
                start = start.then_statement(&statements)?;
                start.session.idempotency_key = key;
            }
            let (mut next, outcome) = start.attempt(&text, origin);
            next.session.functions = None;
            Ok::<_, CliError>((next, outcome))
        });
        resolving.await?
    }

    /// Reads a text, and prints nothing.
    fn attempt(&self, text: &str, origin: ScriptOrigin) -> (Self, Result<(), CliError>) {
        let first_line = self.session.next_line();
        let mut next = SqlScript {
            analyzed: AnalyzedScript::default(),
            session: self.session.clone(),
            parts: self.parts.clone(),
            has_catalog: self.has_catalog,
            functions: self.functions.clone(),
            variables: self.variables.clone(),
            flags: self.flags.clone(),
            offline_connectors: self.offline_connectors.clone(),
        };
        let substituted = self.variables.substitute(text);
        next.parts.retain(|part| part.first_line < first_line);
        next.parts.push(SessionPart {
            first_line,
            origin,
            columns: substituted
                .as_ref()
                .map(|script| script.columns.clone())
                .unwrap_or_default(),
        });
        let read = match substituted {
            Ok(script) => {
                let registry = match &self.offline_connectors {
                    Some(OfflineConnectors(registry)) => Arc::clone(registry),
                    None => crate::setup::connectors(&Configuration::new()),
                };
                next.session.read(&script.text, registry.as_ref())
            }
            Err(mut error) => {
                error.line += first_line - 1;
                Err(error)
            }
        };
        let read = read.map_err(|error| next.locate(error.into()));
        let outcome = read.map(|analyzed| next.analyzed = analyzed);
        (next, outcome)
    }

    fn reported(self) -> Self {
        if !self.analyzed.without_effect.is_empty() {
            let names: Vec<String> = self
                .analyzed
                .without_effect
                .iter()
                .map(|name| printable(name))
                .collect();
            notify!(
                "{}",
                self.named(&format!("no effect in Holdfast: {}", names.join(", ")))
            );
        }
        for warning in self.analyzed.warnings.iter().map(ToString::to_string) {
            let located = self.with_position(&printable(&warning));
            notify!(
                "warning: {}",
                located.unwrap_or_else(|| self.named(&printable(&warning)))
            );
        }
        self
    }

    /// The file's name; none of a typed statement.
    pub fn file(&self) -> Option<&str> {
        match &self.parts.last()?.origin {
            ScriptOrigin::File(name) => Some(name),
            ScriptOrigin::Typed(_) => None,
        }
    }

    fn part_of(&self, line: u32) -> Option<&SessionPart> {
        self.parts.iter().rfind(|part| part.first_line <= line)
    }

    /// The number that a line of the session has in its own file.
    pub fn line_in_file(&self, line: u32) -> u32 {
        self.part_of(line).map_or(line, |part| line - part.first_line + 1)
    }

    fn named(&self, message: &str) -> String {
        self.file()
            .map_or_else(|| message.to_owned(), |name| format!("{name}: {message}"))
    }

    /// Adds the position that the user knows to an error: a file's line, or the quoted line of a typed statement.
    #[must_use]
    pub fn locate(&self, mut failure: CliError) -> CliError {
        failure.message = self
            .with_position(&failure.message)
            .unwrap_or_else(|| self.named(&failure.message));
        failure
    }

    /// A job's error with the files and their lines in the place of `(script lines 3, 25)`, which counts the init files too.
    pub fn with_file_lines(&self, message: &str) -> String {
        let place = |number: &str| {
            let line: u32 = number.trim().parse().ok()?;
            match &self.part_of(line)?.origin {
                ScriptOrigin::File(name) => Some(format!("{name}, line {}", self.line_in_file(line))),
                ScriptOrigin::Typed(_) => None,
            }
        };
        let located = message.split_once("(script line").and_then(|(before, rest)| {
            let (numbers, after) = rest.trim_start_matches('s').split_once(')')?;
            let places: Vec<String> = numbers.split(',').map(place).collect::<Option<_>>()?;
            Some(format!("{before}({}){after}", places.join("; ")))
        });
        located.unwrap_or_else(|| message.to_owned())
    }

    /// The position is read from the text, because that is all that Flink's format for REST errors carries.
    fn with_position(&self, message: &str) -> Option<String> {
        let (position, reason) = message.strip_prefix("line ")?.split_once(": ")?;
        let (line, column) = position.split_once(", column ")?;
        let (line, column): (u32, usize) = (line.parse().ok()?, column.parse().ok()?);
        let part = self.part_of(line)?;
        let line = self.line_in_file(line);
        let column = part.columns.written_column(line, column);
        let message = format!("line {line}, column {column}: {reason}");
        Some(match &part.origin {
            ScriptOrigin::File(name) => format!("{name}: {message}"),
            ScriptOrigin::Typed(text) => {
                message + &quote(text, (line - 1) as usize, column.saturating_sub(1)).unwrap_or_default()
            }
        })
    }
}

/// A line with a mark under one character, both counted from 0. None if a hidden secret has moved that character.
fn quote(text: &str, line: usize, column: usize) -> Option<String> {
    let shown: Vec<char> = hide_script(text).lines().nth(line)?.chars().collect();
    let (before, after) = shown.split_at_checked(column)?;
    text.lines().nth(line)?.strip_prefix(&String::from_iter(before))?;
    let plain = |part: &[char]| printable(&String::from_iter(part).replace('\t', " "));
    let before = plain(&before[column.saturating_sub(QUOTED_CHARS)..]);
    let after = plain(&after[..after.len().min(QUOTED_CHARS)]);
    Some(format!("\n  {before}{after}\n  {}^", " ".repeat(before.width())))
}

/// The file name that means standard input.
pub const STANDARD_INPUT: &str = "-";

/// A script's text.
///
/// # Errors
/// With exit code 2 if it cannot be read or decoded.
pub fn read_script(path: &Path) -> Result<String, CliError> {
    let bytes = match path == Path::new(STANDARD_INPUT) {
        true => standard_input(),
        false => std::fs::read(path),
    };
    let bytes =
        bytes.map_err(|e| CliError::invalid(e).context(format!("failed to read {}", script_name(path))))?;
    holdfast_sql::decode(&bytes).map_err(|e| CliError::invalid(e).context(script_name(path)))
}

fn standard_input() -> std::io::Result<Vec<u8>> {
    // The longest script in UTF-16, with its byte order mark.
    const BYTES_MAX: usize = 2 * SQL_TEXT_BYTES_MAX + 2;
    let mut bytes = Vec::new();
    if std::io::stdin()
        .take(BYTES_MAX as u64 + 1)
        .read_to_end(&mut bytes)?
        > BYTES_MAX
    {
        return Err(std::io::Error::other(format!(
            "the script exceeds the limit of {SQL_TEXT_BYTES_MAX} bytes"
        )));
    }
    Ok(bytes)
}

/// What messages call a script's file.
pub fn script_name(path: &Path) -> String {
    match path == Path::new(STANDARD_INPUT) {
        true => "standard input".to_owned(),
        false => path.display().to_string(),
    }
}

#[cfg(test)]
mod tests;
