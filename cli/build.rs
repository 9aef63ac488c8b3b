//! Records the commit for `holdfast version`: `SOURCE_COMMIT` if it is set, else that of the clone.

use std::process::Command;

fn git(arguments: &[&str]) -> Option<String> {
    let output = Command::new("git").args(arguments).output().ok()?;
    let text = String::from_utf8(output.stdout).ok()?;
    output.status.success().then(|| text.trim().to_owned())
}

fn main() {
    println!("cargo::rerun-if-env-changed=SOURCE_COMMIT");
    // Git appends to this file whenever HEAD moves, whichever branch it is on.
    let reflog = git(&["rev-parse", "--path-format=absolute", "--git-path", "logs/HEAD"]);
    if let Some(reflog) = reflog.filter(|path| std::path::Path::new(path).exists()) {
        println!("cargo::rerun-if-changed={reflog}");
    }
    let commit = std::env::var("SOURCE_COMMIT")
        .ok()
        .or_else(|| git(&["rev-parse", "--short=9", "HEAD"]));
    println!(
        "cargo::rustc-env=BUILD_COMMIT={}",
        commit.as_deref().unwrap_or("unknown")
    );
}
