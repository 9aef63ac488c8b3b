//! Analyses a script's statements in order: applies the definitions, binds the jobs and records the client's steps.

use super::excerpt::Excerpt;
use super::job::{self, BoundJob};
use super::pins::{self, Pins};
use super::{AnalyzedScript, CatalogScript, JobKind, JobScript, ScriptStep, StopJob, resolve, show};
use super::{function, persistent};
use crate::bind;
use crate::bind::query::{Binder, rename};
use crate::catalog::{Catalog, PersistentCatalogs};
use crate::error::{PlanError, PlanErrorKind, Pos, Result};
use crate::parse::ddl::CreateTable;
use crate::parse::function::FunctionImplementation;
use crate::parse::hints::Hints;
use crate::parse::position::Locate;
use crate::parse::script::parse;
use crate::parse::statement::{Definition, Statement, StatementKind};
use crate::settings::SessionSettings;
use crate::warning::PlanWarning;
use holdfast_common::config::{backends, canonical_name};

use holdfast_common::catalog::{DefinitionKind, StoredDefinitions};
use holdfast_common::config::Configuration;
use holdfast_common::config::options::{PIPELINE_JARS, SAVEPOINT_DIR, STATE_BACKEND, concerns_user_code};
use holdfast_common::limits::{SCRIPT_JOBS_MAX, SCRIPT_STEPS_BYTES_MAX};
use holdfast_common::secrets::is_masked;
use holdfast_dataflow::catalog::CatalogRequest;
use holdfast_dataflow::connector::ConnectorRegistry;
use holdfast_dataflow::graph::JobGraph;
use holdfast_dataflow::udf::{FunctionPins, Language};
use sqlparser::ast::Query;
use std::collections::HashSet;

/// What the statements so far have made.
#[derive(Default)]
pub(crate) struct ScriptAnalyzer {
    pub catalog: Catalog,
    /// Statements before this line have been read before, and their warnings reported.
    pub(super) first_line: u32,
    pub(super) definitions: Excerpt,
    settings: SessionSettings,
    analyzed: AnalyzedScript,
    steps_bytes: usize,
    first_job: Option<BoundJob>,
    /// All jobs, explained ones too.
    jobs: Vec<BoundJob>,
    /// So many changes of external catalogs are applied already, or go with an earlier job.
    changes_taken: usize,
    /// For each job, how many changes of its script are not its own to apply.
    changes_before_jobs: Vec<usize>,
    /// The statement that is being read is a definition.
    pub(super) is_defining: bool,
    /// The stored definitions that statements have used when they were read before.
    pub(super) pinned: Pins,
    /// Those that they use now.
    used: Pins,
    /// The artifacts and call descriptions that all statements have used.
    used_functions: FunctionPins,
    /// Statements and keys that have an effect only if a function is called, in this language if they name one.
    for_user_code: Vec<(String, Option<Language>)>,
    /// The pins of each step that has a script, as comments.
    step_pins: Vec<String>,
    /// What the idempotency keys of [`CatalogScript`]s begin with.
    pub(super) request_prefix: Option<String>,
    open_change: Option<OpenCatalogChange>,
}

/// The changes of persistent catalogs since the last job.
struct OpenCatalogChange {
    /// Their statements, among the script's own definitions.
    statements: Excerpt,
    /// The index of their step.
    step: usize,
    /// The index in [`ScriptAnalyzer::step_pins`].
    pins: usize,
    /// An earlier try of the submission has made them.
    is_applied: bool,
}

pub(super) fn no_job() -> PlanError {
    PlanError::new(
        Pos::default(),
        "the script has no INSERT INTO and no SELECT, so there is nothing to run",
    )
}

