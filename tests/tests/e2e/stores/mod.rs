//! Every kind of storage: the conformance suite, refused identities, missing guarantees, and a cluster on each.

mod conformance;
mod destroyed_uploads;

use crate::savepoints::{drain_and_check, endless};
use anyhow::{Context, Result, ensure};
use bytes::Bytes;
use holdfast_common::config::Configuration;
use holdfast_common::{ClusterId, layout};
use holdfast_storage::object_store::{ObjectStoreExt, WriteMultipart};
use holdfast_storage::{ObjectLocation, SnapshotStore, StorageError};
use serde_json::json;
use std::time::Duration;
use test_kit::azure::{self, Container};
use test_kit::binary::{self, Said};
use test_kit::cluster::{Cluster, Options};
use test_kit::google::{BucketFault, GoogleBucket, SERVICE_ACCOUNT};
use test_kit::hdfs::{HdfsDirectory, HdfsServer, datanodes};
use test_kit::s3::Bucket;
use test_kit::store::Store;
use test_kit::wait::{self, SOON};
use tokio::runtime::Runtime;

/// Runs `config check --try-storage` with a server's settings, overridden by `more`.
fn try_storage(server: &dyn Store, url: &str, more: &[(&str, &str)]) -> Result<Said> {
    let settings = server.settings();
    let settings = settings.iter().map(|(key, value)| (key.as_str(), value.as_str()));
    let flags: Vec<String> = settings
        .chain(more.iter().copied())
        .chain([("execution.checkpointing.dir", url)])
        .map(|(key, value)| format!("-D{key}={value}"))
        .collect();
    let mut args = vec!["config", "check", "--try-storage"];
    args.extend(flags.iter().map(String::as_str));
    binary::run(&std::env::temp_dir(), &args, SOON)
}

/// A job stops with a savepoint in the store, and its successor survives the loss of all coordinators' disks.
fn a_cluster_keeps_its_snapshots_in(server: &dyn Store, name: &str) -> Result<()> {
    let mut cluster = Cluster::start(name, server.as_storage(Options::relaxed()))?;
    let local = cluster.home().join("savepoints").display().to_string();
    let spec = endless(&cluster.home().join("out")).set("execution.checkpointing.savepoint-dir", &local);
    let first = cluster.submit_running(&spec.sql())?;
    cluster.wait_checkpoints(&first, 2)?;
    let target = json!({ "targetDirectory": server.url("savepoints") });
    let stop = cluster.operate(&first, "stop", &target.to_string())?;
    cluster.wait_state(&first, "FINISHED", SOON)?;
    ensure!(
        server
            .list("savepoints/")?
            .iter()
            .any(|name| name.ends_with("/_metadata"))
    );
    let savepoint = stop["location"]
        .as_str()
        .context("the savepoint has no location")?;
    let second =
        cluster.submit_running(&spec.clone().set("execution.state-recovery.path", savepoint).sql())?;
    cluster.wait_checkpoints(&second, 2)?;
    crate::recover::lose_disks(&mut cluster)?;
    cluster.cli(&["recover"])?.expect_code(0)?;
    cluster.wait_running(&second)?;
    cluster.wait_checkpoints(&second, 1)?;
    drain_and_check(&cluster, &second, &spec)?;
    cluster.down()
}

#[test]
fn a_directory_and_memory_conform() -> Result<()> {
    let directory = tempfile::tempdir()?;
    conformance::run(&directory.path().display().to_string(), &Configuration::new())?;
    conformance::run("memory://conformance/some/prefix/", &Configuration::new())
}

#[test]
fn the_mock_of_google_conforms() -> Result<()> {
    conformance::on_server(&GoogleBucket::start()?)
}

#[test]
#[ignore = "needs MinIO"]
fn minio_conforms() -> Result<()> {
    conformance::on_server(&Bucket::on_minio()?)
}

#[test]
#[ignore = "needs Azurite"]
fn azurite_conforms() -> Result<()> {
    conformance::on_server(&Container::new()?)
}

#[test]
#[ignore = "needs HDFS"]
fn hdfs_conforms() -> Result<()> {
    conformance::on_server(&HdfsDirectory::new()?)
}

#[test]
fn a_cluster_runs_on_the_mock_of_google() -> Result<()> {
    a_cluster_keeps_its_snapshots_in(&GoogleBucket::start()?, "on-google")
}

