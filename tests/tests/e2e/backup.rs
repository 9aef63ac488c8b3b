//! `holdfast backup`, and `holdfast recover` of the catalogs, the key-value store and ZooKeeper's tree from each source.

use crate::recover::lose_disks;
use anyhow::{Context, Result, ensure};
use holdfast_tree::acl::digest_identity;
use holdfast_tree::wire::{CreateForm, CreateMode, CreateRequest, ReadRequest, Reply, WriteRequest};
use hyper::Method;
use serde_json::Value;
use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;
use test_kit::binary::{self, Said};
use test_kit::cluster::{Cluster, Options, with_cluster};
use test_kit::flink::ensemble::GatewayProcess;
use test_kit::rest::Call;
use test_kit::wait::{self, LATER, SOON};
use test_kit::zookeeper::ZooKeeperClient;
use test_kit::zookeeper::client::get_data;
use test_kit::zookeeper::peer::ZooKeeperPeer;

const SECRET: &str = "wr1tten0ut";
const BACKUP_INTERVAL: &str = "high-availability.backup.interval";
const CATALOG: &str = "CREATE CATALOG shop WITH ('type' = 'holdfast'); USE CATALOG shop;
    CREATE TABLE ticks (n INT) WITH ('connector' = 'datagen', 'rows-per-second' = '10');
    CREATE TABLE nowhere (n INT) WITH ('connector' = 'blackhole');
    CREATE VIEW guarded AS SELECT * FROM (SELECT n, CAST(n AS STRING) AS passwd FROM ticks)
    WHERE passwd = 'wr1tten0ut' OR n > 0;";
const JOB: &str = "SET 'execution.checkpointing.interval' = '500 ms';
    USE CATALOG shop; INSERT INTO nowhere SELECT n FROM guarded;";

