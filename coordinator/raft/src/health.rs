//! Judges the members' work, disks, links, clocks, event loops and snapshot storage from their recent samples. Pure: `monitor.rs`
//! takes the samples.

use crate::progress::WorkReport;
use holdfast_common::NodeId;
use holdfast_runtime::security::Endpoint;
use holdfast_runtime::security::exposure::ProcessSecurity;
use std::cmp::Reverse;
use std::collections::{BTreeMap, VecDeque};
use std::fmt;
use std::time::Duration;
use tokio::time::Instant;

/// Between two samples of a member.
pub(crate) const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);
/// A disk or link is reported when so many samples in a row are slow. One pause is not a fault.
const REPORT_SAMPLES: usize = 10;
/// A disk that stalls again and again is reported too, when half of so many samples are slow.
const BURST_SAMPLES: usize = 20;
/// Leadership moves when so many samples in a row favour another member. They span more than the age that an idle member's
/// measurement may have, so disks that become slow together move nothing.
const TRANSFER_SAMPLES: usize = 6;
/// A member is reported when it is behind in so many samples in a row. Every start is behind for a moment.
const BEHIND_SAMPLES: usize = 4;
/// On fast machines, a leader that has committed nothing for this long is reported.
const COMMIT_STALL: Duration = Duration::from_secs(5);
/// A member whose last sample is older does not respond.
const SAMPLE_AGE_MAX: Duration = Duration::from_secs(4);
/// Cloud disks sync within 10 ms when they are not throttled.
const SLOW_SYNC: Duration = Duration::from_millis(100);
pub(crate) const HUNG_SYNC: Duration = Duration::from_secs(5);
/// A member is much faster than the leader if its delay, times this factor and plus a margin, is still shorter.
const FASTER_FACTOR: u32 = 4;
const DISK_MARGIN: Duration = Duration::from_millis(50);
/// The margin of the other resources. With [`TRANSFER_SAMPLES`], a delay of five seconds moves the leadership.
const WORK_MARGIN: Duration = Duration::from_secs(2);
/// Far beyond what NTP leaves, and enough to show in timestamps and TTLs.
const CLOCK_OFFSET_MAX: Duration = Duration::from_secs(2);
/// A disk is nearly full with less than a tenth of it free, unless that is still this much.
const AMPLE_FREE_BYTES: u64 = 2 << 30;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct DiskSpace {
    /// Bytes that this process may still write.
    pub free_bytes: u64,
    pub total_bytes: u64,
}

impl DiskSpace {
    pub(crate) fn is_nearly_full(self) -> bool {
        self.free_bytes < AMPLE_FREE_BYTES.min(self.total_bytes / 10)
    }
}

/// What a leader needs for its work.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Resource {
    /// The disk of the Raft log.
    Disk,
    Storage,
    /// The task that steps the leader's core.
    EventLoop,
    /// A majority that stores its entries.
    Quorum,
}

/// The outcome of a coordinator's recent test writes to snapshot storage.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct StorageProbe {
    /// How long the last write took if the storage works, and otherwise for how long none has succeeded.
    pub delay: Duration,
    /// Whether a write has just succeeded.
    pub works: bool,
}

/// What is wrong with a member's machine, or with the link to it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MemberFault {
    /// A write to its log has waited for so long.
    HungDisk(Duration),
    /// Its writes take at least so long to become durable.
    SlowDisk(Duration),
    /// It has failed to write to snapshot storage for so long.
    StorageFails(Duration),
    /// Its event loop has not run for so long, while its consensus has.
    Stalled(Duration),
    /// It leads, and its entries have waited for so long without any commit.
    CommitsStalled(Duration),
    /// It is so many committed entries behind, and does not count towards the next commit.
    Behind(u64),
    /// Its data directory has little room.
    DiskNearlyFull(DiskSpace),
    /// Its link to the coordinator that has measured it is slow. Either of them may be the cause.
    SlowLink {
        to: NodeId,
        /// The shortest recent round trip.
        round_trip: Duration,
    },
    /// Its clock is so far ahead of the members' median, or behind it if negative. Two clocks that differ are both reported.
    WrongClock {
        /// Milliseconds.
        offset_ms: i64,
    },
}

