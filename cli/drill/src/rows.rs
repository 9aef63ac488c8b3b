//! Accounts for the drill's rows. The source numbers its rows from 0; row `n` belongs to split `n % SPLITS`, and a split
//! emits its rows in order. So the committed rows of each split must be a prefix of it, without duplicates. Pure.

use holdfast_local::time::longest_gap;
use std::cmp::Ordering;

/// Splits of the source (the default of `scan.splits`); a subtask of a job with parallelism p has those whose number is
/// its own modulo p.
pub const SPLITS: u64 = 16;
/// The highest row number that is tracked: more than a drill emits in an hour. Higher ones count as unparsable.
const ROWS_MAX: u64 = 1 << 32;

#[derive(Debug, Default)]
struct RowSet {
    words: Vec<u64>,
}

impl RowSet {
    /// Whether the number is new.
    fn insert(&mut self, number: u64) -> bool {
        let word = usize::try_from(number / 64).unwrap_or(usize::MAX);
        if word >= self.words.len() {
            self.words.resize(word + word / 4 + 1024, 0);
        }
        let bit = 1 << (number % 64);
        let new = self.words[word] & bit == 0;
        self.words[word] |= bit;
        new
    }
}

/// What readers of the committed files have seen.
#[derive(Debug)]
pub struct CommittedRows {
    seen: RowSet,
    /// Per split: rows, and the first number behind the greatest one.
    splits: Vec<(u64, u64)>,
    doubled: u64,
    /// Rows whose key's state had counted too few.
    uncounted: u64,
    unparsable: u64,
    modulus: u64,
}

impl CommittedRows {
    /// An empty account over `modulus` splits ([`SPLITS`] for Holdfast's own source).
    #[must_use]
    pub fn new(modulus: u64) -> Self {
        Self {
            seen: RowSet::default(),
            splits: vec![(0, 0); usize::try_from(modulus).unwrap_or(1)],
            doubled: 0,
            uncounted: 0,
            unparsable: 0,
            modulus,
        }
    }

    /// Takes a line of a committed file.
    pub fn line(&mut self, line: &str) {
        match line.trim().parse::<u64>() {
            Ok(n) if n < ROWS_MAX => self.take(n),
            _ => self.unparsable += 1,
        }
    }

    /// Takes a row that came with its key's count, and how that compares with the right one.
    pub fn counted_row(&mut self, n: u64, count: Ordering) {
        if n >= ROWS_MAX {
            self.unparsable += 1;
            return;
        }
        self.take(n);
        self.uncounted += u64::from(count.is_lt());
        self.doubled += u64::from(count.is_gt());
    }

    fn take(&mut self, n: u64) {
        if !self.seen.insert(n) {
            self.doubled += 1;
            return;
        }
        let split = &mut self.splits[usize::try_from(n % self.modulus).unwrap_or(0)];
        split.0 += 1;
        split.1 = split.1.max(n / self.modulus + 1);
    }

    /// Rows that were seen more than once.
    #[must_use]
    pub fn doubled(&self) -> u64 {
        self.doubled
    }

    /// Rows that are missing before the last one of their split. Between two files of one checkpoint some may be missing
    /// for a moment.
    #[must_use]
    pub fn lost(&self) -> u64 {
        self.uncounted + self.splits.iter().map(|(rows, end)| end - rows).sum::<u64>()
    }

    /// Different rows.
    #[must_use]
    pub fn rows(&self) -> u64 {
        self.splits.iter().map(|(rows, _)| rows).sum()
    }

    /// Lines that are not rows of the job.
    #[must_use]
    pub fn unparsable(&self) -> u64 {
        self.unparsable
    }
}

/// A row as a task emitted it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct EmittedRow {
    /// When it was read, microseconds.
    pub at: i64,
    pub number: u64,
    /// Whether it had been emitted before.
    pub again: bool,
    /// The subtask that printed it, counted from 0, if that is not the one that read it.
    pub subtask: Option<u64>,
}

