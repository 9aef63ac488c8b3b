//! Checks beyond a value's type: settings that contradict each other, and impossible addresses. A process reads these
//! settings through the functions here when it starts, and `config check` calls them all.

use super::address::check_advertised;
use super::peers::{host_of, parse_peers};
use super::{ConfigError, ConfigOption, Configuration, format_duration, kubernetes, options, yarn};
use crate::{NodeId, secrets};
use std::collections::BTreeMap;
use std::path::PathBuf;
use std::time::Duration;

/// All errors in the settings. Missing keys are not included: see [`missing`].
#[must_use]
pub fn errors(config: &Configuration) -> Vec<ConfigError> {
    let is_missing = |error: &ConfigError| matches!(error, ConfigError::Missing { .. });
    let checks = [
        heartbeats(config).err(),
        peers(config).err(),
        own_entry(config).err(),
        kubernetes::members(config).err(),
        rest_peers(config).err(),
        cluster_name(config).err(),
        tls(config).err(),
        zookeeper_ports(config).err(),
        zookeeper_session_timeouts(config).err(),
        zookeeper_sasl(config).err(),
    ];
    let mut errors: Vec<ConfigError> = checks.into_iter().flatten().collect();
    errors.extend(
        config
            .iter()
            .filter_map(|(key, value)| reference_in_directory(key, value)),
    );
    errors.retain(|error| !is_missing(error));
    // A wrong list is met twice.
    errors.dedup();
    errors
}

/// Refuses a `${…}` in a directory, which a process would create under that very name.
fn reference_in_directory(key: &str, value: &str) -> Option<ConfigError> {
    let is_directory = ["dir", "dirs", "Dir"].iter().any(|end| key.ends_with(end));
    let info = options::lookup(key).filter(|_| is_directory)?;
    let shown = secrets::shown(key, value);
    let reference = secrets::references(&shown).next()?.to_owned();
    Some(ConfigError::Invalid {
        key: info.key,
        value: shown,
        reason: format!("the reference {reference} is not resolved in a setting; write the directory out"),
    })
}

/// Refuses a switch of TLS without what it needs.
fn tls(config: &Configuration) -> Result<(), ConfigError> {
    for (switch, store) in [
        (&options::SSL_INTERNAL, &options::SSL_INTERNAL_KEYSTORE),
        (&options::SSL_INTERNAL, &options::SSL_INTERNAL_TRUSTSTORE),
        (&options::SSL_REST, &options::SSL_REST_KEYSTORE),
    ] {
        if config.get(switch)? && !config.is_set(store.info.key) {
            return Err(invalid(
                switch,
                "true",
                format!("'{}' must be set too", store.info.key),
            ));
        }
    }
    Ok(())
}

/// Refuses one number for both ZooKeeper ports, and a secure port without its certificates.
fn zookeeper_ports(config: &Configuration) -> Result<(), ConfigError> {
    let option = &options::ZOOKEEPER_SECURE_PORT;
    let Some(port) = config.get_optional(option)? else {
        return Ok(());
    };
    let reason = if config.get_optional(&options::ZOOKEEPER_PORT)? == Some(port) {
        "'zookeeper.port' has the same number; a port serves either TLS or plaintext"
    } else if !config.is_set(options::SSL_ZOOKEEPER_KEYSTORE.info.key) {
        "'security.ssl.zookeeper.keystore' must be set too"
    } else if config.get(&options::SSL_ZOOKEEPER_MUTUAL)?
        && !config.is_set(options::SSL_ZOOKEEPER_TRUSTSTORE.info.key)
    {
        "'security.ssl.zookeeper.truststore' must be set too, unless 'security.ssl.zookeeper.authentication-enabled' is false"
    } else {
        return Ok(());
    };
    Err(invalid(option, &port.to_string(), reason.to_owned()))
}

