//! Which files are below the directory.

use crate::config::Config;
use crate::sys::call;
use libc::{c_char, c_int, c_void};
use std::ffi::CStr;
use std::sync::atomic::{AtomicBool, Ordering};

/// Descriptors beyond this are not watched: no process here comes near.
const FDS: usize = 1 << 16;
static WATCHED: [AtomicBool; FDS] = [const { AtomicBool::new(false) }; FDS];

pub(crate) fn watch(fd: c_int, watched: bool) {
    if let Some(flag) = usize::try_from(fd).ok().and_then(|fd| WATCHED.get(fd)) {
        flag.store(watched, Ordering::Relaxed);
    }
}

pub(crate) fn is_watched(fd: c_int) -> bool {
    usize::try_from(fd)
        .ok()
        .and_then(|fd| WATCHED.get(fd))
        .is_some_and(|flag| flag.load(Ordering::Relaxed))
}

/// Whether a path, relative to `dir_fd` if it is relative, is below the directory or is it.
///
/// # Safety
/// `path` is null or a string that ends with a zero.
pub(crate) unsafe fn is_below(config: &Config, dir_fd: c_int, path: *const c_char) -> bool {
    if path.is_null() {
        return false;
    }
    // SAFETY: by the contract above.
    let path = unsafe { CStr::from_ptr(path) }.to_bytes();
    absolute(dir_fd, path).is_some_and(|whole| rest_below(&config.dir, &whole).is_some())
}

/// The path of an open file, or of the working directory for `AT_FDCWD`.
pub(crate) fn of_fd(fd: c_int) -> Option<Vec<u8>> {
    let link = match fd {
        libc::AT_FDCWD => c"/proc/self/cwd".to_owned(),
        _ => std::ffi::CString::new(format!("/proc/self/fd/{fd}")).ok()?,
    };
    let mut buffer = [0_u8; libc::PATH_MAX as usize];
    let length = call!(
        libc::SYS_readlinkat,
        libc::AT_FDCWD,
        link.as_ptr(),
        buffer.as_mut_ptr().cast::<c_void>(),
        buffer.len()
    );
    Some(buffer.get(..usize::try_from(length).ok()?)?.to_vec())
}

/// By the path's text, without `.` and with `..` followed back.
pub(crate) fn absolute(dir_fd: c_int, path: &[u8]) -> Option<Vec<u8>> {
    let base = match path.starts_with(b"/") {
        true => Vec::new(),
        false => of_fd(dir_fd)?,
    };
    let is_slash = |byte: &u8| *byte == b'/';
    let mut parts: Vec<&[u8]> = Vec::new();
    for part in base.split(is_slash).chain(path.split(is_slash)) {
        match part {
            b"" | b"." => {}
            b".." => drop(parts.pop()),
            part => parts.push(part),
        }
    }
    let mut whole = Vec::with_capacity(path.len() + 1);
    for part in parts {
        whole.push(b'/');
        whole.extend_from_slice(part);
    }
    Some(whole)
}

/// What follows `dir` in an absolute path, if that is below `dir` or is it.
pub(crate) fn rest_below<'p>(dir: &[u8], whole: &'p [u8]) -> Option<&'p [u8]> {
    let rest = whole.strip_prefix(dir)?;
    (rest.is_empty() || rest.starts_with(b"/")).then_some(rest)
}
