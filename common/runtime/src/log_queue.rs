//! The queue between this process's log and standard error. Only the queue's own thread writes there, so a reader that has
//! stopped, or a disk that hangs, blocks no other thread.
//!
//! `tracing-appender` drops the newest lines, which explain an exit, and can be flushed only once, so not after each panic.

use parking_lot::{Condvar, Mutex, MutexGuard};
use std::backtrace::{Backtrace, BacktraceStatus};
use std::collections::VecDeque;
use std::io::{self, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

/// Some ten thousand lines.
const QUEUED_BYTES_MAX: usize = 4 << 20;
/// A flush waits so long for all lines, and as long again for the last ones.
const FLUSH_WAIT: Duration = Duration::from_secs(1);
/// The last lines: room for a panic's backtrace.
const LAST_LINES_BYTES: usize = 16 << 10;

static QUEUE: LogQueue = LogQueue::new();
static IS_STARTED: AtomicBool = AtomicBool::new(false);

struct QueuedLines {
    lines: VecDeque<Vec<u8>>,
    bytes: usize,
    /// Lines that were lost since the log last said so.
    dropped: u64,
    /// Whether the writing thread has work that is no longer in `lines`.
    is_writing: bool,
}

impl QueuedLines {
    fn pop(&mut self) -> Option<Vec<u8>> {
        let line = self.lines.pop_front()?;
        self.bytes -= line.len();
        Some(line)
    }

    /// Drops the oldest lines beyond `bytes_max`, but never the newest one.
    fn trim(&mut self, bytes_max: usize) {
        while self.bytes > bytes_max && self.lines.len() > 1 {
            self.pop();
            self.dropped += 1;
        }
    }
}

struct LogQueue {
    backlog: Mutex<QueuedLines>,
    filled: Condvar,
    emptied: Condvar,
}

impl LogQueue {
    const fn new() -> Self {
        Self {
            backlog: Mutex::new(QueuedLines {
                lines: VecDeque::new(),
                bytes: 0,
                dropped: 0,
                is_writing: false,
            }),
            filled: Condvar::new(),
            emptied: Condvar::new(),
        }
    }

    fn push(&self, line: Vec<u8>) {
        let mut backlog = self.backlog.lock();
        backlog.bytes += line.len();
        backlog.lines.push_back(line);
        backlog.trim(QUEUED_BYTES_MAX);
        self.filled.notify_one();
    }

    /// Writes lines for ever, one with each call, so that processes can share a pipe. `report_dropped` is called when the
    /// output has caught up, because the report could be dropped itself before.
    fn drain(&self, mut output: impl Write, report_dropped: impl Fn(u64)) {
        let mut backlog = self.backlog.lock();
        loop {
            let Some(line) = backlog.pop() else {
                backlog.is_writing = false;
                self.emptied.notify_all();
                self.filled.wait(&mut backlog);
                continue;
            };
            backlog.is_writing = true;
            if MutexGuard::unlocked(&mut backlog, || output.write_all(&line)).is_err() {
                backlog.dropped += 1;
            } else if backlog.dropped > 0 && backlog.lines.is_empty() {
                let dropped = std::mem::take(&mut backlog.dropped);
                MutexGuard::unlocked(&mut backlog, || report_dropped(dropped));
            }
        }
    }

    /// Whether all lines were written within `wait`.
    fn wait_until_empty(&self, wait: Duration) -> bool {
        let is_busy = |backlog: &mut QueuedLines| backlog.is_writing || !backlog.lines.is_empty();
        let deadline = Instant::now() + wait;
        let mut backlog = self.backlog.lock();
        !self
            .emptied
            .wait_while_until(&mut backlog, is_busy, deadline)
            .timed_out()
    }

    fn flush(&self, wait: Duration) {
        if !self.wait_until_empty(wait) {
            self.backlog.lock().trim(LAST_LINES_BYTES);
            self.wait_until_empty(wait);
        }
    }
}

/// Starts the thread that writes the log. The messages of panics go through the queue too, because Rust's own hook would wait
/// for standard error.
///
/// # Errors
/// If there can be no thread.
pub fn start() -> io::Result<()> {
    let report_dropped = |lines: u64| {
        tracing::error!(
            lines,
            "dropped log lines, because standard error did not accept them"
        );
    };
    let thread = std::thread::Builder::new().name("log".to_owned());
    thread.spawn(move || QUEUE.drain(io::stderr(), report_dropped))?;
    IS_STARTED.store(true, Ordering::Relaxed);
    std::panic::set_hook(Box::new(|panic| {
        let thread = std::thread::current();
        let mut text = format!("thread '{}' {panic}\n", thread.name().unwrap_or("<unnamed>"));
        let backtrace = Backtrace::capture();
        if backtrace.status() == BacktraceStatus::Captured {
            text += &format!("stack backtrace:\n{backtrace}");
        }
        QUEUE.push(text.into_bytes());
        flush();
    }));
    Ok(())
}

/// Waits for the queued lines to be written, for at most two seconds. A slow reader gets the last lines instead of older ones.
pub fn flush() {
    QUEUE.flush(FLUSH_WAIT);
}

/// The lines that were dropped since standard error last caught up.
#[must_use]
pub fn dropped_lines() -> u64 {
    QUEUE.backlog.lock().dropped
}

/// Standard error, behind the queue if that was started. Each write is one or more whole lines.
pub struct QueuedStderr;

impl Write for QueuedStderr {
    fn write(&mut self, lines: &[u8]) -> io::Result<usize> {
        match IS_STARTED.load(Ordering::Relaxed) {
            true => QUEUE.push(lines.to_vec()),
            false => io::stderr().write_all(lines)?,
        }
        Ok(lines.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;
    use std::sync::Arc;
    use std::sync::mpsc::{Receiver, SyncSender, sync_channel};

    /// Blocks until a line is received. The line `refused` fails.
    struct Pipe(SyncSender<String>);

    impl Write for Pipe {
        fn write(&mut self, line: &[u8]) -> io::Result<usize> {
            if line == b"refused" {
                return Err(io::ErrorKind::StorageFull.into());
            }
            let text = String::from_utf8_lossy(line).trim().to_owned();
            self.0.send(text).map_err(io::Error::other)?;
            Ok(line.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    fn started() -> (Arc<LogQueue>, Receiver<String>) {
        let queue = Arc::new(LogQueue::new());
        let (lines, reader) = sync_channel(0);
        let own = Arc::clone(&queue);
        std::thread::spawn(move || {
            own.drain(Pipe(lines), |count| own.push(format!("dropped {count}").into()))
        });
        (queue, reader)
    }

    #[test]
    fn a_stalled_reader_blocks_no_writer_and_gets_the_last_lines_and_the_count_of_the_others() {
        let (queue, reader) = started();
        let count = 2 * QUEUED_BYTES_MAX / 1024;
        for number in 1..=count {
            queue.push(format!("{number:1024}").into());
        }
        assert!(queue.backlog.lock().bytes <= QUEUED_BYTES_MAX);
        queue.flush(Duration::from_millis(1));
        let mut read = Vec::new();
        let notice = loop {
            let line = reader.recv().unwrap();
            match line.parse::<usize>() {
                Ok(number) => read.push(number),
                Err(_) => break line,
            }
        };
        assert!(
            read.is_sorted() && read.len() <= 1 + LAST_LINES_BYTES / 1024,
            "{read:?}"
        );
        assert_eq!(read.last(), Some(&count));
        assert_eq!(notice, format!("dropped {}", count - read.len()));
        assert!(queue.wait_until_empty(Duration::from_secs(60)));
        assert_eq!(queue.backlog.lock().dropped, 0);
    }

    #[test]
    fn lines_that_fail_are_counted_when_the_output_works_again() {
        let (queue, reader) = started();
        for line in ["refused", "refused", "written"] {
            queue.push(line.into());
        }
        assert_eq!(Vec::from_iter(reader.iter().take(2)), ["written", "dropped 2"]);
    }
}
