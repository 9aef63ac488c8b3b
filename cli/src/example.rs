//! `example`: writes out the examples that the binary carries, at the paths that they have in a checkout.

use crate::commands::print;
use crate::exit::{Exit, Failure};
use anyhow::Context;
use std::path::Path;

macro_rules! carried {
    ($path:literal) => {
        ($path, include_bytes!(concat!("../../", $path)))
    };
}

static FILES: &[(&str, &[u8])] = &[
    carried!("examples/flights.sql"),
    carried!("examples/endless.sql"),
    carried!("examples/data/README.md"),
    carried!("examples/data/flights-2013.csv.gz"),
];

/// `example`.
///
/// # Errors
/// If a file cannot be written, or is there with other content.
pub fn example(dir: &Path) -> Result<Exit, Failure> {
    write(dir)?;
    print(&format!(
        "wrote the examples and their data. Run the first in {} with:\n\n    holdfast up --job examples/flights.sql\n",
        std::path::absolute(dir).as_deref().unwrap_or(dir).display()
    ));
    Ok(Exit::Ok)
}

fn write(dir: &Path) -> Result<(), Failure> {
    let files = FILES.iter().map(|(name, content)| (dir.join(name), *content));
    let (present, absent): (Vec<_>, Vec<_>) = files.partition(|(path, _)| path.symlink_metadata().is_ok());
    for (path, content) in present {
        if !std::fs::read(&path).is_ok_and(|found| found == content) {
            return Err(Failure::usage(format!(
                "{} exists with other content, so nothing was written: move it away, or name another directory",
                path.display()
            )));
        }
    }
    for (path, content) in absent {
        std::fs::create_dir_all(path.parent().unwrap_or(dir))
            .and_then(|()| std::fs::write(&path, content))
            .with_context(|| format!("cannot write {}", path.display()))?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn an_edited_example_is_not_overwritten() {
        let dir = tempfile::tempdir().unwrap();
        write(dir.path()).unwrap();
        write(dir.path()).unwrap();
        let script = dir.path().join("examples/flights.sql");
        std::fs::write(&script, "mine").unwrap();
        assert_eq!(write(dir.path()).unwrap_err().exit, Exit::Usage);
        assert_eq!(std::fs::read_to_string(script).unwrap(), "mine");
    }
}
