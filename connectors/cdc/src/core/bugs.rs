//! Seeded bugs, each of which the test against the model must catch. Outside this crate's tests they compile to nothing.

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum CdcBug {
    ChunkAheadOfLog,
    ChunkIgnoresWithheld,
    ChunkIgnoresDropped,
    UnseenChangesForgotten,
    EarlierCommitsIgnored,
    KeylessTableRepeatsSeen,
    TransactionRepeated,
    TableAheadRepeats,
    ResumesWithoutPosition,
    RetractionsNotForwarded,
    SnapshotBeforeCheckpoint,
    ChunkSurvivesTruncate,
    TruncateWithoutCheckpoint,
    TruncateForgetsFailedAttempt,
    ResnapshotDropsDeletions,
    ResnapshotSkipsLookup,
    LookupBeforeVisible,
    GoneRowEmitted,
    LogReleasedEarly,
    ComparisonIgnoresUnseen,
}

#[cfg(test)]
thread_local!(pub(super) static SEEDED: std::cell::Cell<Option<CdcBug>> = const { std::cell::Cell::new(None) });

impl CdcBug {
    #[cfg(test)]
    pub(super) fn is_seeded(self) -> bool {
        SEEDED.get() == Some(self)
    }

    #[cfg(not(test))]
    pub(super) fn is_seeded(self) -> bool {
        false
    }
}