/// Completes a sentence that begins with the coordinator's name.
impl fmt::Display for MemberFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::HungDisk(time) => write!(
                f,
                "has a hung disk: a sync of the Raft log has waited for {} s",
                time.as_secs()
            ),
            Self::SlowDisk(time) => write!(
                f,
                "has a slow disk: a sync of the Raft log takes {} ms",
                time.as_millis()
            ),
            Self::StorageFails(time) => write!(
                f,
                "has failed to write to snapshot storage for {} s",
                time.as_secs()
            ),
            Self::Stalled(time) => write!(
                f,
                "is stalled: its event loop has not run for {} s",
                time.as_secs()
            ),
            Self::CommitsStalled(time) => {
                write!(f, "leads, but has committed nothing for {} s", time.as_secs())
            }
            Self::Behind(entries) => write!(f, "is {entries} entries behind"),
            Self::DiskNearlyFull(space) => write!(
                f,
                "has a nearly full disk: {} of {} MiB are free",
                space.free_bytes >> 20,
                space.total_bytes >> 20
            ),
            Self::SlowLink { to, round_trip } => write!(
                f,
                "has a slow network link to coordinator {to}: a round trip takes {} ms",
                round_trip.as_millis()
            ),
            Self::WrongClock { offset_ms } => write!(
                f,
                "has a clock that is {} s {} that of the other coordinators",
                offset_ms.unsigned_abs() / 1000,
                if *offset_ms > 0 { "ahead of" } else { "behind" }
            ),
        }
    }
}

/// A member that has responded recently, or this coordinator.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct MemberHealth {
    pub id: NodeId,
    /// The last round trip to it.
    pub round_trip: Duration,
    /// Its clock minus this coordinator's, in milliseconds.
    pub clock_offset_ms: i64,
    /// `None` unless it has recently probed snapshot storage.
    pub storage: Option<StorageProbe>,
    /// Its first certificate to expire, and when, in milliseconds since the epoch.
    pub certificate: Option<(Endpoint, u64)>,
    /// The log lines that it has dropped since its standard error last caught up.
    pub log_lines_dropped: u64,
    pub security: ProcessSecurity,
    /// What is wrong with it.
    pub faults: Vec<MemberFault>,
}

/// What a member reports of its machine.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Report {
    pub(crate) sync: Duration,
    pub(crate) pending_sync: Duration,
    pub(crate) space: Option<DiskSpace>,
    /// Exact to half of the round trip.
    pub(crate) clock_offset_ms: i64,
    pub(crate) since_step: Duration,
    pub(crate) storage: Option<StorageProbe>,
    pub(crate) certificate: Option<(Endpoint, u64)>,
    pub(crate) log_lines_dropped: u64,
    pub(crate) security: ProcessSecurity,
    /// `None` of release 0.5.0.
    pub(crate) work: Option<WorkReport>,
}

impl Report {
    /// How long the member waits for a resource, or with `as_successor` how long it has shown that it would wait.
    fn delay(self, resource: Resource, as_successor: bool) -> Option<Duration> {
        match resource {
            Resource::Disk => Some(self.sync),
            Resource::EventLoop => Some(self.since_step),
            Resource::Storage => {
                let probe = self.storage.filter(|probe| probe.works == as_successor)?;
                Some(probe.delay)
            }
            Resource::Quorum if as_successor => self.work?.trial_commit,
            Resource::Quorum => Some(self.work?.commit_wait),
        }
    }
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Sample {
    pub(crate) at: Instant,
    pub(crate) round_trip: Duration,
    pub(crate) report: Report,
}

/// The recent samples of each member, the newest first.
#[derive(Debug, Default)]
pub(crate) struct HealthHistory(BTreeMap<u64, VecDeque<Sample>>);

impl HealthHistory {
    pub(crate) fn add(&mut self, id: u64, sample: Sample) {
        let samples = self.0.entry(id).or_default();
        samples.push_front(sample);
        samples.truncate(BURST_SAMPLES);
    }

