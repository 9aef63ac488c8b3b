//! Finds the binary under test and runs its short commands.

use crate::wait;
use anyhow::{Context, Result, anyhow, bail, ensure};
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::{Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};

/// Environment variable that names another binary.
pub const BINARY_VARIABLE: &str = "HOLDFAST_BIN";

/// The workspace's root.
#[must_use]
pub fn workspace() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .parent()
        .map_or_else(PathBuf::new, Path::to_path_buf)
}

/// The release binary `holdfast`: `HOLDFAST_BIN`, or `release/holdfast` in the target directory of this very program.
/// Tests of a release build bring the latter up to date first: `cargo test` alone builds no plain binaries. Tests with debug
/// assertions get a binary with them, `release/assertions/holdfast`.
///
/// # Errors
/// If there is none; says how to build it.
pub fn holdfast() -> Result<PathBuf> {
    static FOUND: Mutex<Option<PathBuf>> = Mutex::new(None);
    let mut found = FOUND.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(path) = found.as_ref() {
        return Ok(path.clone());
    }
    let path = match std::env::var_os(BINARY_VARIABLE) {
        Some(path) => PathBuf::from(path),
        None => {
            let target = target_dir()?;
            let release = target.join("release");
            let is_release = std::env::current_exe()?.starts_with(&release);
            let path = match is_release && cfg!(debug_assertions) {
                true => release.join("assertions").join("holdfast"),
                false => release.join("holdfast"),
            };
            match out_of_date(&path) {
                None => {}
                // A release build from scratch takes minutes; who tests a debug build may not want it.
                Some(reason) if !is_release => eprintln!("warning: {reason}: cargo build --release"),
                Some(reason) => {
                    eprintln!("{reason}: building it");
                    build(&target, &path)?;
                }
            }
            path
        }
    };
    ensure!(
        path.is_file(),
        "there is no binary at {}: build it with `cargo build --release`, or name one with {BINARY_VARIABLE}",
        path.display()
    );
    let path = path.canonicalize().with_context(|| path.display().to_string())?;
    Ok(found.insert(path).clone())
}

/// Puts the binary of a released commit into `dir`. `tests/released/binary` unpacks it, or builds it from its commit.
///
/// # Errors
/// If it can be neither found nor built.
pub fn released(commit: &str, dir: &Path) -> Result<PathBuf> {
    let program = dir.join("holdfast");
    let status = Command::new(workspace().join("tests/released/binary"))
        .arg(commit)
        .arg(&program)
        .status()?;
    ensure!(
        status.success(),
        "failed to get the binary of release {commit}: {status}"
    );
    Ok(program)
}

/// Builds the binary as `cargo build --release` does. Its dependencies are compiled already if the tests are.
fn build(target: &Path, binary: &Path) -> Result<()> {
    let plain = target.join("release").join("holdfast");
    if binary == plain {
        return cargo_build(target, &[]);
    }
    // Cargo leaves every build where the plain binary belongs. That one is put back, so that no benchmark measures assertions.
    let aside = plain.with_extension("plain");
    let had_plain = std::fs::rename(&plain, &aside).is_ok();
    // With a test among its targets cargo turns on the features that tests use, and compiles no library a second time.
    let built =
        cargo_build(target, &["--config", ".cargo/assertions.toml", "--test", "e2e"]).and_then(|()| {
            std::fs::create_dir_all(binary.parent().context("the binary has no directory")?)?;
            Ok(std::fs::rename(&plain, binary)?)
        });
    if had_plain {
        std::fs::rename(&aside, &plain)?;
    }
    built
}

fn cargo_build(target: &Path, options: &[&str]) -> Result<()> {
    let mut command = Command::new(std::env::var_os("CARGO").unwrap_or_else(|| "cargo".into()));
    command
        .args([
            "build",
            "--release",
            "--locked",
            "--workspace",
            "--bin",
            "holdfast",
            "--target-dir",
        ])
        .arg(target)
        .args(options);
    // Cargo describes this package to its tests. Build scripts that watch these variables would run again, and all that
    // depends on them would be compiled again.
    for (name, _) in std::env::vars_os() {
        let is_of_package = |name: &str| {
            ["CARGO_PKG_", "CARGO_MANIFEST_", "OUT_DIR"]
                .iter()
                .any(|start| name.starts_with(start))
        };
        if name.to_str().is_some_and(is_of_package) {
            command.env_remove(name);
        }
    }
    command.current_dir(workspace()).stdin(Stdio::null());
    let said = run_command(command, "cargo build --release".into(), Duration::from_secs(1800))?;
    said.expect_code(0).map(drop)
}

/// Why the binary must be built; `None` if it is newer than every source.
fn out_of_date(binary: &Path) -> Option<String> {
    let Ok(built) = std::fs::metadata(binary).and_then(|m| m.modified()) else {
        return Some(format!("there is no {}", binary.display()));
    };
    let crates = [
        "common",
        "proto",
        "runtime",
        "dataflow",
        "storage",
        "sql",
        "connectors",
        "coordinator",
        "worker",
        "cli",
    ];
    let (changed, path) = crates
        .iter()
        .filter_map(|name| newest_source(&workspace().join(name)))
        .max()?;
    (changed > built).then(|| format!("{} is older than {}", binary.display(), path.display()))
}

