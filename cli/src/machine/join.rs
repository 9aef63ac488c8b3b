//! `join`: adds this machine to a cluster, or puts it in the place of a dead one.

use super::checks::{self, DEATH_TIMEOUT};
use super::contact::{
    CONTACT_TIMEOUT, ClusterContact, ContactError, credentials, keys_in_force, post, read_token,
};
use super::home::{self, MachineHome};
use super::network::{self, OwnAddress, machine_name, typed};
use super::progress::{self, MACHINES_PATH, START_TIMEOUT};
use super::remembered;
use super::services::{self, MachineProcess};
use super::settings::{MachineFile, MachineRole};
use crate::args::JoinArgs;
use crate::error::CliError;
use crate::output::console::print;
use holdfast_common::NodeId;
use holdfast_common::config::{Configuration, options, validation};
use holdfast_local::exit::Exit;
use holdfast_raft::{KnownMembers, was_started};
use holdfast_rest::client::{Idempotency, Method, RestClient, RestRequest, encode};
use holdfast_rest::model::{Enrolment, EnrolmentRequest, MachineMember, MachinesOverview};
use holdfast_runtime::security::keys::{KeyKind, KeyRing};
use std::path::Path;
use std::time::Duration;
use tokio::time::{Instant, sleep};

/// A `join`, with what it has found on this machine.
struct MachineJoin<'a> {
    args: &'a JoinArgs,
    home: MachineHome,
    before: MachineFile,
    given: Configuration,
    /// The keys of `--token-file`.
    copy: KeyRing,
    /// Those, and the keys of the same kind that this machine has joined with.
    token: KeyRing,
    local_keys: Option<KeyRing>,
    /// Whether its coordinator had been a member before the cluster was asked.
    was_member: bool,
}

/// `join`.
///
/// # Errors
/// With exit code 2 for a wrong secret, name or flag, and 1 if a check or a start fails.
pub async fn join(args: &JoinArgs) -> Result<Exit, CliError> {
    let home = MachineHome::select(args.machine.dir.as_deref())?;
    let before = MachineFile::read(&home)?;
    let local_keys = home.keys()?;
    // A machine that has joined has its own keys. The copy may be deleted, or older than a rotation.
    let own = local_keys.as_ref().filter(|_| before.is_set_up());
    let copy = match own {
        Some(own) if !args.token_file.exists() => own.clone(),
        _ => read_token(&args.token_file)?,
    };
    let join = MachineJoin {
        args,
        given: before.given(&home, &args.machine)?,
        token: own.map_or_else(|| copy.clone(), |own| own.merged(&copy)),
        copy,
        local_keys,
        was_member: KnownMembers::read(&before.coordinator_dir(&home)).is_some(),
        home,
        before,
    };
    join.check_token()?;
    join.run().await
}

