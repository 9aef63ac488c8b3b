//! Large files that several subtasks read together, cut so small here that a few rows make a segment.
#![allow(clippy::unwrap_used)]

use super::harness::{SourceHarness, append, drain, ids, source, write_gz};
use crate::source::position::FilePosition;
use arrow::array::AsArray as _;
use arrow::datatypes::Int64Type;
use holdfast_dataflow::connector::{SourcePoll, SourceReader, SplitDemand, SplitState};
use proptest::prelude::*;
use std::collections::BTreeSet;
use tempfile::TempDir;

fn rows(count: i64) -> String {
    (0..count).map(|n| format!("{n},x\n")).collect()
}

#[test]
fn one_file_is_work_for_all() {
    let dir = TempDir::new().unwrap();
    append(&dir.path().join("x.csv"), &rows(1_000));
    for options in [&[][..], &[("csv.disable-quote-character", "true")]] {
        let source = source(dir.path(), options).cut_at(500);
        let harness = SourceHarness::new();
        let shares: Vec<Vec<i64>> = (0..3)
            .map(|subtask| ids(&mut *harness.open(&source, (subtask, 3), &[]).unwrap()))
            .collect();
        assert!(shares.iter().all(|share| share.len() > 200), "{shares:?}");
        let mut all = shares.concat();
        all.sort_unstable();
        assert_eq!(all, (0..1_000).collect::<Vec<i64>>());
    }
}

#[test]
fn what_cannot_be_entered_in_its_middle_stays_whole() {
    let dir = TempDir::new().unwrap();
    write_gz(&dir.path().join("x.csv"), &rows(1_000));
    let (harness, source) = (SourceHarness::new(), source(dir.path(), &[]).cut_at(100));
    let read = (0..3).map(|subtask| ids(&mut *harness.open(&source, (subtask, 3), &[]).unwrap()).len());
    let mut read: Vec<usize> = read.collect();
    read.sort_unstable();
    assert_eq!(read, [0, 0, 1_000]);
}

/// As the version before stored it: a whole file, read up to a byte, to be read to its end by one subtask.
#[test]
fn a_checkpoint_from_before_there_were_segments_goes_on() {
    let dir = TempDir::new().unwrap();
    append(&dir.path().join("x.csv"), &rows(1_000));
    append(&dir.path().join("y.csv"), &rows(1_000));
    let state = |name: &str, offset: u64, line: u64, finished: bool| {
        let mut position = vec![1];
        for number in [offset, line, 5_890, 0] {
            position.extend_from_slice(&number.to_le_bytes());
        }
        position.extend_from_slice(&[0; 7]);
        assert!(FilePosition::decode(name, &position).is_ok());
        SplitState {
            split_id: name.to_owned(),
            position,
            finished,
        }
    };
    let states = [state("x.csv", 40, 11, false), state("y.csv", 5_890, 1_001, true)];
    let (harness, source) = (SourceHarness::new(), source(dir.path(), &[]).cut_at(100));
    for parallelism in 1..4 {
        let read =
            (0..parallelism).map(|n| ids(&mut *harness.open(&source, (n, parallelism), &states).unwrap()));
        let read: Vec<Vec<i64>> = read.filter(|share| !share.is_empty()).collect();
        assert_eq!(read, [(10..1_000).collect::<Vec<i64>>()]);
    }
}

#[test]
fn errors_name_the_line_of_the_file() {
    let dir = TempDir::new().unwrap();
    let mut text = rows(1_000);
    text.push_str("\"two\nlines\",x\n");
    append(&dir.path().join("x.csv"), &text);
    let (harness, source) = (SourceHarness::new(), source(dir.path(), &[]).cut_at(500));
    for parallelism in 1..4 {
        let errors = (0..parallelism).filter_map(|subtask| {
            let mut reader = harness.open(&source, (subtask, parallelism), &[]).unwrap();
            drain(&mut *reader, 100).err()
        });
        let errors: Vec<String> = errors.map(|e| e.to_string()).collect();
        assert!(
            errors.len() == 1 && errors[0].contains("x.csv, line 1001: "),
            "{errors:?}"
        );
    }
}

/// The least watermark of a subtask's splits, as the runtime has it.
struct Subtask {
    reader: Box<dyn SourceReader>,
    reached: Vec<i64>,
    finished: BTreeSet<usize>,
    has_ended: bool,
    watermark: i64,
}

