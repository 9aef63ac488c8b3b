//! Gives open stores the keys that their files have now: Hadoop's files, Google's key file and the process's configuration.

use crate::hadoop::HadoopProperties;
use crate::{HadoopSettings, S3Settings, StorageError, StoreSettings};
use holdfast_aws::{AwsEnvironment, AwsKeys, AwsSource};
use object_store::CredentialProvider;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::time::Instant;

/// How often a store that is in use reads its files again.
const REREAD_INTERVAL: Duration = Duration::from_secs(2);

/// The settings that the process has started with, and those that its configuration file has now.
struct ReloadedSettings {
    hadoop: (HadoopSettings, HadoopSettings),
    s3_keys: Vec<(AwsKeys, AwsKeys)>,
}

fn reloaded() -> MutexGuard<'static, Option<ReloadedSettings>> {
    static RELOADED: Mutex<Option<ReloadedSettings>> = Mutex::new(None);
    RELOADED.lock().unwrap_or_else(PoisonError::into_inner)
}

/// From now on, the stores that have their keys from `original` use those of `current`. Keys of a table's own options stay.
pub fn rotate_keys(original: &StoreSettings, current: &StoreSettings) {
    let environment = AwsEnvironment::of_process();
    let keys = |s3: &S3Settings| match s3.login(&environment).ok()?.source {
        AwsSource::Keys(keys) => Some(keys),
        // A file that has lost its keys must not turn the process into the machine's identity.
        _ => None,
    };
    let of_buckets = original.s3.buckets.iter();
    let pairs = of_buckets.filter_map(|(bucket, own)| Some((own, current.s3.buckets.get(bucket)?)));
    let s3_keys = [(&original.s3, &current.s3)]
        .into_iter()
        .chain(pairs)
        .filter_map(|(original, current)| keys(original).zip(keys(current)))
        .collect();
    *reloaded() = Some(ReloadedSettings {
        hadoop: (original.hadoop.clone(), current.hadoop.clone()),
        s3_keys,
    });
}

/// The keys that have replaced `keys`, if any have.
pub(crate) fn newer_s3_keys(keys: &AwsKeys) -> Option<AwsKeys> {
    let reloaded = reloaded();
    let (_, current) = reloaded
        .as_ref()?
        .s3_keys
        .iter()
        .find(|(original, _)| original == keys)?;
    (current != keys).then(|| current.clone())
}

/// The settings with the properties that the process's configuration has now.
pub(crate) fn current_hadoop(settings: &HadoopSettings) -> HadoopSettings {
    match reloaded().as_ref().map(|reloaded| &reloaded.hadoop) {
        Some((original, current)) => settings.with_replaced(original, current),
        None => settings.clone(),
    }
}

pub(crate) type SharedProvider<C> = Arc<dyn CredentialProvider<Credential = C>>;

/// A store's login that depends on files.
pub(crate) trait FileLogin: Send + Sync + 'static {
    type Credential: Send + Sync + 'static;

    /// The content of the key file that the properties name, if the login has one.
    fn key_file(&self, hadoop: &HadoopProperties) -> Result<Vec<u8>, StorageError>;

    /// The provider, and whose credentials it has.
    fn provider(
        &self,
        hadoop: &HadoopProperties,
    ) -> Result<(SharedProvider<Self::Credential>, String), StorageError>;
}

/// What a provider was made from.
type LoginInput = (HadoopProperties, Vec<u8>);

struct CurrentLogin<C> {
    provider: SharedProvider<C>,
    input: LoginInput,
    read_at: Instant,
}

/// Replaces a provider when its files have changed. While they are missing or invalid, the previous one stays.
pub(crate) struct RotatingCredentials<L: FileLogin> {
    login: Arc<L>,
    current: Mutex<CurrentLogin<L::Credential>>,
}

impl<L: FileLogin> RotatingCredentials<L> {
    /// Also returns whose credentials they are now.
    pub(crate) fn new(login: L, hadoop: &HadoopProperties) -> Result<(Arc<Self>, String), StorageError> {
        // In this order, a file that changes in between is seen as changed later.
        let input = (hadoop.clone(), login.key_file(hadoop)?);
        let (provider, identity) = login.provider(hadoop)?;
        let current = Mutex::new(CurrentLogin {
            provider,
            input,
            read_at: Instant::now(),
        });
        let login = Arc::new(login);
        Ok((Arc::new(Self { login, current }), identity))
    }

    fn current(&self) -> MutexGuard<'_, CurrentLogin<L::Credential>> {
        self.current.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The provider's input if it is time to read the files. Other callers then go on with the provider that there is.
    fn claim_reread(&self) -> Option<LoginInput> {
        let mut current = self.current();
        (current.read_at.elapsed() >= REREAD_INTERVAL).then(|| {
            current.read_at = Instant::now();
            current.input.clone()
        })
    }

