//! Watermark alignment across workers: sends the leader the least watermarks of this worker's sources, and passes those of the
//! other workers to the engine.

use super::Agent;
use crate::commands::CommandError;
use holdfast_common::{AttemptId, JobId, LeaderEpoch};
use holdfast_proto::control::GroupWatermarks;
use holdfast_proto::control::worker_message::Body as WorkerBody;
use std::collections::BTreeMap;

impl Agent {
    /// Sends nothing for a job without alignment groups, so a leader that does not know the message never gets it.
    pub(crate) fn report_watermarks(&mut self, job: JobId, attempt: AttemptId) {
        let groups = self.engine.take_watermarks(job, attempt);
        if !groups.is_empty() {
            self.send(WorkerBody::Watermarks(GroupWatermarks {
                leader_epoch: 0,
                job_id: job.to_bytes().to_vec().into(),
                attempt: attempt.0,
                groups,
            }));
        }
    }

    /// The engine ignores an attempt that has ended meanwhile.
    pub(crate) fn remote_watermarks(&mut self, message: &GroupWatermarks) -> Result<(), CommandError> {
        self.fencing.accept_epoch(LeaderEpoch(message.leader_epoch))?;
        let job = JobId::from_bytes(&message.job_id)?;
        self.engine
            .set_remote_watermarks(job, AttemptId(message.attempt), &message.groups);
        Ok(())
    }

    /// Tasks keep running without a leader, so their sources stop waiting for other workers.
    pub(super) fn forget_remote_watermarks(&self) {
        for (job, attempt) in self.fencing.running() {
            self.engine.set_remote_watermarks(job, attempt, &BTreeMap::new());
        }
    }
}
