//! ZooKeeper's protocol on real processes: what clients see of dying coordinators, of a gateway, of limits and of SASL.

use anyhow::{Context, Result, bail, ensure};
use holdfast_local::links::RelayNetwork;
use holdfast_tree::wire::{
    ClientRequest, CreateMode, CreateRequest, ErrorCode, EventKind, FRAME_BYTES_MAX, Reply, ReplyResult,
    WriteRequest,
};
use holdfast_zookeeper::sasl;
use nix::sys::signal::Signal;
use std::io::Write;
use std::process::{Child, Command, Stdio};
use std::sync::atomic::{AtomicBool, AtomicI32, Ordering};
use std::time::Duration;
use test_kit::cluster::{Cluster, Options, with_cluster};
use test_kit::flink::ensemble::{CoordinatorFault, GatewayProcess, during_fault};
use test_kit::process::Process;
use test_kit::rest::Call;
use test_kit::scenario::Running;
use test_kit::wait::{self, SOON};
use test_kit::zookeeper::client::{SESSION_TIMEOUT, get_data, new_session, set_data};
use test_kit::zookeeper::{ZooKeeperClient, four_letter_word};

pub fn ensemble() -> Options {
    Options::sized(3, 0).with_zookeeper()
}

pub fn one_coordinator() -> Options {
    Options::sized(1, 0).with_zookeeper()
}

fn connect(coordinator: &Process) -> Result<ZooKeeperClient> {
    ZooKeeperClient::connect(&coordinator.zookeeper_address()?)
}

/// Runs `meanwhile` while one client at each address keeps `outstanding` writes under way. Every write must succeed exactly
/// once, and no connection may be lost. `meanwhile` gets a function that waits until every client has had further answers.
fn while_writing(
    addresses: &[String],
    outstanding: i32,
    meanwhile: impl FnOnce(&dyn Fn() -> Result<()>) -> Result<()>,
) -> Result<()> {
    let is_over = &AtomicBool::new(false);
    let answers: Vec<AtomicI32> = addresses.iter().map(|_| AtomicI32::new(0)).collect();
    let write = |address: &str, answers: &AtomicI32| -> Result<()> {
        let mut client = ZooKeeperClient::connect(address)?;
        let path = client.create("/writer-", b"", CreateMode::EphemeralSequential)?;
        client.send_all((0..outstanding).map(|_| set_data(&path, &[0; 256])))?;
        let mut sent = outstanding;
        while answers.load(Ordering::SeqCst) < sent {
            let result = client.receive()?;
            let version = answers.fetch_add(1, Ordering::SeqCst) + 1;
            ensure!(
                matches!(&result, Ok(Reply::Stat(stat)) if stat.version == version),
                "write {version} was answered with {result:?}"
            );
            if !is_over.load(Ordering::SeqCst) {
                client.send(set_data(&path, &[0; 256]))?;
                sent += 1;
            }
        }
        println!("    {sent} writes at {address}");
        client.close()
    };
    let wait_for_writes = || {
        answers.iter().try_for_each(|answers| {
            // More than can have been applied already.
            let wanted = answers.load(Ordering::SeqCst) + 2 * outstanding;
            wait::until_true("further writes", SOON, || {
                Ok(answers.load(Ordering::SeqCst) > wanted)
            })
        })
    };
    std::thread::scope(|scope| {
        let writers: Vec<_> = addresses
            .iter()
            .zip(&answers)
            .map(|(address, answers)| {
                scope.spawn(move || write(address, answers).with_context(|| address.clone()))
            })
            .collect();
        let outcome = wait_for_writes().and_then(|()| meanwhile(&wait_for_writes));
        is_over.store(true, Ordering::SeqCst);
        writers
            .into_iter()
            .try_for_each(|writer| writer.join().unwrap())?;
        outcome
    })
}

