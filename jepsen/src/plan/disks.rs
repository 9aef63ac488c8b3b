//! Parameters of the faults of disks.

use super::{FLIP_CHECKPOINT, Fault, Target};
use holdfast_drill::seed::Stream;

/// Of the disk that workers share, or have for themselves. They have names of their own, so that plans that ask for the
/// others by name stay as they were. `long` is long enough for a checkpoint to be taken: only then is much written. `None` for
/// every other fault.
pub(super) fn of_workers(name: &str, random: &mut Stream, n: u64, long: u64) -> Option<(Fault, u64)> {
    let target = Target::Worker(n);
    let fsync = |nth, delay_us| Fault::FsyncError {
        target: Target::Worker(n),
        nth,
        delay_us,
    };
    Some(match name {
        "disk-full-workers" => (Fault::DiskFull { target }, long),
        "disk-stall-workers" => (Fault::DiskStall { target }, random.between(200, 4000)),
        // A worker syncs a few files per checkpoint, and nothing between two.
        "fsync-error-worker" => (fsync(random.between(1, 8), 0), long),
        "fsync-slow-worker" => (fsync(0, random.between(2_000, 100_000)), long),
        "power-loss-worker" => {
            let torn = false;
            (Fault::PowerLoss { target, torn }, random.between(100, 1500))
        }
        FLIP_CHECKPOINT => {
            let at = random.below(1 << 32);
            (Fault::FlipCheckpoint { target, at }, random.between(1_000, 3_000))
        }
        _ => return None,
    })
}

/// Of coordinators, each of which has a disk of its own.
pub(super) fn of_coordinators(
    name: &str,
    random: &mut Stream,
    n: u64,
    short: u64,
    long: u64,
) -> (Fault, u64) {
    let one = if random.per_mille(500) {
        Target::Leader
    } else {
        Target::Follower(n)
    };
    match name {
        "power-loss" => (
            Fault::PowerLoss {
                target: one,
                torn: false,
            },
            short,
        ),
        "power-loss-all" => (
            Fault::PowerLoss {
                target: Target::All,
                torn: false,
            },
            short,
        ),
        "torn-write" => (
            Fault::PowerLoss {
                target: one,
                torn: true,
            },
            short,
        ),
        "torn-write-all" => (
            Fault::PowerLoss {
                target: Target::All,
                torn: true,
            },
            short,
        ),
        "failed-sync-restart" => {
            // The start takes the first syncs.
            let nth = random.between(20, 60);
            (Fault::FailedSyncRestart { target: one, nth }, long)
        }
        "disk-revert" | "disk-revert-leader" => {
            let target = match name {
                "disk-revert" => Target::Follower(n),
                _ => Target::Leader,
            };
            // Long enough for every other member to see the log at a later entry.
            (Fault::DiskRevert { target }, random.between(1_500, 3_000))
        }
        "fsync-error" => {
            let nth = random.between(1, 60);
            (
                Fault::FsyncError {
                    target: one,
                    nth,
                    delay_us: 0,
                },
                long,
            )
        }
        "fsync-slow" => {
            let delay_us = random.between(2_000, 100_000);
            (
                Fault::FsyncError {
                    target: one,
                    nth: 0,
                    delay_us,
                },
                long,
            )
        }
        "disk-full" => (Fault::DiskFull { target: one }, long),
        "disk-stall" => (Fault::DiskStall { target: one }, random.between(200, 4000)),
        "bit-flip" => (
            Fault::BitFlip {
                target: Target::Follower(n),
                at: n,
            },
            long,
        ),
        "bit-flip-leader" => (
            Fault::BitFlip {
                target: Target::Leader,
                at: n,
            },
            long,
        ),
        _ => (
            Fault::Kill {
                target: one,
                again_after_ms: None,
            },
            short,
        ),
    }
}
