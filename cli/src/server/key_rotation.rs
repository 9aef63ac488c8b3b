//! Reads a server's configuration file again when it changes, and passes its storage keys to the open stores.

use crate::args::ProcessArgs;
use crate::error::CliError;
use crate::setup::config;
use holdfast_storage::StoreSettings;
use std::time::Duration;

const CHECK_INTERVAL: Duration = Duration::from_secs(2);

/// The settings of stores in the file, the environment and the flags. Other settings may be invalid.
fn store_settings(args: &ProcessArgs) -> Result<StoreSettings, CliError> {
    let sources = config::sources(args.config.as_deref(), &args.define)?;
    let (loaded, _) = holdfast_common::config::load::assemble(&sources.entries);
    StoreSettings::from_config(&loaded.config).map_err(CliError::invalid)
}

/// The configuration of a server, and what its file had when it was read last.
pub(crate) struct KeyRotation {
    args: ProcessArgs,
    original: StoreSettings,
    current: StoreSettings,
    content: Option<Vec<u8>>,
}

impl KeyRotation {
    /// `None` without a file that can be read again, which a pipe cannot.
    pub(super) fn of(args: &ProcessArgs) -> Result<Option<Self>, CliError> {
        if !args.config.as_ref().is_some_and(|file| file.is_file()) {
            return Ok(None);
        }
        let original = store_settings(args)?;
        Ok(Some(Self {
            args: ProcessArgs {
                config: args.config.clone(),
                define: args.define.clone(),
            },
            current: original.clone(),
            original,
            content: None,
        }))
    }

    /// Watches the file for as long as the process runs.
    pub(super) async fn watch(mut self) {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            match holdfast_runtime::blocking(move || self.reload()).await {
                Ok(reloaded) => self = reloaded,
                Err(error) => {
                    tracing::error!(%error, "storage keys are no longer reloaded");
                    return;
                }
            }
        }
    }

    fn reload(mut self) -> Self {
        let found = self
            .args
            .config
            .as_ref()
            .and_then(|file| std::fs::read(file).ok());
        if found.is_none() || found == self.content {
            return self;
        }
        self.content = found;
        match store_settings(&self.args) {
            Ok(settings) if settings == self.current => {}
            Ok(settings) => {
                holdfast_storage::rotate_keys(&self.original, &settings);
                self.current = settings;
                tracing::info!(
                    "reloaded the storage keys of the configuration file; other settings need a restart"
                );
            }
            Err(error) => tracing::warn!(
                error = error.message,
                "cannot reload the storage keys; the previous ones are still in use"
            ),
        }
        self
    }
}
