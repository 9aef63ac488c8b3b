//! The workload's requests and answers as ZooKeeper's operations and replies.

use crate::history::{Answer, RegisterState, Request};
use anyhow::{Context, Result, bail};
use holdfast_tree::wire::{
    ClientRequest, CreateMode, CreateRequest, ErrorCode, EventKind, ReadRequest, Reply, ReplyResult, Stat,
    WatchEvent, WatchLists, WriteRequest,
};

const REGISTER_PREFIX: &str = "/register-";

fn register_path(key: u32) -> String {
    format!("{REGISTER_PREFIX}{key}")
}

fn lock_path(lock: u32) -> String {
    format!("/lock-{lock}")
}

/// The operation that a client sends, if the last zxid that it has seen is this one.
pub(crate) fn operation(request: &Request, last_zxid_seen: i64) -> ClientRequest {
    match *request {
        Request::Create(key) => WriteRequest::Create(CreateRequest::new(
            register_path(key),
            "0",
            CreateMode::Persistent,
        ))
        .into(),
        Request::Write { key, value, expected } => ClientRequest::Write(WriteRequest::SetData {
            path: register_path(key),
            data: Some(value.to_string().into()),
            version: expected.unwrap_or(-1),
        }),
        Request::Read { key, watch } => ClientRequest::Read(ReadRequest::GetData {
            path: register_path(key),
            watch,
        }),
        Request::Sync => ClientRequest::Sync { path: "/".to_owned() },
        Request::AddWatch(key) => ClientRequest::Read(ReadRequest::AddWatch {
            path: register_path(key),
            is_recursive: false,
        }),
        Request::SetWatches(ref keys) => ClientRequest::Read(ReadRequest::SetWatches(WatchLists {
            last_zxid_seen,
            data: keys.iter().copied().map(register_path).collect(),
            ..WatchLists::default()
        })),
        Request::Lock(lock) => {
            WriteRequest::Create(CreateRequest::new(lock_path(lock), "", CreateMode::Ephemeral)).into()
        }
        Request::Owner(lock) => ClientRequest::Read(ReadRequest::Exists {
            path: lock_path(lock),
            watch: false,
        }),
        Request::Unlock(lock) => ClientRequest::Write(WriteRequest::Delete {
            path: lock_path(lock),
            version: -1,
        }),
        Request::Ping => ClientRequest::Ping,
        Request::Close => WriteRequest::CloseSession.into(),
    }
}

/// What a reply says. Fails if no server may give it to this request.
pub(crate) fn answer(request: &Request, result: &ReplyResult) -> Result<Answer> {
    let register = |value, stat: &Stat| {
        Answer::Register(RegisterState {
            value,
            version: stat.version,
            mzxid: stat.mzxid,
        })
    };
    Ok(match (request, result) {
        (Request::Write { value, .. }, Ok(Reply::Stat(stat))) => register(*value, stat),
        (Request::Read { .. }, Ok(Reply::Data { data, stat })) => {
            let text = String::from_utf8_lossy(data.as_deref().unwrap_or_default());
            register(
                text.parse()
                    .with_context(|| format!("{request:?} has read '{text}'"))?,
                stat,
            )
        }
        (Request::Owner(_), Ok(Reply::Stat(stat))) => Answer::Owner(stat.ephemeral_owner),
        (_, Ok(_)) => Answer::Done,
        (Request::Write { .. }, Err(ErrorCode::BadVersion)) => Answer::BadVersion,
        (Request::Create(_) | Request::Lock(_), Err(ErrorCode::NodeExists)) => Answer::Exists,
        (Request::Owner(_), Err(ErrorCode::NoNode)) => Answer::NoNode,
        (_, Err(ErrorCode::SessionExpired | ErrorCode::SessionMoved)) => Answer::Refused,
        (_, Err(error)) => bail!("{request:?} was answered with {error:?}"),
    })
}

/// The register that an event is about. Fails for every other event, because clients watch nothing else.
pub(crate) fn changed_register(event: &WatchEvent) -> Result<u32> {
    let key = event
        .path
        .strip_prefix(REGISTER_PREFIX)
        .and_then(|key| key.parse().ok());
    key.filter(|_| event.kind == EventKind::DataChanged)
        .with_context(|| format!("unexpected {event:?}"))
}
