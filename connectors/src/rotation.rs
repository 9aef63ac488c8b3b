//! Restarts a blocked sink when a file that its options refer to has changed.
//!
//! Every attempt, dry run and commit reads `${file:…}` anew, and a refused login ends them, so they follow a rotated secret by
//! themselves. Only a blocked sink would keep trying the old one, unless its connector reloads the login
//! ([`holdfast_dataflow::table_reload`]).

use holdfast_dataflow::connector::{ConnectorError, SinkContext};
use holdfast_dataflow::rejection::{BLOCKED_RETRY_INTERVAL, RecordOrigin};
use holdfast_runtime::io_pool;
use std::sync::{Arc, OnceLock};

/// Looks in a row that find the sink blocked and a file changed. Meanwhile a sink that reloads its login has tried the new one.
const LOOKS_BEFORE_RESTART: u32 = 3;

/// Watches the files of one writer. The default watches nothing.
#[derive(Default)]
pub(crate) struct SecretWatch(Arc<OnceLock<ConnectorError>>);

impl SecretWatch {
    /// While no row is at fault for the sink's being blocked, calls `changed_option`, which may block. It returns an option whose
    /// value is no longer the writer's.
    pub(crate) fn start(
        table: String,
        context: &SinkContext,
        changed_option: impl Fn() -> Option<String> + Send + Sync + 'static,
    ) -> Self {
        let watch = Self::default();
        let failure = Arc::downgrade(&watch.0);
        let (rejections, wake) = (Arc::clone(&context.rejections), context.wake.clone());
        let changed_option = Arc::new(changed_option);
        io_pool::spawn(move || async move {
            let mut looks = 0;
            loop {
                tokio::time::sleep(BLOCKED_RETRY_INTERVAL).await;
                let Some(failure) = failure.upgrade() else { return };
                let Some((RecordOrigin::Table, reason)) = rejections.blocked_on() else {
                    looks = 0;
                    continue;
                };
                let check = Arc::clone(&changed_option);
                let changed = holdfast_runtime::blocking(move || check()).await.ok().flatten();
                looks = if changed.is_some() { looks + 1 } else { 0 };
                if let Some(key) = changed.filter(|_| looks >= LOOKS_BEFORE_RESTART) {
                    failure.get_or_init(|| {
                        ConnectorError::io(format!(
                            "table '{table}': the file in option '{key}' has changed, so the job restarts with its new \
                             content; the sink was blocked: {reason}"
                        ))
                    });
                    wake.wake();
                    return;
                }
            }
        });
        watch
    }

    /// Fails once the writer has to be replaced.
    pub(crate) fn check(&self) -> Result<(), ConnectorError> {
        self.0.get().cloned().map_or(Ok(()), Err)
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use holdfast_dataflow::connector::{ConnectorErrorKind, Wake};
    use holdfast_dataflow::rejection::{Rejected, RejectionAction, RejectionPolicy, Rejections};

    #[test]
    fn a_changed_file_ends_only_a_sink_that_is_blocked_by_its_table() {
        let (sender, woken) = std::sync::mpsc::channel();
        let watch = |origin: Option<RecordOrigin>| {
            let sender = sender.clone();
            let context = SinkContext {
                wake: Wake::new(move || sender.send(()).unwrap()),
                rejections: Arc::new(Rejections::new(RejectionPolicy {
                    dead_letters: false,
                    blocks_sink: true,
                })),
                ..holdfast_base::testing::sink_context()
            };
            if let Some(origin) = origin {
                let rejected = Rejected {
                    reason: "access denied".to_owned(),
                    origin,
                    key: None,
                    value: None,
                };
                assert_eq!(context.rejections.reject(rejected), RejectionAction::Block);
            }
            SecretWatch::start("t".to_owned(), &context, || Some("password".to_owned()))
        };
        let [writing, bad_row, refused] =
            [None, Some(RecordOrigin::Row(0)), Some(RecordOrigin::Table)].map(watch);
        woken.recv().unwrap();
        assert_eq!(refused.check().unwrap_err().kind, ConnectorErrorKind::Io);
        assert!(writing.check().is_ok() && bad_row.check().is_ok());
    }

    #[test]
    fn a_store_is_read_again_and_stays_in_use_while_its_file_is_missing() {
        use holdfast_runtime::tls::{ClientTls, ReloadingTls, StoreSource};
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("ca.pem");
        let stores = ClientTls {
            truststore: Some(StoreSource::File {
                path: path.display().to_string(),
                password: String::new(),
            }),
            ..ClientTls::default()
        };
        let [kept, renewed] = [stores.clone(), stores].map(ReloadingTls::new);
        assert!(kept.current().is_err());
        std::fs::write(&path, include_bytes!("../../common/runtime/testdata/ca.pem")).unwrap();
        kept.current().unwrap();
        let first = renewed.current().unwrap();
        let is_read_again = (0..600).any(|_| {
            std::thread::sleep(std::time::Duration::from_millis(100));
            !Arc::ptr_eq(&first, &renewed.current().unwrap())
        });
        assert!(is_read_again);
        // `kept` has read its store earlier than `renewed`, so its turn has come too.
        std::fs::remove_file(&path).unwrap();
        assert!(kept.current().is_ok());
    }
}
