//! One directory of the process, or its log, fails, hangs or is gone for as long as `SHIM_RESOURCE_FILE` says so.

use crate::config::{self, Config};
use crate::{fault, paths, sys};
use libc::{c_char, c_int};
use std::ffi::{CStr, CString};

/// How often a call that hangs looks whether its fault has ended.
const LOOK_US: u64 = 50_000;
/// Stands in the place of a directory for the standard output and the standard error.
const LOG: &[u8] = b"log";
const MOUNT_TABLE: &[u8] = b"/proc/self/mountinfo";

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Breakage {
    Fail,
    Hang,
    Vanish,
}

/// The three lines of the file.
#[derive(PartialEq, Eq)]
struct BrokenResource {
    breakage: Breakage,
    dir: Vec<u8>,
    /// The empty directory that shows in the place of a `dir` that has vanished.
    mount_point: Vec<u8>,
}

fn broken(config: &Config) -> Option<BrokenResource> {
    let text = sys::read_small(config.resource_file.as_ref()?)?;
    let mut lines = text.split(|byte| *byte == b'\n');
    let breakage = match lines.next()? {
        b"fail" => Breakage::Fail,
        b"hang" => Breakage::Hang,
        b"vanish" => Breakage::Vanish,
        _ => return None,
    };
    Some(BrokenResource {
        breakage,
        dir: lines.next()?.to_vec(),
        mount_point: lines.next()?.to_vec(),
    })
}

/// Logs that a call has met the fault, and holds the call up while it hangs. A call that has hung goes on afterwards, as on a
/// hard mount.
fn meet(config: &Config, resource: &BrokenResource, what: &str, path: &[u8]) -> Breakage {
    let path = String::from_utf8_lossy(path);
    fault::log(
        config,
        &format!("{:?} call={what} path={path}", resource.breakage),
    );
    while resource.breakage == Breakage::Hang && broken(config).as_ref() == Some(resource) {
        sys::sleep_us(LOOK_US);
    }
    resource.breakage
}

/// The path that a call is to use in the place of its own, or the code with which it fails.
///
/// # Safety
/// `path` is null or a string that ends with a zero.
unsafe fn redirect(what: &str, dir_fd: c_int, path: *const c_char) -> Result<Option<CString>, c_int> {
    let met = || {
        let config = config::get().filter(|_| !path.is_null())?;
        let resource = broken(config)?;
        // SAFETY: by the contract above.
        let whole = paths::absolute(dir_fd, unsafe { CStr::from_ptr(path) }.to_bytes())?;
        let elsewhere = |rest: &[u8]| CString::new([&resource.mount_point, rest].concat()).ok();
        if resource.breakage == Breakage::Vanish && whole == MOUNT_TABLE {
            return Some((Breakage::Vanish, elsewhere(b".mountinfo")));
        }
        let rest = paths::rest_below(&resource.dir, &whole)?;
        Some((meet(config, &resource, what, &whole), elsewhere(rest)))
    };
    match met() {
        None | Some((Breakage::Hang, _)) => Ok(None),
        Some((Breakage::Fail, _)) => Err(libc::EIO),
        Some((Breakage::Vanish, elsewhere)) => Ok(elsewhere),
    }
}

/// Makes a call on a path, which `call` gets as the fault leaves it. Answers -1 if the fault fails it.
///
/// # Safety
/// `path` is null or a string that ends with a zero.
pub(crate) unsafe fn with_path(
    what: &str,
    dir_fd: c_int,
    path: *const c_char,
    call: impl FnOnce(*const c_char) -> c_int,
) -> c_int {
    // SAFETY: by the contract above.
    match unsafe { redirect(what, dir_fd, path) } {
        Ok(elsewhere) => call(elsewhere.as_deref().map_or(path, CStr::as_ptr)),
        Err(code) => {
            sys::set_errno(code);
            -1
        }
    }
}

/// Whether a call on an open file fails; `errno` is set then.
pub(crate) fn fails_on_fd(what: &str, fd: c_int) -> bool {
    let code = || {
        let config = config::get().filter(|_| paths::is_watched(fd))?;
        let resource = broken(config)?;
        let whole = paths::of_fd(fd)?;
        paths::rest_below(&resource.dir, &whole)?;
        match meet(config, &resource, what, &whole) {
            Breakage::Fail => Some(libc::EIO),
            Breakage::Hang => None,
            Breakage::Vanish => Some(libc::ESTALE),
        }
    };
    code().map(sys::set_errno).is_some()
}

/// The code with which a write to the log fails, if it does.
pub(crate) fn log_error(fd: c_int) -> Option<c_int> {
    let config = config::get().filter(|_| [libc::STDOUT_FILENO, libc::STDERR_FILENO].contains(&fd))?;
    let resource = broken(config).filter(|resource| resource.dir == LOG)?;
    match meet(config, &resource, "write", LOG) {
        Breakage::Fail => Some(libc::ENOSPC),
        Breakage::Hang => None,
        Breakage::Vanish => Some(libc::EPIPE),
    }
}