/// Refuses bounds between which no session timeout fits. The protocol counts milliseconds in 31 bits.
fn zookeeper_session_timeouts(config: &Configuration) -> Result<(), ConfigError> {
    let (min_option, max_option) = (&options::ZOOKEEPER_TIMEOUT_MIN, &options::ZOOKEEPER_TIMEOUT_MAX);
    let (min, max) = (config.get(min_option)?, config.get(max_option)?);
    for (option, bound) in [(min_option, min), (max_option, max)] {
        if !i32::try_from(bound.as_millis()).is_ok_and(|ms| ms > 0) {
            let reason = "expected a duration from 1 ms to 24 d".to_owned();
            return Err(invalid(option, &format_duration(bound), reason));
        }
    }
    if min <= max {
        return Ok(());
    }
    let (min, max) = (format_duration(min), format_duration(max));
    // The one that is set is the one to change.
    Err(match config.is_set(max_option.info.key) {
        true => invalid(
            max_option,
            &max,
            format!("it must be at least {}, which is {min}", min_option.info.key),
        ),
        false => invalid(
            min_option,
            &min,
            format!("it must be at most {}, which is {max}", max_option.info.key),
        ),
    })
}

/// Refuses to require SASL without a user who could pass it.
fn zookeeper_sasl(config: &Configuration) -> Result<(), ConfigError> {
    let (required, users) = (
        &options::ZOOKEEPER_SASL_REQUIRED,
        options::ZOOKEEPER_JAAS_FILE.info.key,
    );
    match config.get(required)? && !config.is_set(users) {
        true => Err(invalid(required, "true", format!("'{users}' must be set too"))),
        false => Ok(()),
    }
}

/// Whether a coordinator with these settings serves ZooKeeper's clients and has no snapshot storage, so that it runs no jobs.
#[must_use]
pub fn is_zookeeper_only(config: &Configuration) -> bool {
    let ports = [&options::ZOOKEEPER_PORT, &options::ZOOKEEPER_SECURE_PORT];
    ports.iter().any(|port| config.is_set(port.info.key)) && !config.is_set(options::CHECKPOINT_DIR.info.key)
}

/// Keys without which no coordinator starts; a worker needs all but the first.
#[must_use]
pub fn missing(config: &Configuration) -> Vec<&'static str> {
    let mut required = Vec::new();
    if !kubernetes::applies(config) && !yarn::applies(config) {
        required.extend([options::RAFT_ID.info.key, options::RAFT_PEERS.info.key]);
    }
    if !is_zookeeper_only(config) {
        required.push(options::CHECKPOINT_DIR.info.key);
    }
    required.into_iter().filter(|key| !config.is_set(key)).collect()
}

/// `heartbeat.interval` and `heartbeat.timeout`.
///
/// # Errors
/// If a healthy worker would count as lost.
pub fn heartbeats(config: &Configuration) -> Result<(Duration, Duration), ConfigError> {
    let interval = config.get(&options::HEARTBEAT_INTERVAL)?;
    let timeout = config.get(&options::HEARTBEAT_TIMEOUT)?;
    if interval.is_zero() {
        let reason = "expected a duration above 0; the default is 200 ms".to_owned();
        return Err(invalid(&options::HEARTBEAT_INTERVAL, "0", reason));
    }
    if timeout / 2 < interval {
        let shown = format_duration(timeout);
        let reason = format!(
            "it must be at least twice heartbeat.interval, which is {}",
            format_duration(interval)
        );
        // The one that is set is the one to change.
        let is_interval = !config.is_set(options::HEARTBEAT_TIMEOUT.info.key);
        return Err(match is_interval {
            true => invalid(
                &options::HEARTBEAT_INTERVAL,
                &format_duration(interval),
                format!("heartbeat.timeout must be at least twice as long, but is {shown}; increase it too"),
            ),
            false => invalid(&options::HEARTBEAT_TIMEOUT, &shown, reason),
        });
    }
    Ok((interval, timeout))
}