fn newest_source(dir: &Path) -> Option<(SystemTime, PathBuf)> {
    let entries = std::fs::read_dir(dir).ok()?.flatten();
    entries
        .filter_map(|entry| {
            let path = entry.path();
            if path.is_dir() {
                return newest_source(&path);
            }
            let ours = path.extension().is_some_and(|e| e == "rs" || e == "proto");
            ours.then(|| entry.metadata().and_then(|m| m.modified()).ok())
                .flatten()
                .map(|at| (at, path))
        })
        .max()
}

fn target_dir() -> Result<PathBuf> {
    let me = std::env::current_exe().context("failed to find the path of this program")?;
    target_of(&me).ok_or_else(|| {
        anyhow!(
            "{} is not in a target directory; set {BINARY_VARIABLE}",
            me.display()
        )
    })
}

/// `<target>/<profile>/deps/<program>` or `<target>/<profile>/<program>`: the nearest directory that Cargo marks. Cargo
/// leaves its tag only in a directory that it has made itself, but always what it knows of the compiler.
fn target_of(program: &Path) -> Option<PathBuf> {
    let marked = |dir: &&Path| {
        [".rustc_info.json", "CACHEDIR.TAG"]
            .iter()
            .any(|name| dir.join(name).is_file())
    };
    let named = |dir: &&Path| dir.file_name().is_some_and(|name| name == "target");
    let mut above = program.ancestors().skip(1);
    above.find(|dir| marked(dir) || named(dir)).map(Path::to_path_buf)
}

/// What a finished command said.
#[derive(Debug)]
pub struct Said {
    /// How it was called, for messages.
    pub call: String,
    /// Exit code; `None` if a signal ended it.
    pub code: Option<i32>,
    /// Standard output.
    pub stdout: String,
    /// Standard error.
    pub stderr: String,
    /// How long it ran.
    pub took: Duration,
}

impl Said {
    /// Refuses any exit code but `code`, with everything that was said.
    ///
    /// # Errors
    /// See above.
    pub fn expect_code(self, code: i32) -> Result<Self> {
        if self.code != Some(code) {
            bail!("exit code {:?}, not {code}: {self}", self.code);
        }
        Ok(self)
    }

    /// Refuses an output (of both streams together) in which `part` does not occur, whatever its case.
    ///
    /// # Errors
    /// See above.
    pub fn expect_text(&self, part: &str) -> Result<()> {
        let all = format!("{}\n{}", self.stdout, self.stderr).to_lowercase();
        if !all.contains(&part.to_lowercase()) {
            bail!("the output does not contain '{part}': {self}");
        }
        Ok(())
    }
}

impl std::fmt::Display for Said {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(
            f,
            "`{}` (exit code {:?} after {:?})\n--- stdout\n{}\n--- stderr\n{}",
            self.call, self.code, self.took, self.stdout, self.stderr
        )
    }
}

/// Runs `holdfast ARGS` in `cwd` to its end.
///
/// # Errors
/// If it cannot be started, or does not end within `deadline` (it is killed then).
pub fn run(cwd: &Path, args: &[&str], deadline: Duration) -> Result<Said> {
    let binary = holdfast()?;
    let call = format!("holdfast {}", args.join(" "));
    let mut command = Command::new(&binary);
    command
        .args(args)
        .current_dir(cwd)
        .env_remove("HOLDFAST_REST")
        .stdin(Stdio::null());
    run_command(command, call, deadline)
}

/// Runs any command to its end, as [`run`].
///
/// # Errors
/// As [`run`].
pub fn run_command(mut command: Command, call: String, deadline: Duration) -> Result<Said> {
    let start = Instant::now();
    // Files, not pipes: a grandchild that inherits a pipe would keep it open after the command's end.
    let dir = tempfile::tempdir()?;
    let (out_path, err_path) = (dir.path().join("out"), dir.path().join("err"));
    command
        .stdout(std::fs::File::create(&out_path)?)
        .stderr(std::fs::File::create(&err_path)?);
    let mut child = command
        .spawn()
        .with_context(|| format!("cannot start `{call}`"))?;
    let ended = wait::until(format!("the end of `{call}`"), deadline, || Ok(child.try_wait()?));
    let read = |path: &Path| std::fs::read(path).map(|b| String::from_utf8_lossy(&b).into_owned());
    let (stdout, stderr) = (read(&out_path)?, read(&err_path)?);
    match ended {
        Ok(status) => Ok(Said {
            call,
            code: status.code(),
            stdout,
            stderr,
            took: start.elapsed(),
        }),
        Err(error) => {
            child.kill().ok();
            child.wait().ok();
            Err(error.context(format!("--- stdout\n{stdout}\n--- stderr\n{stderr}")))
        }
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_target_directory_that_was_there_before_cargo_is_found() {
        let parent = tempfile::tempdir().unwrap();
        let target = parent.path().join("cache");
        std::fs::create_dir_all(target.join("release/deps")).unwrap();
        let program = target.join("release/deps/e2e-0");
        assert_eq!(target_of(&program), None);
        std::fs::write(target.join(".rustc_info.json"), "{}").unwrap();
        assert_eq!(target_of(&program), Some(target));
    }
}
