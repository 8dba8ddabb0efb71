//! The `ioctl` calls of `linux/gpio.h` (version 2, since Linux 5.10) and `linux/i2c-dev.h`. Blocking.
#![allow(unsafe_code, reason = "the kernel offers these devices through ioctl only")]

use std::fs::File;
use std::io;
use std::os::fd::{AsRawFd as _, FromRawFd as _};

use rustix::ioctl::{Opcode, opcode};

use crate::system::I2cMessage;

/// `gpio_v2_line_config_attribute`.
#[derive(Clone, Copy, Default)]
#[repr(C, align(8))]
struct Attribute {
    id: u32,
    padding: u32,
    value: [u8; 8],
    mask: u64,
}

/// `gpio_v2_line_request`, with the fields of its `config` in place.
#[derive(Default)]
#[repr(C, align(8))]
struct LineRequest {
    offsets: [[u32; 32]; 2],
    consumer: [u8; 32],
    flags: u64,
    num_attrs: u32,
    config_padding: [u32; 5],
    attrs: [Attribute; 10],
    num_lines: u32,
    event_buffer_size: u32,
    padding: [u32; 5],
    fd: i32,
}

/// `gpio_v2_line_values`.
#[repr(C, align(8))]
struct LineValues {
    bits: u64,
    mask: u64,
}

/// `i2c_msg`.
#[repr(C)]
struct RawMessage {
    addr: u16,
    flags: u16,
    len: u16,
    buf: *mut u8,
}

/// `i2c_rdwr_ioctl_data`.
#[repr(C)]
struct Transfer {
    msgs: *mut RawMessage,
    nmsgs: u32,
}

const GPIO_V2_GET_LINE: Opcode = opcode::read_write::<LineRequest>(0xb4, 0x07);
const GPIO_V2_LINE_GET_VALUES: Opcode = opcode::read_write::<LineValues>(0xb4, 0x0e);
const GPIO_V2_LINE_SET_VALUES: Opcode = opcode::read_write::<LineValues>(0xb4, 0x0f);
const ATTRIBUTE_OUTPUT_VALUES: u32 = 2;
const ATTRIBUTE_DEBOUNCE: u32 = 3;
const I2C_FUNCS: Opcode = 0x0705;
const I2C_RDWR: Opcode = 0x0707;
const I2C_FUNC_I2C: libc::c_ulong = 1;
const I2C_M_RD: u16 = 0x01;
const I2C_M_TEN: u16 = 0x10;

/// # Safety
/// `argument` has the type that the kernel expects for `request`, and its pointers are valid.
unsafe fn ioctl<T>(file: &File, request: Opcode, argument: &mut T) -> io::Result<u32> {
    // SAFETY: the descriptor is open; the caller guarantees the rest.
    let result =
        unsafe { libc::ioctl(file.as_raw_fd(), request as libc::Ioctl, std::ptr::from_mut(argument)) };
    u32::try_from(result).map_err(|_| io::Error::last_os_error())
}

pub(in crate::system) fn request_line(
    chip: &File,
    offset: u32,
    flags: u64,
    initial: bool,
    debounce_micros: u32,
) -> io::Result<File> {
    let num_attrs = if debounce_micros == 0 { 1 } else { 2 };
    let mut request =
        LineRequest { flags, num_attrs, num_lines: 1, event_buffer_size: 256, ..LineRequest::default() };
    request.offsets[0][0] = offset;
    request.consumer[..6].copy_from_slice(b"sampan");
    let attribute = |id, value| Attribute { id, padding: 0, value, mask: 1 };
    request.attrs[0] = attribute(ATTRIBUTE_OUTPUT_VALUES, u64::from(initial).to_ne_bytes());
    if debounce_micros > 0 {
        let [a, b, c, d] = debounce_micros.to_ne_bytes();
        request.attrs[1] = attribute(ATTRIBUTE_DEBOUNCE, [a, b, c, d, 0, 0, 0, 0]);
    }
    request.fd = -1;
    // SAFETY: this is the request's type.
    unsafe { ioctl(chip, GPIO_V2_GET_LINE, &mut request) }?;
    // Some drivers report success for requests that they do not know.
    if request.fd < 0 {
        return Err(io::Error::from_raw_os_error(libc::ENOTTY));
    }
    // SAFETY: the kernel has just opened this descriptor for the caller.
    Ok(unsafe { File::from_raw_fd(request.fd) })
}

pub(in crate::system) fn get_line(line: &File) -> io::Result<bool> {
    let mut values = LineValues { bits: 0, mask: 1 };
    // SAFETY: this is the request's type.
    unsafe { ioctl(line, GPIO_V2_LINE_GET_VALUES, &mut values) }?;
    Ok(values.bits & 1 == 1)
}

pub(in crate::system) fn set_line(line: &File, active: bool) -> io::Result<()> {
    // SAFETY: this is the request's type.
    unsafe { ioctl(line, GPIO_V2_LINE_SET_VALUES, &mut LineValues { bits: active.into(), mask: 1 }) }
        .map(drop)
}

pub(in crate::system) fn is_plain_i2c(bus: &File) -> io::Result<bool> {
    let mut functions: libc::c_ulong = 0;
    // SAFETY: this is the request's type.
    unsafe { ioctl(bus, I2C_FUNCS, &mut functions) }?;
    Ok(functions & I2C_FUNC_I2C != 0)
}

pub(in crate::system) fn transfer_i2c(
    bus: &File,
    address: u16,
    messages: &mut [I2cMessage],
) -> io::Result<()> {
    let mut raw = Vec::new();
    for I2cMessage { read, bytes } in messages {
        let direction = if *read { I2C_M_RD } else { 0 };
        let addressing = if address > 0x7f { I2C_M_TEN } else { 0 };
        let flags = direction | addressing;
        let len = bytes.len().try_into().map_err(io::Error::other)?;
        raw.push(RawMessage { addr: address, flags, len, buf: bytes.as_mut_ptr() });
    }
    let nmsgs = raw.len().try_into().map_err(io::Error::other)?;
    // SAFETY: this is the request's type; `raw` and the buffers outlive the call and have the stated lengths.
    let done = unsafe { ioctl(bus, I2C_RDWR, &mut Transfer { msgs: raw.as_mut_ptr(), nmsgs }) }?;
    if done == nmsgs { Ok(()) } else { Err(io::Error::from_raw_os_error(libc::EIO)) }
}

pub(in crate::system) fn is_unacknowledged(error: &io::Error) -> bool {
    error.raw_os_error() == Some(libc::EREMOTEIO)
}
