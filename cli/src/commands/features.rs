//! `features enable`: the last step of an upgrade.

use crate::args::{FeaturesCommand, OutputFormat};
use crate::client::connect;
use crate::error::CliError;
use crate::output::console::print;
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
    print(&match args.output {
        OutputFormat::Json => format!("{answer}\n"),
        OutputFormat::Table => format!(
            "feature level {} is enabled: older versions are rejected\n",
            answer["feature_level"]
        ),
    });
    Ok(Exit::Ok)
}