#[test]
fn recover_waits_until_the_new_cluster_has_marked_the_store() -> Result<()> {
    let bucket = GoogleBucket::start()?;
    let mut cluster = Cluster::start("recover-unmarked", bucket.as_storage(Options::relaxed()))?;
    let job = cluster.submit_running(&endless(&cluster.home().join("out")).sql())?;
    cluster.wait_checkpoints(&job, 2)?;
    bucket.set_fault(Some(BucketFault::IgnoresPreconditions));
    crate::recover::lose_disks(&mut cluster)?;
    let logs: Vec<_> = std::fs::read_dir(cluster.dir().join("log"))?.collect::<Result<_, _>>()?;
    wait::until_true("a failed attempt to mark the store", SOON, || {
        let mut texts = logs.iter().flat_map(|log| std::fs::read_to_string(log.path()));
        Ok(texts.any(|text| text.contains("snapshot storage is not usable")))
    })?;
    // The leader's next attempt comes a second later.
    bucket.set_fault(None);
    cluster.cli(&["recover"])?.expect_code(0)?;
    cluster.wait_running(&job)?;
    cluster.down()
}

#[test]
#[ignore = "needs Azurite"]
fn a_cluster_runs_on_azurite() -> Result<()> {
    a_cluster_keeps_its_snapshots_in(&Container::new()?, "on-azurite")
}

#[test]
#[ignore = "needs HDFS"]
fn a_cluster_runs_on_hdfs() -> Result<()> {
    a_cluster_keeps_its_snapshots_in(&HdfsDirectory::new()?, "on-hdfs")
}

#[test]
fn a_store_without_a_guarantee_is_refused_unless_it_is_in_use() -> Result<()> {
    let cluster = ClusterId(7);
    for (fault, finding) in [
        (
            BucketFault::IgnoresPreconditions,
            "ignores x-goog-if-generation-match",
        ),
        (
            BucketFault::StaleReads,
            "does not return an object that was just written",
        ),
        (
            BucketFault::StaleListings,
            "does not list an object that was just written",
        ),
    ] {
        let bucket = GoogleBucket::start()?;
        let store = SnapshotStore::open(&bucket.url(""), &Configuration::from_pairs(bucket.settings())?)?;
        let runtime = Runtime::new()?;
        bucket.set_fault(Some(fault));
        let refusal = runtime.block_on(store.mark(cluster, &[]));
        ensure!(
            matches!(&refusal, Err(StorageError::Invalid(text)) if text.contains(finding)),
            "{refusal:?}"
        );
        assert_eq!(bucket.list("")?, Vec::<String>::new());
        if fault == BucketFault::IgnoresPreconditions {
            bucket.put("known", b"a manifest")?;
            runtime.block_on(store.mark(cluster, &["known".to_owned()]))?;
            bucket.get(&layout::mark(cluster))?;
            runtime.block_on(store.mark(cluster, &[]))?;
        }
    }
    Ok(())
}

#[test]
fn config_check_names_what_a_service_account_is_missing() -> Result<()> {
    let bucket = GoogleBucket::start()?;
    let url = bucket.url("checkpoints");
    try_storage(&bucket, &url, &[])?
        .expect_code(0)?
        .expect_text("create-if-absent work")?;
    assert_eq!(bucket.list("")?, Vec::<String>::new());
    let said = try_storage(&bucket, "gs://other/checkpoints", &[])?;
    said.expect_code(1)?.expect_text("the bucket does not exist")?;
    let identity = format!(
        "the service account '{SERVICE_ACCOUNT}' in the key file {}",
        bucket.key_file().display()
    );
    for permission in [
        "storage.objects.create",
        "storage.objects.get",
        "storage.objects.list",
        "storage.objects.delete",
    ] {
        bucket.set_fault(Some(BucketFault::Denies(permission)));
        let said = try_storage(&bucket, &url, &[])?.expect_code(1)?;
        said.expect_text(&format!("access is denied to {identity}"))?;
        said.expect_text(&format!("it needs {permission}"))?;
    }
    bucket.set_fault(Some(BucketFault::RevokedKey));
    let said = try_storage(&bucket, &url, &[])?.expect_code(1)?;
    said.expect_text(&format!("authentication failed for {identity}"))
}

