//! A client's session: turns statements into the steps that they ask for, and runs nothing.
//!
//! Every job becomes a script of its own: the definitions before it, then its statement. That script is what the log holds
//! and what [`crate::plan()`] takes. Its statements keep their lines and columns, so an error in it has its position in the
//! user's text. A session's only state is the text of its definitions, which it reads again before new statements, and what
//! they use of external and persistent catalogs and of user code.

mod display;
mod excerpt;
mod export;
mod function;
mod job;
mod persistent;
mod pins;
pub(crate) mod queried_job;
mod resolve;
pub(crate) mod script;
mod show;

pub use export::export_catalogs;
pub use persistent::ensure_catalog;
pub use pins::{with_stored_secrets, without_stored_definitions};
pub use queried_job::queryable_state;
pub use show::functions;

use crate::catalog::{CatalogAnswers, CatalogSubject, FunctionAnswers};
use crate::error::{PlanError, PlanErrorKind, Pos};
use crate::parse::statement::StopMode;
use crate::warning::PlanWarning;
use excerpt::Excerpt;
use holdfast_common::catalog::{CatalogStore, DefinitionKey, request_prefix};
use holdfast_dataflow::catalog::CatalogRequest;
use holdfast_dataflow::connector::ConnectorRegistry;
use holdfast_dataflow::state_query::QueryableState;
use holdfast_dataflow::udf::{FunctionPins, FunctionResolver};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The definitions and settings that statements have made so far.
#[derive(Debug, Clone, Default)]
pub struct SqlSession {
    definitions: Excerpt,
    names: BTreeSet<String>,
    /// The tables of external catalogs that the definitions use, as comments of [`resolve`].
    resolved: BTreeSet<String>,
    /// The persistent catalogs. The caller sets them before a text is read; afterwards they have that text's changes.
    pub catalog: CatalogStore,
    /// The key of the submission that the next text belongs to. Changes that an earlier try has made are not made again.
    pub idempotency_key: Option<String>,
    has_consulted_catalog: bool,
    /// Answers for the functions in Java and Python that a text calls. It is called on a thread outside of any runtime.
    pub functions: Option<Arc<dyn FunctionResolver>>,
    function_answers: FunctionAnswers,
    has_consulted_functions: bool,
    /// The tables of the jobs whose state is queried, by the values of `state.query.job`. The caller adds those of
    /// [`Self::unresolved_job`], and removes them when they may be out of date.
    pub job_states: BTreeMap<String, Arc<QueryableState>>,
    unresolved_job: Option<String>,
}

/// What a text asks for.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AnalyzedScript {
    /// In the order of the text.
    pub steps: Vec<ScriptStep>,
    /// Keys, hints and statements that are taken and change nothing.
    pub without_effect: BTreeSet<String>,
    /// Likely mistakes that do not stop a job, in the order of the text.
    pub warnings: BTreeSet<PlanWarning>,
    /// It reads or changes a persistent catalog, and so has a purpose without a job.
    pub uses_persistent_catalog: bool,
}

/// One thing for a client to do.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ScriptStep {
    Run(JobScript),
    /// Show the plan of this script of one job.
    Explain(String),
    Rows {
        columns: Vec<&'static str>,
        /// Its cells, secrets hidden.
        rows: Vec<Vec<String>>,
    },
    /// Show a text, whose secrets are hidden.
    Text(String),
    /// Apply the changes of external catalogs that no job follows.
    ChangeCatalogs(Vec<CatalogRequest>),
    /// Have the leader change the persistent catalogs.
    ChangePersistentCatalog(CatalogScript),
    ShowJobs,
    /// `DESCRIBE JOB`, with the job's id or name.
    DescribeJob(String),
    StopJob(StopJob),
    Help,
    Clear,
    /// `QUIT` or `EXIT`; no step follows.
    Quit,
}

/// The statements between two jobs that change persistent catalogs. The leader executes all of them or none.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CatalogScript {
    /// The statements, with the definitions before them.
    pub sql: String,
    /// It is the same in every try of a submission with a [`SqlSession::idempotency_key`].
    pub idempotency_key: Option<String>,
}