    /// Forgets those that are not members or have stopped responding.
    pub(crate) fn expire(&mut self, now: Instant, is_member: impl Fn(u64) -> bool) {
        let is_recent = |sample: &Sample| now < sample.at + SAMPLE_AGE_MAX;
        self.0
            .retain(|id, samples| is_member(*id) && samples.front().is_some_and(is_recent));
    }

    /// A value of each of the member's last `count` samples; `None` unless it has that many.
    fn last(
        &self,
        id: u64,
        count: usize,
        value: impl Fn(&Sample) -> Option<Duration>,
    ) -> Option<Vec<Duration>> {
        let samples = self.0.get(&id).filter(|samples| samples.len() >= count)?;
        samples.iter().take(count).map(value).collect()
    }

    fn syncs(&self, id: u64, count: usize) -> Option<Vec<Duration>> {
        self.last(id, count, |sample| Some(sample.report.sync))
    }

    fn shortest_round_trip(&self, id: u64, count: usize) -> Option<Duration> {
        self.last(id, count, |sample| Some(sample.round_trip))?
            .into_iter()
            .min()
    }

    fn reports(&self) -> impl Iterator<Item = Report> {
        self.0
            .values()
            .filter_map(|samples| Some(samples.front()?.report))
    }

    /// The round trip to the farthest member. One slow sample does not count: the member may have been paused.
    pub(crate) fn round_trip(&self) -> Duration {
        let all = self.0.keys().filter_map(|id| self.shortest_round_trip(*id, 2));
        all.max().unwrap_or_default()
    }

    /// The sync time that a majority of the responding members achieves.
    pub(crate) fn quorum_sync(&self) -> Duration {
        median(self.reports().map(|report| report.sync))
    }

    /// How far the median of the members' clocks is ahead of this member's. Of two in the middle the earlier one counts,
    /// because a time that is behind closes no window early.
    pub(crate) fn median_clock_offset_ms(&self) -> i64 {
        median(self.reports().map(|report| Reverse(report.clock_offset_ms))).0
    }

    /// The shortest delay of a resource in the samples that decide a transfer. Storage that works has none.
    fn lasting_delay(&self, resource: Resource, id: u64) -> Option<Duration> {
        let delays = self.last(id, TRANSFER_SAMPLES, |sample| {
            sample.report.delay(resource, false)
        })?;
        delays.into_iter().min()
    }

    /// The newest delay of a resource. Storage that works has none.
    pub(crate) fn delay(&self, resource: Resource, id: u64) -> Option<Duration> {
        self.0.get(&id)?.front()?.report.delay(resource, false)
    }

    /// Whether a resource has been much faster for `other` than for `leader` for a while.
    pub(crate) fn is_much_faster(&self, resource: Resource, other: u64, leader: u64) -> bool {
        let margin = match resource {
            Resource::Disk => DISK_MARGIN,
            Resource::Storage | Resource::EventLoop | Resource::Quorum => WORK_MARGIN,
        };
        let longest = self
            .last(other, TRANSFER_SAMPLES, |sample| {
                sample.report.delay(resource, true)
            })
            .and_then(|all| all.into_iter().max());
        longest
            .zip(self.lasting_delay(resource, leader))
            .is_some_and(|(other, leader)| other * FASTER_FACTOR + margin < leader)
    }

    /// A member's work in the samples that decide a transfer, the newest first.
    pub(crate) fn lasting_work(&self, id: u64) -> Option<Vec<WorkReport>> {
        self.work(id, TRANSFER_SAMPLES)
    }

    fn work(&self, id: u64, count: usize) -> Option<Vec<WorkReport>> {
        let samples = self.0.get(&id).filter(|samples| samples.len() >= count)?;
        samples
            .iter()
            .take(count)
            .map(|sample| sample.report.work)
            .collect()
    }

    /// For how long a leader has committed nothing, unless slow disks and links explain that.
    pub(crate) fn commit_stall(&self, id: u64) -> Option<Duration> {
        let explained = (self.quorum_sync() + self.round_trip()) * FASTER_FACTOR;
        self.delay(Resource::Quorum, id)
            .filter(|wait| *wait >= COMMIT_STALL + explained)
    }

