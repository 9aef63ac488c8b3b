//! `init`: starts a cluster on its first machine.

use super::contact::{ClusterContact, credentials};
use super::home::MachineHome;
use super::network::{OwnAddress, typed};
use super::services::{self, MachineProcess};
use super::settings::{MachineFile, MachineRole};
use super::storage::StorageProbeObject;
use super::{checks, progress, remembered};
use crate::args::InitArgs;
use crate::error::CliError;
use crate::output::console::print;
use holdfast_common::NodeId;
use holdfast_common::config::{Configuration, options, validation};
use holdfast_common::location::{Location, StoreKind};
use holdfast_local::exit::Exit;
use holdfast_local::keys::key_path;
use holdfast_rest::client::RestClient;
use holdfast_runtime::security::keys::{KeyKind, KeyRing};

const DEFAULT_VOTERS: u32 = 3;

/// `init`.
///
/// # Errors
/// With exit code 2 for a wrong flag or directory, and 1 if a check or a start fails.
pub async fn init(args: &InitArgs) -> Result<Exit, CliError> {
    let home = MachineHome::select(args.machine.dir.as_deref())?;
    let before = MachineFile::read(&home)?;
    let mut given = before.given(&home, &args.machine)?;
    if let Some(url) = &args.storage {
        check_location(url)?;
        given.set(options::CHECKPOINT_DIR.info.key, url)?;
    }
    let address = match args.machine.address.clone().or_else(|| before.host()) {
        Some(host) => OwnAddress::named(&host)?,
        None => OwnAddress::by_default()?,
    };
    let file = before.completed(&home, &address, &Configuration::new(), &given)?;
    let has_run = holdfast_raft::was_started(&file.coordinator_dir(&home));
    let keys = home.keys()?;
    check_repeat(&home, &before, &file, &given, has_run)?;
    let keys = match keys {
        Some(keys) if keys.kind() == KeyKind::Cluster => keys,
        None if !has_run => KeyRing::generate().map_err(CliError::failed)?,
        _ => {
            return Err(CliError::usage(format!(
                "{} is missing: copy it from another machine of the cluster, or choose another directory with --dir",
                key_path(&home.keys_dir(), KeyKind::Cluster).display()
            )));
        }
    };
    let voters = args
        .machine
        .coordinators
        .or(before.settings().get_optional(&options::RAFT_VOTERS)?);
    let role = MachineRole {
        coordinator: before.coordinator().or(Some(1)),
        peers: validation::peers(&before.settings()).unwrap_or_default(),
        voters: voters.unwrap_or(DEFAULT_VOTERS),
        key: KeyKind::Cluster,
    };
    let mut file = file.with_role(&home, &role)?;
    let settings = file.settings();
    let storage = settings.get_optional(&options::CHECKPOINT_DIR)?;
    if storage.is_none() && !validation::is_zookeeper_only(&settings) {
        return Err(CliError::usage(
            "--storage URL is missing: name snapshot storage that every machine reaches, such as s3://bucket/holdfast",
        ));
    }
    storage.as_deref().map_or(Ok(()), check_location)?;
    let client = RestClient::new(Vec::new(), credentials(&keys, &settings)?);
    drop(checks::hold_ports(&home, &file)?);
    if storage.is_some() && !has_run {
        StorageProbeObject::write(&home, &settings).await?.delete().await;
    }

    let _lock = home.lock(&before)?;
    if services::is_running(&home, MachineProcess::Worker) {
        given.set(options::RAFT_VOTERS.info.key, &role.voters.to_string())?;
        progress::note_changes(&before, &given);
    }
    home.write_settings(&file)?;
    home.write_keys(&keys)?;
    if !has_run {
        home.permit_founding(&file.coordinator_dir(&home))?;
    }
    services::apply(&home, &file).await?;
    let own = progress::own_rest(&file)?;
    let contact = ClusterContact {
        client: &client,
        named: std::slice::from_ref(&own),
        remembered: &remembered::rest_addresses(&settings),
    };
    let is_restart = before.cluster_id.is_some();
    if is_restart && progress::after_restart(&home, &file, &contact).await?.is_none() {
        return Ok(Exit::Ok);
    }
    let cluster = progress::wait(&home, &file, &contact).await?;
    file.cluster_id = Some(cluster.cluster_id.clone());
    home.write_settings(&file)?;
    progress::report(&home, &file, &cluster);
    print(&format!(
        "\nTo add a machine, copy {} to it, and run there:\n\n    holdfast join {host} --token-file join.token\n\n\
         To use the cluster from elsewhere, copy {}, and run:\n\n    holdfast connect {host} --token-file admin.token\n",
        key_path(&home.keys_dir(), KeyKind::Cluster).display(),
        key_path(&home.keys_dir(), KeyKind::Admin).display(),
        host = typed(&own),
    ));
    Ok(Exit::Ok)
}

fn check_location(url: &str) -> Result<(), CliError> {
    match Location::parse(url).map_err(CliError::invalid)?.kind() {
        StoreKind::Memory => Err(CliError::usage(format!(
            "{url} is in the memory of one process: name snapshot storage that every machine reaches"
        ))),
        _ => Ok(()),
    }
}

/// Refuses an `init` that would found a second cluster in the place of this machine's, or move that one.
fn check_repeat(
    home: &MachineHome,
    before: &MachineFile,
    file: &MachineFile,
    given: &Configuration,
    has_run: bool,
) -> Result<(), CliError> {
    let data_dir = file.coordinator_dir(home);
    let path = home.settings_path();
    let (data_dir, path) = (data_dir.display(), path.display());
    let location = |config: &Configuration| Location::parse(&config.get(&options::CHECKPOINT_DIR).ok()?).ok();
    let kept = if has_run {
        before.settings()
    } else {
        file.settings()
    };
    let is_founder = validation::peers(&before.settings()).is_ok_and(|peers| peers.keys().eq([&NodeId(1)]));
    let reason = if !before.is_set_up() && has_run {
        format!(
            "{data_dir} has the data of another cluster: empty it, or choose another directory with --dir"
        )
    } else if before.is_set_up() && !(is_founder && before.coordinator().is_some()) {
        format!(
            "this machine has joined a cluster, as {path} says: repeat its `holdfast join` to start it, or choose another \
             directory with --dir"
        )
    } else if before.cluster_id.is_some() && !has_run {
        format!(
            "this machine has founded a cluster, but {data_dir} has lost its data. Mount it, or run `holdfast join OTHER_HOST \
             --token-file join.token --replace {}`. If most machines have lost theirs, remove the generated lines of {path}, run \
             `holdfast init` here and `holdfast join` on the others, and then `holdfast recover`",
            before.host().unwrap_or_default()
        )
    } else if has_run && before.rpc()? != file.rpc()? {
        format!(
            "this machine's coordinator is at {}, which `init` cannot change: omit --address and the port",
            before.rpc()?
        )
    } else if location(given).is_some_and(|given| Some(given) != location(&kept)) {
        format!(
            "{path} names other snapshot storage, which `init` cannot change: omit --storage, or choose another directory \
             with --dir"
        )
    } else {
        return Ok(());
    };
    Err(CliError::usage(reason))
}
