//! `status`: leader, members, workers, slots and problems, as any coordinator knows them, with or without a leader.

use super::problems::{self, ReportedProblem};
use crate::args::{ClusterTarget, OutputFormat, StatusArgs};
use crate::client::connect;
use crate::error::CliError;
use crate::output::console::{print, print_json};
use crate::output::{TerminalTable, bytes, colours, count, or_dash, plural, span};
use holdfast_local::exit::Exit;
use holdfast_rest::client::RestRequest;
use holdfast_rest::model::{BlockInfo, BlocklistInfo, ClusterInfo, ZooKeeperInfo};
use serde_json::{Value, json};
use std::fmt::Write;

/// `status`. Fails (code 1) if no coordinator answers; problems change the exit code only with `--check`.
pub async fn status(StatusArgs { check, target: args }: &StatusArgs) -> Result<Exit, CliError> {
    let client = connect::connect(args)?;
    let mut value: Value = client.cluster().await?;
    let cluster: ClusterInfo = serde_json::from_value(value.clone())
        .map_err(|e| CliError::failed(e).context("unexpected response to /v1/cluster"))?;
    // The status is shown even if the coordinator fails to answer the requests for details.
    let zookeeper = client
        .read::<ZooKeeperInfo>(&RestRequest::get("/v1/zookeeper"))
        .await;
    let zookeeper = zookeeper.ok().filter(|info| info.in_use);
    let problems = match problems::fetch(&client, &cluster).await {
        Ok(problems) => problems,
        Err(error) if *check => return Err(error.into()),
        Err(error) => {
            notify!("failed to read the cluster's problems: {error}");
            Vec::new()
        }
    };
    match args.output {
        OutputFormat::Json => {
            value["problems"] = json!(problems);
            if let Some(info) = zookeeper {
                value["zookeeper"] = json!(info);
            }
            print_json(&value)?;
        }
        OutputFormat::Table => {
            let list = client
                .read::<BlocklistInfo>(&RestRequest::get("/v1/blocklist?stale=true"))
                .await;
            print(&text(
                &cluster,
                &list.map(|list| list.blocked).unwrap_or_default(),
            ));
            if let Some(info) = zookeeper {
                print(&zookeeper_text(&info));
            }
            if !problems.is_empty() {
                print(&format!(
                    "\n{}",
                    String::from_iter(problems.iter().map(ReportedProblem::text))
                ));
            }
        }
    }
    Ok(match check {
        true if cluster.leader.is_none() || problems.iter().any(ReportedProblem::is_error) => Exit::Unhealthy,
        true if !problems.is_empty() => Exit::Degraded,
        _ => Exit::Ok,
    })
}

/// `members list`: the part of the status that has the coordinators.
pub async fn coordinators(target: &ClusterTarget) -> Result<Exit, CliError> {
    let value: Value = connect::connect(target)?.cluster().await?;
    let cluster: ClusterInfo = serde_json::from_value(value)
        .map_err(|e| CliError::failed(e).context("unexpected response to /v1/cluster"))?;
    match target.output {
        OutputFormat::Json => print_json(&json!({ "coordinators": cluster.coordinators }))?,
        OutputFormat::Table => print(&coordinator_table(&cluster)),
    }
    Ok(Exit::Ok)
}

fn coordinator_table(cluster: &ClusterInfo) -> String {
    let mut table = TerminalTable::new(&[
        "COORDINATOR",
        "ROLE",
        "RPC",
        "REST",
        "LAST LOG",
        "APPLIED",
        "READY",
        "VERSION",
    ]);
    for member in &cluster.coordinators {
        table.row([
            member.id.to_string(),
            match member.responding {
                Some(false) => "unreachable".to_owned(),
                _ if cluster.leader.is_none() && member.role == "leader" => "no quorum".to_owned(),
                _ => member.role.clone(),
            },
            member.rpc.clone(),
            member.rest.clone(),
            or_dash(member.last_log),
            or_dash(member.applied),
            or_dash(member.ready.map(|is_ready| if is_ready { "yes" } else { "no" })),
            or_dash(member.version.as_deref()),
        ]);
    }
    table.render(colours())
}

fn zookeeper_text(info: &ZooKeeperInfo) -> String {
    let connections = info.servers.iter().map(|server| server.connections).sum();
    let watches = info.servers.iter().map(|server| server.watches).sum();
    let mut text = format!(
        "\nZooKeeper: sessions {}, znodes {} ({} ephemeral, {}), watches {}, connections {} at {}\n",
        count(info.sessions),
        count(info.znodes),
        count(info.ephemerals),
        bytes(info.bytes),
        count(watches),
        count(connections),
        plural(info.servers.len(), "coordinator"),
    );
    if !info.gateways.is_empty() {
        let mut table = TerminalTable::new(&["GATEWAY", "VERSION"]);
        for gateway in &info.gateways {
            table.row([gateway.name.clone(), or_dash(gateway.version.as_deref())]);
        }
        text.push('\n');
        text.push_str(&table.render(colours()));
    }
    text
}

