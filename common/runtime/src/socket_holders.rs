//! Finds the processes that have a socket open, in Linux's `/proc`.

use std::path::PathBuf;

/// The processes that have the socket open, of those whose descriptors this process may read.
#[must_use]
pub fn holders(inode: u64) -> Vec<i32> {
    let entries = std::fs::read_dir("/proc").into_iter().flatten().flatten();
    let pids = entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok());
    pids.filter(|pid| holds(*pid, inode)).collect()
}

/// Whether a process has the socket open.
#[must_use]
pub fn holds(pid: i32, inode: u64) -> bool {
    let socket = PathBuf::from(format!("socket:[{inode}]"));
    let mut descriptors = std::fs::read_dir(format!("/proc/{pid}/fd"))
        .into_iter()
        .flatten()
        .flatten();
    descriptors.any(|descriptor| std::fs::read_link(descriptor.path()).is_ok_and(|target| target == socket))
}

/// Whether the numbers in `/proc` are those of this process's PID namespace. Otherwise they would name other processes.
#[must_use]
pub fn is_own_pid_namespace() -> bool {
    std::fs::read_link("/proc/self")
        .is_ok_and(|own| own.as_os_str() == std::process::id().to_string().as_str())
}

#[cfg(target_os = "linux")]
#[cfg(test)]
mod tests {
    #![allow(clippy::unwrap_used)]
    use super::*;

    #[test]
    fn this_process_holds_its_socket() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let inode = rustix::fs::fstat(&listener).unwrap().st_ino;
        assert_eq!(holders(inode), [std::process::id().cast_signed()]);
    }
}
