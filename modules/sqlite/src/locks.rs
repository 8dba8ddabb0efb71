//! Gives SQLite the locks that it uses on Linux, so that other programs can share its databases. WASI has no `fcntl` for
//! them, so the node's functions take its place. Each lock and each read is shown to [`crate::turn`].
#![allow(unsafe_code, reason = "SQLite calls this from C")]

use std::ffi::{c_int, c_short, c_void};

use rusqlite::ffi;

use crate::turn;

/// The file system interface that locks ranges of files.
pub(crate) const VFS: &std::ffi::CStr = c"unix";

/// The numbers that SQLite defines for WASI.
const F_RDLCK: c_short = 0;
const F_WRLCK: c_short = 1;
const F_UNLCK: c_short = 2;
const F_GETLK: c_int = 12;
const F_SETLK: c_int = 13;
/// WASI's numbers of errors.
const EAGAIN: c_int = 6;
const EINVAL: c_int = 28;
/// The first of the bytes that readers lock.
const READER_BYTES: i64 = 0x4000_0002;

/// The beginning of `struct flock`.
#[repr(C)]
struct Range {
    kind: c_short,
    whence: c_short,
    start: i64,
    length: i64,
}

#[link(wasm_import_module = "sampan_locks")]
unsafe extern "C" {
    safe fn set_lock(fd: c_int, kind: c_int, start: i64, length: i64) -> c_int;
    safe fn test_lock(fd: c_int, kind: c_int, start: i64, length: i64) -> c_int;
    /// Lets the node's writers borrow this reader's lock. Its reads go on as if they had not, or fail.
    pub(crate) safe fn begin_snapshot(fd: c_int) -> c_int;
}

unsafe extern "C" {
    fn pread(fd: c_int, buffer: *mut c_void, count: usize, offset: i64) -> isize;
    safe fn __errno_location() -> *mut c_int;
}

/// In WebAssembly, a C function gets its variable arguments by a pointer.
type Fcntl = unsafe extern "C" fn(c_int, c_int, *const *mut Range) -> c_int;
type Pread = unsafe extern "C" fn(c_int, *mut c_void, usize, i64) -> isize;

/// Replaces SQLite's `fcntl` and `pread`. Returns whether that has worked.
pub(crate) fn install() -> bool {
    // SAFETY: SQLite's interfaces are static, and it calls the function by its true type.
    unsafe {
        let vfs = ffi::sqlite3_vfs_find(VFS.as_ptr());
        let Some(replace) = vfs.as_ref().and_then(|vfs| vfs.xSetSystemCall) else { return false };
        let calls = [
            (c"fcntl", std::mem::transmute::<Fcntl, unsafe extern "C" fn()>(fcntl)),
            (c"pread", std::mem::transmute::<Pread, unsafe extern "C" fn()>(read)),
        ];
        calls.into_iter().all(|(name, call)| replace(vfs, name.as_ptr(), Some(call)) == ffi::SQLITE_OK)
    }
}

unsafe extern "C" fn read(fd: c_int, buffer: *mut c_void, count: usize, offset: i64) -> isize {
    turn::count_read();
    // SAFETY: these are SQLite's own arguments for the function.
    let count = unsafe { pread(fd, buffer, count, offset) };
    // The snapshot may be lost. Any other cause shows again in the connection's turn.
    if count < 0 {
        turn::ask();
    }
    count
}

unsafe extern "C" fn fcntl(fd: c_int, command: c_int, arguments: *const *mut Range) -> c_int {
    let error = match command {
        // SAFETY: the argument of both commands is a pointer to a range.
        F_SETLK | F_GETLK => lock(fd, command, unsafe { &mut **arguments }),
        _ => EINVAL,
    };
    if error == 0 {
        return 0;
    }
    // SAFETY: the variable is static, and there is only one thread.
    unsafe { *__errno_location() = error };
    -1
}

/// Returns the number of the error, or 0.
fn lock(fd: c_int, command: c_int, range: &mut Range) -> c_int {
    if command == F_SETLK {
        return change_lock(fd, range);
    }
    match test_lock(fd, range.kind.into(), range.start, range.length) {
        0 => range.kind = F_UNLCK,
        // SQLite only asks whether the kind has stayed.
        EAGAIN => {}
        error => return error,
    }
    0
}

fn change_lock(fd: c_int, range: &Range) -> c_int {
    if range.kind == F_WRLCK && turn::is_absent() {
        turn::ask();
        return EAGAIN;
    }
    let error = set_lock(fd, range.kind.into(), range.start, range.length);
    match (error, range.kind, range.start) {
        (0, F_RDLCK, READER_BYTES) => turn::locked(fd),
        (_, F_UNLCK, 0) => turn::unlocked(),
        _ => {}
    }
    error
}
