//! Retention of the failover timeline's events. Their content is opaque to the state machine.

use crate::apply::ApplyResult;
use crate::command::{Rejection, Response};
use crate::state::{State, TimelineEntry};
use holdfast_common::limits::{
    NAME_BYTES_MAX, TIMELINE_CLUSTER_EVENTS_MAX, TIMELINE_EVENTS_MAX, TIMELINE_JOB_EVENTS_MAX,
    TIMELINE_RECORD_BYTES_MAX,
};

pub(crate) fn record(state: &mut State, entries: &[TimelineEntry]) -> ApplyResult {
    let too_long =
        |e: &TimelineEntry| e.id.len() > NAME_BYTES_MAX || e.record.len() > TIMELINE_RECORD_BYTES_MAX;
    if entries.iter().any(too_long) {
        return Err(Rejection::Limit(format!(
            "the timeline event is too large; the limits are {TIMELINE_RECORD_BYTES_MAX} bytes for the event \
             and {NAME_BYTES_MAX} for its id"
        )));
    }
    for entry in entries {
        if state.timeline.insert(entry.id.clone(), entry.clone()).is_some() {
            continue;
        }
        let room = entry
            .job
            .map_or(TIMELINE_CLUSTER_EVENTS_MAX, |_| TIMELINE_JOB_EVENTS_MAX);
        evict_oldest(state, room, |other| other.job == entry.job);
        let of_jobs = TIMELINE_EVENTS_MAX - TIMELINE_CLUSTER_EVENTS_MAX;
        evict_oldest(state, of_jobs, |other| other.job.is_some());
    }
    Ok(Response::Done)
}

/// Drops the oldest of some events if they are one more than `room`.
fn evict_oldest(state: &mut State, room: usize, among: impl Fn(&TimelineEntry) -> bool) {
    let events = || state.timeline.values().filter(|entry| among(entry));
    let oldest = events()
        .min_by_key(|entry| entry.at_ms)
        .filter(|_| events().count() > room);
    if let Some(id) = oldest.map(|entry| entry.id.clone()) {
        state.timeline.remove(&id);
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::{Command, Proposal};
    use holdfast_common::{JobId, LeaderEpoch};

    fn entry(job: Option<u128>, at_ms: u64) -> TimelineEntry {
        TimelineEntry {
            id: format!("{job:?}-{at_ms}"),
            job: job.map(JobId),
            at_ms,
            record: vec![1, 2, 3].into(),
        }
    }

    #[test]
    fn jobs_that_keep_failing_push_out_their_own_oldest_events_and_never_the_clusters() {
        let mut state = State::default();
        record(&mut state, &[entry(None, 0), entry(Some(1), 0)]).unwrap();
        let many: Vec<_> = (1..=100).map(|at_ms| entry(Some(2), at_ms)).collect();
        record(&mut state, &many).unwrap();
        assert_eq!(state.timeline.len(), 2 + TIMELINE_JOB_EVENTS_MAX);
        assert!(state.timeline.contains_key("Some(2)-100") && !state.timeline.contains_key("Some(2)-1"));
        let others: Vec<_> = (3..1000).map(|job| entry(Some(job), 200)).collect();
        record(&mut state, &others).unwrap();
        assert_eq!(
            state.timeline.len(),
            1 + TIMELINE_EVENTS_MAX - TIMELINE_CLUSTER_EVENTS_MAX
        );
        assert!(state.timeline.contains_key("None-0"));
    }

    #[test]
    fn events_come_back_from_the_log_and_from_a_snapshot() {
        let entries = vec![entry(None, 1), entry(Some(7), 2)];
        let mut state = State::default();
        record(&mut state, &entries).unwrap();
        assert_eq!(
            State::from_snapshot_bytes(&state.snapshot_bytes()).unwrap(),
            state
        );
        let epoch = LeaderEpoch(3);
        let proposal = Proposal {
            proposed_ms: 1,
            session: None,
            command: Command::RecordTimeline { epoch, entries },
        };
        assert_eq!(Proposal::decode(&proposal.encode()).unwrap(), proposal);
    }

    #[test]
    fn a_record_that_is_too_long_changes_nothing() {
        let long = TimelineEntry {
            record: vec![0; TIMELINE_RECORD_BYTES_MAX + 1].into(),
            ..entry(None, 2)
        };
        let mut state = State::default();
        assert!(record(&mut state, &[entry(None, 1), long]).is_err());
        assert!(state.timeline.is_empty());
    }
}
