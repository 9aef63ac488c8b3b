//! No two clients believe at the same time that they hold one lock, and no session expires while its client relies on it.
//!
//! The Java client trusts its session until it has heard nothing for two thirds of the timeout. Here that time counts from the
//! moment at which the answered request was *sent*. No server can know how long its reply waits in a network or in the socket
//! of a frozen client, so that wait must not extend the trust. All times come from one monotonic clock, which no clock fault
//! moves.

use super::Findings;
use super::index::{Index, ms};
use crate::history::{Answer, Nanos, Record, Step};
use std::collections::BTreeMap;

pub(super) const HANDOVERS: &str = "handovers of a lock";

#[derive(Default)]
struct ClientTrust {
    session: i64,
    /// Two thirds of the session's timeout.
    silence_max: Nanos,
    trusts_until: Nanos,
    /// Its lock and since when.
    holds: Option<(u32, Nanos)>,
}

/// A time in which a client believed in its lock.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Tenure {
    lock: u32,
    from: Nanos,
    until: Nanos,
    client: u32,
}

impl ClientTrust {
    fn end_tenure(&mut self, client: u32, at: Nanos) -> Option<Tenure> {
        let (lock, from) = self.holds.take()?;
        let until = at.min(self.trusts_until);
        (from < until).then_some(Tenure {
            lock,
            from,
            until,
            client,
        })
    }
}

pub(super) fn check(index: &Index<'_>, findings: &mut Findings) {
    let mut tenures = tenures(index, findings);
    tenures.sort();
    // Of the tenures so far, the one that ends last.
    let mut last: Option<&Tenure> = None;
    for tenure in &tenures {
        let before = last.filter(|before| before.lock == tenure.lock);
        if let Some(before) = before.filter(|before| before.client != tenure.client) {
            findings.count(HANDOVERS);
            if tenure.from < before.until {
                findings.violation(format!(
                    "client {} acquired lock {} at {} ms, while client {} held it from {} to {} ms",
                    tenure.client,
                    tenure.lock,
                    ms(tenure.from),
                    before.client,
                    ms(before.from),
                    ms(before.until)
                ));
            }
        }
        last = before
            .filter(|before| before.until > tenure.until)
            .or(Some(tenure));
    }
}

fn tenures(index: &Index<'_>, findings: &mut Findings) -> Vec<Tenure> {
    let mut clients: BTreeMap<u32, ClientTrust> = BTreeMap::new();
    let mut tenures = Vec::new();
    for &Record { client, at, ref step } in index.history {
        let trust = clients.entry(client).or_default();
        match *step {
            Step::Connected {
                session,
                timeout_ms,
                sent,
            } => {
                if session != trust.session {
                    tenures.extend(trust.end_tenure(client, at));
                    trust.session = session;
                }
                trust.silence_max = u64::from(timeout_ms) * 1_000_000 * 2 / 3;
                trust.trusts_until = sent + trust.silence_max;
            }
            Step::Answered { id, answer, .. } if answer != Answer::Refused => {
                let sent = index.call(client, id).map_or(0, |call| call.sent);
                trust.trusts_until = trust.trusts_until.max(sent + trust.silence_max);
            }
            Step::Acquired { lock } => trust.holds = Some((lock, at)),
            Step::Released => tenures.extend(trust.end_tenure(client, at)),
            Step::Expired => {
                findings.count("expired sessions");
                if at < trust.trusts_until {
                    findings.violation(format!(
                        "the session of client {client} had expired at {} ms, but its replies made it good until {} ms",
                        ms(at),
                        ms(trust.trusts_until)
                    ));
                }
                tenures.extend(trust.end_tenure(client, at));
            }
            _ => {}
        }
    }
    tenures.extend(
        clients
            .iter_mut()
            .filter_map(|(client, trust)| trust.end_tenure(*client, Nanos::MAX)),
    );
    tenures
}