impl ScriptAnalyzer {
    /// Takes all statements of a text, up to the first that is wrong.
    pub(crate) fn read(&mut self, sql: &str) -> Result<()> {
        let (sql, functions) = FunctionPins::split(sql);
        self.catalog.user_code().accept(functions);
        let (sql, pins) = pins::split(sql);
        self.pinned.extend(pins);
        self.catalog
            .external
            .answers
            .definitions
            .extend(resolve::definitions_in(sql));
        self.changes_taken = self.changes_taken.max(resolve::applied_in(sql));
        let (statements, end) = parse(sql);
        statements.into_iter().try_for_each(|s| self.statement(s))?;
        self.close_change();
        end
    }

    pub(super) fn persistent(&self) -> &PersistentCatalogs {
        &self.catalog.databases.persistent
    }

    fn pin_comments(&self, pins: &Pins, functions: &FunctionPins) -> String {
        pins::comments(pins, &self.persistent().store.borrow().definitions) + &functions.comments()
    }

    /// The artifacts and call descriptions that the statement has used so far.
    fn function_pins(&self) -> FunctionPins {
        self.catalog.user_code().used.clone()
    }

    /// The graph of the script's only job.
    pub(crate) fn finish(
        &mut self,
        base: &Configuration,
        registry: &dyn ConnectorRegistry,
    ) -> Result<JobGraph> {
        let graph = self.only_job()?.lower(base, registry);
        #[cfg(feature = "testing")]
        let graph = graph.map(crate::testing::as_planned);
        graph
    }

    pub(super) fn only_job(&mut self) -> Result<BoundJob> {
        if let Some(second) = self.analyzed.jobs().nth(1) {
            return Err(PlanError::new(
                second.pos,
                "a second job begins here, but this script must contain only one job",
            ));
        }
        self.first_job.take().ok_or_else(no_job)
    }

    /// Adds the warnings about the tables and jobs that have been read.
    pub(super) fn collect_warnings(&mut self, registry: &dyn ConnectorRegistry) {
        let mut warnings = Vec::new();
        for (_, table) in self.catalog.tables() {
            warnings.extend(PlanWarning::of_options(table, registry));
        }
        for job in std::mem::take(&mut self.jobs) {
            // Only a job shows these, so they are new even if they point into an earlier text, such as an init file.
            for warning in job.warnings(registry) {
                if !warnings.contains(&warning) {
                    let warning = self.persistent().located_warning(warning);
                    self.analyzed.warnings.insert(warning);
                }
            }
        }
        warnings.into_iter().for_each(|warning| self.warn(warning));
    }

    fn warn(&mut self, warning: PlanWarning) {
        let warning = self.persistent().located_warning(warning);
        if warning.pos.line >= self.first_line {
            self.analyzed.warnings.insert(warning);
        }
    }

    /// The steps of `sql`, which has been read.
    pub(super) fn analyzed(&mut self, sql: &str) -> AnalyzedScript {
        let changes = self.take_changes();
        if !changes.is_empty() {
            let steps = &mut self.analyzed.steps;
            let is_insert = |step: &ScriptStep| matches!(step, ScriptStep::Run(job) if job.is_insert());
            let index = steps.iter().rposition(is_insert).map_or(0, |last| last + 1);
            steps.insert(index, ScriptStep::ChangeCatalogs(changes));
        }
        let mut analyzed = self.numbered(sql);
        let definitions = &self.catalog.external.answers.definitions;
        let mut applied = self.changes_before_jobs.iter().copied();
        let mut pins = self.step_pins.iter();
        for step in &mut analyzed.steps {
            let (sql, applied) = match step {
                ScriptStep::Run(job) => (&mut job.sql, applied.next().unwrap_or(0)),
                ScriptStep::Explain(sql) | ScriptStep::ChangePersistentCatalog(CatalogScript { sql, .. }) => {
                    (sql, 0)
                }
                _ => continue,
            };
            resolve::append_comments(sql, definitions, applied);
            sql.extend(pins.next().map(String::as_str));
        }
        // A text without a job may prepare for a later one.
        if analyzed.scripts().next().is_some() {
            let called = self.catalog.user_code().languages.clone();
            for (what, language) in std::mem::take(&mut self.for_user_code) {
                if language.map_or(called.is_empty(), |language| !called.contains(&language)) {
                    analyzed.without_effect.insert(what);
                }
            }
        }
        let persistent = self.persistent();
        analyzed.uses_persistent_catalog |=
            persistent.is_consulted.get() && !persistent.store.borrow().definitions.is_empty();
        analyzed
    }

