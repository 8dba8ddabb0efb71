//! The POSIX names of errors, whose numbers differ between Linux and WASI.

use std::io;

/// Each name with its number on Linux, and its number on WASI.
const ERRORS: &[(&str, i32, i32)] = &[
    ("EACCES", 13, 2),
    ("EADDRINUSE", 98, 3),
    ("EADDRNOTAVAIL", 99, 4),
    ("EAGAIN", 11, 6),
    ("EBADF", 9, 8),
    ("EBUSY", 16, 10),
    ("ECONNREFUSED", 111, 14),
    ("ECONNRESET", 104, 15),
    ("EEXIST", 17, 20),
    ("EFBIG", 27, 22),
    ("EILSEQ", 84, 25),
    ("EINVAL", 22, 28),
    ("EIO", 5, 29),
    ("EISDIR", 21, 31),
    ("ELOOP", 40, 32),
    ("ENAMETOOLONG", 36, 37),
    ("ENETUNREACH", 101, 40),
    ("ENOENT", 2, 44),
    ("ENOMEM", 12, 48),
    ("ENOSPC", 28, 51),
    ("ENOSYS", 38, 52),
    ("ENOTDIR", 20, 54),
    ("ENOTEMPTY", 39, 55),
    ("ENOTSUP", 95, 58),
    ("ENXIO", 6, 60),
    ("EPERM", 1, 63),
    ("EROFS", 30, 69),
    ("ESPIPE", 29, 70),
    ("EXDEV", 18, 75),
];

/// The error's name, or its message if it has none.
pub fn name(error: &io::Error) -> String {
    for &(name, linux, wasi) in ERRORS {
        let number = if cfg!(target_os = "wasi") { wasi } else { linux };
        if error.raw_os_error() == Some(number) {
            return name.to_owned();
        }
    }
    error.to_string()
}
