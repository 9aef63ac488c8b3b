//! A query that is fed row by row, for the examples that open the operators' files. Any error panics.

use super::{HarnessError, TestBackend, TestHarness};
use holdfast_proto::snapshot::SubtaskState;
use prost::Message;

/// The tables that examples read. `a` and `b` may take rows back; the watermarks of `timed` and `other` are their times.
const TABLES: &str = "
CREATE TABLE a (k INT, v INT) WITH ('connector' = 'rows', 'fed' = 'retract');
CREATE TABLE b (k INT, v INT) WITH ('connector' = 'rows', 'fed' = 'retract');
CREATE TABLE upserts (k INT, v INT, PRIMARY KEY (k) NOT ENFORCED) WITH ('connector' = 'rows', 'fed' = 'upsert');
CREATE TABLE timed (k INT, v INT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts) WITH ('connector' = 'rows', 'fed' = 'append');
CREATE TABLE other (k INT, v INT, ts TIMESTAMP(3), WATERMARK FOR ts AS ts) WITH ('connector' = 'rows', 'fed' = 'append');
";

/// A running query. Rows are written as in [`super::tables`], and each call answers with the changes that came of it.
pub struct Example {
    job: TestHarness,
    backend: TestBackend,
}

fn or_panic<T>(result: Result<T, HarnessError>) -> T {
    result.unwrap_or_else(|failure| panic!("{failure}"))
}

impl Example {
    /// Starts a query, which `SET` statements may precede.
    #[must_use]
    pub fn of(query: &str) -> Self {
        Self::on(query, TestBackend::Named("hashmap"))
    }

    /// The same on some backend.
    #[must_use]
    pub fn on(query: &str, backend: TestBackend) -> Self {
        let mut job = TestHarness::new(&format!("{TABLES}{query}"), 0);
        or_panic(job.start(1, backend));
        Self { job, backend }
    }

    /// Starts a query as a job that this release has submitted. It blocks at a retraction that nothing explains.
    #[must_use]
    pub fn of_this_release(query: &str) -> Self {
        let mut job = TestHarness::new(&format!("{TABLES}{query}"), 0);
        let backend = TestBackend::Named("hashmap");
        or_panic(job.record_plan_level());
        or_panic(job.start(1, backend));
        Self { job, backend }
    }

    /// Starts a query as a job that release 0.1.0 has submitted.
    #[must_use]
    pub fn of_first_release(query: &str) -> Self {
        let (mut job, backend) = (
            TestHarness::new(&format!("{TABLES}{query}"), 0),
            TestBackend::Named("hashmap"),
        );
        or_panic(
            job.settings
                .set("pipeline.plan-level", "2")
                .map_err(HarnessError::from),
        );
        or_panic(job.start(1, backend));
        Self { job, backend }
    }

    /// Gives rows to `a`, `upserts` or `timed`.
    pub fn rows(&mut self, rows: &str) -> String {
        self.feed(&["a", "upserts", "timed"], rows)
    }

    /// Gives rows to `b` or `other`.
    pub fn right(&mut self, rows: &str) -> String {
        self.feed(&["b", "other"], rows)
    }

    /// Lets processing time pass.
    pub fn wait(&mut self, seconds: u64) -> String {
        or_panic(self.job.rest());
        self.job.wait(seconds * 1000);
        self.take_changes()
    }

    /// Sets the clock ahead or back. A task that fails at that is restored from a checkpoint just before, as `restarts` expects.
    /// The loss of that restore is accepted.
    pub fn step_clock(&mut self, seconds: i64, restarts: bool) -> String {
        or_panic(self.job.checkpoint());
        self.job.step_clock(seconds * 1000);
        assert_eq!(self.job.rest().is_err(), restarts);
        if restarts {
            let blocked = self.job.start(1, self.backend).err();
            or_panic(
                self.job
                    .accept(&blocked.unwrap_or_else(|| "the restore goes on".into())),
            );
            or_panic(self.job.start(1, self.backend));
        }
        self.take_changes()
    }

    /// Takes a checkpoint, and restores it after the job has been down for a while.
    pub fn restore_after(&mut self, seconds: u64) -> String {
        or_panic(self.job.checkpoint());
        self.job.wait(seconds * 1000);
        or_panic(self.job.start(1, self.backend));
        self.take_changes()
    }

    /// The job's warnings, each as its text and its number.
    #[must_use]
    pub fn warnings(&self) -> Vec<String> {
        let warnings = self.job.warnings().into_iter();
        warnings
            .map(|warning| format!("{}: {}", warning.what, warning.count))
            .collect()
    }

    /// The state of the last checkpoint, as bytes.
    #[must_use]
    pub fn stored(&self) -> Vec<u8> {
        let vertices = self
            .job
            .completed
            .iter()
            .flat_map(|state| state.vertices.values());
        let parts = vertices.flat_map(|vertex| &vertex.parts);
        parts
            .flat_map(|(_, part)| part.encode_length_delimited_to_vec())
            .collect()
    }

    /// Restores [`Self::stored`] of the same query, which had been given the same rows.
    pub fn restore(&mut self, mut stored: &[u8]) {
        or_panic(self.job.checkpoint());
        for vertex in self
            .job
            .completed
            .iter_mut()
            .flat_map(|state| state.vertices.values_mut())
        {
            vertex.parts[0].1 =
                or_panic(SubtaskState::decode_length_delimited(&mut stored).map_err(HarnessError::from));
        }
        or_panic(self.job.start(1, self.backend));
    }

    fn feed(&mut self, tables: &[&str], rows: &str) -> String {
        tables.iter().for_each(|table| self.job.tables.feed(table, rows));
        self.take_changes()
    }

    fn take_changes(&mut self) -> String {
        or_panic(self.job.rest());
        self.job.tables.take_written().join(", ")
    }
}
