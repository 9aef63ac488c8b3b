//! Every address that these tests can reach is a mock on loopback, and none of them reads the process's environment.
#![allow(clippy::unwrap_used)]

mod issuers;
mod mock;
mod profiles;
mod signatures;

use crate::{AwsEnvironment, AwsKeys};

fn keys(id: &str, secret: &str, token: Option<&str>) -> AwsKeys {
    AwsKeys::from_parts(Some(id), Some(secret), token, "the test")
        .unwrap()
        .unwrap()
}

/// An environment in which the instance's role is ruled out, unless `variables` say otherwise.
fn environment(variables: &[(&str, &str)]) -> AwsEnvironment {
    [("AWS_EC2_METADATA_DISABLED", "true")]
        .iter()
        .chain(variables)
        .copied()
        .collect()
}
