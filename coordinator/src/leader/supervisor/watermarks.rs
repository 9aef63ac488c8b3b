//! Passes the watermarks of a job's alignment groups between its workers.

use super::{Ctx, JobEvent, JobPart, PartWatch, workers_of};
use crate::leader::input::FromWorker;
use crate::leader::watermark_alignment::WatermarkReports;
use holdfast_common::AttemptId;
use holdfast_proto::control::GroupWatermarks;
use holdfast_proto::control::coordinator_message::Body;

/// Works in every phase, since a new leader gets the reports while it adopts the attempt.
#[derive(Debug, Default)]
pub(super) struct WatermarkRelay {
    reports: Option<(AttemptId, WatermarkReports)>,
}

impl JobPart for WatermarkRelay {
    fn on_event(&mut self, ctx: &mut Ctx<'_>, event: &JobEvent) {
        let JobEvent::Message(worker, FromWorker::Watermarks { attempt, groups, .. }) = event else {
            return;
        };
        let Some(current) = ctx.job.attempt.as_ref().filter(|current| current.id == *attempt) else {
            return;
        };
        self.reports.take_if(|(of, _)| of != attempt);
        let first = || WatermarkReports::new(workers_of(&current.assignment).len());
        let (_, reports) = self.reports.get_or_insert_with(|| (*attempt, first()));
        for (receiver, groups) in reports.report(*worker, groups.clone()) {
            let body = Body::Watermarks(GroupWatermarks {
                leader_epoch: ctx.epoch.0,
                job_id: ctx.job_id(),
                attempt: attempt.0,
                groups,
            });
            ctx.send(receiver, body);
        }
    }

    fn watch(&self, _: &Ctx<'_>) -> PartWatch {
        PartWatch::default()
    }
}
