//! Staging files, `NAME#1`, that a killed process leaves in a local directory. The local store writes under such a name and
//! then renames the file. It neither lists nor deletes these files.

use std::io::{Error, ErrorKind};
use std::path::Path;

/// Whether an object's path is such a file's.
pub(crate) fn is_staged(path: &str) -> bool {
    let number = path.rsplit_once('#').map_or("", |(_, number)| number);
    !number.is_empty() && number.bytes().all(|byte| byte.is_ascii_digit())
}

/// All of them below a directory, as paths from there with their sizes.
pub(crate) fn find(directory: &Path) -> Result<Vec<(String, u64)>, Error> {
    let (mut found, mut unseen) = (Vec::new(), vec![String::new()]);
    while let Some(below) = unseen.pop() {
        let entries = match std::fs::read_dir(directory.join(&below)) {
            Err(e) if matches!(e.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => continue,
            entries => entries?,
        };
        for entry in entries {
            let entry = entry?;
            // Names that are not UTF-8 belong to other programs.
            let Ok(name) = entry.file_name().into_string() else {
                continue;
            };
            let path = if below.is_empty() {
                name
            } else {
                format!("{below}/{name}")
            };
            match entry.file_type() {
                // Its writer was faster.
                Err(e) if e.kind() == ErrorKind::NotFound => {}
                Err(e) => return Err(e),
                Ok(kind) if kind.is_dir() => unseen.push(path),
                Ok(_) if is_staged(&path) => {
                    found.push((path, entry.metadata().map_or(0, |file| file.len())))
                }
                Ok(_) => {}
            }
        }
    }
    Ok(found)
}

/// Removes one, and the directories that are empty then, as the store does with objects.
pub(crate) fn remove(root: &Path, path: &Path) -> Result<(), Error> {
    match std::fs::remove_file(path) {
        Err(e) if e.kind() != ErrorKind::NotFound => return Err(e),
        _ => {}
    }
    let above = path.ancestors().skip(1).take_while(|above| *above != root);
    for directory in above {
        // It is not empty, or another process has removed it.
        if std::fs::remove_dir(directory).is_err() {
            break;
        }
    }
    Ok(())
}
