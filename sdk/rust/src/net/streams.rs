//! A connected socket of `wasi:sockets` that can be dropped while the other side reads nothing.
//!
//! In Wasmtime, dropping an output stream waits until the kernel has taken all that was written and has room for more.
//! So the kernel's buffer is kept small, and is enlarged at the end, when it takes the rest.

use wasip2::io::streams::{InputStream, OutputStream};
use wasip2::sockets::tcp::TcpSocket;

/// The kernel's send buffer while a connection is open, and at its end. Linux allows 208 KiB by default, and doubles both.
const SEND_BUFFER_BYTES: (u64, u64) = (32 << 10, 1 << 20);

/// A TCP connection for a program with its own loop. Dropping it does not wait for the other side.
///
/// About 64 KiB can be on their way to the other side. Pollables of its parts must be dropped before it.
#[derive(Debug)]
#[non_exhaustive]
pub struct Streams {
    /// The received bytes.
    pub input: InputStream,
    /// The bytes to send.
    pub output: OutputStream,
    /// The socket. It is the last field, because it must be dropped after its streams.
    pub socket: TcpSocket,
}

impl Streams {
    /// Takes a connection to which nothing has been written yet.
    pub fn new(socket: TcpSocket, input: InputStream, output: OutputStream) -> Self {
        _ = socket.set_send_buffer_size(SEND_BUFFER_BYTES.0);
        Self { input, output, socket }
    }

    /// Lets the kernel take what was written, and some last bytes. Dropping the connection does that too.
    pub fn prepare_to_close(&self) {
        _ = self.socket.set_send_buffer_size(SEND_BUFFER_BYTES.1);
    }
}

impl Drop for Streams {
    fn drop(&mut self) {
        self.prepare_to_close();
    }
}