impl MachineJoin<'_> {
    async fn run(&self) -> Result<Exit, CliError> {
        let home = &self.home;
        let named = network::endpoints(&self.args.hosts)?;
        // A machine that has joined remembers the members, so the name of a dead one does no harm.
        for endpoint in named.iter().filter(|_| !self.before.is_set_up()) {
            network::resolve(machine_name(endpoint), "Use the coordinator's IP address")?;
        }
        let host = self.args.machine.address.clone().or_else(|| self.before.host());
        let address = host.map(|host| OwnAddress::named(&host)).transpose()?;
        let Some((endpoint, cluster)) = self.reach(&named).await? else {
            return Ok(Exit::Ok);
        };
        self.check_directory(&cluster)?;
        let address = address.map_or_else(|| OwnAddress::towards(&endpoint), Ok)?;
        checks::check_names(&address, &cluster)?;
        let inherited = Configuration::from_pairs(&cluster.settings).map_err(|error| {
            CliError::failed(error)
                .context("this build does not accept the cluster's settings; install the cluster's version")
        })?;
        let base = self.before.completed(home, &address, &inherited, &self.given)?;
        let keys = keys_in_force(self.local_keys.as_ref(), &self.token, &cluster.key_ids)
            .ok_or(ContactError::WrongSecret(endpoint.clone()))?;
        if self.copy.only(&cluster.key_ids).is_none() {
            let file = self.args.token_file.display();
            notify!("note: {file} has no current key of this cluster; this machine uses its own keys");
        }
        let mut endpoints = vec![endpoint];
        endpoints.extend(cluster.members.iter().map(|member| member.rest.clone()));
        let client = RestClient::new(endpoints.clone(), credentials(&keys, &base.settings())?);
        let contact = ClusterContact {
            client: &client,
            named: &[],
            remembered: &endpoints,
        };

        let replaced = self.replaced(&contact, &base, cluster).await?;
        let preview = self.enrol(&client, &base, replaced, true).await?;
        let checked = self.planned(&base, &preview, replaced)?;
        self.check(&contact, &checked, &keys).await?;
        let enrolment = self.enrol(&client, &base, replaced, false).await?;
        let file = self.planned(&base, &enrolment, replaced)?;
        // A place may have become free during the checks.
        if file.coordinator().is_some() && checked.coordinator().is_none() {
            self.check(&contact, &file, &keys).await?;
        }

        let _lock = home.lock(&self.before)?;
        let has_worker = services::is_running(home, MachineProcess::Worker);
        if has_worker {
            progress::note_changes(&self.before, &self.given);
        }
        if !self.before.is_set_up() {
            // Keys without settings would look like those of another cluster.
            home.write_settings(&file)?;
        }
        home.write_keys(&keys)?;
        self.drop_obsolete_coordinator(&contact, &file, &enrolment.cluster)
            .await?;
        remembered::remember_members(&file.settings(), &enrolment.cluster.members);
        home.write_settings(&file)?;
        // A worker that the cluster does not know may look for it at dead addresses. It runs no task of the cluster.
        let worker = file.settings().get(&options::TM_RESOURCE_ID)?;
        if has_worker && !enrolment.cluster.workers.contains_key(&worker) {
            services::restart_worker(home).await?;
        }
        services::start(home, &file).await?;
        if let Some(id) = replaced {
            let path = format!("/v1/members/{id}/replace?rpc={}", encode(&file.rpc()?));
            let request = RestRequest::new(Method::POST, path, Idempotency::Idempotent).long(START_TIMEOUT);
            let context = "the replacement is not complete; repeat the command";
            client
                .call(&request)
                .await
                .map_err(|error| CliError::from(error).context(context))?;
        }
        let cluster = progress::wait(home, &file, &contact).await?;
        remembered::remember_members(&file.settings(), &cluster.members);
        progress::report(home, &file, &cluster);
        if keys.ids() != cluster.key_ids {
            notify!(
                "note: the cluster's key is being rotated, and this token lacks a key: repeat the command with the current token"
            );
        }
        for absent in cluster
            .members
            .iter()
            .filter(|member| member.is_voter && member.is_away)
        {
            print(&format!(
                "\ncoordinator {} on {} is away. If that machine is dead, replace it from a machine that does not vote:\n\n    {}\n",
                absent.id,
                machine_name(&absent.rpc),
                self.replace_command(&cluster, absent)
            ));
        }
        Ok(Exit::Ok)
    }

    /// A machine that keeps its role and its settings has passed the checks before, and starts even during an outage.
    async fn check(
        &self,
        contact: &ClusterContact<'_>,
        file: &MachineFile,
        keys: &KeyRing,
    ) -> Result<(), CliError> {
        let before = self.before.settings();
        let mut changed = before.clone();
        changed.merge(&self.given);
        let keeps_role = self.before.coordinator() == file.coordinator() && self.before.host() == file.host();
        match keeps_role && changed == before {
            true => checks::hold_ports(&self.home, file).map(drop),
            false => checks::check_with_cluster(&self.home, file, contact, keys).await,
        }
    }

    fn check_token(&self) -> Result<(), CliError> {
        let file = self.args.token_file.display();
        let has_cluster_key = self
            .local_keys
            .as_ref()
            .is_some_and(|keys| keys.kind() == KeyKind::Cluster);
        let wants_vote = self.args.replace.is_some() || self.args.machine.coordinators.is_some();
        Err(CliError::usage(match self.token.kind() {
            KeyKind::Admin | KeyKind::ReadOnly => format!(
                "{file} is a token for commands: join with join.token or worker.token, or use `holdfast connect`"
            ),
            KeyKind::Worker if wants_vote => {
                format!("{file} is a token for workers only: --replace and --coordinators need join.token")
            }
            KeyKind::Worker if has_cluster_key => {
                format!(
                    "{file} is a token for workers only, but this machine has the cluster key: use join.token"
                )
            }
            KeyKind::Worker | KeyKind::Cluster => return Ok(()),
        }))
    }

    fn shares_a_key(&self, ids: &[String]) -> bool {
        self.local_keys
            .as_ref()
            .is_some_and(|keys| keys.only(ids).is_some())
    }

    /// The cluster, and the address that has answered. `None` if this machine's coordinator waits for the others.
    async fn reach(&self, named: &[String]) -> Result<Option<(String, MachinesOverview)>, CliError> {
        let mut settings = self.before.settings();
        settings.merge(&self.given);
        let contact = ClusterContact {
            client: &RestClient::new(Vec::new(), credentials(&self.token, &settings)?),
            named,
            remembered: &remembered::rest_addresses(&settings),
        };
        let may_start = self.before.is_set_up() && self.shares_a_key(&self.token.ids());
        let timeout = if may_start {
            Duration::ZERO
        } else {
            CONTACT_TIMEOUT
        };
        match contact.get(MACHINES_PATH, timeout).await {
            // The cluster may need this machine's coordinator to elect a leader.
            Err(ContactError::Unreachable(_) | ContactError::NoLeader(_)) if may_start => {
                let _lock = self.home.lock(&self.before)?;
                services::start(&self.home, &self.before).await?;
                progress::after_restart(&self.home, &self.before, &contact).await
            }
            answer => Ok(Some(answer?)),
        }
    }

    fn check_directory(&self, cluster: &MachinesOverview) -> Result<(), CliError> {
        let has_data = was_started(&self.before.coordinator_dir(&self.home));
        let rpc = self.before.rpc().ok();
        let mut members = cluster.members.iter();
        let is_member = members
            .any(|member| Some(member.id) == self.before.coordinator() && Some(&member.rpc) == rpc.as_ref());
        let is_foreign = match &self.before.cluster_id {
            Some(id) if *id == cluster.cluster_id => false,
            // A disaster recovery founds a cluster with the same key, and `recover` then changes that cluster's id.
            Some(_) => !self.shares_a_key(&cluster.key_ids) || has_data && !is_member,
            None if has_data && !self.before.is_set_up() => true,
            None => self.local_keys.is_some() && !self.shares_a_key(&cluster.key_ids),
        };
        if !is_foreign {
            return Ok(());
        }
        let remedy = match &self.home {
            MachineHome::Directory(dir) => {
                format!(
                    "choose another directory with --dir, or run `holdfast down --dir {0}` and delete {0}",
                    dir.display()
                )
            }
            package @ MachineHome::Package => format!(
                "stop its services, and delete {}, the contents of {} and the generated lines of {}",
                package.keys_dir().display(),
                package.data_dir().display(),
                package.settings_path().display()
            ),
        };
        Err(CliError::usage(format!(
            "this machine's directory belongs to another cluster: {remedy}"
        )))
    }

    /// The id of the member that `--replace` names. `None` if a plain join does all that is left.
    async fn replaced(
        &self,
        contact: &ClusterContact<'_>,
        base: &MachineFile,
        mut cluster: MachinesOverview,
    ) -> Result<Option<u64>, CliError> {
        let Some(name) = &self.args.replace else {
            return Ok(None);
        };
        let rpc = base.rpc()?;
        let deadline = Instant::now() + DEATH_TIMEOUT;
        loop {
            let Some(member) = cluster.members.iter().find(|member| is_named(member, name)) else {
                if self.before.replaces.as_ref() == Some(name) || cluster.workers.contains_key(name) {
                    return Ok(None);
                }
                let members = cluster.members.iter();
                let members: Vec<_> = members
                    .map(|member| format!("{} on {}", member.id, machine_name(&member.rpc)))
                    .collect();
                return Err(CliError::usage(format!(
                    "--replace '{name}' names no coordinator; the cluster has {}. A machine that does not vote is replaced by \
                     a plain join",
                    members.join(", ")
                )));
            };
            if let Some(own) = cluster
                .members
                .iter()
                .find(|own| own.rpc == rpc && own.id != member.id)
            {
                return Err(CliError::usage(format!(
                    "this machine has the address of coordinator {}, so it cannot replace coordinator {}: use another machine",
                    own.id, member.id
                )));
            }
            if member.is_away || member.rpc == rpc && self.before.coordinator() == Some(member.id) {
                return Ok(Some(member.id));
            }
            if Instant::now() > deadline {
                return Err(CliError::usage(format!(
                    "coordinator {} on {} is still running: stop that machine before you replace it",
                    member.id,
                    machine_name(&member.rpc)
                )));
            }
            sleep(DEATH_TIMEOUT / 10).await;
            cluster = contact.get(MACHINES_PATH, CONTACT_TIMEOUT).await?.1;
        }
    }

    async fn enrol(
        &self,
        client: &RestClient,
        base: &MachineFile,
        replaced: Option<u64>,
        dry_run: bool,
    ) -> Result<Enrolment, CliError> {
        let request = EnrolmentRequest {
            rpc: base.rpc()?,
            voters: self.args.machine.coordinators,
            // A successor needs no new id.
            dry_run: dry_run || replaced.is_some(),
        };
        let mut enrolment: Enrolment = client.read(&post(MACHINES_PATH, &request)?).await?;
        enrolment.coordinator = replaced.or(enrolment.coordinator);
        Ok(enrolment)
    }

    /// The configuration file for an enrolment. It refuses one that would lose a member's data, or needs data that is lost.
    fn planned(
        &self,
        base: &MachineFile,
        enrolment: &Enrolment,
        replaced: Option<u64>,
    ) -> Result<MachineFile, CliError> {
        let Enrolment { coordinator, cluster } = enrolment;
        let rpc = base.rpc()?;
        let data_dir = base.coordinator_dir(&self.home);
        let own = cluster
            .members
            .iter()
            .find(|member| Some(member.id) == self.before.coordinator());
        let has_data = was_started(&data_dir) && *coordinator == self.before.coordinator();
        let was_member = self.was_member;
        if let Some(own) = own.filter(|own| was_member && own.rpc != rpc)
            && replaced != Some(own.id)
            && (own.is_away || own.rpc == self.before.rpc()?)
        {
            return Err(CliError::usage(format!(
                "{} has the data of coordinator {}, which the cluster knows at {}, not at {rpc}. Use that address, or move \
                 the coordinator:\n\n    {}",
                data_dir.display(),
                own.id,
                own.rpc,
                self.replace_command(cluster, own)
            )));
        }
        let occupied = cluster
            .members
            .iter()
            .find(|member| Some(member.id) == *coordinator);
        let is_unfinished = !was_member && self.before.replaces.is_some();
        if let Some(member) =
            occupied.filter(|member| replaced.is_none() && (!has_data || is_unfinished && member.is_away))
        {
            return Err(CliError::error(format!(
                "this machine has the address of coordinator {}, but {} does not have its data. If the data is lost, \
                 run:\n\n    {}",
                member.id,
                data_dir.display(),
                self.replace_command(cluster, member)
            )));
        }
        // The list of a member stays, so that the first machine can still repeat `init`.
        let is_member = has_data && was_member && occupied.is_some_and(|member| member.rpc == rpc);
        let members = cluster
            .members
            .iter()
            .map(|member| (NodeId(member.id), member.rpc.clone()));
        let kept = self.before.settings().get_optional(&options::RAFT_VOTERS)?;
        let role = MachineRole {
            coordinator: *coordinator,
            peers: match is_member {
                true => validation::peers(&self.before.settings())?,
                false => members.collect(),
            },
            voters: cluster
                .target_voters
                .max(self.args.machine.coordinators.or(kept).unwrap_or_default()),
            key: self.token.kind(),
        };
        let mut file = base.with_role(&self.home, &role)?;
        file.cluster_id = Some(cluster.cluster_id.clone());
        file.replaces = self.args.replace.clone().or(file.replaces);
        Ok(file)
    }

    /// Stops this machine's coordinator and deletes its data, if it has another identity from now on, or the cluster has removed
    /// or replaced it.
    async fn drop_obsolete_coordinator(
        &self,
        contact: &ClusterContact<'_>,
        file: &MachineFile,
        cluster: &MachinesOverview,
    ) -> Result<(), CliError> {
        let data_dir = self.before.coordinator_dir(&self.home);
        let rpc = self.before.rpc()?;
        let is_same = self.before.coordinator() == file.coordinator() && rpc == file.rpc()?;
        let is_member = |cluster: &MachinesOverview| cluster.members.iter().any(|member| member.rpc == rpc);
        let was_removed = self.was_member && !is_member(cluster);
        if !self.before.is_set_up() || !was_started(&data_dir) || is_same && !was_removed {
            return Ok(());
        }
        services::apply(&self.home, &self.before.without_coordinator()?).await?;
        // A coordinator that was waiting may have been added since the enrolment.
        let latest = contact.get(MACHINES_PATH, CONTACT_TIMEOUT).await;
        if !latest.is_ok_and(|(_, latest)| is_member(cluster) || !is_member(&latest)) {
            services::apply(&self.home, &self.before).await?;
            return Err(CliError::error(
                "the cluster has changed meanwhile; repeat the command",
            ));
        }
        home::empty(&data_dir)
    }

    fn replace_command(&self, cluster: &MachinesOverview, dead: &MachineMember) -> String {
        let alive = cluster
            .members
            .iter()
            .find(|member| member.id != dead.id && !member.is_away);
        let token = match self.token.kind() {
            KeyKind::Cluster => self.args.token_file.as_path(),
            _ => Path::new("join.token"),
        };
        let mut command = format!(
            "holdfast join {} --token-file {} --replace {}",
            alive.map_or(self.args.hosts.as_str(), |member| typed(&member.rest)),
            token.display(),
            machine_name(&dead.rpc)
        );
        command.extend(
            self.args
                .machine
                .address
                .iter()
                .map(|host| format!(" --address {host}")),
        );
        command.extend(
            self.args
                .machine
                .dir
                .iter()
                .map(|dir| format!(" --dir {}", dir.display())),
        );
        command
    }
}

/// Whether `name` is the member's id, its address, or a host name for that address.
fn is_named(member: &MachineMember, name: &str) -> bool {
    if let Ok(id) = name.parse::<u64>() {
        return id == member.id;
    }
    let (host, name) = (machine_name(&member.rpc), name.trim_matches(['[', ']']));
    let has_address = |ip: &_| network::lookup(host).contains(ip);
    name == host || name == member.rpc || network::lookup(name).iter().any(has_address)
}
