//! The time below which no implementation with the same timing can be, and how long a fault lasts with that timing. Pure.

use super::{DrillCase, is_partition};
use holdfast_common::config::{ConfigError, Configuration, options, validation};
use holdfast_raft::TimingProfile;
use std::time::Duration;

/// How long the fault lasts beside the built-in job; `None` for one that is over at once, and for a slowdown.
#[must_use]
pub fn fault_duration(case: DrillCase, timing: &FailoverTiming) -> Option<Duration> {
    match case {
        DrillCase::PauseLeader => Some(Duration::from_secs(3)),
        _ if is_partition(case) => Some(Duration::from_secs(3)),
        // Longer than its heartbeat timeout, so that it is replaced before it wakes.
        DrillCase::WorkerSilent => Some(Duration::from_secs_f64(timing.worker_timeout / 1e3 + 3.0)),
        // The same after an election.
        DrillCase::Machine => Some(Duration::from_secs_f64(
            (timing.leader_timeout + timing.worker_timeout) / 1e3 + 3.0,
        )),
        DrillCase::StorageOutage => Some(Duration::from_secs(5)),
        DrillCase::Blip => Some(Duration::from_secs(1)),
        _ => None,
    }
}

/// The settings that bound a failover from below, in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct FailoverTiming {
    heartbeat: f64,
    /// The longest random wait after `leader_timeout`.
    spread: f64,
    succession: f64,
    leader_timeout: f64,
    worker_interval: f64,
    worker_timeout: f64,
    /// 0 if no worker is suspected before its timeout.
    suspicion: f64,
    restart_delay: f64,
}

impl FailoverTiming {
    /// From a cluster's settings.
    ///
    /// # Errors
    /// If one is wrong.
    pub fn of(config: &Configuration) -> Result<Self, ConfigError> {
        let profile: TimingProfile = config.get(&options::RAFT_PROFILE)?.parse().unwrap_or_default();
        let millis = |time: Duration| time.as_secs_f64() * 1e3;
        Ok(Self {
            heartbeat: millis(profile.heartbeat()),
            spread: millis(profile.campaign_spread(profile.campaign_timeout_min())),
            succession: millis(profile.succession()),
            leader_timeout: millis(profile.campaign_timeout_min()),
            worker_interval: millis(config.get(&options::HEARTBEAT_INTERVAL)?),
            worker_timeout: millis(config.get(&options::HEARTBEAT_TIMEOUT)?),
            suspicion: millis(validation::suspicion_timeout(config)?),
            restart_delay: millis(config.get(&options::RESTART_EXP_INITIAL)?),
        })
    }
}

/// A bound from below for the median and the largest sample of one measure, in milliseconds.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct LowerBound {
    /// Of the median.
    pub p50: f64,
    /// What no sample needs to exceed, on a machine that does nothing else.
    pub max: f64,
}

/// The bounds of a case.
#[derive(Debug, Clone, Copy, Default, PartialEq)]
pub struct LowerBounds {
    /// The arguments of `detect_ms`.
    pub detect: Option<LowerBound>,
    /// The arguments of `elect_ms`.
    pub elect: Option<LowerBound>,
    /// The arguments of `write_gap_ms` and `read_gap_ms`.
    pub service: Option<LowerBound>,
    /// The arguments of `output_gap_ms`.
    pub output: Option<LowerBound>,
}

