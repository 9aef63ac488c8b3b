//! MinIO destroys an upload if a worker dies while it commits. The commit repeats that upload, and the job runs on.

use anyhow::{Result, ensure};
use std::path::PathBuf;
use std::time::{Duration, Instant};
use test_kit::cluster::{Cluster, Options};
use test_kit::output::check_numbers_job;
use test_kit::s3::OwnMinio;
use test_kit::script::Numbers;
use test_kit::store::Store;
use test_kit::wait::LATER;

#[test]
#[ignore = "needs MinIO"]
fn an_upload_with_lost_parts_is_repeated() -> Result<()> {
    check("lost-parts", "part.*.meta")
}

#[test]
#[ignore = "needs MinIO"]
fn a_lost_upload_is_repeated() -> Result<()> {
    check("lost-uploads", "xl.meta")
}

fn check(name: &str, lost_files: &str) -> Result<()> {
    let minio = OwnMinio::start()?;
    let bucket = &minio.bucket;
    let mut cluster = Cluster::start(name, bucket.as_storage(Options::relaxed()))?;
    let local = Numbers::lasting(15, &cluster.home().join("out"));
    let remote = Numbers {
        raw: PathBuf::from(bucket.url("raw")),
        windows: PathBuf::from(bucket.url("windows")),
        ..local.clone()
    };
    let id = cluster.submit_running(&remote.sql())?;
    cluster.wait_checkpoints(&id, 2)?;
    // Without a pause, because an upload is committed within milliseconds.
    let began = Instant::now();
    while began.elapsed() < Duration::from_secs(3) {
        minio.destroy_uploads(lost_files)?;
    }
    cluster.wait_state(&id, "FINISHED", LATER)?;
    let exceptions = cluster.exceptions(&id)?.to_string();
    ensure!(!exceptions.contains("is discarded"), "{exceptions}");
    let hidden = bucket.list("raw/.staged-")?;
    ensure!(hidden.is_empty(), "copies are left: {hidden:?}");
    bucket.download("raw/", &local.raw)?;
    bucket.download("windows/", &local.windows)?;
    check_numbers_job(&local)?;
    cluster.down()
}