fn client(cluster: &Cluster) -> Result<ZooKeeperClient> {
    wait::until("a session", SOON, || {
        Ok(Some(ZooKeeperClient::connect(
            &cluster.zookeeper_addresses()?[0],
        )?))
    })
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

/// Eight nodes of all kinds that outlive a session. One is larger than a chunk of a restore.
fn plant(client: &mut ZooKeeperClient, root: &str) -> Result<()> {
    let path = |name: &str| format!("{root}/{name}");
    create(client, root, CreateMode::Persistent, |node| node.data = None)?;
    create(client, &path("größe"), CreateMode::Persistent, |node| {
        let mut entry = node.acl[0].clone();
        entry.scheme = "digest".to_owned();
        entry.id = digest_identity(b"bob:builder").id;
        node.acl.push(entry);
    })?;
    create(client, &path("container"), CreateMode::Container, |node| {
        node.form = CreateForm::Container
    })?;
    create(client, &path("container/child"), CreateMode::Persistent, |_| {})?;
    create(client, &path("ttl"), CreateMode::Ttl, |node| {
        node.form = CreateForm::Ttl(3_600_000)
    })?;
    client.create(&path("large"), &vec![7; 900_000], CreateMode::Persistent)?;
    for _ in 0..3 {
        client.create(&path("item-"), b"", CreateMode::PersistentSequential)?;
    }
    client.delete(&path("item-0000000005"))?;
    client.set(&path("ttl"), b"second version").map(drop)
}

/// Data, ACL and `Stat` of a subtree's nodes.
fn subtree(client: &mut ZooKeeperClient, root: &str) -> Result<BTreeMap<String, [Reply; 2]>> {
    client.sync()?;
    let mut nodes = BTreeMap::new();
    let mut open = vec![root.to_owned()];
    while let Some(path) = open.pop() {
        open.extend(
            client
                .children(&path)?
                .iter()
                .map(|name| format!("{path}/{name}")),
        );
        let replies = [
            client.expect(get_data(&path))?,
            client.expect(ReadRequest::GetAcl { path: path.clone() })?,
        ];
        nodes.insert(path, replies);
    }
    Ok(nodes)
}

/// Only a container is deleted with its last child.
fn expect_container(client: &mut ZooKeeperClient, root: &str) -> Result<()> {
    client.delete(&format!("{root}/container/child"))?;
    wait::until_true("the container's deletion", SOON, || {
        Ok(client.exists(&format!("{root}/container"), false)?.is_none())
    })
}

fn quick_sweeps(options: Options) -> Options {
    options
        .with_zookeeper()
        .set("zookeeper.container.check-interval", "200 ms")
}

/// Returns the revision.
fn put(cluster: &Cluster, key: &str, value: &'static str) -> Result<u64> {
    let call = Call::new(Method::PUT, format!("/v1/kv/{key}")).body(value);
    cluster.rest().call(&call, SOON)?.ok()?.json()?["revision"]
        .as_u64()
        .context("no revision")
}

fn define(cluster: &Cluster) -> Result<Value> {
    std::fs::write(cluster.home().join("catalog.sql"), CATALOG)?;
    cluster.cli(&["run", "catalog.sql"])?.expect_code(0)?;
    definitions(cluster)
}

fn definitions(cluster: &Cluster) -> Result<Value> {
    Ok(cluster.rest().get("/v1/catalog", SOON)?["definitions"].take())
}

fn at_follower(cluster: &Cluster, args: &[&str]) -> Result<Said> {
    let rest = cluster.followers()?[0].rest.clone().context("no REST address")?;
    binary::run(cluster.home(), &[args, &["--rest", &rest]].concat(), LATER)
}

#[test]
fn a_backup_file_brings_everything_back_through_a_follower() {
    let options = quick_sweeps(Options::sized(3, 1)).set(BACKUP_INTERVAL, "0");
    with_cluster("backup-file", options, |cluster| {
        let catalog = define(cluster)?;
        let job = cluster.submit_running(JOB)?;
        put(cluster, "key", "saved")?;
        let mut old = client(cluster)?;
        plant(&mut old, "/app")?;
        old.create("/lock", b"", CreateMode::Ephemeral)?;
        let tree = subtree(&mut old, "/app")?;
        let file = cluster.home().join("saved");
        std::fs::write(&file, "an older backup")?;
        std::os::unix::fs::symlink(&file, cluster.home().join("link"))?;
        at_follower(cluster, &["backup", "link"])?
            .expect_code(0)?
            .expect_text("1 job, 5 catalog definitions, 1 key and 8 znodes")?;
        ensure!(file.metadata()?.permissions().mode() & 0o077 == 0);
        let lost_revision = put(cluster, "key", "lost")?;
        old.set("/app", b"lost")?;
        let checkpoint = cluster.wait_checkpoints(&job, 2)?.latest;
        lose_disks(cluster)?;

        let whole = std::fs::read(&file)?;
        let mut flipped = whole.clone();
        flipped[whole.len() / 2] ^= 1;
        for corrupt in [&flipped[..], &whole[..whole.len() - 1]] {
            std::fs::write(cluster.home().join("corrupt"), corrupt)?;
            cluster
                .cli(&["recover", "--from-backup", "corrupt"])?
                .expect_code(2)?
                .expect_text("checksum mismatch")?;
        }
        cluster.cli(&["recover", "--start-empty"])?.expect_code(0)?;
        let gateway = GatewayProcess::start(cluster)?;
        let mut early = ZooKeeperClient::connect(&gateway.address)?;
        early.create("/own", b"", CreateMode::Persistent)?;
        let recover = ["recover", "--from-backup", "saved"];
        cluster
            .cli(&recover)?
            .expect_code(1)?
            .expect_text("nothing was changed: this cluster is in use")?;
        early.delete("/own")?;
        let dry_run = cluster
            .cli(&[&recover[..], &["--dry-run", "-o", "json"]].concat())?
            .expect_code(0)?;
        let plan: Value = serde_json::from_str(&dry_run.stdout)?;
        ensure!(
            plan["jobs"][0]["checkpoint"].as_u64() >= Some(checkpoint),
            "{plan}"
        );
        ensure!(early.children("/")? == ["zookeeper"]);

        let said = at_follower(cluster, &recover)?.expect_code(0)?;
        for text in [
            "restored 5 catalog definitions, 1 key and 8 znodes",
            "1 ephemeral node",
            "1 job to resume",
        ] {
            said.expect_text(text)?;
        }
        early.wait_closed()?;
        for address in [cluster.zookeeper_addresses()?, vec![gateway.address.clone()]].concat() {
            ensure!(old.resume(&address)?.is_none(), "{address} has the old session");
            let mut new = ZooKeeperClient::connect(&address)?;
            ensure!(
                subtree(&mut new, "/app")? == tree && new.children("/")? == ["app", "zookeeper"],
                "{address}"
            );
        }
        let key = cluster.rest().get("/v1/kv/key", SOON)?;
        ensure!(
            key["value"] == "saved" && key["revision"].as_u64() > Some(lost_revision),
            "{key}"
        );
        ensure!(definitions(cluster)? == catalog);
        cluster.wait_running(&job)?;
        expect_container(&mut client(cluster)?, "/app")?;
        cluster
            .cli(&recover)?
            .expect_code(0)?
            .expect_text("an earlier run has restored")?;
        ensure!(client(cluster)?.exists("/app/container", false)?.is_none());
        cluster.wait_coordinators_agree()
    });
}

/// Those of the only cluster that has any, oldest first.
fn stored_backups(cluster: &Cluster) -> Result<Vec<PathBuf>> {
    let clusters = std::fs::read_dir(cluster.dir().join("checkpoints"))?.flatten();
    let entries = clusters
        .filter_map(|dir| dir.path().join("backups").read_dir().ok())
        .flatten()
        .flatten();
    let mut paths: Vec<PathBuf> = entries.map(|entry| entry.path()).collect();
    paths.retain(|path| !path.to_string_lossy().contains('#'));
    paths.sort();
    Ok(paths)
}

#[test]
fn failed_backups_are_a_problem_until_one_is_stored() {
    with_cluster(
        "backup-fails",
        Options::sized(1, 0).set(BACKUP_INTERVAL, "100 ms"),
        |cluster| {
            let severity = || {
                let problems = cluster.rest().get("/problems", SOON)?;
                let mut all = problems["problems"].as_array().context("no problems")?.iter();
                anyhow::Ok(
                    all.find(|problem| problem["kind"] == "backups-fail")
                        .map(|problem| problem["severity"].clone()),
                )
            };
            put(cluster, "key", "first")?;
            let first = wait::until("a backup", SOON, || Ok(stored_backups(cluster)?.pop()))?;
            let dir = first.parent().context("no directory")?;
            std::fs::rename(dir, dir.with_extension("aside"))?;
            // The leader replaces a backup that is gone, and creates the directory for it.
            wait::until("a file in the directory's place", SOON, || {
                std::fs::remove_dir_all(dir).ok();
                Ok(Some(std::fs::write(dir, "not a directory")?))
            })?;
            put(cluster, "key", "second")?;
            wait::until_true("an error", SOON, || Ok(severity()? == Some("error".into())))?;
            std::fs::remove_file(dir)?;
            wait::until_true("the problem's end", SOON, || Ok(severity()?.is_none()))?;
            ensure!(stored_backups(cluster)?.len() == 1);
            Ok(())
        },
    );
}

#[test]
fn the_leaders_backups_are_masked_and_a_corrupt_one_is_passed_over() {
    let options = Options::sized(1, 0)
        .with_zookeeper()
        .set(BACKUP_INTERVAL, "100 ms");
    with_cluster("backup-storage", options, |cluster| {
        define(cluster)?;
        plant(&mut client(cluster)?, "/app")?;
        let tree = subtree(&mut client(cluster)?, "/app")?;
        for value in ["older value", "newer value"] {
            put(cluster, "key", value)?;
            wait::until_true(format!("a backup with the {value}"), SOON, || {
                let newest = std::fs::read(stored_backups(cluster)?.pop().context("there is none")?)?;
                let text = String::from_utf8_lossy(&newest);
                ensure!(!text.contains(SECRET), "it has the secret");
                Ok(text.contains(value))
            })?;
        }
        lose_disks(cluster)?;
        let before = stored_backups(cluster)?;
        let newest = before.last().context("no backup")?;
        std::fs::write(newest, &std::fs::read(newest)?[..500])?;

        let said = cluster.cli(&["recover"])?.expect_code(1)?;
        for text in [
            "is refused",
            "restored 4 catalog definitions, 1 key and 8 znodes",
            "masked secrets in view",
        ] {
            said.expect_text(text)?;
        }
        ensure!(subtree(&mut client(cluster)?, "/app")? == tree);
        ensure!(cluster.rest().get("/v1/kv/key", SOON)?["value"] == "older value");
        wait::until_true("a backup of the new cluster", SOON, || {
            Ok(stored_backups(cluster)?.len() > before.len())
        })?;
        ensure!(stored_backups(cluster)?.starts_with(&before));
        Ok(())
    });
}

fn modification_times(path: &Path) -> Result<BTreeMap<PathBuf, SystemTime>> {
    let mut times = BTreeMap::from([(path.to_owned(), path.metadata()?.modified()?)]);
    for entry in path.read_dir().into_iter().flatten() {
        times.extend(modification_times(&entry?.path())?);
    }
    Ok(times)
}

/// The coordinator dies before it has saved the commit index of the last write.
#[test]
fn one_disk_has_every_acknowledged_write_and_needs_no_snapshot_storage() {
    with_cluster("backup-disk", Options::sized(1, 0).with_zookeeper(), |cluster| {
        let mut old = client(cluster)?;
        plant(&mut old, "/app")?;
        let tree = subtree(&mut old, "/app")?;
        put(cluster, "last", "acknowledged")?;
        cluster.kill_all()?;
        std::fs::remove_dir_all(cluster.dir().join("checkpoints"))?;
        let disk = lose_disks(cluster)?.join("coordinator-1");
        let before = modification_times(&disk)?;
        let path = disk.to_string_lossy();
        let recover = ["recover", "--from-disk", &path];
        cluster
            .cli(&recover)?
            .expect_code(2)?
            .expect_text("cannot be fenced")?;
        cluster
            .cli(&[&recover[..], &["--old-coordinators-gone"]].concat())?
            .expect_code(0)?
            .expect_text("is not fenced")?;
        ensure!(
            modification_times(&disk)? == before,
            "the disk has been written to"
        );
        cluster.kill_all()?;
        cluster.up()?;
        ensure!(subtree(&mut client(cluster)?, "/app")? == tree);
        ensure!(cluster.rest().get("/v1/kv/last", SOON)?["value"] == "acknowledged");
        Ok(())
    });
}

#[test]
#[ignore = "needs ZooKeeper"]
fn zookeeper_starts_from_an_export_and_its_files_are_imported() {
    with_cluster("backup-export", quick_sweeps(Options::sized(1, 0)), |cluster| {
        let mut old = client(cluster)?;
        plant(&mut old, "/app")?;
        old.create("/lock", b"", CreateMode::Ephemeral)?;
        let data_dir = "zookeeper-1/data";
        cluster
            .cli(&["zookeeper", "export", data_dir])?
            .expect_code(0)?
            .expect_text("1 TTL node")?;
        cluster
            .cli(&["zookeeper", "export", data_dir])?
            .expect_code(2)?
            .expect_text("is not empty")?;

        let mut peer = ZooKeeperPeer::start(cluster.home(), 1)?;
        ensure!(old.resume(&peer.address(0))?.is_none());
        let mut real = ZooKeeperClient::connect(&peer.address(0))?;
        ensure!(subtree(&mut real, "/app")? == subtree(&mut old, "/app")?);
        ensure!(real.children("/")? == ["app", "zookeeper"]);
        ensure!(real.create("/app/item-", b"", CreateMode::PersistentSequential)? == "/app/item-0000000007");
        expect_container(&mut real, "/app")?;
        // Only its transaction log has these.
        plant(&mut real, "/app/later")?;
        let mut brief = ZooKeeperClient::connect(&peer.address(0))?;
        brief.create("/app/later/lock", b"", CreateMode::Ephemeral)?;
        brief.close()?;
        let tree = subtree(&mut real, "/app")?;
        peer.kill(0);

        lose_disks(cluster)?;
        // A slow run has stored a backup.
        cluster.cli(&["recover", "--start-empty"])?.expect_code(0)?;
        let import = ["zookeeper", "import", "--from-snapshot", data_dir];
        cluster
            .cli(&import)?
            .expect_code(0)?
            .expect_text("imported 15;")?;
        cluster.cli(&import)?.expect_code(0)?.expect_text("imported 0;")?;
        let mut new = client(cluster)?;
        ensure!(subtree(&mut new, "/app")? == tree);
        expect_container(&mut new, "/app/later")?;
        cluster
            .cli(&["zookeeper", "export", "again"])?
            .expect_code(0)?
            .expect_text("2 TTL nodes")
    });
}
