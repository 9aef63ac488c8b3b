//! Finds the tests in the folders of the command line.

use crate::error::CliError;
use std::collections::BTreeSet;
use std::path::{Path, PathBuf};

const EXPECTED_DIR: &str = "expected";
const ROW_EXTENSIONS: [&str; 3] = [".csv", ".json", ".jsonl"];

/// Each test once: the folders in the order of the arguments, and those below each of them by name.
///
/// A folder is a test if it has a file of rows or a folder `expected`. An argument without any test is one itself, because a
/// script may need no input.
///
/// # Errors
/// With exit code 2 if a folder cannot be read.
pub(super) fn find_tests(dirs: &[PathBuf]) -> Result<Vec<PathBuf>, CliError> {
    let mut tests = Vec::new();
    for dir in dirs {
        let before = tests.len();
        collect(dir, &mut BTreeSet::new(), &mut tests)?;
        if tests.len() == before {
            tests.push(dir.clone());
        }
    }
    let mut known = BTreeSet::new();
    tests.retain(|test| known.insert(test.canonicalize().unwrap_or_else(|_| test.clone())));
    // Without a trailing slash, which the shell's completion adds.
    Ok(tests.iter().map(|test| test.components().collect()).collect())
}

/// `visited` ends a cycle of symbolic links.
fn collect(dir: &Path, visited: &mut BTreeSet<PathBuf>, tests: &mut Vec<PathBuf>) -> Result<(), CliError> {
    let unread =
        |error| CliError::invalid(error).context(format!("failed to read the test folder {}", dir.display()));
    if !visited.insert(dir.canonicalize().map_err(unread)?) {
        return Ok(());
    }
    let mut paths = Vec::new();
    for entry in dir.read_dir().map_err(unread)? {
        let entry = entry.map_err(unread)?;
        if !entry.file_name().as_encoded_bytes().starts_with(b".") {
            paths.push(entry.path());
        }
    }
    paths.sort();
    let (mut folders, files): (Vec<PathBuf>, Vec<PathBuf>) =
        paths.into_iter().partition(|path| path.is_dir());
    let has_rows = |file: &PathBuf| {
        let name = file.to_string_lossy().to_ascii_lowercase();
        let plain = name.strip_suffix(".gz").unwrap_or(&name);
        ROW_EXTENSIONS.iter().any(|extension| plain.ends_with(extension))
    };
    if files.iter().any(has_rows) || dir.join(EXPECTED_DIR).is_dir() {
        tests.push(dir.to_owned());
    }
    folders.retain(|folder| !folder.ends_with(EXPECTED_DIR));
    folders
        .iter()
        .try_for_each(|folder| collect(folder, visited, tests))
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn each_test_is_found_once_and_in_order() {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().join(name);
        for file in [
            "all/b/t.csv",
            "all/a/deep/expected/s.csv",
            "all/.git/x.json",
            "all/notes/README.md",
            "empty/.keep",
        ] {
            std::fs::create_dir_all(path(file).parent().unwrap()).unwrap();
            std::fs::write(path(file), "").unwrap();
        }
        std::os::unix::fs::symlink(path("all"), path("all/cycle")).unwrap();
        let found = find_tests(&["all", "all/b/", "empty"].map(path)).unwrap();
        assert_eq!(found, ["all/a/deep", "all/b", "empty"].map(path));
        let error = find_tests(&[path("missing")]).unwrap_err();
        assert!(error.message.contains("missing"), "{error}");
    }
}