fn text(cluster: &ClusterInfo, blocks: &[BlockInfo]) -> String {
    // It has no members, workers or feature level yet.
    if let Some(cause) = cluster
        .waiting_to_join
        .as_ref()
        .filter(|_| cluster.coordinators.is_empty())
    {
        return format!("leader NONE: {cause}\n");
    }
    let mut text = format!(
        "cluster {} ({})\nleader {}, term {}\nfeature level {}{}\n",
        cluster.cluster_name,
        or_dash(cluster.cluster_id.as_deref()),
        cluster.leader.map_or_else(
            || "NONE: a majority of the coordinators must be up".to_owned(),
            |l| l.to_string()
        ),
        cluster.term,
        cluster.feature_level,
        if cluster.feature_level + 1 == cluster.supported_feature_level {
            format!(
                " (this build has {}: run `holdfast features enable` once all processes are upgraded)",
                cluster.supported_feature_level
            )
        } else {
            String::new()
        },
    );
    if let Some(failures) = cluster.failures_tolerated.filter(|_| cluster.leader.is_some()) {
        let _ = writeln!(
            text,
            "survives the failure of {}",
            plural(failures, "more coordinator")
        );
    }
    text.push('\n');
    text.push_str(&coordinator_table(cluster));
    for certificate in &cluster.certificates {
        let end = chrono::DateTime::from_timestamp_millis(certificate.expires_ms.cast_signed());
        let _ = match &certificate.warning {
            Some(warning) => writeln!(text, "WARNING: {warning}"),
            None => writeln!(
                text,
                "{} certificate valid until {} (on the leader)",
                certificate.name,
                or_dash(end)
            ),
        };
    }
    let slots: u32 = cluster.workers.iter().map(|w| w.slots).sum();
    let free: u32 = cluster.workers.iter().map(|w| w.free_slots).sum();
    let block_of = |name: &str| blocks.iter().find(|block| block.id == name);
    let blocked = cluster
        .workers
        .iter()
        .filter(|w| block_of(&w.resource_id).is_some());
    let on_blocked = match blocked.map(|w| w.free_slots).sum::<u32>() {
        0 => String::new(),
        free => format!(" ({free} on blocked workers)"),
    };
    let _ = writeln!(
        text,
        "\n{}, {free} of {slots} slots free{on_blocked}",
        plural(cluster.workers.len(), "worker")
    );
    if !cluster.workers.is_empty() {
        let mut table = TerminalTable::new(&[
            "WORKER",
            "DATA",
            "PID",
            "SLOTS",
            "FREE",
            "LAST HEARTBEAT",
            "VERSION",
        ]);
        for worker in &cluster.workers {
            table.row([
                match block_of(&worker.resource_id) {
                    Some(block) => format!("{} (blocked: {})", worker.resource_id, block.kind),
                    None => worker.resource_id.clone(),
                },
                worker.data_addr.clone(),
                worker.pid.to_string(),
                worker.slots.to_string(),
                worker.free_slots.to_string(),
                worker
                    .heartbeat_age_ms
                    .map_or_else(|| "-".to_owned(), |ms| format!("{} ago", span(ms))),
                worker.version.clone(),
            ]);
        }
        text.push('\n');
        text.push_str(&table.render(colours()));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;
    use holdfast_common::features::FEATURE_LEVEL;
    use holdfast_rest::model::{CoordinatorInfo, WorkerInfo};

    #[test]
    fn the_status_shows_members_and_workers() {
        let cluster = ClusterInfo {
            certificates: Vec::new(),
            waiting_to_join: None,
            leader: Some(1),
            term: 3,
            cluster_id: Some("ab".into()),
            cluster_name: "test".into(),
            leader_epoch: Some(9),
            leader_epoch_by: None,
            feature_level: FEATURE_LEVEL,
            supported_feature_level: FEATURE_LEVEL,
            answered_by: 1,
            version: "0".into(),
            failures_tolerated: Some(0),
            coordinators: vec![CoordinatorInfo {
                id: 1,
                rpc: "127.0.0.1:7101".into(),
                rest: "127.0.0.1:8081".into(),
                role: "leader".into(),
                last_log: Some(40),
                applied: None,
                responding: None,
                ready: Some(true),
                version: Some("0.6.0".into()),
            }],
            workers: vec![WorkerInfo {
                resource_id: "worker-1".into(),
                data_addr: "127.0.0.1:9".into(),
                slots: 2,
                free_slots: 1,
                pid: 7,
                incarnation: "x".into(),
                version: "0.5.0".into(),
                attached: Some(true),
                heartbeat_age_ms: Some(120),
            }],
        };
        let shown = text(&cluster, &[]);
        assert!(shown.contains("leader 1, term 3"), "{shown}");
        assert!(
            shown.contains(&format!("feature level {FEATURE_LEVEL}\n")),
            "{shown}"
        );
        assert!(shown.contains("1 worker, 1 of 2 slots free"), "{shown}");
        assert!(shown.contains("120 ms ago"), "{shown}");
        for text in ["survives the failure of 0 more coordinators", "0.6.0", "0.5.0"] {
            assert!(shown.contains(text), "{shown}");
        }
        let block = BlockInfo {
            id: "worker-1".into(),
            kind: "storage".into(),
            cause: "it cannot write to snapshot storage".into(),
            start_timestamp: 1,
            end_timestamp: 2,
        };
        let shown = text(&cluster, &[block]);
        assert!(
            shown.contains("1 of 2 slots free (1 on blocked workers)"),
            "{shown}"
        );
        assert!(shown.contains("worker-1 (blocked: storage)"), "{shown}");
        let leaderless = ClusterInfo {
            leader: None,
            ..cluster
        };
        let shown = text(&leaderless, &[]);
        assert!(
            shown.contains("leader NONE") && shown.contains("1  no quorum"),
            "{shown}"
        );
    }
}
