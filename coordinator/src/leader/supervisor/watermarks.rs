//! Passes the watermarks of a job's alignment groups between its workers.

use super::{Ctx, JobSupervisor, workers_of};
use crate::leader::watermark_alignment::{WatermarkReports, WatermarksByGroup};
use holdfast_common::{AttemptId, Incarnation};
use holdfast_machine::state::Job;
use holdfast_proto::control::GroupWatermarks;
use holdfast_proto::control::coordinator_message::Body;

impl JobSupervisor {
    /// A worker has reported. That counts in every phase, since a new leader gets the reports while it adopts the attempt.
    pub(super) fn watermarks_reported(
        &mut self,
        ctx: &mut Ctx<'_>,
        job: &Job,
        worker: Incarnation,
        attempt: AttemptId,
        groups: WatermarksByGroup,
    ) {
        let Some(current) = job.attempt.as_ref().filter(|current| current.id == attempt) else {
            return;
        };
        self.watermarks.take_if(|(of, _)| *of != attempt);
        let first = || {
            (
                attempt,
                WatermarkReports::new(workers_of(&current.assignment).len()),
            )
        };
        let (_, reports) = self.watermarks.get_or_insert_with(first);
        for (receiver, groups) in reports.report(worker, groups) {
            let body = Body::Watermarks(GroupWatermarks {
                leader_epoch: ctx.epoch.0,
                job_id: job.id.to_bytes().to_vec().into(),
                attempt: attempt.0,
                groups,
            });
            ctx.send(receiver, body);
        }
    }
}
