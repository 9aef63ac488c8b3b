//! An event precedes every reply that shows its change, and no event comes without a watch and a change.
//!
//! A reply shows a change by its zxid too: after a reconnect, the client asks only for the events that follow the last zxid it
//! saw.

use super::Findings;
use super::index::{Call, Index, ms};
use crate::history::{Nanos, Record, Request, Step};
use std::collections::BTreeMap;

pub(super) const EVENTS: &str = "events";

/// The watches of one client, by key.
#[derive(Default)]
struct Watches {
    session: i64,
    /// The version at which each was set. They last as long as the session.
    one_shot: BTreeMap<u32, i32>,
    /// The same for those that have fired.
    fired: BTreeMap<u32, i32>,
    /// They last as long as the connection.
    persistent: BTreeMap<u32, PersistentWatch>,
}

struct PersistentWatch {
    /// Changes up to this version need no further event.
    accounted_version: i32,
    /// Events whose change no reply has shown yet.
    events: u64,
}

pub(super) fn check(index: &Index<'_>, findings: &mut Findings) {
    let mut clients: BTreeMap<u32, Watches> = BTreeMap::new();
    for &Record { client, at, ref step } in index.history {
        let watches = clients.entry(client).or_default();
        match *step {
            Step::Connected { session, .. } if session == watches.session => {
                watches.persistent.clear();
                // The event's server may be ahead of the next one, which only has to have the last zxid of a reply.
                watches.fired.clear();
            }
            Step::Connected { session, .. } => {
                *watches = Watches {
                    session,
                    ..Watches::default()
                };
            }
            Step::Notified { key } => watches.on_event(client, key, at, findings),
            Step::Answered { id, .. } => {
                if let Some(call) = index.call(client, id) {
                    watches.on_reply(index, call, findings);
                }
            }
            _ => {}
        }
    }
}

impl Watches {
    fn on_event(&mut self, client: u32, key: u32, at: Nanos, findings: &mut Findings) {
        findings.count(EVENTS);
        if let Some(watch) = self.persistent.get_mut(&key) {
            watch.events += 1;
        } else if let Some(version) = self.one_shot.remove(&key) {
            self.fired.insert(key, version);
        } else {
            let at = ms(at);
            findings.violation(format!(
                "client {client} got an event of register {key} at {at} ms without a watch"
            ));
        }
    }

    fn on_reply(&mut self, index: &Index<'_>, call: &Call<'_>, findings: &mut Findings) {
        let Some(zxid) = call.zxid() else { return };
        let shown_after = |key, version| {
            index
                .later_versions(key, version)
                .take_while(move |state| state.mzxid <= zxid)
        };
        self.one_shot.retain(|key, version| {
            let missed = shown_after(*key, *version).next();
            if let Some(change) = missed {
                findings.violation(format!(
                    "{call} came before the event of register {key}'s {change:?}"
                ));
            }
            missed.is_none()
        });
        for (key, watch) in &mut self.persistent {
            for change in shown_after(*key, watch.accounted_version) {
                watch.accounted_version = change.version;
                match watch.events.checked_sub(1) {
                    Some(left) => watch.events = left,
                    None => findings.violation(format!(
                        "{call} came before the persistent watch's event of register {key}'s {change:?}"
                    )),
                }
            }
        }
        if let Some((key, state)) = call.shown()
            && self
                .fired
                .remove(&key)
                .is_some_and(|watched| state.version <= watched)
        {
            findings.violation(format!("{call} shows no change after an event of its register"));
        }
        match (call.request, call.shown()) {
            (Request::Read { watch: true, .. }, Some((key, state))) => {
                self.one_shot.entry(key).or_insert(state.version);
            }
            (&Request::AddWatch(key), _) => {
                let watch = PersistentWatch {
                    accounted_version: shown_after(key, 0).last().map_or(0, |state| state.version),
                    events: 0,
                };
                self.persistent.insert(key, watch);
            }
            (Request::SetWatches(_), _) => findings.count("reconnects with watches"),
            _ => {}
        }
    }
}
