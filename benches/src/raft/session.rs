//! Holdfast's side of the comparison: the coordinators' client service, with a session per client, so that every write
//! is applied once however often it is retried (etcd has no such thing; the comparison is not made easier by it).

use super::load::{RETRY, Writer};
use super::write_stream::WriteStream;
use anyhow::{Context, Result, anyhow, bail};
use bytes::Bytes;
use holdfast_proto::client::client_client::ClientClient;
use holdfast_proto::client::{
    ExecuteRequest, ExecuteResponse, KvPut, NotLeader, OpenSessionRequest, execute_request, execute_response,
    open_session_response,
};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::Mutex;
use tonic::transport::{Channel, Endpoint};

/// Coordinators asked for a session, one after the other, until one leads.
const OPEN_TRIES: usize = 200;

/// Opens the one channel that all clients share.
///
/// # Errors
/// If the connection fails.
pub async fn connect(address: &str) -> Result<Channel> {
    let endpoint = Endpoint::from_shared(format!("http://{address}"))?
        .tcp_nodelay(true)
        .connect_timeout(Duration::from_secs(5))
        .timeout(Duration::from_secs(10));
    endpoint
        .connect()
        .await
        .with_context(|| format!("cannot connect to {address}"))
}

/// Where writes go, for all clients together.
pub struct Leader {
    addresses: Vec<String>,
    current: Mutex<(String, Channel)>,
    /// The stream that streaming sessions share, with its coordinator's address.
    stream: Mutex<Option<(String, Arc<WriteStream>)>>,
}

impl Leader {
    /// Begins with the leader at `address`; `addresses` are all coordinators'.
    ///
    /// # Errors
    /// If the connection fails.
    pub async fn connect(address: &str, addresses: Vec<String>) -> Result<Arc<Self>> {
        let channel = connect(address).await?;
        Ok(Arc::new(Self {
            addresses,
            current: Mutex::new((address.to_owned(), channel)),
            stream: Mutex::new(None),
        }))
    }

    /// The shared stream to the coordinator at `address`, which `client` is connected to.
    async fn stream(&self, address: &str, client: &ClientClient<Channel>) -> Result<Arc<WriteStream>> {
        let mut shared = self.stream.lock().await;
        if let Some((_, stream)) = shared
            .as_ref()
            .filter(|(at, stream)| at == address && !stream.has_ended())
        {
            return Ok(Arc::clone(stream));
        }
        let stream = Arc::new(WriteStream::open(client.clone()).await?);
        *shared = Some((address.to_owned(), Arc::clone(&stream)));
        Ok(stream)
    }

    /// Another coordinator than the one at `refused`: the one that it named, or the next one; unless another client
    /// has found one meanwhile.
    async fn after(&self, refused: &str, named: &str) -> (String, Channel) {
        let mut current = self.current.lock().await;
        if current.0 == refused {
            let at = self.addresses.iter().position(|a| a == refused);
            let next = at.map_or(0, |at| at + 1) % self.addresses.len().max(1);
            let target = match named {
                "" => self.addresses.get(next).map_or(refused, String::as_str),
                named => named,
            };
            if let Ok(channel) = connect(target).await {
                *current = (target.to_owned(), channel);
            }
        }
        current.clone()
    }
}

/// A client with its session.
pub struct Session {
    leader: Arc<Leader>,
    address: String,
    client: ClientClient<Channel>,
    session: u64,
    /// The last request that was answered.
    seq: u64,
    /// The leader that the last redirect named.
    named: String,
    is_streaming: bool,
    /// Of a streaming session, from its first write until a failure.
    stream: Option<Arc<WriteStream>>,
}

impl Session {
    /// Opens a session at the leader. Streaming sessions share one `ExecuteStream`, and the others make a call for each write.
    ///
    /// # Errors
    /// If none is found.
    pub async fn open(leader: &Arc<Leader>, is_streaming: bool) -> Result<Self> {
        let (address, channel) = leader.current.lock().await.clone();
        let mut new = Self {
            leader: Arc::clone(leader),
            address,
            client: ClientClient::new(channel),
            session: 0,
            seq: 0,
            named: String::new(),
            is_streaming,
            stream: None,
        };
        let mut last = anyhow!("no request was sent");
        for _ in 0..OPEN_TRIES {
            match new.try_open().await {
                Ok(session) => {
                    new.session = session;
                    return Ok(new);
                }
                Err(error) => last = error,
            }
            new.recover().await;
        }
        Err(last)
    }

    async fn execute(&mut self, request: ExecuteRequest) -> Result<ExecuteResponse> {
        if self.is_streaming && self.stream.is_none() {
            self.stream = Some(self.leader.stream(&self.address, &self.client).await?);
        }
        match &self.stream {
            Some(stream) => stream.execute(request).await,
            None => Ok(self.client.execute(request).await?.into_inner()),
        }
    }

    async fn try_open(&mut self) -> Result<u64> {
        let request = OpenSessionRequest {
            client: "bench".into(),
        };
        match self.client.open_session(request).await?.into_inner().result {
            Some(open_session_response::Result::Session(session)) => Ok(session),
            Some(open_session_response::Result::NotLeader(not)) => Err(self.refused(not)),
            None => bail!("an empty answer"),
        }
    }

    fn refused(&mut self, not: NotLeader) -> anyhow::Error {
        self.named = not.leader_rpc;
        anyhow!("not the leader: {}", not.reason)
    }
}

impl Writer for Session {
    /// The request keeps its number until it is answered, so that a repeated one is applied once.
    async fn put(&mut self, key: String, value: Bytes) -> Result<()> {
        let put = KvPut {
            key,
            value,
            if_revision: None,
        };
        let request = ExecuteRequest {
            session: self.session,
            seq: self.seq + 1,
            acked_up_to: self.seq,
            command: Some(execute_request::Command::KvPut(put)),
        };
        match self.execute(request).await?.result {
            Some(execute_response::Result::Applied(_)) => {
                self.seq += 1;
                Ok(())
            }
            Some(execute_response::Result::NotLeader(not)) => Err(self.refused(not)),
            other => Err(anyhow!("not applied: {other:?}")),
        }
    }

    async fn recover(&mut self) {
        tokio::time::sleep(RETRY).await;
        self.stream = None;
        let named = std::mem::take(&mut self.named);
        let (address, channel) = self.leader.after(&self.address, &named).await;
        if address != self.address {
            self.address = address;
            self.client = ClientClient::new(channel);
        }
    }
}
