//! Signs for a service with the current keys of a login.

use crate::environment::region_of_host;
use crate::{AwsCredentials, AwsError, AwsIdentity, AwsLogin, SigV4};
use holdfast_common::clock::{Clock, SystemClock};
use std::sync::Arc;

/// As whom, and for which service, the requests of a table or a catalog are signed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct AwsSigning {
    /// Without a region in it, the region is the one in the server's name, or else that of the environment or the profile.
    pub login: AwsLogin,
    /// The service's signing name, such as `glue` or `es`.
    pub service: String,
    /// The option or variable that an error recommends for the region.
    pub region_option: &'static str,
}

impl AwsSigning {
    /// Signs a complete request whose body is in memory, and returns the identity, for the message of a refusal.
    ///
    /// # Errors
    /// If there are no credentials, or the region is not known.
    pub async fn sign(&self, request: &mut reqwest::Request) -> Result<Arc<AwsIdentity>, AwsError> {
        let host = request.url().host_str().unwrap_or_default().to_owned();
        let identity = self.identity_for(&host).await?;
        self.signer(&identity, &host)?.sign_request(request)?;
        Ok(identity)
    }

    pub(crate) async fn identity_for(&self, host: &str) -> Result<Arc<AwsIdentity>, AwsError> {
        let mut login = self.login.clone();
        login.region = login.region.or_else(|| region_of_host(host).map(str::to_owned));
        AwsCredentials::shared(&login).identity().await
    }

    pub(crate) fn signer<'a>(&'a self, identity: &'a AwsIdentity, host: &str) -> Result<SigV4<'a>, AwsError> {
        let region = identity.region.as_deref().ok_or_else(|| {
            AwsError::Settings(format!(
                "the AWS region of {host} is not known; set {}",
                self.region_option
            ))
        })?;
        Ok(SigV4 {
            keys: &identity.keys,
            region,
            service: &self.service,
            time_ms: SystemClock.now_ms(),
        })
    }
}
