//! The throttle in a model of a job whose source is ten times as fast as its store.

use super::*;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

const INTERVAL_MS: u64 = 1000;
const TICK_MS: u64 = 10;
const MIB: usize = 1 << 20;

struct ModelCheckpoint {
    began_ms: u64,
    ended_ms: u64,
    bytes: u64,
}

/// A checkpoint begins an interval after the previous one, but not before that has ended.
fn checkpoints(latency_ms: u64, bytes_per_ms: u64, count: usize) -> Vec<ModelCheckpoint> {
    let mut throttle = UploadThrottle::new(Duration::from_millis(INTERVAL_MS));
    let mut done = Vec::new();
    let mut uploading: Option<ModelCheckpoint> = None;
    let (mut now_ms, mut due_ms, mut open_bytes) = (0, INTERVAL_MS, 0);
    let batch_bytes = bytes_per_ms * TICK_MS;
    while done.len() < count {
        assert!(now_ms < 3_600_000, "the checkpoints grow");
        if let Some(checkpoint) = uploading.take_if(|checkpoint| checkpoint.ended_ms <= now_ms) {
            throttle.on_uploaded(checkpoint.ended_ms);
            done.push(checkpoint);
        }
        if uploading.is_none() && now_ms >= due_ms {
            throttle.on_barrier(now_ms);
            due_ms = now_ms + INTERVAL_MS;
            let bytes = std::mem::take(&mut open_bytes);
            uploading = Some(ModelCheckpoint {
                began_ms: now_ms,
                ended_ms: now_ms + latency_ms + bytes / bytes_per_ms,
                bytes,
            });
        }
        for _ in 0..10 {
            if throttle.pause(now_ms).is_some() {
                break;
            }
            throttle.on_write(batch_bytes as usize, now_ms);
            open_bytes += batch_bytes;
        }
        now_ms += TICK_MS;
    }
    done
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 64, rng_seed: RngSeed::Fixed(49), ..ProptestConfig::default() })]

    #[test]
    fn checkpoints_stay_short_and_use_half_of_the_stores_speed(
        latency_ms in prop_oneof![1..100_u64, 100..2000_u64],
        bytes_per_ms in prop_oneof![1600..10_000_u64, 10_000..200_000_u64],
    ) {
        let all = checkpoints(latency_ms, bytes_per_ms, 60);
        prop_assert!(all[0].ended_ms <= 2 * INTERVAL_MS + latency_ms, "{} ms", all[0].ended_ms);
        let settled = &all[40..];
        for checkpoint in settled {
            let took_ms = checkpoint.ended_ms - checkpoint.began_ms;
            prop_assert!(took_ms <= 2 * INTERVAL_MS.max(3 * latency_ms), "{} ms", took_ms);
        }
        let bytes: u64 = settled.iter().map(|checkpoint| checkpoint.bytes).sum();
        let reached = bytes / (all[59].ended_ms - all[39].ended_ms);
        prop_assert!(reached >= bytes_per_ms / 2, "{} bytes per ms", reached);
    }
}

#[test]
fn a_fast_store_is_used_after_a_few_checkpoints() {
    let fifth = &checkpoints(20, 200_000, 5)[4];
    assert!(fifth.bytes >= 160_000 * INTERVAL_MS, "{} bytes", fifth.bytes);
}

#[test]
fn an_outage_slows_the_sink_to_the_least_rate() {
    let mut throttle = UploadThrottle::new(Duration::from_millis(INTERVAL_MS));
    throttle.on_write(10 * MIB, 0);
    let mut bytes = 0;
    for now_ms in (0..600_000_u64).step_by(100) {
        if now_ms.is_multiple_of(10_000) {
            throttle.on_barrier(now_ms);
        }
        while throttle.pause(now_ms).is_none() {
            throttle.on_write(4096, now_ms);
            bytes += 4096;
        }
    }
    // Ten minutes at the least rate are 37.5 MiB.
    assert!((36 * MIB..50 * MIB).contains(&bytes), "{bytes} bytes");
}

#[test]
fn a_long_interval_is_throttled_only_after_a_late_upload() {
    let mut throttle = UploadThrottle::new(Duration::from_secs(60));
    // A quiet interval says nothing of the store.
    throttle.on_write(100, 0);
    throttle.on_barrier(60_000);
    throttle.on_uploaded(60_200);
    throttle.on_write(1000 * MIB, 61_000);
    assert_eq!(throttle.pause(61_000), None);
    throttle.on_barrier(120_000);
    throttle.on_uploaded(320_000);
    throttle.on_write(1000 * MIB, 320_000);
    assert!(throttle.pause(320_000).is_some());
}

#[test]
fn the_ramp_ends_if_no_barrier_comes() {
    let mut throttle = UploadThrottle::new(Duration::from_millis(INTERVAL_MS));
    throttle.on_write(100 * MIB, 0);
    assert_eq!(throttle.pause(0), Some(Duration::from_millis(INTERVAL_MS)));
    throttle.on_write(100 * MIB, 3500);
    assert_eq!(throttle.pause(3500), None);
}