impl EmittedRow {
    fn subtask_of(&self, parallelism: u64) -> u64 {
        self.subtask.unwrap_or(self.number % SPLITS % parallelism.max(1))
    }
}

/// What the job's tasks have emitted, committed or not.
#[derive(Debug, Default)]
pub struct EmittedRows {
    seen: RowSet,
    rows: Vec<EmittedRow>,
}

impl EmittedRows {
    /// Takes a row; numbers that no drill reaches are not taken.
    pub fn take(&mut self, at: i64, number: u64) {
        self.take_from(None, at, number);
    }

    /// The same for a row that may have come through an exchange.
    pub fn take_from(&mut self, subtask: Option<u64>, at: i64, number: u64) {
        if number < ROWS_MAX {
            let again = !self.seen.insert(number);
            self.rows.push(EmittedRow {
                at,
                number,
                again,
                subtask,
            });
        }
    }

    /// Forgets the times (not the numbers) of rows before `at`.
    pub fn forget_before(&mut self, at: i64) {
        self.rows.retain(|row| row.at >= at);
    }

    /// The rows that are remembered, as they came.
    #[must_use]
    pub fn rows(&self) -> &[EmittedRow] {
        &self.rows
    }
}

/// The row that a task printed: the number between `+I[` and `]` in a line of a worker's log.
#[must_use]
pub fn printed(line: &str) -> Option<u64> {
    let (_, rest) = line.split_once("+I[")?;
    rest.split_once(']')?.0.trim().parse().ok()
}

/// The subtask, counted from 0, and the first column of a row that a task printed as new or updated, such as
/// `drill:2> +U[42]`.
#[must_use]
pub fn printed_result(line: &str) -> Option<(u64, u64)> {
    let (prefix, row) = line.split_once("> +")?;
    let columns = row.strip_prefix(['I', 'U'])?.strip_prefix('[')?;
    let number = columns.split_once([',', ']'])?.0.parse().ok()?;
    // With one subtask the prefix has no number.
    let subtask = prefix.rsplit(':').next()?.parse::<u64>().unwrap_or(1);
    Some((subtask.checked_sub(1)?, number))
}

/// The longest output gap of any subtask that overlaps `from..to`: its beginning and end.
#[must_use]
pub fn output_gap(rows: &[EmittedRow], parallelism: u64, from: i64, to: i64) -> (i64, i64) {
    (0..parallelism.max(1))
        .map(|subtask| {
            let own = rows.iter().filter(|row| row.subtask_of(parallelism) == subtask);
            longest_gap(own.map(|row| row.at), from, to)
        })
        .max_by_key(|(begin, end)| end - begin)
        .unwrap_or((from, from))
}

/// The same before a fault at `fault`. Later rows are left out, because the gap that they end is the fault's.
#[must_use]
pub fn usual_output_gap(rows: &[EmittedRow], parallelism: u64, from: i64, fault: i64) -> (i64, i64) {
    let before = &rows[..rows.partition_point(|row| row.at <= fault)];
    output_gap(before, parallelism, from, fault)
}

/// The same for a job whose subtasks were replaced at `switch`, with the parallelism before and after. The gap between them
/// lasts from the last row of the old subtask that stopped first to the first row of the new one that began last.
#[must_use]
pub fn output_gap_across(
    rows: &[EmittedRow],
    (before, after): (u64, u64),
    from: i64,
    switch: i64,
    to: i64,
) -> (i64, i64) {
    let (old, new) = rows.split_at(rows.partition_point(|row| row.at < switch));
    let last = |subtask| {
        old.iter()
            .rfind(|row| row.subtask_of(before) == subtask)
            .map_or(from, |row| row.at)
    };
    let stopped = (0..before).map(last).min().unwrap_or(from);
    let began = first_output(new, after, switch).unwrap_or(to);
    let all_stopped = old.last().map_or(from, |row| row.at);
    [
        output_gap(old, before, from, all_stopped),
        (stopped, began),
        output_gap(new, after, began, to),
    ]
    .into_iter()
    .max_by_key(|(begin, end)| end - begin)
    .unwrap_or((from, from))
}

