//! What gateways report of their processes with their heartbeats, so that the leader can list their problems.

use holdfast_proto::zookeeper as pb;
use holdfast_runtime::security::exposure::ProcessSecurity;
use holdfast_runtime::{log_queue, security};
use std::collections::BTreeMap;
use std::sync::LazyLock;
use std::time::Duration;
use tokio::time::Instant;

pub(crate) const REPORT_INTERVAL: Duration = Duration::from_secs(1);
/// A gateway whose last report is older has left.
const REPORT_AGE_MAX: Duration = Duration::from_secs(5);

pub(crate) fn own() -> pb::GatewayHealth {
    static NAME: LazyLock<String> = LazyLock::new(|| {
        let host = std::fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
        format!("{} (pid {})", host.trim(), std::process::id())
    });
    let certificate = security::first_expiry();
    let own = ProcessSecurity::own();
    pb::GatewayHealth {
        exposure: own.exposure as u32,
        key_id: own.key_id,
        name: NAME.clone(),
        certificate: certificate.map_or("", |(endpoint, _)| endpoint.name()).to_owned(),
        certificate_expires_ms: certificate.map_or(0, |(_, at_ms)| at_ms),
        log_lines_dropped: log_queue::dropped_lines(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
    }
}

/// The last report of each gateway, by its name.
#[derive(Default)]
pub(crate) struct GatewayReports(BTreeMap<String, (Instant, pb::GatewayHealth)>);

impl GatewayReports {
    pub(crate) fn add(&mut self, now: Instant, report: pb::GatewayHealth) {
        self.expire(now);
        self.0.insert(report.name.clone(), (now, report));
    }

    pub(crate) fn current(&mut self, now: Instant) -> Vec<pb::GatewayHealth> {
        self.expire(now);
        self.0.values().map(|(_, report)| report.clone()).collect()
    }

    fn expire(&mut self, now: Instant) {
        self.0.retain(|_, (at, _)| now < *at + REPORT_AGE_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_gateway_has_one_report_until_it_falls_silent() {
        let (mut reports, start) = (GatewayReports::default(), Instant::now());
        reports.add(start, own());
        reports.add(start + REPORT_INTERVAL, own());
        assert_eq!(reports.current(start + REPORT_AGE_MAX), [own()]);
        assert!(
            reports
                .current(start + REPORT_INTERVAL + REPORT_AGE_MAX)
                .is_empty()
        );
    }
}