#[test]
fn a_killed_leader_costs_the_other_coordinators_clients_no_connection_and_no_write() {
    with_cluster("zookeeper-leader-kill", ensemble(), |cluster| {
        let leader = cluster.leader()?;
        let followers = cluster.followers()?;
        let addresses: Vec<String> = followers
            .iter()
            .map(Process::zookeeper_address)
            .collect::<Result<_>>()?;
        let mut watcher = connect(&followers[0])?;
        watcher.exists("/after", true)?;
        let mut at_leader = connect(&leader)?;
        at_leader.create("/lock", b"", CreateMode::Ephemeral)?;
        while_writing(&addresses, 8, |wait_for_writes| {
            cluster.kill_9(&leader)?;
            wait_for_writes()
        })?;

        at_leader.wait_closed()?;
        let mut moved = at_leader
            .resume(&addresses[1])?
            .context("the session has expired")?;
        ensure!(moved.get("/lock")?.1.ephemeral_owner == at_leader.session_id());
        moved.create("/after", b"", CreateMode::Persistent)?;
        let event = watcher.next_event()?;
        ensure!(
            (event.kind, &*event.path) == (EventKind::Created, "/after"),
            "{event:?}"
        );
        Ok(())
    });
}

/// The index of the last entry in a coordinator's snapshot, and that of the last one that it has applied.
fn snapshot_and_applied(cluster: &Cluster, coordinator: &Process) -> Result<(u64, u64)> {
    let address = coordinator.rest.as_deref().context("no REST address")?;
    let page = cluster
        .rest()
        .call_at(address, &Call::get("/metrics"), SOON)?
        .ok()?
        .text();
    let value = |name: &str| -> Result<u64> {
        let line = page
            .lines()
            .find(|line| line.split(['{', ' ']).next() == Some(name));
        Ok(line
            .and_then(|line| line.rsplit(' ').next())
            .with_context(|| format!("no metric {name}"))?
            .parse()?)
    };
    Ok((value("holdfast_raft_snapshot")?, value("holdfast_raft_applied")?))
}

#[test]
fn the_tree_and_its_sessions_survive_a_snapshot_and_a_restart_of_all_coordinators() {
    let options = ensemble().set("high-availability.raft.snapshot-after-logs", "50");
    with_cluster("zookeeper-restart", options, |cluster| {
        let leader = cluster.leader()?;
        let mut client = connect(&leader)?;
        client.create("/queue", b"", CreateMode::Persistent)?;
        client.create("/queue/item-", b"first", CreateMode::PersistentSequential)?;
        client.create("/lock", b"", CreateMode::Ephemeral)?;
        let (_, created) = snapshot_and_applied(cluster, &leader)?;
        for coordinator in cluster.coordinators()? {
            wait::until_true("a snapshot with the nodes", SOON, || {
                (0..10).try_for_each(|_| client.set("/queue", b"in the snapshot").map(drop))?;
                Ok(snapshot_and_applied(cluster, &coordinator)?.0 >= created)
            })?;
        }
        client.set("/queue", b"in the log")?;
        let nodes = |client: &mut ZooKeeperClient| -> Result<Vec<_>> {
            ["/queue", "/queue/item-0000000000", "/lock"]
                .iter()
                .map(|path| client.get(path))
                .collect()
        };
        let before = nodes(&mut client)?;

        cluster.kill_all()?;
        cluster.up()?;
        for address in cluster.zookeeper_addresses()? {
            client = client.resume(&address)?.context("the session has expired")?;
            ensure!(nodes(&mut client)? == before);
        }
        ensure!(
            client.create("/queue/item-", b"", CreateMode::PersistentSequential)? == "/queue/item-0000000001"
        );
        client.close()?;
        ensure!(connect(&cluster.leader()?)?.exists("/lock", false)?.is_none());
        Ok(())
    });
}

#[test]
fn a_coordinator_that_is_cut_off_closes_its_connections_before_their_sessions_expire() {
    // With the default timeouts, an election takes a small part of the session's timeout.
    let options = Options::ensemble().with_relays();
    with_cluster("zookeeper-cut-off", options, |cluster| {
        let leader = cluster.leader()?;
        let other = cluster.followers()?[0].zookeeper_address()?;
        let timeout = Duration::from_secs(9);
        let mut holder = ZooKeeperClient::connect_with_timeout(&leader.zookeeper_address()?, timeout)?;
        holder.create("/lock", b"", CreateMode::Ephemeral)?;
        during_fault(cluster, &leader, CoordinatorFault::CutOff, || {
            wait::until_true("a ping without an answer", SOON, || Ok(holder.ping().is_err()))?;
            ensure!(holder.wait_closed()? == 0);
            // The others had time to elect a leader, which would have expired the session if its timeout had passed.
            let resumed = wait::until("an answer to the handshake", SOON, || {
                holder.resume(&other).map(Some)
            })?;
            let mut moved = resumed.context("the session has expired")?;
            ensure!(moved.get("/lock")?.1.ephemeral_owner == holder.session_id());
            Ok(())
        })
    });
}

