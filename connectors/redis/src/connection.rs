//! One connection. It gets commands only after the server has answered on it: a stalled server still accepts connections, and
//! would later apply the copy of a command that each retry had sent.

use super::client::{RedisAddress, RedisEndpoint};
use super::command::RedisCommand;
use super::fence::RedisFence;
use super::layout::RedisWrite;
use super::refusal::RedisRefusal;
use super::transport::{RedisLink, connect};
use super::witness::{EntryReading, RedisEntry, digest};
use redis::aio::MultiplexedConnection;
use redis::{Pipeline, RedisResult, Value};
use std::collections::HashMap;
use std::time::{Duration, Instant};

/// Runs a command and sets its key's expiry in one step, so that no cancellation or crash comes between them. A transaction needs
/// another round trip, to leave out another application's key of another type.
///
/// The arguments are the seconds, whether an expiry is kept, and the command without its key. It returns 0 if the command is
/// applied and the expiry is refused, because an error would have the command repeated.
const EXPIRING_SCRIPT: &str = "local function failed(reply) return type(reply) == 'table' and reply.err end \
    local reply = redis.pcall(ARGV[3], KEYS[1], unpack(ARGV, 4)) \
    if failed(reply) then return reply end \
    if ARGV[2] == '1' then reply = redis.pcall('EXPIRE', KEYS[1], ARGV[1], 'NX') \
    else reply = redis.pcall('EXPIRE', KEYS[1], ARGV[1]) end \
    if failed(reply) then return 0 end \
    return 1";

/// How the keys of a table expire.
#[derive(Debug, Clone, Copy)]
pub(super) struct KeyExpiry {
    pub seconds: u32,
    /// A key that expires already keeps its time.
    pub is_kept: bool,
}

/// Identifies a server's process.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum ServerRun {
    /// The `run_id` of `INFO`.
    Id(String),
    /// The number of a connection of [`RestartProbes`].
    Probe(u64),
}

/// An idle connection to each server without `INFO`. While it answers, the server has not restarted, whatever has happened to the
/// connections that write.
#[derive(Default)]
pub(super) struct RestartProbes {
    links: HashMap<RedisAddress, (RedisLink, u64)>,
    opened: u64,
}

impl RestartProbes {
    /// Called after a new connection has answered, so that no restart can come between the two and go unnoticed.
    pub(super) async fn identify(
        &mut self,
        server: &RedisAddress,
        endpoint: &RedisEndpoint,
    ) -> RedisResult<ServerRun> {
        if let Some((link, number)) = self.links.get_mut(server) {
            match ping(&mut link.commands).await {
                Ok(()) => return Ok(ServerRun::Probe(*number)),
                Err(error) if error.code().is_some() => return Err(error),
                Err(_) => {}
            }
        }
        let mut link = connect(server, &endpoint.login, endpoint).await?;
        ping(&mut link.commands).await?;
        self.opened += 1;
        self.links.insert(server.clone(), (link, self.opened));
        Ok(ServerRun::Probe(self.opened))
    }
}

pub(super) struct RedisConnection {
    link: RedisLink,
    /// `None` if the user or a proxy has no `INFO`, until a probe identifies the server.
    pub run: Option<ServerRun>,
    /// The digest of [`EXPIRING_SCRIPT`], if it was wanted and the server has taken it.
    script: Option<Vec<u8>>,
    /// Whether `MULTI` takes the place of a script that was wanted and refused.
    has_transactions: bool,
}

