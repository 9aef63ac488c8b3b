//! `sql`: runs statements from a prompt, a file or standard input.

use crate::args::SqlArgs;
use crate::client::script::{STANDARD_INPUT, SqlScript};
use crate::error::CliError;
use crate::shell::{AfterSubmit, ScriptRunner, prompt};
use holdfast_local::exit::Exit;
use std::io::IsTerminal;
use std::path::Path;

pub async fn sql(args: &SqlArgs) -> Result<Exit, CliError> {
    let mut runner =
        ScriptRunner::new(args.target.clone(), AfterSubmit::Leave).with_settings(&args.define)?;
    let mut init = SqlScript::with_flags(&args.define);
    if let Some(job) = &args.job {
        init = init.querying(job, &args.target).await?;
    }
    let init = init.with_inputs(&args.inputs, &args.target).await?;
    let piped = (!std::io::stdin().is_terminal()).then_some(Path::new(STANDARD_INPUT));
    let script = match args.file.as_deref().or(piped) {
        Some(file) => Some(init.then_file(file, &args.target).await?),
        None => None,
    };
    // A prompt may use a variable later.
    if script.is_some() {
        init.require_used_variables()?;
    }
    match (
        runner.run_until_interrupted(std::slice::from_ref(&init)).await?,
        script,
    ) {
        (Exit::Ok, Some(script)) => runner.run_until_interrupted(&[script]).await,
        (Exit::Ok, None) => prompt::run_prompt(init, runner).await,
        (exit, _) => Ok(exit),
    }
}
