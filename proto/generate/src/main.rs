//! Writes `proto/src/generated` from `proto/proto/*.proto`, with a compiler in Rust, so that protoc is not needed.
//!
//! `cargo run --manifest-path proto/generate/Cargo.toml` writes; with `-- --check` it only says whether it would.

use std::error::Error;
use std::path::{Path, PathBuf};

type Result<T> = std::result::Result<T, Box<dyn Error>>;

fn main() -> Result<()> {
    let proto = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let committed = proto.join("src/generated");
    if !std::env::args().any(|arg| arg == "--check") {
        return generate(&proto, &committed);
    }
    let fresh = std::env::temp_dir().join(format!("holdfast-proto-{}", std::process::id()));
    std::fs::create_dir_all(&fresh)?;
    let compared = generate(&proto, &fresh).and_then(|()| differing(&fresh, &committed));
    std::fs::remove_dir_all(&fresh)?;
    let differing = compared?;
    if differing.is_empty() {
        println!("proto/src/generated is what the .proto files say");
        return Ok(());
    }
    let again = "cargo run --manifest-path proto/generate/Cargo.toml";
    Err(format!(
        "{} is not what the .proto files say: run `{again}`",
        differing.join(", ")
    )
    .into())
}

fn generate(proto: &Path, out: &Path) -> Result<()> {
    let files: Vec<PathBuf> = files_of(&proto.join("proto"))?;
    let descriptors = protox::compile(&files, [proto.join("proto")])?;
    tonic_prost_build::configure()
        .btree_map(".")
        .boxed(".holdfast.command.v1.Proposal.command.recover_job")
        .bytes(".")
        .out_dir(out)
        .compile_fds(descriptors)?;
    Ok(())
}

fn files_of(dir: &Path) -> Result<Vec<PathBuf>> {
    let entries = std::fs::read_dir(dir).map_err(|error| format!("{}: {error}", dir.display()))?;
    let mut files = entries
        .map(|entry| Ok(entry?.path()))
        .collect::<Result<Vec<_>>>()?;
    files.sort();
    Ok(files)
}

/// Names of the files that are not the same in both folders.
fn differing(fresh: &Path, committed: &Path) -> Result<Vec<String>> {
    let mut names: Vec<_> = files_of(fresh)?;
    names.extend(files_of(committed)?);
    let mut names: Vec<String> = names
        .iter()
        .filter_map(|path| path.file_name())
        .map(|name| name.to_string_lossy().into_owned())
        .collect();
    names.sort();
    names.dedup();
    names.retain(|name| std::fs::read(fresh.join(name)).ok() != std::fs::read(committed.join(name)).ok());
    Ok(names)
}