    /// The changes of external catalogs that no step applies yet.
    fn take_changes(&mut self) -> Vec<CatalogRequest> {
        let all = &self.catalog.external.changes;
        let changes = all.get(self.changes_taken..).unwrap_or_default().to_vec();
        self.changes_taken += changes.len();
        changes
    }

    /// The steps, each job with a script that is unlike that of any other submission.
    fn numbered(&mut self, sql: &str) -> AnalyzedScript {
        let mut analyzed = std::mem::take(&mut self.analyzed);
        if let [ScriptStep::Run(only)] = analyzed.steps.as_mut_slice() {
            sql.clone_into(&mut only.sql);
            self.step_pins = vec![self.pin_comments(&self.used, &self.used_functions)];
            return analyzed;
        }
        let all = analyzed.jobs().count();
        let mut number = 0;
        for step in &mut analyzed.steps {
            if let ScriptStep::Run(job) = step {
                number += 1;
                // A repeated submission is compared job by job. This line distinguishes it from one with more jobs.
                job.sql += &format!("\n-- job {number} of {all}\n");
            }
        }
        analyzed
    }

    /// The error to report: `error`, unless an earlier table is used that no connector can read or write. Without that
    /// connector there is no point in fixing later errors.
    pub(crate) fn earliest_error(
        &self,
        sql: &str,
        registry: &dyn ConnectorRegistry,
        error: PlanError,
    ) -> PlanError {
        let position = |error: &PlanError| (error.line == 0, error.line, error.column);
        let words = sql.split(|c: char| !(c.is_alphanumeric() || c == '_' || c == '$'));
        let words: Vec<&str> = words.filter(|word| !word.is_empty()).collect();
        let is_used = |name: &str| words.iter().filter(|word| **word == name).nth(1).is_some();
        let is_written = |name: &str| {
            words
                .windows(2)
                .any(|two| two[1] == name && two[0].eq_ignore_ascii_case("INTO"))
        };
        let rejected = self.catalog.tables().filter_map(|(name, table)| {
            if table.declared.line < self.first_line || self.catalog.may_be_incomplete(table) {
                return None;
            }
            let as_source = registry.source(&table.spec).err()?;
            let as_sink = registry.sink(&table.written().spec).err()?;
            let failed_as_sink =
                matches!(error.kind(), PlanErrorKind::InvalidSink { table: sink } if *sink == table.name);
            is_used(name).then(|| match failed_as_sink || is_written(name) {
                true => table.invalid_sink(as_sink),
                false => table.invalid_source(as_source),
            })
        });
        let first = rejected.min_by_key(position);
        first
            .filter(|first| position(first) < position(&error))
            .unwrap_or(error)
    }

