//! `holdfast zookeeper import` from a real ZooKeeper.

use crate::zookeeper::ensemble;
use anyhow::{Context, Result, bail, ensure};
use bytes::Bytes;
use holdfast_proto::zookeeper as pb;
use holdfast_tree::acl::digest_identity;
use holdfast_tree::wire::{
    ClientRequest, CreateForm, CreateMode, CreateRequest, MultiResult, ReadRequest, Reply, WriteRequest,
};
use serde_json::Value;
use std::sync::atomic::{AtomicBool, Ordering};
use test_kit::binary::{self, Said};
use test_kit::cluster::{Cluster, with_cluster};
use test_kit::wait::{LATER, SOON};
use test_kit::zookeeper::ZooKeeperClient;
use test_kit::zookeeper::client::get_data;
use test_kit::zookeeper::peer::{PeerOptions, SASL_PASSWORD, SASL_USER, SUPER_DIGEST, ZooKeeperPeer};

const READ: i32 = 1;
const ALL: i32 = 31;
const BOB: &str = "bob:builder";

/// Imports through a follower, which has to forward the requests.
fn import(cluster: &Cluster, from: &str, more: &[&str]) -> Result<Said> {
    let rest = cluster.followers()?[0].rest.clone().context("no REST address")?;
    let args = [&["zookeeper", "import", "--from", from, "--rest", &rest], more].concat();
    binary::run(cluster.home(), &args, 2 * LATER)
}

fn summary(cluster: &Cluster, from: &str, more: &[&str]) -> Result<Value> {
    let said = import(cluster, from, &[more, &["--output", "json"]].concat())?.expect_code(0)?;
    Ok(serde_json::from_str(&said.stdout)?)
}

fn client_as(address: &str, credentials: &'static str) -> Result<ZooKeeperClient> {
    let mut client = ZooKeeperClient::connect(address)?;
    client.expect(ClientRequest::Auth {
        scheme: "digest".to_owned(),
        credentials: Bytes::from_static(credentials.as_bytes()),
    })?;
    client.sync()?;
    Ok(client)
}

fn holdfast_client(cluster: &Cluster) -> Result<ZooKeeperClient> {
    client_as(&cluster.zookeeper_addresses()?[0], BOB)
}

fn entry(permissions: i32, scheme: &str, id: &str) -> pb::AclEntry {
    pb::AclEntry {
        permissions,
        scheme: scheme.to_owned(),
        id: id.to_owned(),
    }
}

fn of_bob() -> pb::AclEntry {
    entry(ALL, "digest", &digest_identity(BOB.as_bytes()).id)
}

fn create(
    client: &mut ZooKeeperClient,
    path: &str,
    mode: CreateMode,
    change: impl FnOnce(&mut CreateRequest),
) -> Result<()> {
    let mut request = CreateRequest::new(path, path.to_owned(), mode);
    change(&mut request);
    client.expect(WriteRequest::Create(request)).map(drop)
}

fn create_all(client: &mut ZooKeeperClient, paths: &[&str]) -> Result<()> {
    paths
        .iter()
        .try_for_each(|path| create(client, path, CreateMode::Persistent, |_| {}))
}

/// Compares data, ACL and the whole `Stat`.
fn expect_same(source: &mut ZooKeeperClient, copy: &mut ZooKeeperClient, path: &str) -> Result<()> {
    let get_acl = ReadRequest::GetAcl {
        path: path.to_owned(),
    };
    for request in [get_acl.into(), get_data(path)] {
        let (expected, found) = (source.expect(request.clone())?, copy.expect(request)?);
        ensure!(
            expected == found,
            "{path}: {expected:?} in ZooKeeper, {found:?} in Holdfast"
        );
    }
    Ok(())
}