#[test]
fn a_gateway_keeps_its_clients_through_the_death_of_each_coordinator() {
    with_cluster("zookeeper-gateway", ensemble().no_restart(), |cluster| {
        let gateway = GatewayProcess::start(cluster)?;
        let mut watcher = ZooKeeperClient::connect(&gateway.address)?;
        watcher.exists("/after", true)?;
        // The leader comes first, and at least one of the others leads by its turn.
        let coordinators = [vec![cluster.leader()?], cluster.followers()?].concat();
        while_writing(std::slice::from_ref(&gateway.address), 8, |wait_for_writes| {
            for coordinator in &coordinators {
                during_fault(cluster, coordinator, CoordinatorFault::Kill, wait_for_writes)?;
                watcher.ping()?;
            }
            Ok(())
        })?;
        connect(&cluster.leader()?)?.create("/after", b"", CreateMode::Persistent)?;
        ensure!(watcher.next_event()?.kind == EventKind::Created);
        Ok(())
    });
}

#[test]
fn a_gateway_keeps_its_clients_when_the_leader_freezes() {
    with_cluster("zookeeper-gateway-freeze", ensemble(), |cluster| {
        let gateway = GatewayProcess::start(cluster)?;
        let leader = cluster.leader()?;
        while_writing(std::slice::from_ref(&gateway.address), 8, |wait_for_writes| {
            cluster.signal(&leader, Signal::SIGSTOP)?;
            let served = wait_for_writes();
            cluster.signal(&leader, Signal::SIGCONT)?;
            served
        })
    });
}

#[test]
fn a_gateway_leaves_a_leader_that_is_cut_off_although_it_is_the_nearest() {
    with_cluster("zookeeper-gateway-zone", ensemble().with_relays(), |cluster| {
        let leader = cluster.leader()?;
        let runtime = tokio::runtime::Runtime::new()?;
        let mut other_zones = RelayNetwork::default();
        other_zones.set_round_trip(Duration::from_millis(100));
        let mut peers = Vec::new();
        for coordinator in cluster.coordinators()? {
            let id = coordinator.id();
            let mut address = coordinator.rpc.clone().context("no RPC address")?;
            if id != leader.id() {
                address = runtime.block_on(other_zones.link("gateway", &id, address))?;
            }
            peers.push(format!("{id}@{address}"));
        }
        let gateway = GatewayProcess::start_with_peers(cluster, &peers.join(","))?;
        while_writing(std::slice::from_ref(&gateway.address), 8, |wait_for_writes| {
            during_fault(cluster, &leader, CoordinatorFault::CutOff, wait_for_writes)
        })
        .inspect_err(|_| gateway.report())
    });
}

/// A client in a process of its own, which owns one ephemeral node. Dropping it kills the process.
pub struct ShellClient(Child);

impl ShellClient {
    /// Returns once the gateway watches the process.
    pub fn start(gateway: &GatewayProcess, path: &str) -> Result<Self> {
        let mut frames = Vec::new();
        new_session(SESSION_TIMEOUT).encode(&mut frames);
        ClientRequest::from(WriteRequest::Create(CreateRequest::new(
            path,
            "",
            CreateMode::Ephemeral,
        )))
        .encode(1, &mut frames);
        let escaped: Vec<String> = frames.iter().map(|byte| format!("\\x{byte:02x}")).collect();
        // Only built-in commands, so that no other process has the socket.
        let script = r#"exec 3<>"/dev/tcp/${1/://}"; printf "$2" >&3; read -r; exec 3>&-; read -r"#;
        let mut command = Command::new("bash");
        command.args(["-c", script, "client", &gateway.address, &escaped.concat()]);
        let client = Self(command.stdin(Stdio::piped()).spawn()?);
        // The kernel shows in this line which process a descriptor refers to.
        let line = format!("Pid:\t{}\n", client.0.id());
        wait::until_true("the gateway to find the client's process", SOON, || {
            let mut descriptors = std::fs::read_dir(format!("/proc/{}/fdinfo", gateway.pid()))?.flatten();
            Ok(descriptors
                .any(|entry| std::fs::read_to_string(entry.path()).is_ok_and(|text| text.contains(&line))))
        })?;
        Ok(client)
    }

