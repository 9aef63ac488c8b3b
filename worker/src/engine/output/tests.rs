//! An edge under a grant: how it divides and holds back rows.
#![allow(clippy::unwrap_used)]

use crate::engine::output::{ChannelTarget, OutEdge, OutputChannel, TaskOutput};
use crate::engine::partition::RowPartitioner;
use crate::flow::cell::{TaskCell, TaskId};
use crate::flow::channel::{Credit, Grant, Inbox, QueuedEvent};
use crate::flow::event::StreamEvent;
use crate::operators::Collector;
use arrow::array::{ArrayRef, AsArray, Int32Array};
use arrow::datatypes::Int32Type;
use arrow::record_batch::RecordBatch;
use holdfast_common::{AttemptId, JobId, VertexId};
use holdfast_dataflow::rows::RowBatch;
use holdfast_dataflow::rows::RowKind::{Insert, UpdateAfter, UpdateBefore};
use std::sync::Arc;

#[test]
fn a_batch_is_divided_by_the_grant_but_never_inside_an_update() {
    let numbers: ArrayRef = Arc::new(Int32Array::from_iter_values(0..8));
    let batch = RecordBatch::try_from_iter([("n", numbers)]).unwrap();
    let credit = Arc::new(Credit::new(Arc::default()));
    let inbox = Arc::new(Inbox::new(Arc::default(), credit.clone()));
    let outlets = vec![OutputChannel::new(ChannelTarget::Local(inbox.clone(), credit))];
    let edge = OutEdge::new(
        RowPartitioner::single(),
        outlets,
        Some(RowBatch::packed_schema(&batch.schema())),
    );
    let id = TaskId {
        job: JobId(1),
        attempt: AttemptId(1),
        vertex: VertexId(1),
        subtask: 0,
    };
    let mut output = TaskOutput::new(
        vec![edge],
        Arc::new(TaskCell::new(id, 1, false, Arc::default(), 0)),
        1000,
    );
    inbox.grant(Grant {
        rows: 4,
        is_backpressured: true,
    });

    let mut kinds = vec![Insert; 8];
    (kinds[1], kinds[2]) = (UpdateBefore, UpdateAfter);
    output.emit(RowBatch::new(batch, kinds)).unwrap();
    assert!(output.is_backpressured());
    let mut windows = Vec::new();
    while !inbox.is_empty() {
        let mut window = Vec::new();
        while let Some((QueuedEvent::Event(StreamEvent::Data(rows)), charge)) = inbox.pop() {
            window.push(rows.column(0).as_primitive::<Int32Type>().values().to_vec());
            inbox.release(charge);
        }
        windows.push(window);
        output.flush(0).unwrap();
    }
    assert_eq!(
        windows,
        [vec![vec![0, 1, 2]], vec![vec![3, 4], vec![5, 6]], vec![vec![7]]]
    );
    assert!(!output.is_backpressured());
}