/// When the last subtask to do so had emitted a row at `from` or later; `None` if one has not.
#[must_use]
pub fn first_output(rows: &[EmittedRow], parallelism: u64, from: i64) -> Option<i64> {
    (0..parallelism.max(1))
        .map(|subtask| {
            let own = |row: &&EmittedRow| row.subtask_of(parallelism) == subtask && row.at >= from;
            rows.iter().find(own).map(|row| row.at)
        })
        .try_fold(from, |latest, first| Some(latest.max(first?)))
}

/// When every split had emitted a row beyond all that it had emitted before `fault`: everything is done again that had
/// to be. `None` if that has not come to pass.
///
/// A row has the time at which it was read, so a row of the old tasks can seem to follow the fault. It counts only from `began`
/// on, when the new tasks had started, and not before its split's replay.
#[must_use]
pub fn caught_up(rows: &[EmittedRow], fault: i64, began: i64) -> Option<i64> {
    let mut latest = fault;
    for split in 0..SPLITS {
        let own = || rows.iter().filter(|row| row.number % SPLITS == split);
        let Some(high) = own().filter(|row| row.at <= fault).map(|row| row.number).max() else {
            continue;
        };
        let replay = own().position(|row| row.again && row.at > fault);
        let mut later = own().skip(replay.unwrap_or(0));
        let beyond = later.find(|row| row.at > fault.max(began) && row.number > high)?;
        latest = latest.max(beyond.at);
    }
    Some(latest)
}

/// When the next committed row became visible. `checkpoint` is the end of the first checkpoint that began after the fault. An
/// earlier commit proves no recovery: a restarted sink first commits what the checkpoint before the fault has left pending.
#[must_use]
pub fn next_commit(commits: &[i64], checkpoint: i64) -> Option<i64> {
    commits.iter().copied().find(|at| *at >= checkpoint)
}

