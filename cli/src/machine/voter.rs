//! A coordinator of `join` asks the leader to add it, until it is a member.

use super::contact::{credentials, post};
use super::network::machine_name;
use super::remembered::rest_addresses;
use crate::error::CliError;
use holdfast_common::config::{Configuration, options, validation};
use holdfast_raft::KnownMembers;
use holdfast_rest::client::RestClient;
use holdfast_rest::model::{ApplicationStatus, VoterApplication};
use holdfast_runtime::security::key_ring;
use holdfast_runtime::security::keys::KeyRing;
use std::path::Path;
use std::time::Duration;

const INTERVAL: Duration = Duration::from_millis(300);
/// Longer than the leader takes for one request.
const DEADLINE: Duration = Duration::from_secs(20);

/// Runs beside a coordinator, and ends once that is a member.
pub async fn apply_as_voter(config: Configuration) {
    let Ok(data_dir) = config.get(&options::STORAGE_DIR) else {
        return;
    };
    // The founder of a cluster has no other peer.
    if !validation::peers(&config).is_ok_and(|peers| peers.len() > 1) {
        return;
    }
    let mut client = None;
    let mut logged = String::new();
    loop {
        // The coordinator binds its ports meanwhile.
        tokio::time::sleep(INTERVAL).await;
        if KnownMembers::read(Path::new(&data_dir)).is_some() {
            return;
        }
        let reason = match apply(&config, &mut client).await {
            Ok(ApplicationStatus::Member) => return,
            Ok(ApplicationStatus::Waiting) => {
                "it waits for the next machine, to keep the number of voters odd".to_owned()
            }
            Ok(ApplicationStatus::IdTaken) => {
                "another member has its id; repeat this machine's `holdfast join`".to_owned()
            }
            Err(error) => error.message,
        };
        if reason != logged {
            tracing::info!(reason, "this coordinator does not vote yet");
            logged = reason;
        }
    }
}

/// `cached` is the last client, with the keys and addresses that it was made of.
async fn apply(
    config: &Configuration,
    cached: &mut Option<((KeyRing, Vec<String>), RestClient)>,
) -> Result<ApplicationStatus, CliError> {
    let (id, rpc) = validation::own_entry(config)?;
    let keys = key_ring()
        .ok_or_else(|| CliError::error("it has no cluster key; run `holdfast join` with join.token"))?;
    let own_rest =
        holdfast_common::config::address::join(machine_name(&rpc), config.get(&options::REST_PORT)?);
    let mut others = rest_addresses(config);
    others.retain(|address| *address != own_rest);
    let inputs = (keys, others);
    let client = match cached.take() {
        Some((known, client)) if known == inputs => client,
        _ => RestClient::new(inputs.1.clone(), credentials(&inputs.0, config)?),
    };
    let application = VoterApplication {
        id: id.0,
        rpc,
        voters: config.get(&options::RAFT_VOTERS)?,
    };
    let request = post("/v1/machines/voters", &application)?
        .deadline(DEADLINE)
        .retry_for(Duration::ZERO);
    let status = client.read(&request).await;
    *cached = Some((inputs, client));
    Ok(status?)
}
