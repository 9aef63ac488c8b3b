//! The failover timeline, by which a test learns how something happened without asking how long it took.

use crate::cluster::Cluster;
use crate::wait::{self, SOON};
use anyhow::Result;
use serde_json::Value;

/// The events that a cluster had at some moment.
pub struct Timeline {
    known_ids: Vec<Value>,
}

fn events(cluster: &Cluster) -> Result<Vec<Value>> {
    let timeline = cluster.rest().get("/v1/timeline", SOON)?;
    Ok(timeline["events"].as_array().cloned().unwrap_or_default())
}

impl Timeline {
    /// The events so far.
    ///
    /// # Errors
    /// If no coordinator answers.
    pub fn now(cluster: &Cluster) -> Result<Self> {
        let known_ids = events(cluster)?.iter().map(|event| event["id"].clone()).collect();
        Ok(Self { known_ids })
    }

    /// Waits for a later change of the leader, and returns the causes of all that there are by then.
    ///
    /// # Errors
    /// If none comes.
    pub fn leader_change_causes(&self, cluster: &Cluster) -> Result<Vec<String>> {
        wait::until("a leader change in the timeline", SOON, || {
            let mut changes = events(cluster)?;
            changes
                .retain(|event| event["kind"] == "leader-change" && !self.known_ids.contains(&event["id"]));
            let causes = changes.iter().filter_map(|event| event["cause"].as_str());
            let causes: Vec<String> = causes.map(str::to_owned).collect();
            Ok(Some(causes).filter(|causes| !causes.is_empty()))
        })
    }
}