    fn statement(&mut self, statement: Statement) -> Result<()> {
        let Statement {
            pos,
            text,
            explained,
            hints,
            kind,
        } = statement;
        let pinned = self.pinned.remove(&pos).unwrap_or_default();
        self.persistent().begin(pos, pinned, pos.line < self.first_line);
        let kind = self.without_or_replace(kind, pos)?;
        for name in &hints.others {
            self.no_effect(format!("the hint {name}"), pos);
        }
        self.catalog.hints = hints;
        if let StatementKind::Define(definition) = &kind
            && let Definition::CreateFunction(function) = &**definition
            && matches!(&function.implementation, FunctionImplementation::Class(class) if class.has_options)
        {
            self.no_effect(format!("the options of the function {}", function.name), pos);
        }
        self.is_defining = matches!(kind, StatementKind::Define(_));
        match kind {
            StatementKind::Define(definition) if persistent::is_change(&self.catalog, &definition) => {
                self.change_persistent(*definition, &text, pos)?;
                // A view that exists already has not been bound, and so has not taken its hints.
                self.catalog.hints = Hints::default();
            }
            StatementKind::Define(definition) => {
                self.define(*definition, pos)?;
                self.keep(pos, &text);
            }
            StatementKind::Inserts(inserts) => {
                let job = BoundJob::of_inserts(&self.catalog, &self.settings, &inserts)?;
                self.job(job, explained, &text, pos)?;
            }
            StatementKind::Query(query) => {
                let job = BoundJob::of_query(&self.catalog, &self.settings, *query, pos)?;
                self.job(job, explained, &text, pos)?;
            }
            StatementKind::CreateTableAs(table, query) => self.create_table_as(table, *query, &text, pos)?,
            StatementKind::OrReplace(_) | StatementKind::AlterView(_) => {
                return Err(PlanError::syntax(pos, "syntax error: OR REPLACE is repeated"));
            }
            StatementKind::Show(what) => {
                self.step(show::result(&self.catalog, &self.settings, &what, pos)?, pos)?
            }
            StatementKind::ShowJobs => self.step(ScriptStep::ShowJobs, pos)?,
            StatementKind::DescribeJob(job) => self.step(ScriptStep::DescribeJob(job), pos)?,
            StatementKind::StopJob(job, mode) => {
                let directory = self.settings.written.get(SAVEPOINT_DIR.info.key).cloned();
                self.step(ScriptStep::StopJob(StopJob { job, mode, directory }), pos)?;
            }
            StatementKind::NoEffect(name) => self.no_effect(name.to_owned(), pos),
            StatementKind::Help => self.step(ScriptStep::Help, pos)?,
            StatementKind::Clear => self.step(ScriptStep::Clear, pos)?,
            StatementKind::Quit => self.step(ScriptStep::Quit, pos)?,
        }
        if pos.line < self.first_line {
            // The steps of an earlier text have applied them.
            self.take_changes();
        }
        self.used.insert(pos, self.persistent().used());
        let functions = std::mem::take(&mut self.catalog.user_code().used);
        self.used_functions.merge(functions);
        let warnings = std::mem::take(&mut self.catalog.user_code().warnings);
        for warning in warnings {
            self.warn(PlanWarning::new(pos, warning));
        }
        self.catalog.hints.check_taken()
    }

    /// Adds a statement to the definitions that later scripts repeat.
    fn keep(&mut self, pos: Pos, text: &str) {
        let used = self.persistent().used();
        let functions = self.function_pins();
        if let Some(change) = &mut self.open_change {
            change.statements.add(pos, text, used.clone());
            change.statements.functions.merge(functions.clone());
        }
        self.definitions.add(pos, text, used);
        self.definitions.functions.merge(functions);
    }

    fn create_table_as(
        &mut self,
        mut table: Box<CreateTable>,
        query: Query,
        text: &str,
        pos: Pos,
    ) -> Result<()> {
        let insert = job::complete_table(&self.catalog, &mut table, query, pos)?;
        let name = self.catalog.databases.full_name(&table.name)?;
        // Later jobs need the table without the job that fills it.
        let declaration = show::declaration(&name, &table);
        let declaration = match self.catalog.replaces {
            true => declaration.replacen("CREATE", "CREATE OR REPLACE", 1),
            false => declaration,
        };
        let definition = Definition::CreateTable(table);
        let is_persistent = persistent::is_change(&self.catalog, &definition);
        if is_persistent {
            // In the script of its job, the pin says that the table has been created.
            let key = name.key(DefinitionKind::Table);
            if !self.persistent().is_pinned(&key) {
                self.change_persistent(definition, &declaration, pos)?;
            }
            self.persistent().has_catalog(&name.database.catalog);
            self.persistent().get(&key);
        } else {
            self.define(definition, pos)?;
        }
        let job = BoundJob::of_inserts(&self.catalog, &self.settings, &[insert])?;
        self.job(job, false, text, pos)?;
        if !is_persistent {
            self.keep(pos, &declaration);
        }
        Ok(())
    }

