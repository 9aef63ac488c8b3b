//! Records the commit for `holdfast version`: `SOURCE_COMMIT` if it is set, else that of the clone.

use std::process::Command;

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}

/// The commit of Holdfast's own clone. An archive that is unpacked inside another repository has none.
fn commit_of_clone() -> Option<String> {
    git(&["ls-files", "--full-name", "build.rs"]).filter(|path| path == "cli/build.rs")?;
    // Git appends to this file whenever HEAD moves, whichever branch it is on.
    let reflog = git(&["rev-parse", "--path-format=absolute", "--git-path", "logs/HEAD"]);
    if let Some(reflog) = reflog.filter(|path| std::path::Path::new(path).exists()) {
        println!("cargo::rerun-if-changed={reflog}");
    }
    git(&["rev-parse", "--short=9", "HEAD"])
}

fn main() {
    println!("cargo::rerun-if-env-changed=SOURCE_COMMIT");
    // Build systems pass a variable that has no value as an empty one.
    let given = std::env::var("SOURCE_COMMIT").unwrap_or_default();
    let commit = match given.trim() {
        "" => commit_of_clone(),
        given => Some(given.to_owned()),
    };
    println!(
        "cargo::rustc-env=BUILD_COMMIT={}",
        commit.as_deref().unwrap_or("unknown")
    );
}
