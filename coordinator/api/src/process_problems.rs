//! The problems that coordinators, workers and gateways have alike: certificates and tokens that expire, logs that are not
//! read, and clients that lose their connections.

use holdfast_coordinator::live::LiveView;
use holdfast_rest::model::ProblemInfo;
use holdfast_runtime::security::exposure::ProcessSecurity;
use holdfast_runtime::security::{self, Endpoint};
use std::collections::BTreeMap;

const CERTIFICATE_EXPIRED: &str = "certificate-expired";
const RENEWAL_ADVICE: &str =
    "renew it, for example with 'holdfast certificates'; processes read renewed files without a restart";
/// Set by the YARN application master if the ResourceManager will not replace its delegation token.
const YARN_TOKEN_VARIABLE: &str = "YARN_MASTER_TOKEN_EXPIRES";
/// Processes that one problem names.
const NAMES_SHOWN: usize = 5;

pub(super) struct ProcessReport {
    pub(super) name: String,
    pub(super) security: ProcessSecurity,
    /// The expiry of its first certificate to expire, in milliseconds since the epoch.
    certificate: Option<(Endpoint, u64)>,
    log_lines_dropped: u64,
}

/// Of the coordinators that respond, and of the attached workers and gateways.
pub(super) fn reports(api: &super::Api, live: &LiveView) -> Vec<ProcessReport> {
    let (members, gateways) = (api.deps.handle.member_health(), api.deps.zookeeper.gateways());
    let coordinators = members.iter().map(|member| ProcessReport {
        name: format!("coordinator {}", member.id),
        certificate: member.certificate,
        log_lines_dropped: member.log_lines_dropped,
        security: member.security,
    });
    let workers = live.workers.iter().map(|(name, worker)| ProcessReport {
        name: format!("worker {name}"),
        certificate: (worker.machine.certificate_expires_ms).map(|at_ms| (Endpoint::Internal, at_ms)),
        log_lines_dropped: worker.machine.log_lines_dropped,
        security: worker.machine.security,
    });
    let gateways = gateways.iter().map(|gateway| ProcessReport {
        name: format!("ZooKeeper gateway {}", gateway.name),
        certificate: Endpoint::named(&gateway.certificate)
            .map(|endpoint| (endpoint, gateway.certificate_expires_ms)),
        log_lines_dropped: gateway.log_lines_dropped,
        security: ProcessSecurity::reported(gateway.exposure, gateway.key_id),
    });
    coordinators.chain(workers).chain(gateways).collect()
}

/// `refused_peer` is the host of a process that cannot report, because its certificate has expired.
pub(super) fn problems(
    reports: &[ProcessReport],
    refused_peer: Option<String>,
    now_ms: u64,
) -> Vec<ProblemInfo> {
    let refused = refused_peer.map(|host| ProblemInfo {
        kind: CERTIFICATE_EXPIRED,
        severity: "error",
        message: format!(
            "a process at {host} cannot connect, because its certificate in 'security.ssl.internal.keystore' has expired"
        ),
        advice: RENEWAL_ADVICE.to_owned(),
        ..ProblemInfo::default()
    });
    let mut found = expiring_certificates(reports, now_ms);
    found.extend(refused);
    found.extend(reports.iter().filter_map(dropped_log_lines));
    found
}

/// A list of processes for a message.
pub(super) fn first_names(names: &[&str]) -> String {
    let (shown, others) = names.split_at(names.len().min(NAMES_SHOWN));
    match others.len() {
        0 => shown.join(", "),
        count => format!("{} and {count} more", shown.join(", ")),
    }
}

