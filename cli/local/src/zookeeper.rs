//! The ZooKeeper ports of a local cluster: one for each coordinator, with TLS if the cluster is secure.

use crate::files::{ClusterLayout, processes};
use crate::ports::PortLocks;
use crate::settings::explicit;
use crate::{Result, certificates};
use holdfast_common::config::{Configuration, options};
use std::path::Path;

/// First port without TLS: ZooKeeper's usual one.
const PLAIN_FIRST: u16 = 2181;
/// First port with TLS: the one in ZooKeeper's manual.
const SECURE_FIRST: u16 = 2281;

/// The port that the user has set. It asks for ZooKeeper's protocol as `--zookeeper` does.
pub(crate) fn configured_port(base: &Configuration) -> Option<u16> {
    explicit(base, &options::ZOOKEEPER_SECURE_PORT).or_else(|| explicit(base, &options::ZOOKEEPER_PORT))
}

/// Gives a port to each coordinator that has none. Clients have the others in their connect strings, so those stay.
pub(crate) fn assign_ports(
    layout: &mut ClusterLayout,
    is_secure: bool,
    base: &Configuration,
    locks: &mut PortLocks,
) -> Result<()> {
    let first = configured_port(base).unwrap_or(if is_secure { SECURE_FIRST } else { PLAIN_FIRST });
    for coordinator in &mut layout.coordinators {
        if coordinator.zookeeper_port.is_none() {
            coordinator.zookeeper_port = locks.pick(first, 1)?.pop();
        }
    }
    Ok(())
}

/// The settings that open a coordinator's port. `certificates_dir` is that of a secure cluster, which has no plain port.
pub(crate) fn settings(
    port: u16,
    certificates_dir: Option<&Path>,
    base: &Configuration,
) -> Result<Configuration> {
    let mut settings = match certificates_dir {
        Some(dir) if !base.is_set(options::SSL_ZOOKEEPER_KEYSTORE.info.key) => {
            certificates::zookeeper_settings(dir)?
        }
        _ => Configuration::new(),
    };
    let option = match certificates_dir.is_some() || base.is_set(options::ZOOKEEPER_SECURE_PORT.info.key) {
        true => &options::ZOOKEEPER_SECURE_PORT,
        false => &options::ZOOKEEPER_PORT,
    };
    settings.set(option.info.key, &port.to_string())?;
    Ok(settings)
}

/// The connect string of the cluster that runs in `dir`; `None` if it does not serve ZooKeeper's clients.
///
/// # Errors
/// If `cluster.json` cannot be read.
pub fn connect_string(dir: &Path) -> Result<Option<String>> {
    let addresses: Vec<String> = processes(dir)?
        .into_iter()
        .filter_map(|process| process.zookeeper)
        .collect();
    Ok((!addresses.is_empty()).then(|| addresses.join(",")))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use crate::layout::{LayoutOptions, ProcessSpec, process_specs, resolve};

    /// The processes of one start of a coordinator and a worker.
    fn start(dir: &Path, zookeeper: bool, secure: bool, base: &[(&str, &str)]) -> Vec<ProcessSpec> {
        let wanted = LayoutOptions {
            coordinators: Some(1),
            workers: Some(1),
            zookeeper,
            secure,
            ..LayoutOptions::default()
        };
        // Apart from the ports of other tests, which expect to get theirs back.
        let apart = [("rest.port", "23580"), ("jobmanager.rpc.port", "23590")];
        let base = Configuration::from_pairs(apart.iter().chain(base).copied()).unwrap();
        let layout = resolve(dir, &wanted, &base, &mut PortLocks::default()).unwrap();
        process_specs(dir, &layout, &base).unwrap()
    }

    fn zookeeper_keys(spec: &ProcessSpec) -> Vec<&str> {
        let keys = spec.config.iter().map(|(key, _)| key);
        keys.filter(|key| key.contains("zookeeper")).collect()
    }

    #[test]
    fn a_port_is_added_once_and_gets_tls_with_its_cluster() {
        let dir = tempfile::tempdir().unwrap();
        let without = start(dir.path(), false, false, &[]);
        assert_eq!(without[0].entry.zookeeper, None);
        assert!(zookeeper_keys(&without[0]).is_empty());

        let plain = start(dir.path(), false, false, &[("zookeeper.port", "23570")]);
        let port = plain[0].config.get(&options::ZOOKEEPER_PORT).unwrap();
        assert!(port >= 23570, "{port}");
        assert_eq!(plain[0].entry.zookeeper, Some(format!("127.0.0.1:{port}")));
        assert!(zookeeper_keys(&plain[1]).is_empty(), "a worker has no port");
        for flag in [false, true] {
            assert_eq!(start(dir.path(), flag, false, &[])[0].entry, plain[0].entry);
        }

        let secure = start(dir.path(), false, true, &[("zookeeper.port", "23570")]);
        assert_eq!(secure[0].config.get(&options::ZOOKEEPER_SECURE_PORT), Ok(port));
        assert!(!secure[0].config.is_set("zookeeper.port"));
        let authority = |option| std::fs::read(secure[0].config.get(option).unwrap()).unwrap();
        assert_ne!(
            authority(&options::SSL_ZOOKEEPER_TRUSTSTORE),
            authority(&options::SSL_INTERNAL_TRUSTSTORE)
        );

        // As in a directory that an earlier release has secured.
        let keystore = secure[0].config.get(&options::SSL_ZOOKEEPER_KEYSTORE).unwrap();
        std::fs::remove_file(&keystore).unwrap();
        start(dir.path(), true, false, &[]);
        assert!(Path::new(&keystore).exists());
    }
}
