//! The scripts of a job that is updated and restored. All of them keep the job's state and give the same result.

use anyhow::{Result, ensure};

const STATEMENT_SET: &str = "EXECUTE STATEMENT SET BEGIN\n";

/// A sink that no worker can open, since its directory would are below a device.
const BROKEN_SINK: &str = "CREATE TABLE ticks (n BIGINT) WITH ('connector' = 'datagen', 'rows-per-second' = '1000');
CREATE TABLE broken (n BIGINT) WITH ('connector' = 'filesystem', 'path' = '/dev/null/broken', 'format' = 'csv');
";

/// A text of a script, and what replaces it everywhere.
pub type Edit = (&'static str, &'static str);

/// A script in one of its editions.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Script {
    statements: String,
    edits: &'static [Edit],
    /// `parallelism.default`.
    pub parallelism: u64,
    /// Each of its bits says whether one of the edits is made.
    pub edition: u64,
}

impl Script {
    /// The statements end with one `INSERT`, or with a statement set.
    ///
    /// # Errors
    /// If there is no edit, or one would change nothing.
    pub fn new(statements: String, edits: &'static [Edit], parallelism: u64) -> Result<Self> {
        ensure!(!edits.is_empty(), "a script needs an edit");
        for (from, _) in edits {
            ensure!(statements.contains(from), "the script has no `{from}` to edit");
        }
        Ok(Self {
            statements,
            edits,
            parallelism,
            edition: 0,
        })
    }

    /// Another edition; the number chooses.
    #[must_use]
    pub fn edited(&self, number: u64) -> Self {
        let editions = 1 << self.edits.len();
        Self {
            edition: (self.edition + 1 + number % (editions - 1)) % editions,
            ..self.clone()
        }
    }

    /// What is submitted.
    #[must_use]
    pub fn text(&self) -> String {
        let made = (0..)
            .zip(self.edits)
            .filter(|(bit, _)| self.edition & (1 << bit) != 0);
        let statements = made.fold(self.statements.clone(), |text, (_, (from, to))| {
            text.replace(from, to)
        });
        format!(
            "SET 'parallelism.default' = '{}';\n{statements}",
            self.parallelism
        )
    }

    /// The same with one more `INSERT`, whose sink fails before the first checkpoint.
    #[must_use]
    pub fn failing_text(&self) -> String {
        let text = self.text();
        let added = format!("{BROKEN_SINK}{STATEMENT_SET}INSERT INTO broken SELECT n FROM ticks;\n");
        if let Some(start) = text.find("EXECUTE STATEMENT SET")
            && let Some((_, inserts)) = text[start..].split_once("BEGIN\n")
        {
            return format!("{}{added}{inserts}", &text[..start]);
        }
        text.replacen("INSERT INTO", &format!("{added}INSERT INTO"), 1) + "END;\n"
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn every_edit_gives_another_text() {
        let statements = "INSERT INTO t SELECT a FROM u;\n".to_owned();
        let script = Script::new(
            statements.clone(),
            &[(" a ", " a + 0 "), ("FROM u", "FROM u WHERE TRUE")],
            2,
        )
        .unwrap();
        let texts: BTreeSet<String> = (0..9).map(|number| script.edited(number).text()).collect();
        assert!(texts.len() == 3 && !texts.contains(&script.text()), "{texts:?}");
        assert!(
            script
                .failing_text()
                .ends_with("FROM ticks;\nINSERT INTO t SELECT a FROM u;\nEND;\n")
        );
        let set = Script::new(
            format!("EXECUTE STATEMENT SET\nBEGIN\n{statements}END;\n"),
            &[(" a ", " a + 0 ")],
            2,
        )
        .unwrap();
        assert_eq!(set.failing_text(), script.failing_text());
        assert!(Script::new(statements, &[("FROM v", "FROM w")], 2).is_err());
    }
}
