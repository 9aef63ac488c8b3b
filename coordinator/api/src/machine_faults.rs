//! The problems of the coordinators' commits, logs, disks, links, clocks, event loops and snapshot storage.

use super::view::problems::{DISK_HUNG, LOG_LOST, LOG_REVERTED};
use holdfast_common::NodeId;
use holdfast_raft::{LogFault, MemberFault, MemberHealth, RaftHandle};
use holdfast_rest::model::ProblemInfo;

const COMMITS_STALLED: &str = "coordinator-commits-stalled";

/// One problem for each fault.
pub(super) fn problems(raft: &RaftHandle) -> Vec<ProblemInfo> {
    let is_blocked = raft.do_hung_disks_block();
    let of_member = |member: &MemberHealth| {
        let id = member.id.0;
        member
            .faults
            .clone()
            .into_iter()
            .map(move |fault| problem(id, fault, is_blocked))
    };
    let mut problems: Vec<ProblemInfo> = raft.member_health().iter().flat_map(of_member).collect();
    problems.extend(
        raft.log_faults()
            .into_iter()
            .map(|(id, fault)| log_problem(id, fault)),
    );
    problems
}

fn log_problem(id: NodeId, fault: LogFault) -> ProblemInfo {
    let (kind, severity) = match fault {
        LogFault::Reverted => (LOG_REVERTED, "warning"),
        LogFault::EntriesLost { .. } => (LOG_LOST, "error"),
    };
    ProblemInfo {
        kind,
        severity,
        message: format!("coordinator {id} {fault}"),
        advice: fault.advice(id),
        coordinator: Some(id.0),
        ..ProblemInfo::default()
    }
}

/// `is_blocked`: hung disks leave no majority.
fn problem(id: u64, fault: MemberFault, is_blocked: bool) -> ProblemInfo {
    let (kind, advice) = match fault {
        MemberFault::HungDisk(_) if is_blocked => (
            DISK_HUNG,
            "no majority of the coordinators can write, so nothing commits; check its volume and the kernel's log, and use 'holdfast \
             recover' if the disks are lost"
                .to_owned(),
        ),
        MemberFault::HungDisk(_) => (
            DISK_HUNG,
            format!(
                "it does not count towards a majority; check its volume and the kernel's log, or give it a new disk and run \
                 'holdfast members replace {id}'"
            ),
        ),
        MemberFault::SlowDisk(_) => (
            "coordinator-disk-slow",
            "writes are as slow as the majority of the disks; check the volume's IOPS limit and what else writes to it".to_owned(),
        ),
        MemberFault::StorageFails(_) => (
            "coordinator-storage-fails",
            "a leader hands over to a coordinator that can write; check this one's mount, credentials and network, and the error in its log"
                .to_owned(),
        ),
        MemberFault::Stalled(_) => (
            "coordinator-stalled",
            "a leader hands over to a coordinator that runs; check this one's CPU and memory, and restart it if the problem lasts"
                .to_owned(),
        ),
        MemberFault::CommitsStalled(_) => (
            COMMITS_STALLED,
            "its entries reach no majority, and it hands over if a follower's do; wait for a coordinator that is behind, \
             start those that are down, and check the network between the coordinators for a wrong MTU"
                .to_owned(),
        ),
        MemberFault::Behind(_) => (
            "coordinator-behind",
            "it does not count towards a majority, so stop no other coordinator; wait if it has just started, and otherwise \
             check its disk and its network, including the MTU. If its disk has gone back to a snapshot, run `holdfast members \
             transfer`"
                .to_owned(),
        ),
        MemberFault::DiskNearlyFull(_) => (
            "coordinator-disk-full",
            "free space on the disk of high-availability.storageDir, or enlarge it; a coordinator exits when its log cannot be written"
                .to_owned(),
        ),
        MemberFault::SlowLink { .. } => (
            "coordinator-link-slow",
            "writes and failovers take longer; check the network between the coordinators, and their CPU load".to_owned(),
        ),
        MemberFault::WrongClock { .. } => (
            "coordinator-clock-wrong",
            "synchronize the coordinators' clocks with NTP; timestamps and the TTLs of znodes follow the leader's clock".to_owned(),
        ),
    };
    ProblemInfo {
        kind,
        severity: if (is_blocked && kind == DISK_HUNG) || kind == COMMITS_STALLED {
            "error"
        } else {
            "warning"
        },
        message: format!("coordinator {id} {fault}"),
        advice,
        coordinator: Some(id),
        ..ProblemInfo::default()
    }
}
