//! Whether the cluster is closed to strangers: its problems, the end of plain text after an upgrade, and the progress of a key
//! rotation (docs/internals/adr/0121).

use super::process_problems::{self, ProcessReport, first_names};
use super::{Api, ApiState};
use axum::Json;
use holdfast_common::config::{options, validation};
use holdfast_common::features::FEATURE_LEVEL;
use holdfast_rest::model::ProblemInfo;
use holdfast_runtime::security;
use holdfast_runtime::security::exposure::{self, PortExposure, ProcessSecurity};
use holdfast_runtime::security::keys::format_key_id;
use serde_json::{Map, Value, json};
use std::io;
use std::time::Duration;

/// Between two looks at the feature level.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

fn names(reports: &[ProcessReport], matches: impl Fn(ProcessSecurity) -> bool) -> Option<String> {
    let found = reports.iter().filter(|report| matches(report.security));
    let found = Vec::from_iter(found.map(|report| report.name.as_str()));
    (!found.is_empty()).then(|| first_names(&found))
}

pub(super) fn problems(reports: &[ProcessReport]) -> Vec<ProblemInfo> {
    let warning = |kind, message, advice: &str| ProblemInfo {
        kind,
        severity: "warning",
        message,
        advice: advice.to_owned(),
        ..ProblemInfo::default()
    };
    let insecure = names(reports, |process| process.exposure == PortExposure::Insecure).map(|names| {
        warning(
            "cluster-insecure",
            format!(
                "'security.insecure' is set on {names}: anyone who reaches their ports controls the cluster"
            ),
            "restart each process with 'security.key-file', and then each again without 'security.insecure'",
        )
    });
    let is_open =
        |process: ProcessSecurity| matches!(process.exposure, PortExposure::Open | PortExposure::Mixed);
    let open = names(reports, is_open).map(|names| {
        warning(
            "cluster-open",
            format!("the ports of {names} serve clients without a key, as in release 0.5.0"),
            "run `holdfast key create DIR`, restart the coordinators and then the workers with its join.token in \
             'security.key-file', give clients their tokens, and run `holdfast features enable`",
        )
    });
    let rotating = security::key_ring().filter(|keys| keys.ids().len() > 1).map(|keys| {
        warning(
            "key-rotation-unfinished",
            format!("the leader accepts the keys {}", keys.ids().join(" and ")),
            "run `holdfast key add` with the new key on every machine, and then `holdfast key retire` on each",
        )
    });
    [insecure, open, rotating].into_iter().flatten().collect()
}

/// Why the upgrade cannot end: it would leave a port open, or lock a process out.
pub(super) fn obstacles(api: &Api) -> Vec<String> {
    let reports = process_problems::reports(api, &api.moment().live);
    let has_own_certificates = api.deps.config.get(&options::SSL_INTERNAL).unwrap_or_default();
    let needs_key = !has_own_certificates
        && reports
            .iter()
            .any(|report| report.security.exposure == PortExposure::Mixed);
    let open = names(&reports, |process| process.exposure == PortExposure::Open);
    let keyless = names(&reports, |process| {
        needs_key && process.key_id == 0 && process.exposure != PortExposure::Open
    });
    let open = open.map(|names| {
        format!("{names} must get 'security.key-file' or 'security.insecure', because of an unprotected port")
    });
    let keyless = keyless.map(|names| format!("{names} must get 'security.key-file', as the others have"));
    open.into_iter().chain(keyless).collect()
}

/// Ends plain text once the cluster has this release's feature level. Completes only if the coordinator must stop.
pub(super) async fn end_upgrade(api: &Api) -> io::Error {
    while exposure::is_upgrading() {
        if api.deps.handle.state().feature_level < FEATURE_LEVEL {
            tokio::time::sleep(POLL_INTERVAL).await;
            continue;
        }
        exposure::set_upgrading(false);
        let data_dir = validation::data_dir(&api.deps.config).unwrap_or_default();
        // The next start finds the feature level again.
        if let Ok(Err(error)) = holdfast_runtime::blocking(move || exposure::mark_closed(&data_dir)).await {
            tracing::warn!(%error, "failed to record in the data directory that the cluster is closed");
        }
        if ProcessSecurity::own().exposure == PortExposure::Open {
            return io::Error::other(
                "the cluster is closed, but this coordinator has an unprotected port; set 'security.key-file'",
            );
        }
    }
    std::future::pending().await
}

/// `GET /v1/security/keys`: the id of each process's newest key; null if it has none, or does not respond.
pub(super) async fn keys(axum::extract::State(api): ApiState) -> Json<Value> {
    let members = api.members().into_iter();
    let mut processes =
        Map::from_iter(members.map(|member| (format!("coordinator {}", member.id), Value::Null)));
    for report in process_problems::reports(&api, &api.moment().live) {
        let id = Some(report.security.key_id).filter(|id| *id != 0);
        processes.insert(report.name, json!(id.map(format_key_id)));
    }
    Json(json!({ "processes": processes }))
}