impl Subtask {
    /// Reads once; returns the rows' times.
    fn turn(&mut self) -> Vec<i64> {
        let reached = self.reached.clone();
        let poll = self.reader.poll_by_event_time(&|split| {
            SplitDemand::new(10, reached.get(split).copied().unwrap_or(i64::MIN))
        });
        self.reached.resize(self.reader.splits().len(), i64::MIN);
        let mut times = Vec::new();
        match poll.unwrap() {
            SourcePoll::Batch(batch) => {
                times.extend_from_slice(batch.rows.column(0).as_primitive::<Int64Type>().values());
                self.reached[batch.split] = *times.last().unwrap();
            }
            SourcePoll::SplitFinished(split) => drop(self.finished.insert(split)),
            SourcePoll::Pending(_) => {}
            SourcePoll::Changes(..) | SourcePoll::Marker(_) => panic!("the table only inserts"),
            SourcePoll::End => self.has_ended = true,
        }
        let open = (0..self.reached.len()).filter(|split| !self.finished.contains(split));
        let least = open.map(|split| self.reached[split]).min();
        self.watermark = self.watermark.max(if self.has_ended {
            i64::MAX
        } else {
            least.unwrap_or(i64::MIN)
        });
        times
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(60))]

    /// No row of a file that is sorted by time is late, and the watermark advances while it is read.
    #[test]
    fn segments_of_a_sorted_file_make_no_row_late(
        before in 1u32..4, after in 1u32..4, paces in prop::collection::vec(0usize..3, 200), turns in 0usize..150,
    ) {
        let dir = TempDir::new().unwrap();
        append(&dir.path().join("x.csv"), &rows(2_000));
        let (harness, source) = (SourceHarness::new(), source(dir.path(), &[]).cut_at(400));
        let start = |count: u32, states: &[SplitState]| -> Vec<Subtask> {
            let open = |subtask| Subtask {
                reader: harness.open(&source, (subtask, count), states).unwrap(),
                reached: Vec::new(),
                finished: BTreeSet::new(),
                has_ended: false,
                watermark: i64::MIN,
            };
            (0..count).map(open).collect()
        };
        let (mut subtasks, mut event_time, mut read, mut seen) = (start(before, &[]), i64::MIN, 0, BTreeSet::new());
        for turn in 0.. {
            if turn == turns {
                let states = subtasks.iter_mut().flat_map(|subtask| subtask.reader.snapshot().unwrap());
                let states: Vec<SplitState> = states.collect();
                subtasks = start(after, &states);
            }
            // Some are faster than others.
            let count = subtasks.len();
            let index = paces[turn % paces.len()] % count;
            let index = if subtasks[index].has_ended { turn % count } else { index };
            for time in subtasks[index].turn() {
                prop_assert!(time >= event_time, "{time} is late at {event_time}");
                prop_assert!(seen.insert(time), "{time} comes twice");
                read += 1;
            }
            event_time = event_time.max(subtasks.iter().map(|subtask| subtask.watermark).min().unwrap());
            if read > 1_700 {
                prop_assert!(event_time > 0, "event time stands still");
            }
            if subtasks.iter().all(|subtask| subtask.has_ended) && turn >= turns {
                break;
            }
        }
        prop_assert_eq!(read, 2_000);
    }

    #[test]
    fn a_rescaled_read_of_segments_is_the_whole(
        sizes in prop::collection::vec(0usize..200, 1..4), segment in 40u64..400,
        parallelism in prop::collection::vec(1u32..5, 2..5),
        polls in 0usize..8, max_rows in 1usize..25, header in any::<bool>(), quotes in any::<bool>(),
    ) {
        let dir = TempDir::new().unwrap();
        let mut next = 0i64;
        for (file, size) in sizes.iter().enumerate() {
            let mut text = String::new();
            if header {
                text.push_str("id,\"a \"\"header\"\"\"\n");
            }
            for row in 0..*size {
                text.push_str(&if quotes && row % 3 == 0 {
                    format!("{next},\"two\r\nlines, ü\"\r\n")
                } else {
                    format!("{next},x\n")
                });
                next += 1;
            }
            append(&dir.path().join(format!("f{file}.txt")), &text);
        }
        let options: &[(&str, &str)] = if header { &[("csv.skip-header", "true")] } else { &[] };
        let (source, harness) = (source(dir.path(), options).cut_at(segment), SourceHarness::new());
        let (mut ids, mut states) = (Vec::new(), Vec::new());
        let (last, first) = parallelism.split_last().unwrap();
        for count in first {
            let mut after = Vec::new();
            for subtask in 0..*count {
                let mut reader = harness.open(&source, (subtask, *count), &states).unwrap();
                for _ in 0..polls {
                    if let SourcePoll::Batch(b) = reader.poll(max_rows).unwrap() {
                        ids.extend_from_slice(b.rows.column(0).as_primitive::<Int64Type>().values());
                    }
                }
                after.extend(reader.snapshot().unwrap());
            }
            states = after;
        }
        for subtask in 0..*last {
            let mut reader = harness.open(&source, (subtask, *last), &states).unwrap();
            ids.extend(drain(&mut *reader, max_rows).unwrap().0);
            prop_assert!(reader.snapshot().unwrap().iter().all(|s| s.finished));
        }
        ids.sort_unstable();
        prop_assert_eq!(ids, (0..next).collect::<Vec<i64>>());
    }
}