#[test]
#[ignore = "needs Azurite"]
fn config_check_names_what_azures_credentials_are_missing() -> Result<()> {
    let container = Container::new()?;
    let url = container.url("checkpoints");
    let wasb = url.replace("abfs:", "wasb:").replace(".dfs.", ".blob.");
    let key = format!(
        "fs.azure.sas.{}.{}.blob.core.windows.net",
        container.name,
        azure::ACCOUNT
    );
    let hour = Duration::from_secs(3600);
    for (permissions, lifetime, code, text) in [
        ("rwdl", hour, 0, "create-if-absent work"),
        ("rdl", hour, 1, "the SAS permission Write"),
        ("wdl", hour, 1, "the SAS permission Read"),
        ("rwd", hour, 1, "the SAS permission List"),
        ("rwl", hour, 1, "the SAS permission Delete"),
        ("rwdl", Duration::ZERO, 1, "the SAS token from 'fs.azure.sas."),
    ] {
        let token = azure::shared_access_signature(Some(&container.name), permissions, lifetime)?;
        let said = try_storage(&container, &wasb, &[(&key, &token)])?.expect_code(code)?;
        said.expect_text(text)?;
        ensure!(
            !said.stdout.contains("sig=") && !said.stderr.contains("sig="),
            "{said}"
        );
    }
    let key = format!("fs.azure.account.key.{}.dfs.core.windows.net", azure::ACCOUNT);
    let said = try_storage(&container, &url, &[(&key, "d3Jvbmcta2V5")])?.expect_code(1)?;
    said.expect_text(&format!("the account key from '{key}'"))?;
    ensure!(
        !said.stdout.contains("d3Jvbmcta2V5") && !said.stderr.contains("d3Jvbmcta2V5"),
        "{said}"
    );
    let said = try_storage(&container, &url.replace(&container.name, "other"), &[])?;
    said.expect_code(1)?.expect_text("does not exist; create it")
}

#[test]
#[ignore = "needs HDFS"]
fn config_check_names_a_missing_permission_on_hdfs() -> Result<()> {
    let directory = HdfsDirectory::new()?;
    // The NameNodes are those of fs.defaultFS.
    let url = format!("hdfs://{}/checkpoints", directory.path);
    try_storage(&directory, &url, &[])?.expect_code(0)?;
    let path = format!("{}/checkpoints", directory.path);
    directory.server.create_directory(&path, "hdfs", "755")?;
    let said = try_storage(&directory, &url, &[])?.expect_code(1)?;
    said.expect_text("it needs write and execute permission on the directory")
}

#[test]
#[ignore = "needs HDFS"]
fn hdfs_is_used_through_safe_mode_and_the_loss_of_a_namenode() -> Result<()> {
    let server = HdfsServer::start(&[])?;
    let directory = server.directory()?;
    let store = SnapshotStore::open(
        &directory.url(""),
        &Configuration::from_pairs(directory.settings())?,
    )?;
    let runtime = Runtime::new()?;
    let put = |path: &str| runtime.block_on(store.put_new(path, Bytes::from_static(b"state")));
    let first = put("first")?;
    server.set_safe_mode(true)?;
    let refused = put("second");
    ensure!(
        matches!(refused, Err(StorageError::Unavailable(_))),
        "{refused:?}"
    );
    server.set_safe_mode(false)?;
    server.failover()?;
    let second = wait::until("a write after the failover", SOON, || Ok(Some(put("second")?)))?;
    server.crash_namenode()?;
    let third = wait::until("a write after the crash", SOON, || Ok(Some(put("third")?)))?;
    for object in [first, second, third] {
        wait::until("a read", SOON, || Ok(Some(runtime.block_on(store.get(&object))?)))?;
    }
    Ok(())
}

#[test]
#[ignore = "needs HDFS"]
fn hdfs_is_used_without_one_of_three_or_five_datanodes() -> Result<()> {
    for count in ["3", "5"] {
        let server = HdfsServer::start(&datanodes(count))?;
        let directory = server.directory()?;
        let config = Configuration::from_pairs(directory.settings())?;
        let store = SnapshotStore::open(&directory.url(""), &config)?;
        let location = ObjectLocation::open(store.url(), store.settings())?;
        let content = |length: usize| Bytes::from_iter((0..length).map(|at| (at % 251) as u8));
        let runtime = Runtime::new()?;
        let mut objects = vec![runtime.block_on(store.put_new("before", content(10)))?];
        server.stop_datanode()?;
        // The larger ones have several blocks of the default size.
        for length in (0..20).chain([9 << 20]) {
            objects.push(runtime.block_on(store.put_new(&format!("put-{length}"), content(length)))?);
        }
        for length in [10, 25 << 20] {
            let (name, body) = (format!("upload-{length}"), content(length));
            runtime.block_on(async {
                let mut upload =
                    WriteMultipart::new(location.store.put_multipart(&location.join(&name)?).await?);
                upload.write(&body);
                upload.finish().await.map_err(anyhow::Error::from)
            })?;
            objects.push(holdfast_storage::object_ref(&name, &body));
        }
        for object in &objects {
            runtime.block_on(store.get(object))?;
            ensure!(server.replication(&format!("{}/{}", directory.path, object.path))? == 3);
        }
        wait::until_true("the deletion of the failed tries", SOON, || {
            Ok(directory.list("")?.len() == objects.len())
        })?;
    }
    Ok(())
}