/// The bounds: `write_ms` is the median of an undisturbed write, that is, a round trip and a flush on a majority.
///
/// If the leader's connection is reset and its port refuses connections, a successor stands for election after the profile's
/// succession delay. Otherwise followers wait for the leader timeout, counted from the last heartbeat, plus a random share of
/// `spread`; the smaller of two such shares counts. Then come a round of votes and the leader's first entry.
#[must_use]
pub fn lower_bounds(case: DrillCase, timing: FailoverTiming, write_ms: f64) -> LowerBounds {
    let succession = LowerBound {
        p50: timing.succession,
        max: timing.succession,
    };
    let plus = |bound: LowerBound, p50: f64, max: f64| LowerBound {
        p50: bound.p50 + p50,
        max: bound.max + max,
    };
    // The median of the minimum of two uniform variables is where (1 - x)^2 is one half.
    let least_of_two = 1.0 - 0.5_f64.sqrt();
    let draw = timing.spread * least_of_two;
    let silence = LowerBound {
        p50: timing.leader_timeout - timing.heartbeat / 2.0,
        max: timing.leader_timeout,
    };
    match case {
        DrillCase::Leader => LowerBounds {
            detect: Some(LowerBound { p50: 0.0, max: 0.0 }),
            elect: Some(plus(succession, write_ms, write_ms)),
            service: Some(plus(succession, 2.0 * write_ms, 2.0 * write_ms)),
            output: Some(LowerBound { p50: 0.0, max: 0.0 }),
        },
        DrillCase::PauseLeader | DrillCase::PartitionLeader => LowerBounds {
            detect: Some(plus(silence, draw, timing.spread)),
            elect: Some(LowerBound {
                p50: write_ms,
                max: write_ms,
            }),
            service: Some(plus(
                silence,
                draw + 2.0 * write_ms,
                timing.spread + 2.0 * write_ms,
            )),
            output: Some(LowerBound { p50: 0.0, max: 0.0 }),
        },
        // Only a new leader can deploy the job again.
        DrillCase::Machine => {
            let paused = lower_bounds(DrillCase::PauseLeader, timing, write_ms);
            LowerBounds {
                output: paused.service,
                ..paused
            }
        }
        DrillCase::LeaderGraceful => LowerBounds {
            service: Some(LowerBound {
                p50: 2.0 * write_ms,
                max: 2.0 * write_ms,
            }),
            output: Some(LowerBound { p50: 0.0, max: 0.0 }),
            ..LowerBounds::default()
        },
        DrillCase::Worker => LowerBounds {
            detect: Some(LowerBound { p50: 0.0, max: 0.0 }),
            output: Some(LowerBound {
                p50: timing.restart_delay,
                max: timing.restart_delay,
            }),
            ..LowerBounds::default()
        },
        DrillCase::WorkerSilent => {
            // A suspect's job moves without a restart delay.
            let (timeout, delay) = match timing.suspicion > 0.0 {
                true => (timing.suspicion, 0.0),
                false => (timing.worker_timeout, timing.restart_delay),
            };
            let detect = LowerBound {
                p50: timeout - timing.worker_interval / 2.0,
                max: timeout,
            };
            LowerBounds {
                detect: Some(detect),
                output: Some(plus(detect, delay, delay)),
                ..LowerBounds::default()
            }
        }
        DrillCase::SlowDisk
        | DrillCase::SlowNetwork
        | DrillCase::SlowWorker
        | DrillCase::PartitionMinority
        | DrillCase::PartitionMajority
        | DrillCase::PartitionBridge
        | DrillCase::PartitionOneWay
        | DrillCase::PartitionWorkers
        | DrillCase::PartitionSources
        | DrillCase::PartitionSinks
        | DrillCase::Partition => LowerBounds::default(),
        DrillCase::Follower
        | DrillCase::WorkerGraceful
        | DrillCase::StorageOutage
        | DrillCase::Blip
        | DrillCase::Rescale
        | DrillCase::Update
        | DrillCase::All => LowerBounds {
            output: Some(LowerBound { p50: 0.0, max: 0.0 }),
            ..LowerBounds::default()
        },
    }
}

/// The lower bound of a metric. Requests and workers wait for a leader, and a job cannot catch up before it emits rows.
#[must_use]
pub fn bound_of(lower_bounds: &LowerBounds, key: &str) -> Option<LowerBound> {
    match key {
        "detect_ms" => lower_bounds.detect,
        "elect_ms" => lower_bounds.elect,
        "write_gap_ms" | "read_gap_ms" => lower_bounds.service,
        // A leader that hands over is never suspected, and serves until the handover.
        "first_write_ms" | "first_read_ms" => lower_bounds.detect.and(lower_bounds.service),
        "output_gap_ms" | "first_record_ms" | "caught_up_ms" | "next_commit_ms" => lower_bounds.output,
        "reattach_ms" => lower_bounds
            .detect
            .zip(lower_bounds.elect)
            .map(|(detect, elect)| LowerBound {
                p50: detect.p50 + elect.p50,
                max: detect.max + elect.max,
            }),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn lower_bounds_follow_the_timing() {
        let timing = FailoverTiming::of(&Configuration::new()).unwrap();
        let leader = lower_bounds(DrillCase::Leader, timing, 1.0);
        assert_eq!(leader.service, Some(LowerBound { p50: 59.5, max: 59.5 }));
        let paused = lower_bounds(DrillCase::PauseLeader, timing, 1.0).service.unwrap();
        assert!((paused.p50 - 304.1).abs() < 0.1, "{paused:?}");
        assert!((paused.max - 352.0).abs() < 0.1, "{paused:?}");
        let silent = lower_bounds(DrillCase::WorkerSilent, timing, 1.0).detect.unwrap();
        assert_eq!((silent.p50, silent.max), (300.0, 400.0));
        let explicit = Configuration::from_pairs([("heartbeat.timeout", "2 s")]).unwrap();
        let silent = lower_bounds(
            DrillCase::WorkerSilent,
            FailoverTiming::of(&explicit).unwrap(),
            1.0,
        );
        assert_eq!(
            silent.detect,
            Some(LowerBound {
                p50: 1900.0,
                max: 2000.0
            })
        );
        assert_eq!(lower_bounds(DrillCase::Machine, timing, 1.0).output, Some(paused));
        let fast = Configuration::from_pairs([("high-availability.raft.profile", "fast")]).unwrap();
        let fast = lower_bounds(DrillCase::Leader, FailoverTiming::of(&fast).unwrap(), 1.0);
        assert_eq!(fast.service.unwrap().p50, 44.5);
    }
}
