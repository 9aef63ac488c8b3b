//! A history as the checkers look things up in it: each request with its reply, and the known versions of each register.

use crate::history::{Answer, Nanos, Record, RegisterState, Request, Step};
use std::collections::BTreeMap;
use std::fmt;

/// A request and what became of it.
pub(super) struct Call<'h> {
    pub client: u32,
    pub id: u64,
    pub session: i64,
    pub request: &'h Request,
    pub sent: Nanos,
    pub reply: Option<Received>,
}

/// A reply.
#[derive(Clone, Copy)]
pub(super) struct Received {
    pub at: Nanos,
    pub zxid: i64,
    pub answer: Answer,
}

pub(super) struct Index<'h> {
    pub history: &'h [Record],
    /// By client and id, so the calls of a client are in the order in which it sent them.
    calls: BTreeMap<(u32, u64), Call<'h>>,
    /// By key and version, as the first reply has shown it.
    pub versions: BTreeMap<(u32, i32), RegisterState>,
    /// The same by key and value.
    pub values: BTreeMap<(u32, u64), RegisterState>,
}

impl<'h> Index<'h> {
    pub fn new(history: &'h [Record]) -> Self {
        let mut index = Self {
            history,
            calls: BTreeMap::new(),
            versions: BTreeMap::new(),
            values: BTreeMap::new(),
        };
        let mut sessions = BTreeMap::new();
        for &Record { client, at, ref step } in history {
            match *step {
                Step::Connected { session, .. } => {
                    sessions.insert(client, session);
                }
                Step::Sent { id, ref request } => {
                    let call = Call {
                        client,
                        id,
                        session: sessions.get(&client).copied().unwrap_or(0),
                        request,
                        sent: at,
                        reply: None,
                    };
                    index.calls.insert((client, id), call);
                }
                Step::Answered { id, zxid, answer } => {
                    let Some(call) = index.calls.get_mut(&(client, id)) else {
                        continue;
                    };
                    call.reply = Some(Received { at, zxid, answer });
                    if let Some((key, state)) = call.shown() {
                        index.versions.entry((key, state.version)).or_insert(state);
                        index.values.entry((key, state.value)).or_insert(state);
                    }
                }
                _ => {}
            }
        }
        index
    }

    pub fn calls(&self) -> impl Iterator<Item = &Call<'h>> {
        self.calls.values()
    }

    pub fn call(&self, client: u32, id: u64) -> Option<&Call<'h>> {
        self.calls.get(&(client, id))
    }

    /// The known versions of a register after this one, in their order.
    pub fn later_versions(&self, key: u32, version: i32) -> impl Iterator<Item = &RegisterState> {
        let later = self
            .versions
            .range((key, version.saturating_add(1))..=(key, i32::MAX));
        later.map(|(_, state)| state)
    }

    /// What a write has made of its register, if its reply or any read has shown that.
    pub fn effect(&self, call: &Call<'_>) -> Option<RegisterState> {
        let Request::Write { key, value, .. } = *call.request else {
            return None;
        };
        let acknowledged = call.shown().map(|(_, state)| state);
        acknowledged.or_else(|| self.values.get(&(key, value)).copied())
    }
}

impl Call<'_> {
    /// The register that it reads or writes.
    pub fn key(&self) -> Option<u32> {
        match *self.request {
            Request::Write { key, .. } | Request::Read { key, .. } => Some(key),
            _ => None,
        }
    }

    /// The register that its reply shows.
    pub fn shown(&self) -> Option<(u32, RegisterState)> {
        match self.reply?.answer {
            Answer::Register(state) => Some((self.key()?, state)),
            _ => None,
        }
    }

    /// The newest zxid that its reply shows. A client ignores that of a ping, whose reply may overtake others, and a refusal ends
    /// the connection.
    pub fn zxid(&self) -> Option<i64> {
        let reply = self.reply.filter(|reply| reply.answer != Answer::Refused)?;
        let mzxid = self.shown().map_or(0, |(_, state)| state.mzxid);
        (*self.request != Request::Ping).then_some(reply.zxid.max(mzxid))
    }
}

impl fmt::Display for Call<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self {
            client, id, request, ..
        } = self;
        write!(
            f,
            "[client {client} #{id} {request:?}, sent at {} ms",
            ms(self.sent)
        )?;
        match self.reply {
            Some(Received { at, zxid, answer }) => {
                write!(f, ", {answer:?} with zxid {zxid} at {} ms]", ms(at))
            }
            None => write!(f, ", no reply]"),
        }
    }
}

pub(super) fn ms(time: Nanos) -> u64 {
    time / 1_000_000
}
