//! Serial ports, GPIO lines and I²C buses. A guest opens only the devices that the kubelet granted its container.

pub(super) mod gpio;
pub(super) mod i2c;
pub(super) mod serial;

use std::fs::File;
use std::io::{self, Read as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::time::Duration;

use sampan_resources::Lease;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use self::bindings::sampan::device::grants;
use crate::account::Shortage;
use crate::container::Container;
use crate::guest::Guest;

/// The types and traits that wasmtime generates.
#[allow(unreachable_pub, dead_code, reason = "generated code")]
pub(super) mod bindings {
    wasmtime::component::bindgen!({
        path: "../../sdk/wit",
        interfaces: "
            import sampan:device/gpio@0.1.0;
            import sampan:device/grants@0.1.0;
            import sampan:device/i2c-bus@0.1.0;
            import sampan:device/serial@0.1.0;
        ",
        imports: { default: async | trappable },
        with: {
            "sampan:device/gpio.line": crate::interfaces::device::gpio::Line,
            "sampan:device/serial.port": crate::interfaces::device::serial::Port,
            "wasi:i2c/i2c.i2c": crate::interfaces::device::i2c::Bus,
        },
    });
}

/// Why a device cannot be opened or read. `name` is the path or resource by which the guest named it.
#[derive(Debug, thiserror::Error)]
enum DeviceError {
    #[error("{name} is not granted to this container: request its resource in resources.limits")]
    NotGranted { name: String },
    #[error("{name} is not granted for both reading and writing")]
    NotReadWrite { name: String },
    #[error("{name}")]
    NoDescriptor { name: String, source: Shortage },
    #[error("{name} is another kind of device")]
    WrongKind { name: String },
    #[error("{name}")]
    Open { name: String, source: io::Error },
    #[error("the device was disconnected")]
    Disconnected,
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// Opens a granted device by its path in the container or by its resource, and lets `prepare` set it up. The lease
/// counts the descriptor in the container's account.
async fn open(
    container: &Container,
    name: &str,
    prepare: Box<dyn FnOnce(File) -> io::Result<File> + Send>,
) -> Result<(File, Lease), DeviceError> {
    let mut devices = container.config.devices.iter();
    let Some(device) =
        devices.find(|device| device.resource == name || device.container_path.as_os_str() == name)
    else {
        return Err(DeviceError::NotGranted { name: name.to_owned() });
    };
    // The drivers accept changes through a descriptor that is only open for reading.
    if !device.permissions.contains('r') || !device.permissions.contains('w') {
        return Err(DeviceError::NotReadWrite { name: name.to_owned() });
    }
    let descriptor = container
        .account
        .take_descriptors(1)
        .map_err(|source| DeviceError::NoDescriptor { name: name.to_owned(), source })?;
    let path = device.host_path.clone();
    let flags = libc::O_NONBLOCK | libc::O_NOCTTY;
    let opened = container
        .threads
        .run(move || prepare(File::options().read(true).write(true).custom_flags(flags).open(path)?));
    opened.await.map(|file| (file, descriptor)).map_err(|error| match error.raw_os_error() {
        Some(libc::ENOTTY) => DeviceError::WrongKind { name: name.to_owned() },
        _ => DeviceError::Open { name: name.to_owned(), source: error },
    })
}

/// Lets tasks wait for a device.
#[allow(unsafe_code, reason = "tokio cannot check that the descriptor stays the same")]
fn register(file: File) -> Result<AsyncFd<File>, DeviceError> {
    // SAFETY: the file owns its descriptor, and no caller replaces the file.
    unsafe { AsyncFd::register(file) }.map_err(|error| DeviceError::Io(error.into()))
}

/// Reads up to `max` bytes; returns no bytes if none arrive within `millis`.
async fn read(file: &AsyncFd<File>, max: usize, millis: u32) -> Result<Vec<u8>, DeviceError> {
    let mut bytes = vec![0; max];
    let mut result = file.get_ref().read(&mut bytes);
    if result.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::WouldBlock) {
        let reading = file.async_io(Interest::READABLE, |mut file| file.read(&mut bytes));
        let Ok(read) = tokio::time::timeout(Duration::from_millis(millis.into()), reading).await else {
            return Ok(Vec::new());
        };
        result = read;
    }
    bytes.truncate(result?);
    if bytes.is_empty() && max > 0 { Err(DeviceError::Disconnected) } else { Ok(bytes) }
}

impl grants::Host for Guest {
    async fn devices(&mut self) -> wasmtime::Result<Vec<(String, String)>> {
        let devices = self.container().config.devices.iter();
        Ok(devices
            .map(|device| (device.resource.clone(), device.container_path.display().to_string()))
            .collect())
    }
}
