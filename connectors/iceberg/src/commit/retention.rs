//! Which snapshots expire, by the rules of Iceberg's specification and Flink's `flink-maintenance.*` options. Pure.
//!
//! Commits run on any worker and keep nothing between them. So the schedule follows from the history: expiry is due when enough
//! snapshots can expire, or when one could have for long enough.

use crate::catalog::LoadedTable;
use crate::error::{IcebergError, Result};
use crate::options::IcebergOptions;
use iceberg::spec::{SnapshotReference, SnapshotRetention};
use std::collections::{HashMap, HashSet};

/// What the keys of the options begin with.
pub(super) const EXPIRY_PREFIX: &str = "flink-maintenance.expire-snapshots.";

/// Flink's and Iceberg's defaults.
const COMMIT_COUNT_DEFAULT: u64 = 10;
const INTERVAL_SECONDS_DEFAULT: u64 = 3600;
const AGE_MS_DEFAULT: u64 = 5 * 24 * 3_600_000;

/// A snapshot, as far as its retention depends on it.
#[derive(Debug, Clone, Copy)]
pub(super) struct HistoryEntry {
    pub id: i64,
    pub parent: Option<i64>,
    pub timestamp_ms: i64,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct SnapshotExpiry {
    commit_count: u64,
    interval_ms: u64,
    /// These two apply to the branches that have no retention of their own.
    age_ms: u64,
    retain_last: u64,
}

impl SnapshotExpiry {
    /// `None` unless the user has asked for expiry. Nothing expires by a setting that is not understood.
    pub(super) fn of(options: &IcebergOptions, table: &LoadedTable) -> Result<Option<Self>> {
        let number = |key: &str| -> Result<Option<u64>> {
            let Some(text) = table.setting(options, key) else {
                return Ok(None);
            };
            let invalid =
                || IcebergError::refused(format!("'{key}' is '{text}', which is not a number: correct it"));
            text.parse().ok().map(Some).ok_or_else(invalid)
        };
        let own = |name: &str| number(&format!("{EXPIRY_PREFIX}{name}"));
        let enabled = table.setting(options, &format!("{EXPIRY_PREFIX}enabled"));
        if !enabled.is_some_and(|text| text.eq_ignore_ascii_case("true")) {
            return Ok(None);
        }
        if table.flag("gc.enabled") == Some(false) {
            let text = "'gc.enabled' is 'false', so the table may share its files with another one";
            return Err(IcebergError::refused(text.to_owned()));
        }
        let interval_seconds = own("schedule.interval-second")?.unwrap_or(INTERVAL_SECONDS_DEFAULT);
        let age_ms = own("max-snapshot-age-seconds")?.map(|seconds| seconds.saturating_mul(1000));
        let retain_last = own("retain-last")?.or(number("history.expire.min-snapshots-to-keep")?);
        Ok(Some(Self {
            commit_count: own("schedule.commit-count")?
                .unwrap_or(COMMIT_COUNT_DEFAULT)
                .max(1),
            interval_ms: interval_seconds.saturating_mul(1000),
            age_ms: age_ms
                .or(number("history.expire.max-snapshot-age-ms")?)
                .unwrap_or(AGE_MS_DEFAULT),
            retain_last: retain_last.unwrap_or(1),
        }))
    }

    pub(super) fn is_due(
        &self,
        history: &[HistoryEntry],
        references: &[SnapshotReference],
        now_ms: i64,
    ) -> bool {
        let earlier_ms = now_ms.saturating_sub_unsigned(self.interval_ms);
        self.expired(history, references, now_ms).len() as u64 >= self.commit_count
            || !self.expired(history, references, earlier_ms).is_empty()
    }