    fn entries_behind(&self, id: u64) -> Option<u64> {
        let work = self.work(id, BEHIND_SAMPLES)?;
        let newest = work.first()?.entries_behind;
        work.iter().all(|work| work.entries_behind > 0).then_some(newest)
    }

    /// Whether nothing is known that would keep a member from a leader's work. A slow disk only delays that work.
    pub(crate) fn can_lead(&self, id: u64) -> bool {
        let is_late = |resource| self.delay(resource, id).is_some_and(|delay| delay > WORK_MARGIN);
        let newest = self.0.get(&id).and_then(VecDeque::front);
        let is_hung = newest.is_some_and(|sample| sample.report.pending_sync >= HUNG_SYNC);
        let work = newest.and_then(|sample| sample.report.work);
        let is_behind = work.is_some_and(|work| work.entries_behind > 0);
        !(is_hung || is_behind || is_late(Resource::Storage) || is_late(Resource::EventLoop))
    }

    /// The newest delay of the event loop or of snapshot storage, if it has lasted long enough to move the leadership.
    fn work_delay(&self, resource: Resource, id: u64) -> Option<Duration> {
        let is_lasting = self.lasting_delay(resource, id)? > WORK_MARGIN;
        self.delay(resource, id).filter(|_| is_lasting)
    }

    /// Whether a voter's disk hangs, and the other voters that respond are not a majority.
    pub(crate) fn do_hung_disks_block(&self, voters: &[u64]) -> bool {
        let responding = || voters.iter().filter_map(|id| self.0.get(id)?.front());
        let is_hung = |sample: &&Sample| sample.report.pending_sync >= HUNG_SYNC;
        let hung = responding().filter(is_hung).count();
        hung > 0 && responding().count() - hung <= voters.len() / 2
    }

    /// As the member `own` sees them. A link is slow from a round trip of `slow_link` on.
    pub(crate) fn members(&self, own: NodeId, slow_link: Duration) -> Vec<MemberHealth> {
        let member = |(id, samples): (&u64, &VecDeque<Sample>)| {
            let newest = samples.front()?;
            let link = self.shortest_round_trip(*id, REPORT_SAMPLES);
            let link = link
                .filter(|time| *time >= slow_link)
                .map(|round_trip| MemberFault::SlowLink { to: own, round_trip });
            let report = newest.report;
            let space = report
                .space
                .filter(|space| space.is_nearly_full())
                .map(MemberFault::DiskNearlyFull);
            let faults = [
                self.disk_fault(*id, newest),
                space,
                link,
                self.clock_fault(newest),
                self.work_delay(Resource::Storage, *id)
                    .map(MemberFault::StorageFails),
                self.work_delay(Resource::EventLoop, *id)
                    .map(MemberFault::Stalled),
                self.commit_stall(*id).map(MemberFault::CommitsStalled),
                // A hung disk is the cause, and says more.
                self.entries_behind(*id)
                    .filter(|_| report.pending_sync < HUNG_SYNC)
                    .map(MemberFault::Behind),
            ];
            Some(MemberHealth {
                id: NodeId(*id),
                round_trip: newest.round_trip,
                clock_offset_ms: report.clock_offset_ms,
                storage: report.storage,
                certificate: report.certificate,
                log_lines_dropped: report.log_lines_dropped,
                security: report.security,
                faults: faults.into_iter().flatten().collect(),
            })
        };
        self.0.iter().filter_map(member).collect()
    }

    fn disk_fault(&self, id: u64, newest: &Sample) -> Option<MemberFault> {
        let pending = newest.report.pending_sync;
        if pending >= HUNG_SYNC {
            return Some(MemberFault::HungDisk(pending));
        }
        let shortest = self.syncs(id, REPORT_SAMPLES)?.into_iter().min()?;
        let lasting = Some(shortest).filter(|time| *time >= SLOW_SYNC);
        lasting
            .or_else(|| self.sync_in_bursts(id))
            .map(MemberFault::SlowDisk)
    }