/// `STOP JOB 'id' [WITH SAVEPOINT] [WITH DRAIN]`
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct StopJob {
    /// The job's id or name.
    pub job: String,
    pub mode: StopMode,
    /// The session's `execution.checkpointing.savepoint-dir`.
    pub directory: Option<String>,
}

/// One job as a script of its own.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct JobScript {
    pub sql: String,
    /// Where the job's statement begins.
    pub pos: Pos,
    /// What the client does after submitting it.
    pub kind: JobKind,
    /// What the script has set before it, by the keys' present names.
    pub settings: BTreeMap<String, String>,
    /// The changes of external catalogs that the coordinator applies before it accepts the job.
    pub changes: Vec<CatalogRequest>,
    /// A stored definition whose secrets the job needs, and which its script has only in masked form.
    pub masked: Option<DefinitionKey>,
}

impl JobScript {
    fn is_insert(&self) -> bool {
        matches!(self.kind, JobKind::Insert { .. })
    }
}

/// Where a job's rows go.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum JobKind {
    /// Into tables.
    Insert {
        /// The next step waits for the job's end: `table.dml-sync`.
        waits: bool,
    },
    Query {
        /// The client cancels the job after so many rows.
        limit: Option<u64>,
        /// Characters that the client shows of a text.
        column_width: u16,
        /// A terminal shows the table that changes come to, and not the changes.
        as_table: bool,
    },
}

impl AnalyzedScript {
    /// The jobs among the steps.
    pub fn jobs(&self) -> impl Iterator<Item = &JobScript> {
        self.steps.iter().filter_map(|step| match step {
            ScriptStep::Run(job) => Some(job),
            _ => None,
        })
    }

    /// The scripts of all jobs, whether they are to be run or explained.
    pub fn scripts(&self) -> impl Iterator<Item = &str> {
        self.steps.iter().filter_map(|step| match step {
            ScriptStep::Run(JobScript { sql, .. }) | ScriptStep::Explain(sql) => Some(sql.as_str()),
            _ => None,
        })
    }

    /// The changes of persistent catalogs among the steps.
    pub fn catalog_scripts(&self) -> impl Iterator<Item = &CatalogScript> {
        self.steps.iter().filter_map(|step| match step {
            ScriptStep::ChangePersistentCatalog(script) => Some(script),
            _ => None,
        })
    }

    /// Rejects a text without a job to run or to explain, unless it uses a persistent catalog.
    ///
    /// # Errors
    /// If it has none.
    pub fn require_job(&self) -> Result<(), PlanError> {
        if self.uses_persistent_catalog {
            return Ok(());
        }
        self.scripts().next().map(drop).ok_or_else(script::no_job)
    }
}

