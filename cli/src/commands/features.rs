//! `features enable`: the last step of an upgrade.

use crate::args::{FeaturesCommand, OutputFormat};
use crate::client::connect;
use crate::error::CliError;
use crate::output::console::print;
use holdfast_common::features::FEATURE_LEVEL;
use holdfast_local::exit::Exit;
use holdfast_rest::client::{Idempotency, Method, RestRequest};

/// `features enable`.
pub async fn features(command: &FeaturesCommand) -> Result<Exit, CliError> {
    let FeaturesCommand::Enable(args) = command;
    let call = RestRequest::new(
        Method::POST,
        "/v1/features/enable".to_owned(),
        Idempotency::Idempotent,
    );
    let answer = connect::connect(args)?.call(&call).await?;
    let level = &answer["feature_level"];
    let is_unfinished = level.as_u64() < Some(FEATURE_LEVEL.into());
    match args.output {
        OutputFormat::Json => print(&format!("{answer}\n")),
        OutputFormat::Table if is_unfinished => {}
        OutputFormat::Table => print(&format!(
            "feature level {level} is enabled: older versions are rejected\n"
        )),
    }
    if is_unfinished {
        return Err(CliError::error(format!(
            "the upgrade is unfinished: feature level {level} is enabled, because the leader runs an earlier release than this \
             command, which has level {FEATURE_LEVEL}. Upgrade all processes, and repeat the command"
        )));
    }
    Ok(Exit::Ok)
}
