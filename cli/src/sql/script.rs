//! Texts that a session has read, and where in them an error lies.

use super::tableau::printable;
use crate::commands::{read_script, script_name};
use crate::exit::Failure;
use holdfast_common::secrets::hide_script;
use holdfast_sql::{AnalyzedScript, SqlSession};
use std::path::Path;
use unicode_width::UnicodeWidthStr;

/// Characters that are quoted on either side of a mistake.
const QUOTED_CHARS: usize = 36;

/// A file or a typed statement that has been read, with the session that it leaves.
#[derive(Debug, Default)]
pub struct Script {
    /// What it asks for.
    pub agenda: AnalyzedScript,
    /// Its definitions, and those before it.
    pub session: SqlSession,
    /// Each text that the session's lines come from, with the number of its first line.
    origins: Vec<(u32, Origin)>,
}

#[derive(Debug, Clone)]
enum Origin {
    /// The file's name.
    File(String),
    /// The statement.
    Typed(String),
}

impl Script {
    /// Reads a file that must hold a job.
    ///
    /// # Errors
    /// With exit code 2, file, line and column.
    pub fn with_jobs(file: &Path) -> Result<Self, Failure> {
        let script = Self::default().then_file(file)?;
        script
            .agenda
            .require_job()
            .map_err(|error| script.locate(error.into()))?;
        Ok(script)
    }

    /// Reads a file after this script.
    pub fn then_file(&self, file: &Path) -> Result<Self, Failure> {
        self.then(&read_script(file)?, Origin::File(script_name(file)))
    }

    /// Reads a typed statement after this script.
    pub fn then_typed(&self, text: &str) -> Result<Self, Failure> {
        self.then(text, Origin::Typed(text.to_owned()))
    }

    fn then(&self, text: &str, origin: Origin) -> Result<Self, Failure> {
        let first_line = self.session.next_line();
        let mut next = Script {
            agenda: AnalyzedScript::default(),
            session: self.session.clone(),
            origins: self.origins.clone(),
        };
        next.origins.retain(|(line, _)| *line < first_line);
        next.origins.push((first_line, origin));
        let read = next
            .session
            .read(text, crate::process::connectors(&Default::default()).as_ref());
        next.agenda = read.map_err(|error| next.locate(error.into()))?;
        if !next.agenda.without_effect.is_empty() {
            let names: Vec<String> = next
                .agenda
                .without_effect
                .iter()
                .map(|name| printable(name))
                .collect();
            say!(
                "{}",
                next.named(&format!("no effect in Holdfast: {}", names.join(", ")))
            );
        }
        Ok(next)
    }

    /// The file's name; none of a typed statement.
    pub fn file(&self) -> Option<&str> {
        match self.origins.last()? {
            (_, Origin::File(name)) => Some(name),
            (_, Origin::Typed(_)) => None,
        }
    }

    fn named(&self, message: &str) -> String {
        self.file()
            .map_or_else(|| message.to_owned(), |name| format!("{name}: {message}"))
    }

    /// The failure with its place as the user knows it: a file's line, or the quoted line of a typed statement.
    #[must_use]
    pub fn locate(&self, mut failure: Failure) -> Failure {
        failure.message = self
            .placed(&failure.message)
            .unwrap_or_else(|| self.named(&failure.message));
        failure
    }

    fn placed(&self, message: &str) -> Option<String> {
        let (place, reason) = message.strip_prefix("line ")?.split_once(": ")?;
        let (line, column) = place.split_once(", column ")?;
        let (line, column): (u32, usize) = (line.parse().ok()?, column.parse().ok()?);
        let (first, origin) = self.origins.iter().rfind(|(first, _)| *first <= line)?;
        let message = format!("line {}, column {column}: {reason}", line - first + 1);
        Some(match origin {
            Origin::File(name) => format!("{name}: {message}"),
            Origin::Typed(text) => {
                message + &quote(text, (line - first) as usize, column.saturating_sub(1)).unwrap_or_default()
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

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn an_error_lies_in_the_text_that_has_the_mistake() {
        let tables = "\nCREATE TABLE t (a INT) WITH ('connector' = 'datagen');\nCREATE TABLE u (a INT);";
        let init = Script::default()
            .then(tables, Origin::File("init.sql".into()))
            .unwrap();
        let later = init.then_typed("SHOW\nTABLES;").unwrap();
        let error = |text: &str| later.then_typed(text).unwrap_err().message;
        let here = error("SELECT\n  a, b FROM t;");
        assert!(here.starts_with("line 2, column 6: unknown column 'b'"), "{here}");
        assert!(here.ends_with("\n    a, b FROM t;\n       ^"), "{here}");
        let there = error("SELECT a FROM u;");
        assert!(there.starts_with("init.sql: line 3, column 23: "), "{there}");
        let secret = error("CREATE TABLE v (a IN) WITH ('password' = 'sesame');");
        assert!(
            secret.contains("'password'") && !secret.contains("sesame"),
            "{secret}"
        );
    }
}