impl SqlSession {
    /// Takes all statements of a text, or none. Names and types are checked; [`crate::plan()`] checks the rest of each job.
    /// It blocks while the registry asks an external catalog for a table that the text does not declare, and while
    /// [`Self::functions`] answers.
    ///
    /// # Errors
    /// The first mistake. Its line counts from the session's beginning: see [`Self::next_line`].
    pub fn read(
        &mut self,
        text: &str,
        registry: &dyn ConnectorRegistry,
    ) -> Result<AnalyzedScript, PlanError> {
        let prefix = self.idempotency_key.as_ref().map(|key| request_prefix(key, text));
        let (text, function_pins) = FunctionPins::split(text);
        let (text, mut pinned) = pins::split(text);
        let mut function_answers = self.function_answers.clone();
        function_answers.forget_files_in(text);
        if !self.definitions.text().is_empty() {
            // The text's own pins count lines from its beginning.
            pinned.clone_from(&self.definitions.pins);
        }
        let sql = format!("{}{text}", self.definitions.text());
        let first_line = self.next_line();
        let mut resolved = self.resolved.clone();
        let mut answers = CatalogAnswers {
            definitions: resolved.clone(),
            ..CatalogAnswers::default()
        };
        let mut failed_listing: Option<PlanError> = None;
        loop {
            let mut question = None;
            let read = crate::with_script(&sql, registry, |script| {
                script.first_line = first_line;
                script.catalog.external.answers = answers.clone();
                script.catalog.queried.known.clone_from(&self.job_states);
                script.pinned.clone_from(&pinned);
                script.request_prefix.clone_from(&prefix);
                script.persistent().store.replace(self.catalog.clone());
                let mut code = script.catalog.user_code();
                code.resolver.clone_from(&self.functions);
                code.answers = std::mem::take(&mut function_answers);
                code.accept(function_pins.clone());
                drop(code);
                let read = script.read(&sql);
                function_answers = std::mem::take(&mut script.catalog.user_code().answers);
                self.has_consulted_functions = script.catalog.user_code().needs_resolver();
                self.has_consulted_catalog = script.persistent().is_consulted.get();
                self.unresolved_job = match read.as_ref().map_err(PlanError::kind) {
                    Err(PlanErrorKind::UnresolvedJob { job }) => Some(job.clone()),
                    _ => None,
                };
                read.inspect_err(|_| {
                    question = script
                        .catalog
                        .external
                        .question
                        .take()
                        .zip(Some(script.is_defining));
                })?;
                script.collect_warnings(registry);
                let mut definitions = std::mem::take(&mut script.definitions);
                definitions.end_line();
                Ok((
                    script.analyzed(&sql),
                    definitions,
                    show::names(&script.catalog),
                    script.persistent().store.take(),
                ))
            });
            if let Some((question, is_defining)) = question {
                match resolve::answer(&question, registry, &mut answers).map_err(|e| e.without_secrets(&sql))
                {
                    Ok(definition) => resolved.extend(definition.filter(|_| is_defining)),
                    Err(error) if matches!(question.subject, CatalogSubject::Table(_)) => return Err(error),
                    Err(error) => failed_listing = failed_listing.or(Some(error)),
                }
                continue;
            }
            let (mut analyzed, definitions, names, catalog) = read?;
            // A SHOW among the statements of a job does not keep it from being planned without its servers.
            match failed_listing {
                Some(error) if analyzed.scripts().next().is_none() => return Err(error),
                Some(error) => {
                    let what = format!("the catalog's own names in SHOW ({})", error.message);
                    analyzed.without_effect.insert(what);
                }
                None => {}
            }
            *self = SqlSession {
                definitions,
                names,
                resolved,
                catalog,
                idempotency_key: None,
                has_consulted_catalog: self.has_consulted_catalog,
                functions: self.functions.take(),
                function_answers,
                has_consulted_functions: self.has_consulted_functions,
                job_states: std::mem::take(&mut self.job_states),
                unresolved_job: None,
            };
            return Ok(analyzed);
        }
    }

    /// Whether the outcome of the last [`Self::read`], an error too, depends on [`Self::catalog`]. A caller needs to fetch the
    /// current catalogs only then.
    #[must_use]
    pub fn has_consulted_catalog(&self) -> bool {
        self.has_consulted_catalog
    }

    /// Whether the outcome of the last [`Self::read`], an error too, depends on [`Self::functions`]. Without them, a text that
    /// comes with pins is read with those, however old they are.
    #[must_use]
    pub fn has_consulted_functions(&self) -> bool {
        self.has_consulted_functions
    }

    /// The value of `state.query.job`, if the last [`Self::read`] has failed because [`Self::job_states`] does not have it.
    #[must_use]
    pub fn unresolved_job(&self) -> Option<&str> {
        self.unresolved_job.as_deref()
    }

    /// The number that the first line of the next text has in errors. Lower ones belong to earlier texts.
    #[must_use]
    pub fn next_line(&self) -> u32 {
        self.definitions.line()
    }

    /// Names of catalogs, databases, tables, views and columns, for completion.
    pub fn names(&self) -> impl Iterator<Item = &str> {
        self.names.iter().map(String::as_str)
    }
}

/// The script of one job with the pins of its functions in Java and Python, as [`crate::plan()`] needs it.
///
/// # Errors
/// If the script is wrong or has no job, or if the resolver fails.
pub fn with_function_pins(
    sql: &str,
    resolver: Arc<dyn FunctionResolver>,
    registry: &dyn ConnectorRegistry,
) -> Result<String, PlanError> {
    let mut session = SqlSession {
        functions: Some(resolver),
        ..SqlSession::default()
    };
    let analyzed = session.read(sql, registry)?;
    let job = analyzed.scripts().next().map(str::to_owned);
    job.ok_or_else(script::no_job)
}
