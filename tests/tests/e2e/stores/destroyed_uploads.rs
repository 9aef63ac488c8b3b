//! MinIO destroys an upload if a worker dies while it commits. The job discards that checkpoint, and writes its rows again.

use anyhow::{Result, ensure};
use std::path::PathBuf;
use std::time::Instant;
use test_kit::cluster::{Cluster, Options};
use test_kit::output::check_numbers_job;
use test_kit::s3::OwnMinio;
use test_kit::script::Numbers;
use test_kit::store::Store;
use test_kit::wait::LATER;

#[test]
#[ignore = "needs MinIO"]
fn a_job_writes_the_rows_of_lost_parts_again() -> Result<()> {
    check("lost-parts", "part.*.meta")
}

#[test]
#[ignore = "needs MinIO"]
fn a_job_writes_the_rows_of_lost_uploads_again() -> Result<()> {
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
        // A sink that cannot retract rows does not make the job wait.
        printed: true,
        ..local.clone()
    };
    let id = cluster.submit_running(&remote.sql())?;
    cluster.wait_checkpoints(&id, 2)?;
    // Without a pause, because an upload is committed within milliseconds.
    let began = Instant::now();
    while !(cluster.exceptions(&id)?.to_string()).contains("has lost the upload") {
        ensure!(began.elapsed() < LATER, "no destroyed upload is reported");
        minio.destroy_uploads(lost_files)?;
    }
    cluster.wait_state(&id, "FINISHED", LATER)?;
    let exceptions = cluster.exceptions(&id)?.to_string();
    ensure!(exceptions.contains("is discarded"), "{exceptions}");
    bucket.download("raw/", &local.raw)?;
    bucket.download("windows/", &local.windows)?;
    check_numbers_job(&local)?;
    cluster.down()
}