impl RedisConnection {
    pub(super) async fn open(
        server: &RedisAddress,
        endpoint: &RedisEndpoint,
        loads_script: bool,
    ) -> RedisResult<Self> {
        let mut link = connect(server, &endpoint.login, endpoint).await?;
        let mut greeting = Pipeline::new();
        greeting.cmd("INFO").arg("server");
        if loads_script {
            greeting.cmd("SCRIPT").arg("LOAD").arg(EXPIRING_SCRIPT);
        }
        let replies = match link
            .commands
            .send_packed_commands(&greeting, 0, greeting.len())
            .await
        {
            // Some proxies close the connection at a command that they do not have.
            Err(error) if !error.is_timeout() => {
                link = connect(server, &endpoint.login, endpoint).await?;
                ping(&mut link.commands).await?;
                Vec::new()
            }
            other => other?,
        };
        require_service(&replies)?;
        let bytes = |position: usize| match replies.get(position) {
            Some(Value::BulkString(bytes)) => Some(bytes.clone()),
            _ => None,
        };
        let info = String::from_utf8_lossy(&bytes(0).unwrap_or_default()).into_owned();
        let run_id = info.lines().find_map(|line| line.strip_prefix("run_id:"));
        let mut has_transactions = false;
        if replies.len() > 1 && bytes(1).is_none() {
            let mut empty = Pipeline::new();
            empty.cmd("MULTI").cmd("EXEC");
            match link.commands.send_packed_commands(&empty, 0, empty.len()).await {
                Err(error) if !error.is_timeout() => {
                    link = connect(server, &endpoint.login, endpoint).await?;
                    ping(&mut link.commands).await?;
                }
                other => has_transactions = matches!(other?.last(), Some(Value::Array(_))),
            }
        }
        Ok(Self {
            link,
            has_transactions,
            run: run_id.map(|id| ServerRun::Id(id.to_owned())),
            script: bytes(1),
        })
    }

    /// See [`RedisFence::take`].
    pub(super) async fn fence(&mut self, fence: &mut RedisFence) -> RedisResult<()> {
        fence.take(&mut self.link.commands).await
    }

    pub(super) async fn ping(&mut self, timeout: Duration) -> RedisResult<()> {
        self.link.commands.set_response_timeout(timeout);
        ping(&mut self.link.commands).await
    }

    /// Fails while the server serves no key.
    pub(super) async fn read(&mut self, entry: &RedisEntry, timeout: Duration) -> RedisResult<EntryReading> {
        let mut pipeline = Pipeline::new();
        pipeline.cmd(entry.command).arg(entry.key.as_slice());
        if let Some(part) = &entry.part {
            pipeline.arg(part.as_slice());
        }
        pipeline.cmd("PTTL").arg(entry.key.as_slice());
        self.link.commands.set_response_timeout(timeout);
        let asked = Instant::now();
        let replies = self
            .link
            .commands
            .send_packed_commands(&pipeline, 0, pipeline.len())
            .await?;
        require_service(&replies)?;
        let (value, ttl_ms) = match replies.as_slice() {
            [Value::ServerError(error), _] if error.code() == "CLUSTERDOWN" => {
                return Err(error.clone().into());
            }
            [Value::Nil | Value::Int(0), _] | [_, Value::Int(-2)] => return Ok(EntryReading::Missing),
            [Value::BulkString(text), Value::Int(ttl_ms)] => (digest(text), *ttl_ms),
            [Value::Int(number), Value::Int(ttl_ms)] => (number.cast_unsigned(), *ttl_ms),
            _ => return Ok(EntryReading::Unknown),
        };
        let ttl = u64::try_from(ttl_ms).ok().map(Duration::from_millis);
        let expires = ttl.and_then(|ttl| asked.checked_add(ttl));
        Ok(EntryReading::Found { value, expires })
    }

    /// For each write, the `EXPIRE` that shares a transaction with it. A key of another type gets none.
    async fn expiries(
        &mut self,
        writes: &[&RedisWrite],
        is_importing: bool,
    ) -> RedisResult<Vec<Option<RedisWrite>>> {
        if !self.has_transactions {
            return Ok(Vec::new());
        }
        let mut pipeline = Pipeline::with_capacity(writes.len());
        for write in writes {
            if is_importing {
                pipeline.cmd("ASKING");
            }
            pipeline.cmd("TYPE").arg(write.key());
        }
        let replies = self
            .link
            .commands
            .send_packed_commands(&pipeline, 0, pipeline.len())
            .await?;
        let asking = usize::from(is_importing);
        let types = replies.into_iter().skip(asking).step_by(asking + 1);
        let expiry = |(write, found): (&&RedisWrite, Value)| match found {
            Value::SimpleString(found) if found == "none" || found == RedisCommand::key_type(write.name) => {
                write.expire()
            }
            _ => None,
        };
        Ok(writes.iter().zip(types).map(expiry).collect())
    }