/// The `heartbeat.suspicion-timeout` in force; zero if no worker is suspected before `heartbeat.timeout`.
///
/// # Errors
/// As [`heartbeats`].
pub fn suspicion_timeout(config: &Configuration) -> Result<Duration, ConfigError> {
    let (interval, timeout) = heartbeats(config)?;
    let configured = config.get(&options::HEARTBEAT_SUSPICION)?;
    // A user who has set the timeout has said which pauses the jobs must outlast.
    let is_overridden = config.is_set(options::HEARTBEAT_TIMEOUT.info.key)
        && !config.is_set(options::HEARTBEAT_SUSPICION.info.key);
    let suspicion = configured.max(2 * interval);
    let is_off = configured.is_zero() || is_overridden || suspicion >= timeout;
    Ok(if is_off { Duration::ZERO } else { suspicion })
}

/// `high-availability.raft.peers`: where others reach each of the first coordinators.
///
/// # Errors
/// If it is missing or does not read so; names the entry.
pub fn peers(config: &Configuration) -> Result<BTreeMap<NodeId, String>, ConfigError> {
    let option = &options::RAFT_PEERS;
    let text = config.get(option)?;
    let refuse = |reason: String| invalid(option, &text, reason);
    let peers = parse_peers(&text).map_err(|error| refuse(error.to_string()))?;
    for (id, address) in &peers {
        check_advertised(
            host_of(address).unwrap_or_default(),
            options::JOBMANAGER_BIND_HOST.info.key,
        )
        .map_err(|reason| refuse(format!("'{id}@{address}': {reason}")))?;
        if peers.iter().any(|(other, at)| other != id && at == address) {
            return Err(refuse(format!("duplicate address {address}")));
        }
    }
    Ok(peers)
}

/// This coordinator's number, and its address among [`peers`].
///
/// # Errors
/// If it is not listed.
pub fn own_entry(config: &Configuration) -> Result<(NodeId, String), ConfigError> {
    let id = NodeId(config.get(&options::RAFT_ID)?);
    let own = peers(config)?.remove(&id).ok_or_else(|| {
        let reason = format!(
            "the list must include this coordinator, id {id} ({})",
            options::RAFT_ID.info.key
        );
        invalid(
            &options::RAFT_PEERS,
            &config.get(&options::RAFT_PEERS).unwrap_or_default(),
            reason,
        )
    })?;
    Ok((id, own))
}

/// `high-availability.raft.rest-peers`, if it is set.
///
/// # Errors
/// If it does not read so; names the entry.
pub fn rest_peers(config: &Configuration) -> Result<BTreeMap<NodeId, String>, ConfigError> {
    let option = &options::RAFT_REST_PEERS;
    let text = config.get_optional(option)?;
    text.map_or(Ok(BTreeMap::new()), |text| {
        parse_peers(&text).map_err(|error| invalid(option, &text, error.to_string()))
    })
}

/// A coordinator's data directory.
///
/// # Errors
/// If it has no id.
pub fn data_dir(config: &Configuration) -> Result<PathBuf, ConfigError> {
    let default = format!("./holdfast-data/coordinator-{}", config.get(&options::RAFT_ID)?);
    Ok(config
        .get_optional(&options::STORAGE_DIR)?
        .unwrap_or(default)
        .into())
}

/// `high-availability.cluster-id`.
///
/// # Errors
/// If it is empty.
pub fn cluster_name(config: &Configuration) -> Result<String, ConfigError> {
    let option = &options::CLUSTER_NAME;
    let name = config.get(option)?;
    match name.is_empty() {
        true => Err(invalid(
            option,
            "",
            "the name must not be empty; set a name or remove the key".to_owned(),
        )),
        false => Ok(name),
    }
}

