//! Writes to standard output and standard error, and notices when the reader of a pipe has gone.

use crate::error::CliError;
use holdfast_local::Console;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use serde_json::Value;
use std::os::fd::{AsFd, BorrowedFd};
use std::time::Duration;

/// How often standard output is checked for a closed pipe.
const READER_POLL_INTERVAL: Duration = Duration::from_millis(200);

/// Prints, and does not mind a reader that has gone away (`| head`).
pub fn print(text: &str) {
    use std::io::Write;
    let mut out = std::io::stdout().lock();
    let _ = out.write_all(text.as_bytes());
    let _ = out.flush();
}

/// Completes when standard output is a pipe without a reader. It polls instead of writing, because a command that follows a
/// job may print nothing for a long time.
pub async fn reader_gone() {
    while !is_unread(std::io::stdout().as_fd()) {
        tokio::time::sleep(READER_POLL_INTERVAL).await;
    }
}

fn is_unread(output: BorrowedFd<'_>) -> bool {
    let mut asked = [PollFd::new(output, PollFlags::empty())];
    poll(&mut asked, PollTimeout::ZERO).is_ok()
        && asked[0]
            .revents()
            .is_some_and(|events| events.contains(PollFlags::POLLERR))
}

/// Prints JSON with indentation.
pub fn print_json(value: &Value) -> Result<(), CliError> {
    let text = serde_json::to_string_pretty(value).map_err(CliError::failed)?;
    print(&format!("{text}\n"));
    Ok(())
}

/// Where the launcher and the drill report their progress.
pub const CONSOLE: Console = Console {
    out: |line| print(&format!("{line}\n")),
    err: |line| notify!("{line}"),
};

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn a_pipe_without_a_reader_is_noticed() {
        let (reader, writer) = std::io::pipe().unwrap();
        assert!(!is_unread(writer.as_fd()));
        drop(reader);
        assert!(is_unread(writer.as_fd()));
        let file = tempfile::tempfile().unwrap();
        assert!(!is_unread(file.as_fd()));
    }
}
