//! The values of `--var`, and which of them the scripts have used.

use crate::error::CliError;
use crate::output::printable;
use holdfast_sql::{PlanError, SubstitutedScript, is_variable_name};
use parking_lot::Mutex;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

/// The variables of one command. Clones share what is used, because a variable may serve only one of several files.
#[derive(Debug, Clone, Default)]
pub(super) struct ScriptVariables {
    values: Arc<BTreeMap<String, String>>,
    used: Arc<Mutex<BTreeSet<String>>>,
}

impl ScriptVariables {
    /// From flags as `NAME=VALUE`. An error shows no value, which may be a secret.
    pub(super) fn parse(flags: &[String]) -> Result<Self, CliError> {
        let mut values = BTreeMap::new();
        for (flag, number) in flags.iter().zip(1..) {
            let Some((name, value)) = flag.split_once('=').filter(|(name, _)| is_variable_name(name)) else {
                return Err(CliError::usage(format!(
                    "--var number {number} is invalid; expected NAME=VALUE, with letters, digits and _ . - in the name"
                )));
            };
            if values.insert(name.to_owned(), value.to_owned()).is_some() {
                return Err(CliError::usage(format!(
                    "--var {name} is given twice; remove one"
                )));
            }
        }
        Ok(Self {
            values: Arc::new(values),
            used: Arc::default(),
        })
    }

    pub(super) fn substitute(&self, text: &str) -> Result<SubstitutedScript, PlanError> {
        let script = holdfast_sql::substitute(text, &self.values)?;
        self.used.lock().extend(script.used.iter().cloned());
        Ok(script)
    }

    pub(super) fn require_used(&self) -> Result<(), CliError> {
        let used = self.used.lock();
        let unused = self.values.keys().filter(|name| !used.contains(*name));
        let unused: Vec<String> = unused
            .map(|name| {
                format!(
                    "--var {0} has no effect: no script has ${{var:{0}}}",
                    printable(name)
                )
            })
            .collect();
        match unused.is_empty() {
            true => Ok(()),
            false => Err(CliError::usage(unused.join("; "))),
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn parse(flags: &[&str]) -> Result<ScriptVariables, CliError> {
        ScriptVariables::parse(&Vec::from_iter(flags.iter().map(|flag| (*flag).to_owned())))
    }

    #[test]
    fn every_variable_must_be_used_by_some_file() {
        let variables = parse(&["a=x=y", "b="]).unwrap();
        assert_eq!(variables.clone().substitute("'${var:a}'").unwrap().text, "'x=y'");
        let unused = variables.require_used().unwrap_err().message;
        assert_eq!(unused, "--var b has no effect: no script has ${var:b}");
        assert_eq!(variables.clone().substitute("'${var:b}'").unwrap().text, "''");
        variables.require_used().unwrap();
    }

    #[test]
    fn an_invalid_flag_is_not_shown() {
        for flags in [
            &["sesame"][..],
            &["=sesame"],
            &["a b=sesame"],
            &["a=1", "a=sesame"],
        ] {
            assert!(!parse(flags).unwrap_err().message.contains("sesame"));
        }
    }
}