    /// The snapshots that no branch or tag retains, oldest first. Branches and tags themselves never expire here.
    pub(super) fn expired(
        &self,
        history: &[HistoryEntry],
        references: &[SnapshotReference],
        now_ms: i64,
    ) -> Vec<i64> {
        let by_id: HashMap<i64, HistoryEntry> = history.iter().map(|entry| (entry.id, *entry)).collect();
        let default_oldest_ms = now_ms.saturating_sub_unsigned(self.age_ms);
        let mut retained = HashSet::new();
        let mut on_branch = HashSet::new();
        for reference in references {
            retained.insert(reference.snapshot_id);
            let SnapshotRetention::Branch {
                min_snapshots_to_keep,
                max_snapshot_age_ms,
                ..
            } = reference.retention
            else {
                continue;
            };
            let oldest_ms =
                max_snapshot_age_ms.map_or(default_oldest_ms, |age_ms| now_ms.saturating_sub(age_ms));
            let count = min_snapshots_to_keep.map_or(self.retain_last, |count| count.unsigned_abs().into());
            let head = by_id.get(&reference.snapshot_id).copied();
            // A corrupt history may have a cycle.
            let ancestors =
                std::iter::successors(head, |entry| by_id.get(&entry.parent?).copied()).take(history.len());
            let mut is_retained = true;
            for (ancestor, newer_count) in ancestors.zip(0_u64..) {
                is_retained &= newer_count < count || ancestor.timestamp_ms >= oldest_ms;
                on_branch.insert(ancestor.id);
                retained.extend(is_retained.then_some(ancestor.id));
            }
        }
        let mut expired = history.to_vec();
        // One that is on no branch may be staged for an audit, or have been rolled back.
        expired.retain(|entry| {
            !retained.contains(&entry.id)
                && (on_branch.contains(&entry.id) || entry.timestamp_ms < default_oldest_ms)
        });
        expired.sort_by_key(|entry| (entry.timestamp_ms, entry.id));
        expired.iter().map(|entry| entry.id).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The snapshots 1 to 8 follow each other, 9 branches off 2, and 10 off 7. Each is made at its id's second.
    fn history() -> Vec<HistoryEntry> {
        let parents = [
            None,
            Some(1),
            Some(2),
            Some(3),
            Some(4),
            Some(5),
            Some(6),
            Some(7),
            Some(2),
            Some(7),
        ];
        let entry = |(parent, id): (Option<i64>, i64)| HistoryEntry {
            id,
            parent,
            timestamp_ms: id * 1000,
        };
        parents.into_iter().zip(1..).map(entry).collect()
    }

    fn branch(head: i64, count: Option<i32>, age_ms: Option<i64>) -> SnapshotReference {
        SnapshotReference::new(head, SnapshotRetention::branch(count, age_ms, None))
    }

    fn expiry(age_ms: u64, retain_last: u64) -> SnapshotExpiry {
        SnapshotExpiry {
            commit_count: 3,
            interval_ms: 5000,
            age_ms,
            retain_last,
        }
    }

    #[test]
    fn branches_and_tags_retain_what_the_specification_says() {
        let main = || branch(8, None, None);
        let tag = SnapshotReference::new(
            3,
            SnapshotRetention::Tag {
                max_ref_age_ms: Some(1),
            },
        );
        for (expiry, references, expected) in [
            (expiry(4000, 1), vec![main()], vec![1, 2, 3, 4, 5]),
            (expiry(4000, 5), vec![main()], vec![1, 2, 3]),
            (expiry(0, 0), vec![main()], vec![1, 2, 3, 4, 5, 6, 7, 9]),
            (expiry(4000, 1), vec![main(), tag], vec![1, 2, 4, 5]),
            (
                expiry(4000, 1),
                vec![main(), branch(9, Some(2), None)],
                vec![1, 3, 4, 5],
            ),
            (expiry(4000, 1), vec![branch(8, None, Some(8000))], vec![1]),
            (expiry(u64::MAX, 1), vec![main()], vec![]),
        ] {
            assert_eq!(
                expiry.expired(&history(), &references, 10_000),
                expected,
                "{expiry:?} {references:?}"
            );
        }
    }

    #[test]
    fn expiry_is_due_by_count_or_by_time() {
        let main = [branch(8, None, None)];
        let is_due = |expiry: SnapshotExpiry, now_ms| expiry.is_due(&history()[..8], &main, now_ms);
        assert!(!is_due(expiry(7000, 1), 10_000) && is_due(expiry(7000, 1), 10_001));
        assert!(!is_due(expiry(7000, 7), 13_000) && is_due(expiry(7000, 7), 13_001));
    }
}
