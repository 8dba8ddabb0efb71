//! The portable side. The functions are documented where they are declared, in the parent module.

use std::ffi::OsStr;
use std::fs::File;
use std::io;
use std::num::NonZeroU32;
use std::path::Path;

use rustix::fs::{Mode, OFlags};
use socket2::{Domain, Socket};

use super::I2cMessage;

/// The scheduling priority of guests' threads: that of other threads on macOS is 31.
const GUEST_PRIORITY: i32 = 31 - sampan_engine::NICE;
/// How a directory is opened that need not be readable.
#[cfg(target_os = "linux")]
const SEARCH_ONLY: OFlags = OFlags::PATH;
#[cfg(not(target_os = "linux"))]
const SEARCH_ONLY: OFlags = OFlags::RDONLY;

/// In POSIX, a nice value is that of the whole process, so this sets the scheduling priority. It has no effect on Linux,
/// where that is 0 for all ordinary threads.
#[allow(unsafe_code, reason = "rustix has no functions of POSIX threads")]
pub(super) fn lower_thread_priority() -> io::Result<()> {
    let check = |code| if code == 0 { Ok(()) } else { Err(io::Error::from_raw_os_error(code)) };
    // SAFETY: the parameters are plain numbers, the pointers outlive the calls, and the calling thread exists.
    unsafe {
        let mut policy = 0;
        let mut parameters = std::mem::zeroed::<libc::sched_param>();
        check(libc::pthread_getschedparam(libc::pthread_self(), &raw mut policy, &raw mut parameters))?;
        if parameters.sched_priority <= GUEST_PRIORITY {
            return Ok(());
        }
        parameters.sched_priority = GUEST_PRIORITY;
        check(libc::pthread_setschedparam(libc::pthread_self(), policy, &raw const parameters))
    }
}

#[allow(unsafe_code, reason = "rustix lacks this call")]
pub(super) fn is_resident(address: usize) -> bool {
    let page = std::ptr::without_provenance_mut(address & !(rustix::param::page_size() - 1));
    let mut state = 0;
    // SAFETY: the kernel checks the address, reads no memory there, and writes one byte for the one page.
    let result = unsafe { libc::mincore(page, 1, &raw mut state) };
    result == 0 && state & 1 != 0
}

/// It is not needed here: a pod's address is translated, so its sockets have the wildcard address from the start.
pub(super) fn unbind(_: &socket2::Socket) -> io::Result<()> {
    Err(io::ErrorKind::Unsupported.into())
}

pub(super) fn descriptor_directory() -> &'static Path {
    Path::new("/dev/fd")
}

/// macOS has no such file system, unless an administrator mounts one.
pub(super) fn is_in_memory(_: &Path) -> bool {
    false
}

pub(super) fn watch_listings(_: &Path) -> io::Result<File> {
    Err(io::ErrorKind::Unsupported.into())
}

pub(super) fn open_without_links(directory: &Path) -> io::Result<File> {
    let open = |parent, name| open_subdirectory(&parent, name);
    directory.strip_prefix("/").map_err(io::Error::other)?.iter().try_fold(File::open("/")?, open)
}

pub(super) fn open_subdirectory(directory: &File, name: &OsStr) -> io::Result<File> {
    let flags = SEARCH_ONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
    Ok(rustix::fs::openat(directory, name, flags, Mode::empty())?.into())
}

pub(super) fn open_cached(_: &File, _: &OsStr, _: OFlags, _: super::Medium) -> io::Result<File> {
    Err(io::ErrorKind::WouldBlock.into())
}

pub(super) fn read_cached(_: &File, _: &mut [u8], _: u64) -> io::Result<usize> {
    Err(io::ErrorKind::Unsupported.into())
}

fn needs_linux<T>(what: &str) -> io::Result<T> {
    Err(io::Error::new(io::ErrorKind::Unsupported, format!("{what} needs Linux")))
}

pub(super) fn own_network_namespace() -> io::Result<File> {
    needs_linux("a network namespace")
}

pub(super) fn enter_network_namespace(_: &File) -> io::Result<()> {
    needs_linux("a network namespace")
}

/// On macOS, `SO_REUSEADDR` alone is enough only for a socket that binds a multicast address.
pub(super) fn share_port(socket: &Socket) -> io::Result<()> {
    socket.set_reuse_address(true)?;
    socket.set_reuse_port(true)
}

pub(super) fn bind_to_interface(socket: &Socket, domain: Domain, name: &str) -> io::Result<u32> {
    let index = nix::net::if_::if_nametoindex(name)?;
    if domain == Domain::IPV4 {
        socket.bind_device_by_index_v4(NonZeroU32::new(index))?;
    } else {
        socket.bind_device_by_index_v6(NonZeroU32::new(index))?;
    }
    Ok(index)
}

pub(super) fn request_line(_: &File, _: u32, _: u64, _: bool, _: u32) -> io::Result<File> {
    needs_linux("GPIO")
}

pub(super) fn get_line(_: &File) -> io::Result<bool> {
    needs_linux("GPIO")
}

pub(super) fn set_line(_: &File, _: bool) -> io::Result<()> {
    needs_linux("GPIO")
}

pub(super) fn is_plain_i2c(_: &File) -> io::Result<bool> {
    needs_linux("I2C")
}

pub(super) fn transfer_i2c(_: &File, _: u16, _: &mut [I2cMessage]) -> io::Result<()> {
    needs_linux("I2C")
}

pub(super) fn is_unacknowledged(_: &io::Error) -> bool {
    false
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lowering_a_threads_priority_leaves_the_nice_value_alone() {
        let nice = || rustix::process::getpriority_process(None).unwrap();
        let before = nice();
        let after = std::thread::spawn(move || lower_thread_priority().map(|()| nice()));
        assert_eq!(after.join().unwrap().unwrap(), before);
    }

    #[test]
    fn what_needs_linux_is_refused_by_name() {
        let file = tempfile::tempfile().unwrap();
        for (error, expected) in [
            (own_network_namespace().unwrap_err(), "a network namespace needs Linux"),
            (request_line(&file, 0, 0, false, 0).unwrap_err(), "GPIO needs Linux"),
            (is_plain_i2c(&file).unwrap_err(), "I2C needs Linux"),
        ] {
            assert_eq!(error.to_string(), expected);
        }
    }
}
