//! `completions` and `man`, both generated from the definition of the command line.

use crate::args::definition;
use crate::error::CliError;
use crate::output::console::print;
use holdfast_local::IoContext;
use holdfast_local::exit::Exit;
use std::path::Path;

/// `completions`.
pub fn completions(shell: clap_complete::Shell) -> Exit {
    // The generator panics at a closed pipe, so it does not get standard output.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut definition(), "holdfast", &mut script);
    print(&String::from_utf8_lossy(&script));
    Exit::Ok
}

/// `man`.
pub fn man(dir: &Path) -> Result<Exit, CliError> {
    std::fs::create_dir_all(dir)
        .and_then(|()| clap_mangen::generate_to(definition(), dir))
        .io_context(|| format!("failed to write man pages into {}", dir.display()))?;
    Ok(Exit::Ok)
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn every_visible_command_has_a_man_page_with_its_flags() {
        let dir = tempfile::tempdir().unwrap();
        man(dir.path()).unwrap();
        for command in definition().get_subcommands() {
            let page = dir.path().join(format!("holdfast-{}.1", command.get_name()));
            assert_eq!(page.exists(), !command.is_hide_set(), "{}", page.display());
        }
        let status = std::fs::read_to_string(dir.path().join("holdfast-status.1")).unwrap();
        assert!(status.contains("\\-\\-check"), "{status}");
    }
}