    /// The median of the slow syncs, if they come in bursts that fill half of the time.
    fn sync_in_bursts(&self, id: u64) -> Option<Duration> {
        let syncs = self.syncs(id, BURST_SAMPLES)?;
        let bursts: Vec<&[Duration]> = syncs
            .split(|time| *time < SLOW_SYNC)
            .filter(|burst| !burst.is_empty())
            .collect();
        let slow = bursts.concat();
        (bursts.len() >= 2 && 2 * slow.len() >= BURST_SAMPLES).then(|| median(slow.into_iter()))
    }

    fn clock_fault(&self, newest: &Sample) -> Option<MemberFault> {
        let own_ms = newest.report.clock_offset_ms;
        let all: Vec<i64> = self.reports().map(|report| report.clock_offset_ms).collect();
        let true_ms = match all[..] {
            // Nothing shows which of two is right.
            [first, second] if first == own_ms => second,
            [first, _] => first,
            _ => median(all.into_iter()),
        };
        let offset_ms = own_ms.saturating_sub(true_ms);
        // The median is as uncertain as the sample that it comes from.
        let uncertainty = self
            .0
            .values()
            .filter_map(VecDeque::front)
            .map(|sample| sample.round_trip)
            .max()?;
        let is_wrong = Duration::from_millis(offset_ms.unsigned_abs()) > CLOCK_OFFSET_MAX + uncertainty;
        is_wrong.then_some(MemberFault::WrongClock { offset_ms })
    }
}

/// The greater one of two in the middle; the default of none.
fn median<T: Ord + Copy + Default>(values: impl Iterator<Item = T>) -> T {
    let mut values: Vec<T> = values.collect();
    values.sort_unstable();
    values.get(values.len() / 2).copied().unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(millis: u64) -> Duration {
        Duration::from_millis(millis)
    }

    fn sample(round_trip_ms: u64, report: Report) -> Sample {
        Sample {
            at: Instant::now(),
            round_trip: ms(round_trip_ms),
            report,
        }
    }

    fn syncing(sync_ms: u64) -> Sample {
        let report = Report {
            sync: ms(sync_ms),
            ..Report::default()
        };
        sample(1, report)
    }

    /// Adds so many rounds of these samples of members 1, 2 and so on.
    fn add(history: &mut HealthHistory, rounds: usize, samples: &[Sample]) {
        for (id, sample) in (0..rounds).flat_map(|_| (1..).zip(samples)) {
            history.add(id, *sample);
        }
    }

    fn faults(history: &HealthHistory) -> Vec<(u64, MemberFault)> {
        let members = history.members(NodeId(1), ms(80)).into_iter();
        members
            .flat_map(|member| member.faults.into_iter().map(move |fault| (member.id.0, fault)))
            .collect()
    }

    #[test]
    fn only_lasting_slowness_is_reported_and_it_ends_at_once() {
        let mut history = HealthHistory::default();
        let slow = [syncing(2), syncing(150), sample(100, Report::default())];
        add(&mut history, REPORT_SAMPLES - 1, &slow);
        assert_eq!(faults(&history), []);
        add(&mut history, 1, &slow);
        let expected = [
            (2, MemberFault::SlowDisk(ms(150))),
            (
                3,
                MemberFault::SlowLink {
                    to: NodeId(1),
                    round_trip: ms(100),
                },
            ),
        ];
        assert_eq!(faults(&history), expected);
        assert_eq!((history.round_trip(), history.quorum_sync()), (ms(100), ms(2)));
        add(&mut history, 1, &[syncing(2); 3]);
        assert_eq!(faults(&history), []);
    }

    #[test]
    fn a_disk_that_stalls_in_bursts_is_reported_and_one_pause_is_not() {
        let mut history = HealthHistory::default();
        add(&mut history, BURST_SAMPLES, &[syncing(2)]);
        add(&mut history, 7, &[syncing(3500)]);
        add(&mut history, 3, &[syncing(2)]);
        assert_eq!(faults(&history), []);
        add(&mut history, 3, &[syncing(3500)]);
        assert_eq!(faults(&history), [(1, MemberFault::SlowDisk(ms(3500)))]);
    }

    #[test]
    fn a_stalled_commit_and_a_lasting_lag_are_reported_unless_slow_disks_explain_them() {
        let working = |sync_ms, commit_wait_ms, entries_behind| {
            let mut sample = syncing(sync_ms);
            sample.report.work = Some(WorkReport {
                commit_wait: ms(commit_wait_ms),
                entries_behind,
                ..WorkReport::default()
            });
            sample
        };
        let mut history = HealthHistory::default();
        add(
            &mut history,
            BEHIND_SAMPLES - 1,
            &[working(2000, 6000, 0), working(2000, 0, 7)],
        );
        assert_eq!(faults(&history), []);
        add(&mut history, 1, &[working(2, 6000, 0), working(2, 0, 3)]);
        let expected = [
            (1, MemberFault::CommitsStalled(ms(6000))),
            (2, MemberFault::Behind(3)),
        ];
        assert_eq!(faults(&history), expected);
    }

    #[test]
    fn two_clocks_that_differ_are_both_reported() {
        let ahead = Report {
            clock_offset_ms: 60_000,
            ..Report::default()
        };
        let mut history = HealthHistory::default();
        add(&mut history, 1, &[sample(0, Report::default()), sample(1, ahead)]);
        let wrong = |offset_ms| MemberFault::WrongClock { offset_ms };
        assert_eq!(faults(&history), [(1, wrong(-60_000)), (2, wrong(60_000))]);
        assert_eq!(history.median_clock_offset_ms(), 0);
    }

    #[test]
    fn hung_disks_block_writes_only_if_no_majority_is_left() {
        let hung = sample(
            1,
            Report {
                pending_sync: HUNG_SYNC,
                ..Report::default()
            },
        );
        for (samples, voters, is_blocked) in [
            (&[syncing(2), syncing(2), hung][..], 3, false),
            (&[syncing(2), hung, hung], 3, true),
            (&[syncing(2), hung], 3, true),
            (&[syncing(2)], 3, false),
            (&[syncing(2), syncing(2), hung], 2, false),
        ] {
            let mut history = HealthHistory::default();
            add(&mut history, 1, samples);
            let voters: Vec<u64> = (1..=voters).collect();
            assert_eq!(
                history.do_hung_disks_block(&voters),
                is_blocked,
                "{samples:?} {voters:?}"
            );
        }
    }

    #[test]
    fn the_clock_that_differs_from_the_majority_is_the_wrong_one() {
        let behind = Report {
            clock_offset_ms: -86_400_000,
            ..Report::default()
        };
        let mut history = HealthHistory::default();
        add(
            &mut history,
            1,
            &[sample(0, Report::default()), sample(1, behind), sample(1, behind)],
        );
        assert_eq!(
            faults(&history),
            [(
                1,
                MemberFault::WrongClock {
                    offset_ms: 86_400_000
                }
            )]
        );
    }

    #[test]
    fn a_hung_and_a_nearly_full_disk_are_reported_until_the_member_is_silent() {
        let space = |free_mib: u64, total_mib: u64| DiskSpace {
            free_bytes: free_mib << 20,
            total_bytes: total_mib << 20,
        };
        assert!(!space(50_000, 1_000_000).is_nearly_full() && !space(31, 300).is_nearly_full());
        let report = Report {
            pending_sync: ms(6000),
            space: Some(space(12, 300)),
            ..Report::default()
        };
        let mut history = HealthHistory::default();
        add(&mut history, 1, &[sample(1, report)]);
        let expected = [
            MemberFault::HungDisk(ms(6000)),
            MemberFault::DiskNearlyFull(space(12, 300)),
        ];
        assert_eq!(faults(&history), expected.map(|fault| (1, fault)));
        history.expire(Instant::now() + SAMPLE_AGE_MAX, |_| true);
        assert_eq!(faults(&history), []);
    }

    #[test]
    fn leadership_moves_only_to_a_disk_that_stays_much_faster() {
        let mut history = HealthHistory::default();
        add(
            &mut history,
            TRANSFER_SAMPLES - 1,
            &[syncing(400), syncing(5), syncing(5)],
        );
        assert!(!history.is_much_faster(Resource::Disk, 2, 1));
        add(&mut history, 1, &[syncing(400), syncing(5), syncing(200)]);
        assert!(
            history.is_much_faster(Resource::Disk, 2, 1) && !history.is_much_faster(Resource::Disk, 3, 1)
        );
    }
}