/// One problem for each certificate, which many processes may share.
fn expiring_certificates(reports: &[ProcessReport], now_ms: u64) -> Vec<ProblemInfo> {
    let mut holders: BTreeMap<(Endpoint, u64), Vec<&str>> = BTreeMap::new();
    for report in reports {
        if let Some(certificate) = report.certificate {
            holders.entry(certificate).or_default().push(&report.name);
        }
    }
    let problem = |((endpoint, expires_ms), names): ((Endpoint, u64), Vec<&str>)| {
        let warning = security::expiry_warning(endpoint, expires_ms, now_ms)?;
        let (kind, severity) = match expires_ms < now_ms {
            true => (CERTIFICATE_EXPIRED, "error"),
            false => ("certificate-expires", "warning"),
        };
        Some(ProblemInfo {
            kind,
            severity,
            message: format!("on {}, {warning}", first_names(&names)),
            advice: RENEWAL_ADVICE.to_owned(),
            ..ProblemInfo::default()
        })
    };
    holders.into_iter().filter_map(problem).collect()
}

fn dropped_log_lines(report: &ProcessReport) -> Option<ProblemInfo> {
    (report.log_lines_dropped > 0).then(|| ProblemInfo {
        kind: "log-lines-dropped",
        severity: "warning",
        message: format!(
            "{} has dropped {} log lines, because its standard error does not accept them",
            report.name, report.log_lines_dropped
        ),
        advice: "check the program that reads its log, or the log file's disk; 'holdfast logs' has the newest lines".to_owned(),
        ..ProblemInfo::default()
    })
}

pub(super) fn zookeeper_reconnects(count: usize) -> Option<ProblemInfo> {
    (count > 0).then(|| ProblemInfo {
        kind: "zookeeper-clients-reconnected",
        severity: "warning",
        message: format!("ZooKeeper clients have lost their connections and resumed their sessions {count} times lately"),
        advice: "a gateway or coordinator was restarted or had fallen behind the log, or the clients' network has failed; Flink \
             then restarts its jobs, unless it is set to tolerate suspended connections"
            .to_owned(),
        ..ProblemInfo::default()
    })
}

/// Reported from the start, because no coordinator is left to report it once YARN has given the application up.
pub(super) fn expiring_yarn_token() -> Option<ProblemInfo> {
    std::env::var_os(YARN_TOKEN_VARIABLE).map(|_| ProblemInfo {
        kind: "yarn-token-expires",
        severity: "warning",
        message: "YARN cannot restart the application master after its delegation token has expired, by default after seven days"
            .to_owned(),
        advice: "set yarn.resourcemanager.proxy-user-privileges.enabled in yarn-site.xml on all nodes, and restart the cluster"
            .to_owned(),
        ..ProblemInfo::default()
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    const DAY_MS: u64 = 86_400_000;

    fn worker(number: u64, expiry_day: u64) -> ProcessReport {
        ProcessReport {
            name: format!("worker w{number}"),
            certificate: Some((Endpoint::Internal, expiry_day * DAY_MS)),
            log_lines_dropped: 0,
            security: ProcessSecurity::default(),
        }
    }

    #[test]
    fn a_certificate_is_a_warning_for_a_month_and_then_an_error_that_names_its_holders() {
        let mut reports = Vec::from_iter((1..=7).map(|number| worker(number, 400)));
        reports.push(worker(8, 40));
        let on = |day: u64| problems(&reports, None, day * DAY_MS);
        let kinds = |day| Vec::from_iter(on(day).iter().map(|problem| (problem.kind, problem.severity)));
        assert_eq!(kinds(9), []);
        assert_eq!(kinds(10), [("certificate-expires", "warning")]);
        assert_eq!(kinds(41), [("certificate-expired", "error")]);
        let late = on(380);
        assert!(
            late[0].message.starts_with("on worker w8, the certificate"),
            "{late:?}"
        );
        assert!(
            late[1].message.contains("worker w5 and 2 more, the certificate"),
            "{late:?}"
        );
    }

    #[test]
    fn a_refused_peer_and_dropped_lines_are_named() {
        let unread = ProcessReport {
            log_lines_dropped: 12,
            ..worker(1, 400)
        };
        let found = problems(&[unread], Some("10.0.0.7".to_owned()), 0);
        assert!(found[0].severity == "error" && found[0].message.contains("10.0.0.7"));
        assert!(found[1].message.starts_with("worker w1 has dropped 12 log lines"));
    }
}