pub(super) fn invalid<T>(option: &ConfigOption<T>, value: &str, reason: String) -> ConfigError {
    ConfigError::Invalid {
        key: option.info.key,
        value: value.to_owned(),
        reason,
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    fn found(pairs: &[(&str, &str)]) -> Vec<String> {
        let config = Configuration::from_pairs(pairs.iter().copied()).unwrap();
        errors(&config)
            .iter()
            .map(|fault| fault.key().to_owned())
            .collect()
    }

    #[test]
    fn a_directory_has_no_reference() {
        for key in [
            "execution.checkpointing.dir",
            "high-availability.storageDir",
            "io.tmp.dirs",
        ] {
            assert_eq!(found(&[(key, "/data/${env:NAME}")]), [key]);
            assert!(found(&[(key, "/data/name")]).is_empty());
        }
    }

    #[test]
    fn an_explicit_heartbeat_timeout_turns_early_suspicion_off() {
        let (timeout, suspicion) = ("heartbeat.timeout", "heartbeat.suspicion-timeout");
        let cases: [(&[(&str, &str)], u128); 6] = [
            (&[], 400),
            (&[(timeout, "2 s")], 0),
            (&[(timeout, "10 s"), (suspicion, "1 s")], 1_000),
            (&[(suspicion, "0 ms")], 0),
            (&[("heartbeat.interval", "500 ms")], 1_000),
            (&[("heartbeat.interval", "1 s")], 0),
        ];
        for (pairs, expected_ms) in cases {
            let config = Configuration::from_pairs(pairs.iter().copied()).unwrap();
            assert_eq!(
                suspicion_timeout(&config).unwrap().as_millis(),
                expected_ms,
                "{pairs:?}"
            );
        }
    }

    #[test]
    fn what_does_not_fit_is_found_all_at_once() {
        let none: [&str; 0] = [];
        assert_eq!(found(&[]), none);
        assert_eq!(found(&[("high-availability.raft.id", "2")]), none);
        assert_eq!(
            found(&[
                ("heartbeat.interval", "1 s"),
                ("heartbeat.timeout", "100 ms"),
                ("high-availability.raft.peers", "127.0.0.1:6123"),
                ("high-availability.raft.rest-peers", "nonsense"),
            ]),
            [
                "heartbeat.timeout",
                "high-availability.raft.peers",
                "high-availability.raft.rest-peers"
            ]
        );
        // Flink's default, beside a timeout that is this one's.
        assert_eq!(found(&[("heartbeat.interval", "10 s")]), ["heartbeat.interval"]);
        let listed = ("high-availability.raft.peers", "1@a:1,2@b:1");
        assert_eq!(
            found(&[listed, ("high-availability.raft.id", "3")]),
            ["high-availability.raft.peers"]
        );
    }

    #[test]
    fn zookeeper_settings_that_cannot_work_are_found() {
        let secure = ("zookeeper.secure-port", "2281");
        let keystore = ("security.ssl.zookeeper.keystore", "/k");
        let anonymous = ("security.ssl.zookeeper.authentication-enabled", "false");
        for pairs in [
            &[secure][..],
            &[secure, keystore],
            &[secure, keystore, anonymous, ("zookeeper.port", "2281")],
            &[("zookeeper.session-timeout.min", "0 ms")],
            &[("zookeeper.session-timeout.min", "1 min")],
            &[("zookeeper.session-timeout.max", "1 s")],
            &[("zookeeper.session-timeout.max", "25 d")],
            &[("zookeeper.sasl.required", "true")],
        ] {
            assert_eq!(found(pairs), [pairs[0].0]);
        }
        assert!(found(&[secure, keystore, anonymous, ("zookeeper.port", "2181")]).is_empty());
    }

    #[test]
    fn an_ensemble_needs_no_snapshot_storage() {
        let config = Configuration::from_pairs([("zookeeper.port", "2181")]).unwrap();
        assert_eq!(
            missing(&config),
            ["high-availability.raft.id", "high-availability.raft.peers"]
        );
    }

    #[test]
    fn what_is_missing_is_listed() {
        let config = Configuration::from_pairs([("high-availability.raft.id", "1")]).unwrap();
        assert_eq!(
            missing(&config),
            ["high-availability.raft.peers", "execution.checkpointing.dir"]
        );
    }
}
