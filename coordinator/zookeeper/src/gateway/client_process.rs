//! Ends a session as soon as its client's process has exited, if [`EarlySessionEnd`] applies to it.
//!
//! A closed connection proves nothing: its client may live on and believe in its locks for two thirds of the timeout. The
//! proof is the exit of every process that held the client's socket when the session was granted, with the socket closed by
//! then. Without it the session waits for its timeout.

use super::session_end::EarlySessionEnd;
use crate::server::ConnectionId;
use crate::shared::SharedServer;
use holdfast_runtime::{socket_holders, socket_table};
use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::sync::Once;
use std::time::Duration;
use tokio::net::unix::pipe;
use tokio::sync::{Semaphore, oneshot};

/// How long the gateway may take to notice that a connection has ended.
const CLOSE_WAIT: Duration = Duration::from_millis(250);

/// A search reads the descriptors of all processes, so a storm of connections gets one thread.
static SEARCHES: Semaphore = Semaphore::const_new(1);
static WARNED: Once = Once::new();

/// `closed` completes when the connection has ended.
pub(crate) async fn end_session_at_exit(
    server: &SharedServer,
    sessions: &EarlySessionEnd,
    connection: ConnectionId,
    (session, timeout_ms): (i64, i32),
    (client, local): (SocketAddr, SocketAddr),
    mut closed: oneshot::Receiver<()>,
) {
    let searching = async {
        let _turn = SEARCHES.acquire().await;
        holdfast_runtime::blocking(move || find_processes(client, local))
            .await
            .ok()
            .flatten()
    };
    let processes = tokio::select! {
        biased;
        _ = &mut closed => return,
        processes = searching => processes,
    };
    let Some(processes) = processes else {
        if tokio::time::timeout(CLOSE_WAIT, closed).await.is_err() {
            WARNED.call_once(|| {
                tracing::warn!(
                    %client,
                    "a client's process is not visible, so its session ends only by timeout; run the gateway on Linux as \
                     the client's user or as root, in the client's network and PID namespaces"
                );
            });
        }
        return;
    };
    let mut exited = std::pin::pin!(have_exited(processes));
    let timeout = Duration::from_millis(timeout_ms.unsigned_abs().into());
    let is_proved = tokio::select! {
        biased;
        _ = &mut closed => tokio::time::timeout(timeout, &mut exited).await.unwrap_or(false),
        has_exited = &mut exited => {
            has_exited && is_socket_closed(client, local).await && tokio::time::timeout(CLOSE_WAIT, closed).await.is_ok()
        }
    };
    if is_proved
        && server.with(|core| core.end_session(session, connection, |stored| sessions.applies_to(stored)))
    {
        let session = format_args!("{session:#x}");
        tracing::info!(%session, %client, "the client's process has exited; closing its session");
    }
}

/// The kernel closes a process's sockets before it reports the exit. A socket that is still open is held by a child process,
/// which may be the client now.
async fn is_socket_closed(client: SocketAddr, local: SocketAddr) -> bool {
    let socket = holdfast_runtime::blocking(move || socket_table::find(client, local));
    matches!(socket.await, Ok(None))
}

/// A descriptor for each process that holds the client's socket.
fn find_processes(client: SocketAddr, local: SocketAddr) -> Option<Vec<OwnedFd>> {
    let inode = socket_table::find(client, local)
        .filter(|_| socket_holders::is_own_pid_namespace())?
        .inode;
    let holders = socket_holders::holders(inode).into_iter();
    // The second look shows that the number was not given to another process before the descriptor was opened.
    let processes: Option<Vec<OwnedFd>> = holders
        .map(|pid| open_process(pid).filter(|_| socket_holders::holds(pid, inode)))
        .collect();
    processes.filter(|processes| !processes.is_empty())
}

/// A descriptor that becomes readable when the process has exited.
#[cfg(target_os = "linux")]
fn open_process(pid: i32) -> Option<OwnedFd> {
    use rustix::process::{Pid, PidfdFlags, pidfd_open};
    pidfd_open(Pid::from_raw(pid)?, PidfdFlags::empty()).ok()
}

#[cfg(not(target_os = "linux"))]
fn open_process(_pid: i32) -> Option<OwnedFd> {
    None
}

/// Waits for all of them. False if one cannot be watched.
async fn have_exited(processes: Vec<OwnedFd>) -> bool {
    for process in processes {
        // It is not a pipe, and is never read: this is tokio's safe way to wait for a descriptor.
        let Ok(process) = pipe::Receiver::from_owned_fd_unchecked(process) else {
            return false;
        };
        if process.readable().await.is_err() {
            return false;
        }
    }
    true
}