#[test]
#[ignore = "needs ZooKeeper"]
fn zookeeper_import_keeps_every_field_and_never_replaces_a_node() {
    with_cluster("zookeeper-import", ensemble(), |cluster| {
        let peer = ZooKeeperPeer::start(cluster.home(), 1)?;
        let from = peer.connect_string();
        let mut source = client_as(&from, BOB)?;
        create_all(
            &mut source,
            &["/app", "/app/queue", "/app/locks", "/app/größe \"1\"", "/old"],
        )?;
        source.set("/", b"root")?;
        source.set("/app", b"second version")?;
        source.expect(WriteRequest::SetAcl {
            path: "/app".to_owned(),
            acl: vec![
                entry(ALL, "world", "anyone"),
                entry(READ, "ip", "10.0.0.0/8"),
                of_bob(),
            ],
            version: 0,
        })?;
        create(&mut source, "/app/null", CreateMode::Persistent, |node| {
            node.data = None
        })?;
        source.create("/app/empty", b"", CreateMode::Persistent)?;
        source.create("/app/large", &vec![7; 1_048_500], CreateMode::Persistent)?;
        create(&mut source, "/app/container", CreateMode::Container, |node| {
            node.form = CreateForm::Container
        })?;
        create(&mut source, "/app/ttl", CreateMode::Ttl, |node| {
            node.form = CreateForm::Ttl(3_600_000)
        })?;
        for _ in 0..5 {
            source.create("/app/queue/item-", b"", CreateMode::PersistentSequential)?;
            source.create("/app/locks/lock-", b"", CreateMode::EphemeralSequential)?;
        }
        source.delete("/app/queue/item-0000000004")?;
        source.delete("/app/locks/lock-0000000000")?;

        let dry = summary(cluster, &from, &["--dry-run"])?;
        ensure!(holdfast_client(cluster)?.children("/")? == ["zookeeper"], "{dry}");
        let first = summary(cluster, &from, &[])?;
        ensure!(first["imported"] == 15 && dry["imported"] == 15, "{first} {dry}");
        ensure!(
            first["skipped_ephemerals"] == 4 && first["changed_during_copy"] == 0,
            "{first}"
        );
        let mut copy = holdfast_client(cluster)?;
        let names = [
            "queue",
            "queue/item-0000000003",
            "größe \"1\"",
            "null",
            "empty",
            "large",
            "container",
            "ttl",
        ];
        for path in names
            .map(|name| format!("/app/{name}"))
            .iter()
            .map(String::as_str)
            .chain(["/", "/app"])
        {
            expect_same(&mut source, &mut copy, path)?;
        }

        // The copy is what ZooKeeper has once the ephemeral nodes are gone.
        source.close()?;
        let mut source = client_as(&from, BOB)?;
        ensure!(copy.children("/app/locks")?.is_empty());
        ensure!(copy.get("/app/locks")?.1.cversion == source.get("/app/locks")?.1.cversion);
        let again = summary(cluster, &from, &[])?;
        ensure!(again["imported"] == 0 && again["unchanged"] == 15, "{again}");

        source.delete("/old")?;
        import(cluster, &from, &[])?
            .expect_code(1)?
            .expect_text("Holdfast has /old")?;
        copy.delete("/old")?;
        source.delete("/app/queue/item-0000000003")?;
        import(cluster, &from, &[])?
            .expect_code(1)?
            .expect_text("already has /app/queue")?;
        copy.delete("/app/queue/item-0000000003")?;
        import(cluster, &from, &[])?
            .expect_code(0)?
            .expect_text("become persistent")?;

        copy.set("/app/empty", b"from a client")?;
        create_all(&mut source, &["/new"])?;
        import(cluster, &from, &[])?
            .expect_code(1)?
            .expect_text("already has /app/empty")?;
        ensure!(copy.get("/app/empty")?.0 == b"from a client"[..] && copy.exists("/new", false)?.is_none());
        import(cluster, &from, &["--path", "/new"])?.expect_code(0)?;
        expect_same(&mut source, &mut copy, "/new")?;

        for prefix in ["/app/queue/item-", "/app/locks/lock-", "/app/next-"] {
            let expected = source.create(prefix, b"", CreateMode::PersistentSequential)?;
            let found = copy.create(prefix, b"", CreateMode::PersistentSequential)?;
            ensure!(found == expected, "{found} in Holdfast, {expected} in ZooKeeper");
            ensure!(copy.get(&found)?.1.czxid > copy.get("/new")?.1.czxid);
        }
        Ok(())
    });
}