/// Rows of `from..to` that had been emitted before.
#[must_use]
pub fn replayed(rows: &[EmittedRow], from: i64, to: i64) -> u64 {
    let again = rows
        .iter()
        .filter(|row| row.again && (from..=to).contains(&row.at))
        .count();
    again as u64
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn lost_and_doubled_rows_are_counted_exactly() {
        let mut account = CommittedRows::new(SPLITS);
        for n in 0..64 {
            if n != 17 && n != 33 {
                account.line(&n.to_string());
            }
        }
        // 17 and 33 are rows 1 and 2 of split 1, whose row 3 (49) is there.
        assert_eq!((account.lost(), account.doubled(), account.rows()), (2, 0, 62));
        account.line("17");
        account.line("5");
        account.line("five");
        assert_eq!(
            (account.lost(), account.doubled(), account.unparsable()),
            (1, 1, 1)
        );
    }

    #[test]
    fn the_baseline_leaves_out_the_gap_of_the_fault() {
        let mut emitted = EmittedRows::default();
        for (number, at) in (0..).zip([0, 40, 80, 10_900]) {
            emitted.take(at, number);
        }
        assert_eq!(output_gap(emitted.rows(), 1, 100, 11_000), (80, 10_900));
        assert_eq!(usual_output_gap(emitted.rows(), 1, 0, 100), (0, 40));
    }

    #[test]
    fn the_tail_of_a_split_is_not_lost_but_still_to_come() {
        let mut account = CommittedRows::new(2);
        for n in [0, 2, 4, 1] {
            account.line(&n.to_string());
        }
        assert_eq!(account.lost(), 0);
    }

    #[test]
    fn printed_rows_are_found_among_other_lines() {
        assert_eq!(printed("drill:1> +I[42]"), Some(42));
        assert_eq!(printed("2026-11-22T21:00:00Z  INFO +I am a line"), None);
        assert_eq!(printed("+I[4"), None);
        assert_eq!(printed_result("drill:2> +U[42]"), Some((1, 42)));
        assert_eq!(printed_result("1> +I[7, 3]"), Some((0, 7)));
        assert_eq!(printed_result("drill> +I[7]"), Some((0, 7)));
        assert_eq!(printed_result("drill:2> -U[42]"), None);
    }

    fn rows(list: &[(i64, u64)]) -> Vec<EmittedRow> {
        let mut emissions = EmittedRows::default();
        for (at, number) in list {
            emissions.take(*at, *number);
        }
        emissions.rows().to_vec()
    }

    #[test]
    fn a_silent_subtask_is_not_hidden_by_a_busy_one() {
        let mut list: Vec<(i64, u64)> = (0..100)
            .map(|i| (i * 10, u64::try_from(i).unwrap() * 2))
            .collect();
        list.extend([(5, 1), (900, 3)]);
        list.sort_unstable();
        assert_eq!(output_gap(&rows(&list), 2, 100, 950), (5, 900));
        assert_eq!(
            output_gap(&rows(&list), 1, 100, 950).1 - output_gap(&rows(&list), 1, 100, 950).0,
            10
        );
    }

    #[test]
    fn the_first_record_is_that_of_the_slowest_subtask() {
        let list = rows(&[(1, 0), (5, 2), (9, 1), (11, 4)]);
        assert_eq!(first_output(&list, 2, 3), Some(9));
        assert_eq!(first_output(&list, 2, 10), None);
        assert_eq!(first_output(&list, 1, 10), Some(11));
    }

    #[test]
    fn the_commit_of_a_checkpoint_from_before_the_fault_is_not_the_next_one() {
        assert_eq!(next_commit(&[-400, 30, 260, 1260], 250), Some(260));
        assert_eq!(next_commit(&[-400, 30], 250), None);
    }

    #[test]
    fn caught_up_means_beyond_what_was_emitted_before() {
        let list = rows(&[
            (1, 0),
            (2, 16),
            (3, 1),
            (10, 0),
            (11, 1),
            (12, 16),
            (13, 17),
            (14, 32),
        ]);
        assert_eq!(caught_up(&list, 5, 5), Some(14));
        assert_eq!(replayed(&list, 5, 20), 3);
        assert_eq!(caught_up(&list[..7], 5, 5), None);
        assert_eq!(caught_up(&list, 0, 0), Some(0), "nothing was emitted before");
    }

    #[test]
    fn a_row_of_the_old_tasks_that_is_read_late_has_not_caught_up() {
        let replayed = rows(&[(1, 0), (6, 16), (20, 0), (21, 16)]);
        assert_eq!(caught_up(&replayed, 5, 5), Some(21));
        let checkpointed = rows(&[(1, 0), (6, 16), (20, 32)]);
        assert_eq!(caught_up(&checkpointed, 5, 18), Some(20));
    }

    #[test]
    fn a_rescale_is_silent_from_the_first_stop_to_the_last_start() {
        let rows = |rows: &[(i64, u64)]| -> Vec<EmittedRow> {
            let row = |&(at, subtask)| EmittedRow {
                at,
                number: 0,
                again: false,
                subtask: Some(subtask),
            };
            rows.iter().map(row).collect()
        };
        let up = rows(&[
            (0, 0),
            (0, 1),
            (10, 0),
            (20, 1),
            (100, 0),
            (101, 1),
            (102, 3),
            (130, 2),
            (131, 0),
            (131, 1),
            (131, 3),
        ]);
        assert_eq!(output_gap_across(&up, (2, 4), 0, 50, 135), (10, 130));
        assert_eq!(
            output_gap_across(&up, (2, 4), 0, 50, 900),
            (130, 900),
            "a later pause counts too"
        );
        let down = rows(&[(1, 0), (2, 1), (3, 2), (4, 3), (60, 0), (70, 1), (80, 0), (80, 1)]);
        assert_eq!(
            output_gap_across(&down, (4, 2), 0, 50, 85),
            (1, 70),
            "subtasks that are gone are not silent"
        );
    }
}
