//! Decides when a sink warns that its files will become too many. Pure.

/// Of one subtask in one attempt. At the default checkpoint interval that takes 17 minutes.
const FILES_MIN: u64 = 1000;
/// A batch job may write many partitions, but only once.
const CHECKPOINTS_MIN: u64 = 100;
/// At this pace a subtask writes a million files a year.
const MS_PER_FILE_MAX: u64 = 30_000;
/// A rolling interval would put at least this many of the files into one.
const FILES_PER_ROLL_MIN: u64 = 16;

/// The files that one subtask has written.
#[derive(Debug, Default)]
pub(super) struct FileCount {
    files: u64,
    bytes: u64,
    checkpoints: u64,
    first_ms: Option<u64>,
}

impl FileCount {
    /// Counts a checkpoint's files by their sizes. Returns all files so far if they are too many and too small, and otherwise 0.
    pub(super) fn add(&mut self, sizes: &[u64], now_ms: u64, roll_bytes: u64) -> u64 {
        self.files += sizes.len() as u64;
        self.bytes += sizes.iter().sum::<u64>();
        self.checkpoints += u64::from(!sizes.is_empty());
        let elapsed_ms = now_ms.saturating_sub(*self.first_ms.get_or_insert(now_ms));
        let are_too_many = self.files >= FILES_MIN
            && self.checkpoints >= CHECKPOINTS_MIN
            && elapsed_ms / self.files <= MS_PER_FILE_MAX
            && self.bytes / self.files <= roll_bytes / FILES_PER_ROLL_MIN;
        if are_too_many { self.files } else { 0 }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lasting_flow_of_small_files_is_reported() {
        for (checkpoints, files, size, interval_ms, reported) in [
            (999, 1, 100, 1000, 0),
            (1000, 1, 100, 1000, 1000),
            (100, 24, 100, 60_000, 2400),
            (2, 5000, 100, 1000, 0),
            (2000, 1, 64 << 20, 1000, 0),
            (2000, 1, 100, 60_000, 0),
        ] {
            let (mut count, mut found) = (FileCount::default(), 0);
            for checkpoint in 0..checkpoints {
                found = count.add(&vec![size; files], checkpoint * interval_ms, 128 << 20);
            }
            assert_eq!(found, reported, "{checkpoints} checkpoints of {files} files");
        }
    }
}
