//! The prompt: statements of several lines, completion and history.

use super::ScriptRunner;
use crate::client::connect;
use crate::client::script::SqlScript;
use crate::error::CliError;
use holdfast_common::secrets::hide_script;
use holdfast_local::exit::Exit;
use holdfast_sql::{Boundary, ScriptStep, SqlSession, boundary};
use rustyline::completion::Completer;
use rustyline::error::ReadlineError;
use rustyline::highlight::Highlighter;
use rustyline::hint::Hinter;
use rustyline::history::{FileHistory, History};
use rustyline::validate::{ValidationContext, ValidationResult, Validator};
use rustyline::{CompletionType, Config, Context, Editor, Helper};
use std::path::Path;

const PROMPT: &str = "holdfast> ";
/// In the user's home.
const HISTORY_FILE: &str = ".holdfast-sql-history";
const HISTORY_ENTRIES_MAX: usize = 1000;

/// Takes statements until QUIT or Ctrl-D. A mistake or Ctrl-C ends only what has been entered.
pub async fn run_prompt(mut script: SqlScript, mut runner: ScriptRunner) -> Result<Exit, CliError> {
    let broken = |error: ReadlineError| CliError::failed(error).context("failed to read from the terminal");
    let config = Config::builder().completion_type(CompletionType::List);
    let config = config
        .max_history_size(HISTORY_ENTRIES_MAX)
        .map_err(broken)?
        .build();
    let mut editor = Editor::<SqlHelper, FileHistory>::with_config(config.clone()).map_err(broken)?;
    let mut history = std::env::home_dir().map(|home| home.join(HISTORY_FILE));
    if let Some(file) = history.as_ref().filter(|file| file.exists())
        && let Err(error) = editor.load_history(file)
    {
        notify!("failed to read the history in {}: {error}", file.display());
    }
    notify!("Statements end with a semicolon. HELP lists them, Tab completes, QUIT exits.");
    if let Err(failure) = connect::connect(&runner.target) {
        notify!("note: {}", failure.message);
    }
    loop {
        editor.set_helper(Some(SqlHelper(script.session.clone())));
        let entered = match editor.readline(PROMPT) {
            Ok(entered) => entered,
            Err(ReadlineError::Interrupted) => continue,
            Err(ReadlineError::Eof) => return Ok(Exit::Ok),
            Err(error) => return Err(broken(error)),
        };
        if editor.add_history_entry(entered.trim()).map_err(broken)?
            && let Some(file) = &history
            && let Err(error) = remember(file, &config, entered.trim())
        {
            notify!("failed to save the history in {}: {error}", file.display());
            history = None;
        }
        let mut statements = statements(&entered).unwrap_or_else(|| vec![&entered]).into_iter();
        for statement in statements.by_ref() {
            match execute(&mut script, &mut runner, statement).await {
                Ok(Exit::Ok) if script.analyzed.steps.contains(&ScriptStep::Quit) => return Ok(Exit::Ok),
                Ok(Exit::Ok) => continue,
                Ok(_) => {}
                Err(failure) => notify!("error: {}", failure.message),
            }
            break;
        }
        if statements.next().is_some() {
            notify!("the remaining statements were not executed");
        }
    }
}

/// Runs a statement. The session changes only if it succeeds.
async fn execute(
    script: &mut SqlScript,
    runner: &mut ScriptRunner,
    statement: &str,
) -> Result<Exit, CliError> {
    let next = script.then_typed(statement, &runner.target).await?;
    let exit = runner.run_until_interrupted(std::slice::from_ref(&next)).await?;
    if next.analyzed.steps.len() == next.analyzed.catalog_scripts().count()
        && next.analyzed.without_effect.is_empty()
    {
        notify!("OK");
    }
    *script = next;
    Ok(exit)
}

/// Adds an entry without its secrets to the file, which the library makes with mode 0600. The editor's own history keeps
/// the secrets, so that a statement can be corrected.
fn remember(file: &Path, config: &Config, entry: &str) -> rustyline::Result<()> {
    let mut history = FileHistory::with_config(config);
    history.add(&hide_script(entry))?;
    history.append(file)
}

/// The statements of an input; none while the last is unfinished.
fn statements(mut input: &str) -> Option<Vec<&str>> {
    let mut all = Vec::new();
    loop {
        let needs_no_semicolon = ["quit", "exit", "help", "clear"]
            .iter()
            .any(|word| word.eq_ignore_ascii_case(input.trim()));
        let length = match boundary(input) {
            Boundary::Blank => return Some(all),
            Boundary::After(length) => length,
            Boundary::Open if needs_no_semicolon => input.len(),
            Boundary::Open => return None,
        };
        all.push(&input[..length]);
        input = input[length..].trim_start();
    }
}

/// What the editor knows of SQL and of the session.
struct SqlHelper(SqlSession);

impl Completer for SqlHelper {
    type Candidate = String;

    fn complete(&self, line: &str, at: usize, _: &Context<'_>) -> rustyline::Result<(usize, Vec<String>)> {
        Ok(self.0.completions(&line[..at]))
    }
}

impl Validator for SqlHelper {
    fn validate(&self, context: &mut ValidationContext<'_>) -> rustyline::Result<ValidationResult> {
        Ok(statements(context.input())
            .map_or(ValidationResult::Incomplete, |_| ValidationResult::Valid(None)))
    }
}

impl Hinter for SqlHelper {
    type Hint = String;
}

impl Highlighter for SqlHelper {}

impl Helper for SqlHelper {}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::os::unix::fs::PermissionsExt;

    #[test]
    fn words_names_and_keys_are_completed() {
        let script = SqlScript::default()
            .then_statement("CREATE TABLE parcels (Weight INT);")
            .unwrap();
        for (typed, start, word) in [
            ("sele", 0, "select"),
            ("SELECT UPP", 7, "UPPER"),
            ("SELECT é, p.Wei", 13, "Weight"),
            ("DESCRIBE parc", 9, "parcels"),
            ("set 'parall", 5, "parallelism.default'"),
        ] {
            assert_eq!(script.session.completions(typed), (start, vec![word.to_owned()]));
        }
    }

    #[test]
    fn the_history_is_private_and_has_no_secrets() {
        let home = tempfile::tempdir().unwrap();
        let file = home.path().join(HISTORY_FILE);
        for entry in ["SHOW TABLES;", "ALTER TABLE t SET (\n'password' = 'sesame');"] {
            remember(&file, &Config::default(), entry).unwrap();
        }
        let kept = std::fs::read_to_string(&file).unwrap();
        assert!(
            kept.contains("SHOW TABLES;") && kept.contains("'password' = '******'"),
            "{kept}"
        );
        assert_eq!(file.metadata().unwrap().permissions().mode() & 0o777, 0o600);
    }
}
