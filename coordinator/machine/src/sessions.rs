//! Client sessions deduplicate requests: a request is applied once, however often it is proposed.

use crate::apply::{ApplyResult, bounded};
use crate::command::{Rejection, Response, SessionSeq};
use crate::state::{ClientSession, KvEntry, State};
use holdfast_common::inject::{self, bugs};
use holdfast_common::limits::{NAME_BYTES_MAX, SESSION_WINDOW, SESSIONS_MAX};
use prost::bytes::Bytes;

/// Opens a session. At the limit, the least recently used one is evicted.
pub(crate) fn open(state: &mut State, index: u64, client: &str) -> Response {
    if state.sessions.len() >= SESSIONS_MAX {
        let oldest = state
            .sessions
            .iter()
            .min_by_key(|(id, s)| (s.used_at, **id))
            .map(|(id, _)| *id);
        if let Some(id) = oldest {
            state.sessions.remove(&id);
        }
    }
    let session = ClientSession {
        client: bounded(client, NAME_BYTES_MAX),
        acked_up_to: 0,
        responses: std::collections::BTreeMap::new(),
        used_at: index,
    };
    state.sessions.insert(index, session);
    Response::Session(index)
}

/// Applies a session's request unless it was applied before; then its first answer is given again. A request without a
/// session is always applied. `value` is that of a put.
pub(crate) fn apply_once(
    state: &mut State,
    index: u64,
    request: Option<SessionSeq>,
    value: Option<&Bytes>,
    execute: impl FnOnce(&mut State) -> ApplyResult,
) -> Response {
    let Some(request) = request.filter(|_| !inject::bug(bugs::NO_DEDUP)) else {
        return execute(state).unwrap_or_else(Response::Rejected);
    };
    match admit(state, index, request) {
        Ok(None) => {}
        Ok(Some(earlier)) => return recalled(earlier, value),
        Err(rejection) => return Response::Rejected(rejection),
    }
    let response = execute(state).unwrap_or_else(Response::Rejected);
    // The command itself may have evicted the session (a flood of OpenSession); then no retry is possible.
    if let Some(session) = state.sessions.get_mut(&request.session) {
        session.responses.insert(request.seq, remembered(&response));
    }
    response
}

/// `Ok(None)`: apply it. `Ok(Some)`: it was applied, with this answer.
fn admit(state: &mut State, index: u64, request: SessionSeq) -> Result<Option<Response>, Rejection> {
    let SessionSeq {
        session: id,
        seq,
        acked_up_to,
    } = request;
    let session = state.sessions.get_mut(&id).ok_or_else(|| {
        Rejection::NotFound(format!(
            "session {id} is unknown: it never existed or has expired"
        ))
    })?;
    if acked_up_to >= seq {
        return Err(Rejection::Conflict(format!(
            "invalid request {seq} of session {id}: it acknowledges response {acked_up_to}, which cannot have \
             been sent yet"
        )));
    }
    session.used_at = index;
    if acked_up_to > session.acked_up_to {
        session.acked_up_to = acked_up_to;
        while session
            .responses
            .first_key_value()
            .is_some_and(|(seq, _)| *seq <= acked_up_to)
        {
            session.responses.pop_first();
        }
    }
    if seq <= session.acked_up_to {
        return Err(Rejection::Forgotten { session: id, seq });
    }
    if let Some(earlier) = session.responses.get(&seq) {
        return Ok(Some(earlier.clone()));
    }
    if session.responses.len() >= SESSION_WINDOW {
        return Err(Rejection::Limit(format!(
            "session {id} has {SESSION_WINDOW} unacknowledged responses: raise acked_up_to"
        )));
    }
    Ok(None)
}

/// Values are not kept a second time in the session: a retry carries the value again.
fn remembered(response: &Response) -> Response {
    match response {
        Response::Kv(entry) => Response::Kv(KvEntry {
            value: Bytes::new(),
            revision: entry.revision,
        }),
        other => other.clone(),
    }
}

fn recalled(earlier: Response, value: Option<&Bytes>) -> Response {
    match (earlier, value) {
        (Response::Kv(entry), Some(value)) => Response::Kv(KvEntry {
            value: value.clone(),
            revision: entry.revision,
        }),
        (other, _) => other,
    }
}
