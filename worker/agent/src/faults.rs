//! Injects a drill's fault into this worker's process, if its own settings allow that.

use holdfast_proto::control::{FaultInjected, InjectFault, WorkerFaultKind};
use holdfast_runtime::faults::{self, SelfFault};
use std::time::Duration;

/// `leader` is the address at which this worker has reached the order's sender.
pub(crate) async fn inject(order: InjectFault, leader: Option<String>) -> FaultInjected {
    let reply = |refusal| FaultInjected {
        id: order.id,
        refusal,
    };
    let fault = match order.kind() {
        WorkerFaultKind::Unspecified => return reply("its version does not know this fault".to_owned()),
        WorkerFaultKind::Exit => SelfFault::Exit,
        WorkerFaultKind::Silence => SelfFault::Silence,
        WorkerFaultKind::HoldSent => SelfFault::HoldSent,
        WorkerFaultKind::HoldReceived => SelfFault::HoldReceived,
        WorkerFaultKind::CutLeader => SelfFault::Cut(Vec::from_iter(leader)),
    };
    let injected = faults::inject(fault, Duration::from_millis(order.duration_ms), order.is_dry_run).await;
    reply(
        injected
            .err()
            .map(|refusal| refusal.to_string())
            .unwrap_or_default(),
    )
}
