//! The supervisor's events, such as exits and restarts, as lines for the user.

use tokio::sync::broadcast::{Receiver, error};

/// A subscription to the events. A slow subscriber skips the oldest.
pub type SupervisorEvents = Receiver<String>;

/// The next line; never, if there can be none.
pub async fn next(event_lines: &mut Option<SupervisorEvents>) -> String {
    while let Some(lines) = event_lines {
        match lines.recv().await {
            Ok(text) => return text,
            Err(error::RecvError::Lagged(_)) => {}
            Err(error::RecvError::Closed) => *event_lines = None,
        }
    }
    std::future::pending().await
}

/// The lines that wait.
pub fn drain(event_lines: &mut Option<SupervisorEvents>) -> Vec<String> {
    let mut texts = Vec::new();
    while let Some(lines) = event_lines {
        match lines.try_recv() {
            Ok(text) => texts.push(text),
            Err(error::TryRecvError::Lagged(_)) => {}
            Err(error::TryRecvError::Empty) => break,
            Err(error::TryRecvError::Closed) => *event_lines = None,
        }
    }
    texts
}
