//! `features enable`: the last step of an upgrade.

use super::print;
use crate::args::{FeaturesCommand, Output};
use crate::connect;
use crate::exit::{Exit, Failure};
use holdfast_rest::client::{Idempotency, RestRequest};
use hyper::Method;

/// `features enable`.
pub async fn features(command: &FeaturesCommand) -> Result<Exit, Failure> {
    let FeaturesCommand::Enable(args) = command;
    let call = RestRequest::new(
        Method::POST,
        "/v1/features/enable".to_owned(),
        Idempotency::Idempotent,
    );
    let answer = connect::connect(args)?.call(&call).await?;
    print(&match args.output {
        Output::Json => format!("{answer}\n"),
        Output::Table => format!(
            "feature level {} is in force: older versions are refused\n",
            answer["feature_level"]
        ),
    });
    Ok(Exit::Ok)
}
