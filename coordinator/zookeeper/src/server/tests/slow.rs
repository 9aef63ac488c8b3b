//! Slow links and slow disks cost no connection.

use super::harness::{ScriptedEnsemble, TICK_MS, TIMEOUT_MS};
use super::{LEASE_MS, exists, outline, set};
use holdfast_tree::wire::ClientRequest;
use std::time::Duration;

const SESSION_MS: u64 = TIMEOUT_MS as u64;
/// A client gives up its connection after this silence.
const SILENCE_MS: u64 = 2 * LEASE_MS;

#[test]
fn a_session_is_served_while_a_heartbeat_takes_less_than_its_lease() {
    for heartbeat_ms in [100, 500, 1_000, 1_500, LEASE_MS - 300] {
        for pause_ms in [TICK_MS, 700, LEASE_MS] {
            let mut ensemble = ScriptedEnsemble::new(1, &[]);
            let mut client = ensemble.connect(0, None);
            ensemble.heartbeat_ms = heartbeat_ms;
            for _ in 0..100 {
                ensemble.pass_time_with_heartbeats(pause_ms);
                ensemble.request(&mut client, &ClientRequest::Ping);
                let mut silent_ms = pause_ms;
                while ensemble.read(&mut client).is_empty() {
                    assert!(
                        !client.is_closed && silent_ms < SILENCE_MS,
                        "{heartbeat_ms} {pause_ms}"
                    );
                    ensemble.pass_time_with_heartbeats(TICK_MS);
                    silent_ms += TICK_MS;
                }
            }
        }
    }
}

#[test]
fn a_ping_overtakes_a_write_only_before_the_client_would_give_up() {
    let mut ensemble = ScriptedEnsemble::new(1, &[]);
    let mut client = ensemble.connect(0, None);
    ensemble.request(&mut client, &set("/", 1));
    ensemble.request(&mut client, &exists("/", false));
    for _ in 0..4 {
        ensemble.pass_time_with_heartbeats(LEASE_MS);
        ensemble.request(&mut client, &ClientRequest::Ping);
        ensemble.pass_time_with_heartbeats(SESSION_MS / 2 - LEASE_MS - TICK_MS);
        assert!(ensemble.read(&mut client).is_empty());
        ensemble.pass_time_with_heartbeats(TICK_MS);
        assert_eq!(outline(&ensemble.read(&mut client)), "ok");
    }
    ensemble.request(&mut client, &ClientRequest::Ping);
    ensemble.run();
    assert_eq!(outline(&ensemble.read(&mut client)), "1 1 ok");
}

#[test]
fn a_server_that_is_behind_serves_a_session_for_its_timeout_and_no_longer() {
    let mut ensemble = ScriptedEnsemble::new(1, &[]);
    let mut client = ensemble.connect(0, None);
    ensemble.commit(Vec::new());
    let mut served_ms = 0;
    for now_ms in (500..3 * SESSION_MS).step_by(500) {
        ensemble.pass_time_with_heartbeats(500);
        ensemble.request(&mut client, &ClientRequest::Ping);
        if !ensemble.read(&mut client).is_empty() {
            served_ms = now_ms;
        }
    }
    assert!(
        (SESSION_MS..SESSION_MS + SILENCE_MS).contains(&served_ms) && client.is_closed,
        "{served_ms}"
    );
}

#[test]
fn a_server_with_a_hung_disk_closes_its_connections_only_if_the_others_commit() {
    let mut ensemble = ScriptedEnsemble::new(1, &[]);
    let mut client = ensemble.connect(0, None);
    ensemble.servers[0].core.is_disk_hung = Box::new(|| true);
    ensemble.request(&mut client, &set("/", 1));
    ensemble.pass_time_with_heartbeats(2_000);
    assert!(ensemble.read(&mut client).is_empty() && !client.is_closed);

    ensemble.commit_sent(0);
    ensemble.pass_time_with_heartbeats(1_500);
    assert!(ensemble.read(&mut client).is_empty() && client.is_closed);
    let mut refused = ensemble.begin_connect(0, None);
    ensemble.pass_time_with_heartbeats(TICK_MS);
    assert!(ensemble.read(&mut refused).is_empty() && refused.is_closed);

    ensemble.run();
    assert!(ensemble.connect(0, None).handshake.is_some());
}

#[test]
fn a_busy_connection_outlasts_an_election_of_half_its_timeout() {
    let mut ensemble = ScriptedEnsemble::new(1, &[]);
    let mut client = ensemble.connect(0, None);
    ensemble.request(&mut client, &set("/", 1));
    ensemble.pass_time(SESSION_MS / 2);
    ensemble.run();
    ensemble.run();
    assert_eq!(outline(&ensemble.read(&mut client)), "1");
}

#[test]
fn a_handshake_waits_for_a_slow_log_and_not_for_a_silent_leader() {
    let mut ensemble = ScriptedEnsemble::new(1, &[]);
    let mut patient = ensemble.begin_connect(0, None);
    ensemble.pass_time_with_heartbeats(SESSION_MS);
    ensemble.run();
    ensemble.run();
    assert!(ensemble.read(&mut patient).is_empty() && patient.handshake.is_some());

    let mut refused = ensemble.begin_connect(0, None);
    ensemble.pass_time(LEASE_MS);
    assert!(ensemble.read(&mut refused).is_empty() && refused.is_closed);
}

#[test]
fn the_leaders_timeout_follows_its_answers_and_backs_off() {
    let seconds = Duration::from_secs;
    let mut ensemble = ScriptedEnsemble::new(1, &[]);
    ensemble.heartbeat_ms = 1_500;
    ensemble.pass_time_with_heartbeats(2_000);
    let core = &mut ensemble.servers[0].core;
    assert!(
        !core.has_timed_out(seconds(4)) && core.has_timed_out(seconds(6)) && !core.has_timed_out(seconds(13))
    );
    ensemble.heartbeat_ms = 0;
    ensemble.pass_time_with_heartbeats(120_000);
    assert!(ensemble.servers[0].core.has_timed_out(seconds(3)));
}
