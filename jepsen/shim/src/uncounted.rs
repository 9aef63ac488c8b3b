//! The functions that replace libc's only so that a [broken resource](crate::resource) meets them. They are not counted.
//!
//! SAFETY: as in `files`.

use crate::resource::{fails_on_fd, with_path};
use crate::sys::call;
use libc::{AT_FDCWD, DIR, c_char, c_int, c_uint, c_void, mode_t, off_t, size_t, ssize_t};

#[unsafe(no_mangle)]
unsafe extern "C" fn fstatat64(dir_fd: c_int, path: *const c_char, to: *mut c_void, flags: c_int) -> c_int {
    let stat = |path: *const c_char| call!(libc::SYS_newfstatat, dir_fd, path, to, flags) as c_int;
    unsafe { with_path("stat", dir_fd, path, stat) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn stat(path: *const c_char, to: *mut c_void) -> c_int {
    unsafe { fstatat64(AT_FDCWD, path, to, 0) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn stat64(path: *const c_char, to: *mut c_void) -> c_int {
    unsafe { fstatat64(AT_FDCWD, path, to, 0) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn lstat64(path: *const c_char, to: *mut c_void) -> c_int {
    unsafe { fstatat64(AT_FDCWD, path, to, libc::AT_SYMLINK_NOFOLLOW) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn statx(
    dir_fd: c_int,
    path: *const c_char,
    flags: c_int,
    mask: c_uint,
    to: *mut c_void,
) -> c_int {
    let stat = |path: *const c_char| call!(libc::SYS_statx, dir_fd, path, flags, mask, to) as c_int;
    unsafe { with_path("stat", dir_fd, path, stat) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn access(path: *const c_char, mode: c_int) -> c_int {
    let check = |path: *const c_char| call!(libc::SYS_faccessat, AT_FDCWD, path, mode) as c_int;
    unsafe { with_path("access", AT_FDCWD, path, check) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn mkdir(path: *const c_char, mode: mode_t) -> c_int {
    let create = |path: *const c_char| call!(libc::SYS_mkdirat, AT_FDCWD, path, mode) as c_int;
    unsafe { with_path("mkdir", AT_FDCWD, path, create) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn rmdir(path: *const c_char) -> c_int {
    let remove = |path: *const c_char| call!(libc::SYS_unlinkat, AT_FDCWD, path, libc::AT_REMOVEDIR) as c_int;
    unsafe { with_path("rmdir", AT_FDCWD, path, remove) }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn linkat(
    from_fd: c_int,
    from: *const c_char,
    to_fd: c_int,
    to: *const c_char,
    flags: c_int,
) -> c_int {
    let link = |from: *const c_char, to: *const c_char| {
        call!(libc::SYS_linkat, from_fd, from, to_fd, to, flags) as c_int
    };
    unsafe {
        with_path("link", from_fd, from, |from| {
            with_path("link", to_fd, to, |to| link(from, to))
        })
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn opendir(path: *const c_char) -> *mut DIR {
    let flags = libc::O_RDONLY | libc::O_DIRECTORY | libc::O_CLOEXEC;
    let open = |path: *const c_char| call!(libc::SYS_openat, AT_FDCWD, path, flags, 0) as c_int;
    match unsafe { with_path("opendir", AT_FDCWD, path, open) } {
        -1 => std::ptr::null_mut(),
        fd => unsafe { libc::fdopendir(fd) },
    }
}

#[unsafe(no_mangle)]
unsafe extern "C" fn read(fd: c_int, buffer: *mut c_void, count: size_t) -> ssize_t {
    if fails_on_fd("read", fd) {
        return -1;
    }
    call!(libc::SYS_read, fd, buffer, count) as ssize_t
}

#[unsafe(no_mangle)]
unsafe extern "C" fn pread64(fd: c_int, buffer: *mut c_void, count: size_t, at: off_t) -> ssize_t {
    if fails_on_fd("pread", fd) {
        return -1;
    }
    call!(libc::SYS_pread64, fd, buffer, count, at) as ssize_t
}

#[unsafe(no_mangle)]
unsafe extern "C" fn pread(fd: c_int, buffer: *mut c_void, count: size_t, at: off_t) -> ssize_t {
    unsafe { pread64(fd, buffer, count, at) }
}
