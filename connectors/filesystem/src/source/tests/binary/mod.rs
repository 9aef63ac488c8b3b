//! What the tests of Parquet and Avro files share: one file, read by a table with a single column `v`.
#![allow(clippy::unwrap_used)]

mod avro;
#[cfg(feature = "parquet")]
mod parquet;
#[cfg(feature = "parquet")]
mod row_groups;

use super::harness::SourceHarness;
use crate::source::FileSource;
use crate::tests::binary::read_all;
use arrow::datatypes::DataType;
use holdfast_base::testing::test_table;
use holdfast_dataflow::connector::{SourcePoll, SourceReader};
use tempfile::TempDir;

pub(super) struct TestFile {
    dir: TempDir,
    format: &'static str,
}

impl TestFile {
    pub(super) fn new(format: &'static str, bytes: &[u8]) -> Self {
        let dir = TempDir::new().unwrap();
        std::fs::write(dir.path().join("f"), bytes).unwrap();
        Self { dir, format }
    }

    pub(super) fn source(&self, columns: &[(&str, DataType)]) -> FileSource {
        let options = [
            ("path", self.dir.path().to_str().unwrap()),
            ("format", self.format),
        ];
        FileSource::new(&test_table("filesystem", &options, columns), &Default::default()).unwrap()
    }

    pub(super) fn read_in(
        &self,
        harness: &SourceHarness,
        columns: &[(&str, DataType)],
    ) -> Result<Vec<String>, String> {
        let mut reader = harness.open(&self.source(columns), (0, 1), &[]).unwrap();
        read_all(&mut *reader).map_err(|error| error.to_string())
    }

    pub(super) fn read(&self, declared: DataType) -> Result<Vec<String>, String> {
        self.read_in(&SourceHarness::new(), &[("v", declared)])
    }

    /// Reads with a restore after the first batch. Returns the number of rows and the bytes of the largest batch.
    pub(super) fn measure(&self, declared: DataType) -> (usize, usize) {
        let (harness, source) = (SourceHarness::new(), self.source(&[("v", declared)]));
        let mut reader: Box<dyn SourceReader> = harness.open(&source, (0, 1), &[]).unwrap();
        let (mut rows, mut largest) = (0, 0);
        loop {
            match reader.poll(8192).unwrap() {
                SourcePoll::Batch(batch) => {
                    if rows == 0 {
                        reader = harness
                            .open(&source, (0, 1), &reader.snapshot().unwrap())
                            .unwrap();
                    }
                    rows += batch.rows.num_rows();
                    largest = largest.max(batch.rows.get_array_memory_size());
                }
                SourcePoll::End => return (rows, largest),
                _ => {}
            }
        }
    }
}

#[track_caller]
pub(super) fn assert_refused(result: Result<Vec<String>, String>, parts: &[&str]) {
    let error = result.unwrap_err();
    assert!(parts.iter().all(|part| error.contains(part)), "{error}");
}