    /// Takes a statement that changes a persistent catalog. No later script repeats it.
    fn change_persistent(&mut self, definition: Definition, text: &str, pos: Pos) -> Result<()> {
        self.analyzed.uses_persistent_catalog = true;
        self.persistent().is_consulted.set(true);
        self.persistent().begin(pos, StoredDefinitions::new(), false);
        let mut change = self.open_change.take().unwrap_or_else(|| self.new_change());
        change.statements.add(pos, text, StoredDefinitions::new());
        if !change.is_applied {
            persistent::apply(&mut self.catalog, definition, text, pos)?;
        }
        change.statements.functions.merge(self.function_pins());
        self.open_change = Some(change);
        // What a job pins must not depend on whether the change was made in this try.
        self.persistent().begin(pos, StoredDefinitions::new(), false);
        Ok(())
    }

    fn new_change(&mut self) -> OpenCatalogChange {
        let step = self.analyzed.steps.len();
        let key = self
            .request_prefix
            .as_ref()
            .map(|prefix| format!("{prefix}-{step}"));
        let is_applied = key
            .as_ref()
            .is_some_and(|key| self.persistent().store.borrow().requests.contains(key));
        self.analyzed
            .steps
            .push(ScriptStep::ChangePersistentCatalog(CatalogScript {
                sql: String::new(),
                idempotency_key: key,
            }));
        self.step_pins.push(String::new());
        OpenCatalogChange {
            statements: self.definitions.clone(),
            step,
            pins: self.step_pins.len() - 1,
            is_applied,
        }
    }

    fn close_change(&mut self) {
        let Some(change) = self.open_change.take() else {
            return;
        };
        self.step_pins[change.pins] =
            self.pin_comments(&change.statements.pins, &change.statements.functions);
        if let ScriptStep::ChangePersistentCatalog(script) = &mut self.analyzed.steps[change.step] {
            change.statements.text().clone_into(&mut script.sql);
            self.steps_bytes += script.sql.len() + self.step_pins[change.pins].len();
        }
    }

    /// Tells the catalog whether a statement replaces what has its name, and returns the rest of the statement.
    fn without_or_replace(&mut self, kind: StatementKind, pos: Pos) -> Result<StatementKind> {
        let kind = match kind {
            StatementKind::AlterView(mut view) => {
                view.temporary = self.catalog.altered_view(&view.name)?.temporary;
                let create = StatementKind::Define(Box::new(Definition::CreateView(view)));
                StatementKind::OrReplace(Box::new(create))
            }
            other => other,
        };
        self.catalog.replaces = matches!(kind, StatementKind::OrReplace(_));
        let StatementKind::OrReplace(kind) = kind else {
            return Ok(kind);
        };
        let (name, temporary, is_view) = match &*kind {
            StatementKind::CreateTableAs(table, _) => (&table.name, table.temporary, false),
            StatementKind::Define(definition) => match &**definition {
                Definition::CreateTable(table) => (&table.name, table.temporary, false),
                Definition::CreateView(view) => (&view.name, view.temporary, true),
                _ => return Ok(*kind),
            },
            _ => return Ok(*kind),
        };
        for view in self.catalog.prepare_replace(name, temporary, is_view)? {
            self.no_effect(format!("the new view {name} on the older view {view}"), pos);
        }
        Ok(*kind)
    }