    fn close_socket(&mut self) -> Result<()> {
        self.0.stdin.as_mut().context("no input")?.write_all(b"\n")?;
        let socket = format!("/proc/{}/fd/3", self.0.id());
        wait::until_true("the client to close its socket", SOON, || {
            Ok(std::fs::read_link(&socket).is_err())
        })
    }
}

impl Drop for ShellClient {
    fn drop(&mut self) {
        self.0.kill().ok();
        self.0.wait().ok();
    }
}

#[test]
fn a_gateway_ends_a_session_when_its_process_exits_and_not_when_its_socket_closes() {
    let options = one_coordinator().set("zookeeper.gateway.end-sessions-at-exit", "true");
    with_cluster("zookeeper-gateway-exit", options, |cluster| {
        let gateway = GatewayProcess::start(cluster)?;
        let mut observer = connect(&cluster.leader()?)?;
        observer.create("/clients", b"", CreateMode::Persistent)?;
        // Each wait is shorter than the sessions' timeout.
        let mut wait_for = |names: &[&str]| {
            wait::until_true(format!("the nodes {names:?}"), SESSION_TIMEOUT / 4, || {
                let children = observer.children("/clients")?;
                ensure!(children == names, "there are {children:?}");
                Ok(true)
            })
        };
        let mut living = ShellClient::start(&gateway, "/clients/living")?;
        let killed = ShellClient::start(&gateway, "/clients/killed")?;
        wait_for(&["killed", "living"])?;
        living.close_socket()?;
        drop(killed);
        // The earlier close would have ended its session first.
        wait_for(&["living"])?;
        // Nor does a short grace period end it.
        std::thread::sleep(Duration::from_secs(1));
        wait_for(&["living"])?;
        drop(living);
        wait_for(&[])
    });
}

#[test]
fn a_client_past_a_limit_loses_only_its_own_connection() {
    let options = one_coordinator().set("zookeeper.max-client-connections", "4");
    with_cluster("zookeeper-limits", options, |cluster| {
        let address = &cluster.leader()?.zookeeper_address()?;
        let mut bystander = ZooKeeperClient::connect(address)?;
        bystander.create("/large", &[7; 1_000_000], CreateMode::Persistent)?;

        let mut oversized = ZooKeeperClient::connect(address)?;
        oversized.send_bytes(&u32::try_from(FRAME_BYTES_MAX + 1)?.to_be_bytes())?;
        ensure!(oversized.wait_closed()? == 0);
        let resumed = oversized
            .resume(address)?
            .context("the session has ended with its connection")?;

        let connect_when_free = |timeout| {
            wait::until("a free connection", SOON, || {
                ZooKeeperClient::connect_with_timeout(address, timeout).map(Some)
            })
        };
        let _third = connect_when_free(SESSION_TIMEOUT)?;
        let _fourth = connect_when_free(SESSION_TIMEOUT)?;
        ensure!(
            ZooKeeperClient::connect(address).is_err(),
            "a fifth connection is accepted"
        );
        resumed.close()?;
        wait::until_true("an answer to ruok", SOON, || {
            Ok(four_letter_word(address, "ruok")? == "imok")
        })?;

        // It asks for a gigabyte and reads nothing. The server answers only what the socket takes, and hears no more of the
        // session.
        let mut deaf = connect_when_free(Duration::from_secs(6))?;
        deaf.create("/deaf", b"", CreateMode::Ephemeral)?;
        deaf.send_all((0..1000).map(|_| get_data("/large")))?;
        wait::until_true("the end of the session that does not read", SOON, || {
            bystander.set("/", b"served")?;
            Ok(bystander.exists("/deaf", false)?.is_none())
        })?;
        let replies = deaf.wait_closed()?;
        ensure!(replies < 100, "the server has queued {replies} replies");
        bystander.close()
    });
}

