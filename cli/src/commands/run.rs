//! `run`: submits the jobs of a script and follows them.

use crate::args::RunArgs;
use crate::client::script::SqlScript;
use crate::client::submit::check_restore;
use crate::error::CliError;
use crate::shell::{AfterSubmit, ScriptRunner};
use holdfast_local::exit::Exit;

pub async fn run(args: &RunArgs) -> Result<Exit, CliError> {
    let settings = [args.settings.settings(), args.restore.settings()].concat();
    let mut start = SqlScript::with_flags(&settings);
    start.session.idempotency_key.clone_from(&args.idempotency_key);
    let init = start.with_inputs(&args.inputs, &args.target).await?;
    let script = init.then_job_file(&args.file, &args.target).await?;
    if let Some(path) = &args.restore.from_savepoint {
        check_restore(&script, path)?;
    }
    let after_submit = if args.detach {
        AfterSubmit::Detach
    } else {
        AfterSubmit::Follow
    };
    let mut runner = ScriptRunner::new(args.target.clone(), after_submit)
        .refusing_running_names()
        .with_settings(&settings)?
        .with_state_flags(&args.state);
    runner.key.clone_from(&args.idempotency_key);
    runner.run_until_interrupted(&[init, script]).await
}