    fn define(&mut self, definition: Definition, pos: Pos) -> Result<()> {
        let catalog = &mut self.catalog;
        let drops_databases = matches!(
            definition,
            Definition::DropDatabase { .. } | Definition::DropCatalog { .. }
        );
        match definition {
            Definition::Set { key, key_pos, value } => self.set(&key, &value, key_pos)?,
            Definition::Reset(Some((key, key_pos))) => {
                self.settings.reset(&key);
                self.catalog.user_code().settings.remove(canonical_name(&key));
                if let Some(warning) = SessionSettings::unknown_key(&key, key_pos) {
                    self.warn(warning);
                }
            }
            Definition::Reset(None) => {
                self.settings = SessionSettings::default();
                catalog.user_code().settings.clear();
            }
            Definition::AddJar(location) => {
                catalog.user_code().jars.retain(|jar| *jar != location);
                catalog.user_code().jars.push(location);
                self.needs_user_code("ADD JAR".to_owned(), Some(Language::Java), pos);
            }
            Definition::RemoveJar(location) => {
                catalog.user_code().jars.retain(|jar| *jar != location);
                self.needs_user_code("REMOVE JAR".to_owned(), Some(Language::Java), pos);
            }
            Definition::CreateTable(table) => {
                let mut seen = HashSet::new();
                for option in table
                    .options
                    .iter()
                    .rev()
                    .filter(|option| !seen.insert(&option.key))
                {
                    self.no_effect(
                        format!("the first of two options '{}' of {}", option.key, table.name),
                        pos,
                    );
                }
                for view in self.catalog.views_of_dropped(&table.name)? {
                    self.no_effect(
                        format!("the new table {} on the older view {view}", table.name),
                        pos,
                    );
                }
                self.catalog.add_table(*table, bind::table::bind, pos)?;
            }
            Definition::CreateView(view) => {
                let plan = Binder::new(catalog).table(&view.query, pos)?;
                let plan = rename(plan, &view.columns, pos)?;
                catalog.add_view(*view, plan)?;
            }
            Definition::Drop {
                name,
                is_view: false,
                temporary: false,
                if_exists,
            } => catalog.drop_table(&name, if_exists)?,
            Definition::Drop {
                name,
                temporary,
                if_exists,
                ..
            } => catalog.drop(&name, temporary, if_exists)?,
            Definition::Alter {
                name,
                if_exists,
                change,
            } => catalog.alter(&name, if_exists, &change, bind::table::bind)?,
            Definition::CreateDatabase { name, if_not_exists } => {
                catalog.create_database(&name, if_not_exists)?
            }
            Definition::DropDatabase {
                name,
                if_exists,
                cascade,
            } => catalog.drop_database(&name, if_exists, cascade)?,
            Definition::UseDatabase(name) => catalog.databases.current = catalog.databases.existing(&name)?,
            Definition::CreateCatalog {
                name,
                if_not_exists,
                comment,
                options,
            } => {
                catalog.create_catalog(
                    &name.value,
                    if_not_exists,
                    comment.as_deref(),
                    &options,
                    bind::table::bind,
                    pos.ident(&name),
                )?;
            }
            Definition::DropCatalog { name, if_exists } => {
                catalog.drop_catalog(&name.value, if_exists, pos.ident(&name))?
            }
            Definition::UseCatalog(name) => catalog.databases.use_catalog(&name.value, pos.ident(&name))?,
            Definition::CreateFunction(definition) => function::create(catalog, &definition)?,
            Definition::DropFunction {
                name,
                lifetime,
                if_exists,
            } => {
                if !function::drop(catalog, &name, lifetime, if_exists)? {
                    self.no_effect("DROP FUNCTION".to_owned(), pos);
                }
            }
        }
        self.catalog.queried.job = self.settings.queried_job().cloned();
        if drops_databases {
            self.catalog.functions.retain_existing(&self.catalog.databases);
        }
        Ok(())
    }