#[test]
#[ignore = "needs ZooKeeper"]
fn zookeeper_import_authenticates_and_names_unreadable_nodes() {
    with_cluster("zookeeper-import-secure", ensemble(), |cluster| {
        let home = cluster.home();
        binary::run(home, &["certificates", "tls"], SOON)?.expect_code(0)?;
        let port = test_kit::ports::free_port()?;
        let settings = vec![
            "serverCnxnFactory=org.apache.zookeeper.server.NettyServerCnxnFactory".to_owned(),
            format!("secureClientPort={port}"),
            "secureClientPortAddress=127.0.0.1".to_owned(),
            format!("ssl.keyStore.location={}/tls/rest.pem", home.display()),
            format!("ssl.trustStore.location={}/tls/rest-ca.pem", home.display()),
        ];
        let options = PeerOptions {
            settings,
            ..PeerOptions::default()
        };
        let peer = ZooKeeperPeer::start_with(home, 1, options)?;
        let from = peer.connect_string();
        let mut source = client_as(&from, SUPER_DIGEST)?;
        create_all(&mut source, &["/prod", "/prod/tls"])?;
        for (path, acl) in [
            ("/prod/digest", vec![of_bob()]),
            ("/prod/masked", vec![of_bob(), entry(READ, "world", "anyone")]),
            ("/prod/sasl", vec![entry(ALL, "sasl", SASL_USER), of_bob()]),
        ] {
            create(&mut source, path, CreateMode::Persistent, |node| node.acl = acl)?;
        }
        let refused = import(cluster, &from, &[])?.expect_code(1)?;
        refused.expect_text("deny access to /prod/digest, /prod/masked, /prod/sasl.")?;
        import(cluster, &format!("{from}/none"), &[])?
            .expect_code(1)?
            .expect_text("/none does not exist")?;
        ensure!(holdfast_client(cluster)?.children("/")? == ["zookeeper"]);

        let chrooted = format!("{from}/prod");
        let sasl = ["--path", "/sasl", "--sasl-file", "sasl"];
        std::fs::write(home.join("sasl"), format!("{SASL_USER}:wrong\n"))?;
        import(cluster, &chrooted, &sasl)?
            .expect_code(1)?
            .expect_text("failed to authenticate")?;
        std::fs::write(home.join("sasl"), format!("{SASL_USER}:{SASL_PASSWORD}\n"))?;
        ensure!(summary(cluster, &chrooted, &sasl)?["imported"] == 2);

        let secure = format!("127.0.0.1:{port}/prod/tls");
        import(cluster, &secure, &[])?
            .expect_code(1)?
            .expect_text("needs --tls")?;
        let tls = |authority| ["--keystore", "tls/client.pem", "--truststore", authority];
        import(cluster, &secure, &tls("tls/internal-ca.pem"))?
            .expect_code(1)?
            .expect_text("certificate")?;
        ensure!(summary(cluster, &secure, &tls("tls/rest-ca.pem"))?["imported"] == 1);

        std::fs::write(home.join("digest"), BOB)?;
        ensure!(summary(cluster, &chrooted, &["--digest-file", "digest"])?["imported"] == 2);
        let mut source = client_as(&from, SUPER_DIGEST)?;
        let mut copy = holdfast_client(cluster)?;
        for path in ["/prod", "/prod/digest", "/prod/masked", "/prod/sasl", "/prod/tls"] {
            expect_same(&mut source, &mut copy, path)?;
        }
        Ok(())
    });
}

#[test]
#[ignore = "needs ZooKeeper"]
fn zookeeper_import_copies_100_000_children_and_reports_a_changing_source() {
    with_cluster("zookeeper-import-large", ensemble(), |cluster| {
        let peer = ZooKeeperPeer::start(cluster.home(), 1)?;
        let from = peer.connect_string();
        let mut source = ZooKeeperClient::connect(&from)?;
        create_all(&mut source, &["/wide", "/busy"])?;
        let thousand_below = |parent: &str| {
            let child = CreateRequest::new(
                format!("{parent}/child-"),
                "data",
                CreateMode::PersistentSequential,
            );
            WriteRequest::Multi(vec![WriteRequest::Create(child); 1000])
        };
        for parent in std::iter::repeat_n("/wide", 100).chain(["/busy"]) {
            match source.expect(thousand_below(parent))? {
                Reply::Multi(results) if matches!(results[0], MultiResult::Path(_)) => {}
                other => bail!("failed to fill {parent}: {other:?}"),
            }
        }

        let is_done = AtomicBool::new(false);
        let busy = std::thread::scope(|scope| {
            let writer = scope.spawn(|| -> Result<()> {
                // Pipelined, so that the source always has a write to apply.
                let write = || test_kit::zookeeper::client::set_data("/busy", b"changing");
                source.send_all(std::iter::repeat_with(write).take(16))?;
                while !is_done.load(Ordering::Relaxed) {
                    source.call(write())??;
                }
                Ok(())
            });
            let said = import(cluster, &from, &["--path", "/busy"]);
            is_done.store(true, Ordering::Relaxed);
            writer.join().ok().context("the writer has panicked")??;
            said
        })?;
        busy.expect_code(0)?
            .expect_text("the source changed during each of 3 reads, last at /busy.")?;

        let wide = summary(cluster, &from, &["--path", "/wide"])?;
        ensure!(wide["imported"] == 100_001, "{wide}");
        let mut source = ZooKeeperClient::connect(&from)?;
        let mut copy = holdfast_client(cluster)?;
        ensure!(copy.children("/wide")? == source.children("/wide")?);
        for path in ["/wide", "/wide/child-0000000000", "/wide/child-0000099999"] {
            expect_same(&mut source, &mut copy, path)?;
        }
        Ok(())
    });
}