/// Both rounds of DIGEST-MD5. Returns the reply to the second, after checking the server's own proof if it has succeeded.
fn log_in(client: &mut ZooKeeperClient, user: &str, password: &str) -> Result<ReplyResult> {
    let sasl_request = |token: String| ClientRequest::Sasl { token: token.into() };
    let Reply::Token(Some(challenge)) = client.expect(sasl_request(String::new()))? else {
        bail!("no challenge");
    };
    let challenge = sasl::parse_fields(&challenge).context("a malformed challenge")?;
    let (realm, nonce) = (&challenge["realm"], &challenge["nonce"]);
    let response = format!(
        r#"username="{user}",realm="{realm}",nonce="{nonce}",nc=00000001,cnonce="c",digest-uri="zookeeper/{realm}",qop=auth"#
    );
    let fields = sasl::parse_fields(response.as_bytes()).unwrap();
    let digest = |method| sasl::digest_response(&fields, password, method).unwrap();
    let result = client.call(sasl_request(format!(
        "{response},response={}",
        digest("AUTHENTICATE")
    )))?;
    let proof = Reply::Token(Some(format!("rspauth={}", digest("")).into()));
    ensure!(result.as_ref().is_err() || result == Ok(proof), "{result:?}");
    Ok(result)
}

#[test]
fn sasl_admits_the_users_of_a_jaas_file_to_their_own_nodes() {
    let mut jaas = tempfile::NamedTempFile::new().unwrap();
    let module = "org.apache.zookeeper.server.auth.DigestLoginModule";
    write!(
        jaas,
        r#"Server {{ {module} required user_alice="secret" user_bob="other"; }};"#
    )
    .unwrap();
    let options = one_coordinator()
        .set("zookeeper.sasl.jaas-file", jaas.path().to_str().unwrap())
        .set("zookeeper.sasl.required", "true");
    with_cluster("zookeeper-sasl", options, |cluster| {
        let coordinator = cluster.leader()?;
        let mut alice = connect(&coordinator)?;
        log_in(&mut alice, "alice", "secret")??;
        let mut private = CreateRequest::new("/private", "data", CreateMode::Persistent);
        (private.acl[0].scheme, private.acl[0].id) = ("sasl".to_owned(), "alice".to_owned());
        alice.expect(WriteRequest::Create(private))?;

        let mut bob = connect(&coordinator)?;
        log_in(&mut bob, "bob", "other")??;
        ensure!(bob.call(get_data("/private"))? == Err(ErrorCode::NoAuth));

        let mut guessing = connect(&coordinator)?;
        ensure!(log_in(&mut guessing, "alice", "other")? == Err(ErrorCode::SessionClosedRequireSasl));
        guessing.wait_closed()?;
        let mut anonymous = connect(&coordinator)?;
        ensure!(anonymous.call(get_data("/"))? == Err(ErrorCode::SessionClosedRequireSasl));
        anonymous.wait_closed()?;
        ensure!(alice.get("/private")?.0 == "data");

        let port = test_kit::ports::free_port()?;
        let lax = Command::new("timeout")
            .arg("60")
            .arg(test_kit::binary::holdfast()?)
            .args([
                "zookeeper",
                "gateway",
                "-D",
                "zookeeper.sasl.required=false",
                "--port",
                &port.to_string(),
                "--dir",
            ])
            .arg(cluster.dir())
            .output()?;
        let error = String::from_utf8_lossy(&lax.stderr);
        ensure!(
            !lax.status.success() && error.contains("the coordinators require SASL"),
            "{error}"
        );
        Ok(())
    });
}

#[test]
fn a_job_keeps_checkpointing_while_the_port_is_under_load() {
    let options = Options {
        workers: 2,
        ..ensemble()
    };
    with_cluster("zookeeper-beside-a-job", options, |cluster| {
        let running = Running::start(cluster, 600)?;
        while_writing(&cluster.zookeeper_addresses()?, 256, |wait_for_writes| {
            // The second one has begun under the load.
            cluster.wait_checkpoints(&running.id, 2)?;
            wait_for_writes()
        })?;
        running.check_untouched(cluster)
    });
}