    async fn reread(&self, known: LoginInput) -> Result<(), StorageError> {
        let login = Arc::clone(&self.login);
        let changed = holdfast_runtime::blocking(move || -> Result<_, StorageError> {
            let hadoop = known.0.reload()?;
            let key_file = login.key_file(&hadoop)?;
            let input = (hadoop, key_file);
            if input == known {
                return Ok(None);
            }
            Ok(Some((login.provider(&input.0)?, input)))
        });
        let changed = changed.await;
        let changed = changed.map_err(|panic| StorageError::Unavailable(panic.to_string()))??;
        if let Some(((provider, identity), input)) = changed {
            tracing::info!(identity, "reloaded the credentials of a store");
            let mut current = self.current();
            current.provider = provider;
            current.input = input;
        }
        Ok(())
    }
}

impl<L: FileLogin> fmt::Debug for RotatingCredentials<L> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RotatingCredentials").finish_non_exhaustive()
    }
}

#[async_trait::async_trait]
impl<L: FileLogin> CredentialProvider for RotatingCredentials<L> {
    type Credential = L::Credential;

    async fn get_credential(&self) -> object_store::Result<Arc<L::Credential>> {
        if let Some(known) = self.claim_reread()
            && let Err(error) = self.reread(known).await
        {
            tracing::warn!(%error, "cannot reload the credentials of a store; the previous ones are still in use");
        }
        let provider = Arc::clone(&self.current().provider);
        provider.get_credential().await
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use holdfast_common::config::Configuration;
    use holdfast_common::location::Location;
    use object_store::azure::AzureCredential;

    const SAS: &str = "fs.azure.sas.fixed.token";

    fn settings(pairs: &[(&str, &str)]) -> StoreSettings {
        StoreSettings::from_config(&Configuration::from_pairs(pairs.iter().copied()).unwrap()).unwrap()
    }

    fn azure(settings: &StoreSettings) -> SharedProvider<AzureCredential> {
        let location = Location::parse("abfs://c@a.dfs.core.windows.net/p").unwrap();
        let hadoop = settings.hadoop.load_with(Default::default()).unwrap();
        let (store, _) = crate::azure::open(&location, &hadoop, &Default::default()).unwrap();
        Arc::clone(store.credentials())
    }

    /// The signature of the SAS token, once the files are due to be read.
    async fn signature(provider: &SharedProvider<AzureCredential>) -> String {
        tokio::time::advance(REREAD_INTERVAL).await;
        match &*provider.get_credential().await.unwrap() {
            AzureCredential::SASToken(pairs) => pairs[0].1.clone(),
            _ => panic!("no SAS token"),
        }
    }

    #[tokio::test(start_paused = true)]
    async fn a_token_in_hadoops_file_is_read_again_unless_the_file_is_invalid() {
        let directory = tempfile::tempdir().unwrap();
        let write = |text: &str| std::fs::write(directory.path().join("core-site.xml"), text).unwrap();
        let with_token = |token| {
            format!(
                "<configuration><property><name>{SAS}</name><value>sig={token}</value></property></configuration>"
            )
        };
        write(&with_token("old"));
        let provider = azure(&settings(&[(
            "env.hadoop.conf.dir",
            directory.path().to_str().unwrap(),
        )]));
        for (text, expected) in [
            ("<configuration><prop".to_owned(), "old"),
            ("<configuration/>".to_owned(), "old"),
            (with_token("new"), "new"),
        ] {
            write(&text);
            assert_eq!(signature(&provider).await, expected);
        }
    }

    /// The only test that calls [`rotate_keys`], which is for the whole process.
    #[tokio::test(start_paused = true)]
    async fn reloaded_keys_replace_those_of_the_process_and_not_those_of_a_table() {
        let directory = tempfile::tempdir().unwrap();
        let with_secret = |secret: &str| {
            settings(&[
                ("env.hadoop.conf.dir", directory.path().to_str().unwrap()),
                (SAS, &format!("sig={secret}")),
                ("s3.access-key", "rotated"),
                ("s3.secret-key", secret),
                ("s3.bucket.own.access-key", "rotated-too"),
                ("s3.bucket.own.secret-key", &format!("own-{secret}")),
            ])
        };
        let original = with_secret("old");
        let of_process = azure(&original);
        let of_table = azure(&original.clone().with_hadoop_properties([(SAS, "sig=table")]));
        let newer_secret = |s3: &S3Settings| match s3.login(&AwsEnvironment::default()).unwrap().source {
            AwsSource::Keys(keys) => newer_s3_keys(&keys).map(|keys| keys.secret),
            _ => panic!("no keys"),
        };
        for secret in ["new", "newer"] {
            rotate_keys(&original, &with_secret(secret));
            assert_eq!(signature(&of_process).await, secret);
            assert_eq!(signature(&of_table).await, "table");
            assert_eq!(newer_secret(&original.s3).unwrap(), secret);
            assert_eq!(
                newer_secret(&original.s3.buckets["own"]).unwrap(),
                format!("own-{secret}")
            );
            assert_eq!(newer_secret(&with_secret("table").s3), None);
        }
    }
}
