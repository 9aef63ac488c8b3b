//! Leaves a NameNode that has stopped answering.
//!
//! The library fails over when a NameNode refuses a connection or says that it is a standby. Its calls have no timeout, so it
//! would wait for ever for a NameNode that is frozen, or whose machine is lost. This store watches its client, and replaces it
//! by one that begins with the active NameNode. Calls that are under way then end by their callers' deadlines.

use super::threads::CallThread;
use super::write::{self, HdfsUpload};
use super::{ATTEMPTS_KEY, HdfsClients, HdfsTarget, OpenFiles, open_files, runtime};
use futures::FutureExt;
use futures::stream::BoxStream;
use hdfs_native::{Client, HdfsError};
use hdfs_native_object_store::HdfsObjectStore;
use object_store::path::Path;
use object_store::{
    CopyOptions, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore, PutMode,
    PutMultipartOptions, PutOptions, PutPayload, PutResult, RenameOptions, Result,
};
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// How often a client that is in use is checked.
const CHECK_INTERVAL: Duration = Duration::from_secs(2);
/// How long a NameNode may take for the status of the root directory.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(2);

/// The files of one NameNode or nameservice.
pub(crate) struct HdfsStore {
    pub(super) target: HdfsTarget,
    clients: Mutex<HdfsClients>,
    thread: CallThread,
    /// Since the last check. An idle process sends nothing.
    is_used: AtomicBool,
}

impl HdfsStore {
    pub(super) fn start(target: HdfsTarget) -> Result<Arc<Self>, HdfsError> {
        let clients = target.clients(&target.name_nodes(), &[])?;
        let store = Arc::new(Self {
            thread: match target.uses_kerberos() {
                true => CallThread::Own,
                false => CallThread::Callers,
            },
            target,
            clients: Mutex::new(clients),
            is_used: AtomicBool::new(false),
        });
        if store.target.name_nodes().len() > 1 {
            runtime()?.spawn(Arc::clone(&store).watch());
        }
        Ok(store)
    }

    fn clients(&self) -> MutexGuard<'_, HdfsClients> {
        self.clients.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn use_client(&self) -> Client {
        self.is_used.store(true, Ordering::Relaxed);
        self.clients().main.clone()
    }

    fn objects(&self) -> HdfsObjectStore {
        HdfsObjectStore::new(self.use_client())
    }

    async fn watch(self: Arc<Self>) {
        loop {
            tokio::time::sleep(CHECK_INTERVAL).await;
            if !self.is_used.swap(false, Ordering::Relaxed) {
                continue;
            }
            let client = self.clients().main.clone();
            tokio::select! {
                biased;
                _ = self.ask(client) => {}
                active = self.find_active() => self.replace_client(&active),
            }
        }
    }

    /// Succeeds if the client reaches an active NameNode.
    async fn ask(&self, client: Client) -> Result<()> {
        let asking = async move {
            match client.get_file_info("/").await {
                Ok(_) | Err(HdfsError::FileNotFound(_)) => Ok(()),
                Err(error) => Err(open_files::failed(error)),
            }
        };
        self.thread.run(asking).await
    }

    /// Gives the client its time to answer, then asks each NameNode until one is active.
    async fn find_active(&self) -> String {
        loop {
            tokio::time::sleep(RESPONSE_TIMEOUT).await;
            let ids = self.target.name_nodes();
            let probes: Vec<_> = ids.into_iter().map(|id| self.probe(id).boxed()).collect();
            let first = futures::future::select_ok(probes);
            if let Ok(Ok((id, _))) = tokio::time::timeout(RESPONSE_TIMEOUT, first).await {
                return id;
            }
        }
    }

    /// Returns the id if this NameNode is active. A standby refuses the call.
    async fn probe(&self, id: &str) -> Result<String> {
        let client = self.target.client(&[id], &[(ATTEMPTS_KEY, "0")]);
        self.ask(client.map_err(open_files::failed)?).await?;
        Ok(id.to_owned())
    }

    fn replace_client(&self, active: &str) {
        let nameservice = self.target.authority.as_str();
        let mut ids = self.target.name_nodes();
        ids.sort_by_key(|id| *id != active);
        let random_order = format!("dfs.client.failover.random.order.{nameservice}");
        match self.target.clients(&ids, &[(random_order.as_str(), "false")]) {
            Ok(clients) => {
                tracing::warn!(
                    nameservice,
                    active,
                    "a NameNode is not responding; failing over to the active one"
                );
                *self.clients() = clients;
            }
            Err(error) => {
                tracing::warn!(nameservice, active, %error, "cannot fail over to the active NameNode")
            }
        }
    }
}

impl fmt::Display for HdfsStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "hdfs://{}", self.target.authority)
    }
}

impl fmt::Debug for HdfsStore {
    /// Without the properties, since some are secret.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

#[async_trait::async_trait]
impl OpenFiles for HdfsStore {
    async fn is_being_written(&self, path: &Path) -> Result<bool> {
        let (client, path) = (self.use_client(), path.clone());
        let call = async move { open_files::is_being_written(&client, &path).await };
        self.thread.run(call).await
    }
}

#[async_trait::async_trait]
impl ObjectStore for HdfsStore {
    async fn put_opts(&self, path: &Path, payload: PutPayload, options: PutOptions) -> Result<PutResult> {
        let overwrites = match options.mode {
            PutMode::Create => false,
            PutMode::Overwrite => true,
            // The adapter refuses it.
            PutMode::Update(_) => return self.objects().put_opts(path, payload, options).await,
        };
        let (client, path) = (self.use_client(), path.clone());
        let call = async move { write::put(&client, &path, payload.as_ref(), overwrites).await };
        self.thread.run(call).await
    }

    async fn put_multipart_opts(
        &self,
        path: &Path,
        _: PutMultipartOptions,
    ) -> Result<Box<dyn MultipartUpload>> {
        Ok(Box::new(HdfsUpload::new(
            self.use_client(),
            path.clone(),
            self.thread,
        )))
    }

    /// The bytes come from DataNodes, which ask for no Kerberos ticket.
    async fn get_opts(&self, path: &Path, options: GetOptions) -> Result<GetResult> {
        let (client, path) = (self.use_client(), path.clone());
        let (hedging, thread) = (self.clients().hedging.clone(), self.thread);
        let call = async move { open_files::get(client, hedging, thread, &path, options).await };
        self.thread.run(call).await
    }

    fn delete_stream(&self, paths: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        self.thread.stream(self.objects().delete_stream(paths))
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.thread.stream(self.objects().list(prefix))
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        let (objects, prefix) = (self.objects(), prefix.cloned());
        let call = async move { objects.list_with_delimiter(prefix.as_ref()).await };
        self.thread.run(call).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        let (objects, from, to) = (self.objects(), from.clone(), to.clone());
        let call = async move { objects.copy_opts(&from, &to, options).await };
        self.thread.run(call).await
    }

    async fn rename_opts(&self, from: &Path, to: &Path, options: RenameOptions) -> Result<()> {
        let (objects, from, to) = (self.objects(), from.clone(), to.clone());
        let call = async move { objects.rename_opts(&from, &to, options).await };
        self.thread.run(call).await
    }
}