    /// Sends one pipeline, and returns for each write its reply and whether that shows that the key's expiry is set too.
    /// A server that `is_importing` the slot needs `ASKING` before each command.
    pub(super) async fn send(
        &mut self,
        writes: &[&RedisWrite],
        is_importing: bool,
        timeout: Duration,
    ) -> RedisResult<Vec<(Value, bool)>> {
        self.link.commands.set_response_timeout(timeout);
        let expiries = self.expiries(writes, is_importing).await?;
        let expiry_of = |index: usize| expiries.get(index).and_then(Option::as_ref);
        let mut pipeline = Pipeline::with_capacity(writes.len());
        for (index, write) in writes.iter().enumerate() {
            if is_importing {
                pipeline.cmd("ASKING");
            }
            match (&self.script, write.expiry, expiry_of(index)) {
                (_, _, Some(expire)) => {
                    pipeline.cmd("MULTI").cmd(write.name).arg(&write.arguments);
                    pipeline.cmd(expire.name).arg(&expire.arguments).cmd("EXEC");
                }
                (Some(script), Some(expiry), None) => {
                    pipeline
                        .cmd("EVALSHA")
                        .arg(script.as_slice())
                        .arg(1)
                        .arg(write.key());
                    pipeline
                        .arg(expiry.seconds)
                        .arg(u32::from(expiry.is_kept))
                        .arg(write.name);
                    for argument in &write.arguments[1..] {
                        pipeline.arg(argument.as_slice());
                    }
                }
                _ => {
                    pipeline.cmd(write.name).arg(&write.arguments);
                }
            }
        }
        let replies = self
            .link
            .commands
            .send_packed_commands(&pipeline, 0, pipeline.len())
            .await?;
        let mut replies = replies.into_iter();
        let next_reply = |index: usize| {
            let first = replies.nth(usize::from(is_importing))?;
            if expiry_of(index).is_some() {
                return Some(transaction_reply([
                    first,
                    replies.next()?,
                    replies.next()?,
                    replies.next()?,
                ]));
            }
            let has_expiry = self.script.is_some() && matches!(first, Value::Int(1));
            Some((first, has_expiry))
        };
        Ok((0..writes.len()).map_while(next_reply).collect())
    }
}

/// The reply to a command and whether its key's expiry is set, from the replies to `MULTI`, the command, `EXPIRE` and `EXEC`.
fn transaction_reply(replies: [Value; 4]) -> (Value, bool) {
    match replies {
        [_, _, _, Value::Array(results)] => {
            let has_expiry = matches!(results.last(), Some(Value::Int(_)));
            (results.into_iter().next().unwrap_or(Value::Nil), has_expiry)
        }
        // The command has run on its own.
        [Value::ServerError(_), reply, _, _] => (reply, false),
        [_, refusal @ Value::ServerError(_), _, _]
        | [_, _, refusal @ Value::ServerError(_), _]
        | [_, _, _, refusal] => (refusal, false),
    }
}

async fn ping(commands: &mut MultiplexedConnection) -> RedisResult<()> {
    let mut pipeline = Pipeline::new();
    pipeline.cmd("PING");
    let replies = commands.send_packed_commands(&pipeline, 0, 1).await?;
    require_service(&replies)
}

/// Fails if the server would refuse any command now. An error about one command is an answer like any other.
fn require_service(replies: &[Value]) -> RedisResult<()> {
    for reply in replies {
        let Value::ServerError(error) = reply else {
            continue;
        };
        let refusal = RedisRefusal::parse(error.code(), error.details().unwrap_or_default());
        if refusal == Some(RedisRefusal::TooManyClients)
            || matches!(
                error.code(),
                "LOADING" | "BUSY" | "MASTERDOWN" | "NOAUTH" | "DENIED"
            )
        {
            return Err(error.clone().into());
        }
    }
    Ok(())
}