    fn set(&mut self, key: &str, value: &str, pos: Pos) -> Result<()> {
        let has_effect = self.settings.set(key, value, pos)?;
        if !has_effect && let Some(warning) = SessionSettings::unknown_key(key, pos) {
            self.warn(warning);
        } else if !has_effect {
            let is_backend = canonical_name(key) == STATE_BACKEND.info.key;
            let what = match backends::missing_backend_notice(value).filter(|_| is_backend) {
                Some(notice) => format!("'{key}' ({notice})"),
                None => format!("'{key}'"),
            };
            self.no_effect(what, pos);
        }
        let name = canonical_name(key);
        self.catalog
            .user_code()
            .settings
            .insert(name.to_owned(), value.trim().to_owned());
        if has_effect && concerns_user_code(name) {
            let language = match name.starts_with("python.") {
                true => Some(Language::Python),
                false => (name == PIPELINE_JARS.info.key).then_some(Language::Java),
            };
            self.needs_user_code(format!("'{key}'"), language, pos);
        }
        // Logs hold scripts whose only job counts on a SET after it. The script of one job among several ends with the job.
        if let Some(job) = &mut self.first_job {
            job.settings.set(key, value, pos)?;
        }
        Ok(())
    }

    fn no_effect(&mut self, what: String, pos: Pos) {
        if pos.line >= self.first_line {
            self.analyzed.without_effect.insert(what);
        }
    }

    fn needs_user_code(&mut self, what: String, language: Option<Language>, pos: Pos) {
        if pos.line >= self.first_line {
            self.for_user_code.push((what, language));
        }
    }

    fn job(&mut self, job: BoundJob, explained: bool, text: &str, pos: Pos) -> Result<()> {
        let mut script = self.definitions.with(pos, text, self.persistent().used());
        script.functions.merge(self.function_pins());
        let sql = script.text().to_owned();
        let comments = self.pin_comments(&script.pins, &script.functions);
        self.steps_bytes += comments.len();
        self.step_pins.push(comments);
        for key in self.persistent().outdated() {
            self.no_effect(
                format!("the change of the {key} on older temporary tables and views"),
                pos,
            );
        }
        let kind = job.kind;
        self.jobs.push(job.clone());
        if explained {
            return self.step(ScriptStep::Explain(sql), pos);
        }
        if self.analyzed.jobs().count() == SCRIPT_JOBS_MAX {
            return Err(PlanError::new(
                pos,
                format!(
                    "a script has at most {SCRIPT_JOBS_MAX} jobs: put INSERTs between EXECUTE STATEMENT SET BEGIN and END"
                ),
            ));
        }
        self.close_change();
        // The script's own functions do not record what they are built on.
        let functions = script
            .pins
            .into_values()
            .flatten()
            .filter(|(key, _)| key.kind == DefinitionKind::Function);
        let mut needed = self.persistent().dependencies().into_iter().chain(functions);
        let masked = needed.find_map(|(key, sql)| is_masked(&sql).then_some(key));
        self.first_job.get_or_insert(job);
        let settings = self.settings.written.clone();
        // A client may run a query late or not at all, so changes wait for the next INSERT.
        let changes = match kind {
            JobKind::Insert { .. } => self.take_changes(),
            JobKind::Query { .. } => Vec::new(),
        };
        self.changes_before_jobs
            .push(self.catalog.external.changes.len() - changes.len());
        self.step(
            ScriptStep::Run(JobScript {
                sql,
                pos,
                kind,
                settings,
                changes,
                masked,
            }),
            pos,
        )
    }

    fn step(&mut self, step: ScriptStep, pos: Pos) -> Result<()> {
        self.steps_bytes += match &step {
            ScriptStep::Run(JobScript { sql: text, .. })
            | ScriptStep::Explain(text)
            | ScriptStep::Text(text) => text.len(),
            ScriptStep::Rows { rows, .. } => rows
                .iter()
                .flatten()
                .map(|cell| size_of::<String>() + cell.len())
                .sum(),
            _ => 0,
        };
        if self.steps_bytes > SCRIPT_STEPS_BYTES_MAX {
            return Err(PlanError::new(
                pos,
                format!(
                    "the script's results and jobs, each job counted with the definitions before it, exceed {} \
                     MiB: split the script",
                    SCRIPT_STEPS_BYTES_MAX >> 20
                ),
            ));
        }
        self.analyzed.steps.push(step);
        Ok(())
    }
}
