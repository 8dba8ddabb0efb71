//! Passes bytes between two sockets. Small amounts are copied; while a sender keeps the buffer full, the kernel moves
//! its pages through a pipe instead (`splice`). An idle connection has neither a buffer nor a pipe.

use std::io;
use std::os::fd::AsFd;
use std::time::Duration;

use rustix::pipe::{SpliceFlags, fcntl_setpipe_size};
use sampan_resources::Share;
use tokio::io::Interest;
use tokio::net::TcpStream;
use tokio::net::tcp::{ReadHalf, WriteHalf};

use super::copy::until_bulk;

/// The size of a pipe in bytes: four times the usual one. The pipes of a user who is not root may have 64 MiB together.
const PIPE: usize = 256 << 10;
/// After this time without data, the pipe is closed.
const IDLE: Duration = Duration::from_millis(200);

/// The same as [`super::both_ways`], for sockets. Its pipes count against `share`.
pub(super) async fn both_ways(a: &mut TcpStream, b: &mut TcpStream, share: &Share) -> io::Result<()> {
    let ((from_a, to_a), (from_b, to_b)) = (a.split(), b.split());
    tokio::try_join!(one_way(from_a, to_b, share), one_way(from_b, to_a, share)).map(drop)
}

async fn one_way(mut from: ReadHalf<'_>, mut to: WriteHalf<'_>, share: &Share) -> io::Result<()> {
    while until_bulk(&mut from, &mut to).await?.is_continue() {
        if let Some(_pipe) = share.take(2) {
            through_pipe(from.as_ref(), to.as_ref()).await?;
        }
    }
    Ok(())
}

/// Moves bytes until the sender pauses or ends; none if the process has no free descriptors.
async fn through_pipe(from: &TcpStream, to: &TcpStream) -> io::Result<()> {
    let Ok((output, input)) = io::pipe() else { return Ok(()) };
    // If the kernel refuses, the pipe keeps its size.
    let _ = fcntl_setpipe_size(&input, PIPE);
    loop {
        // The pipe is empty here, so only the socket can make the call wait.
        let filling = from.async_io(Interest::READABLE, || splice(from, &input, PIPE));
        let mut held = tokio::time::timeout(IDLE, filling).await.unwrap_or(Ok(0))?;
        if held == 0 {
            return Ok(());
        }
        while held > 0 {
            held -= to.async_io(Interest::WRITABLE, || splice(&output, to, held)).await?;
        }
    }
}

fn splice(from: &impl AsFd, to: &impl AsFd, most: usize) -> io::Result<usize> {
    Ok(rustix::pipe::splice(from, None, to, None, most, SpliceFlags::NONBLOCK)?)
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
    use tokio::net::TcpListener;

    use super::*;

    async fn pair() -> (TcpStream, TcpStream) {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        (
            TcpStream::connect(listener.local_addr().unwrap()).await.unwrap(),
            listener.accept().await.unwrap().0,
        )
    }

    #[tokio::test]
    async fn bursts_pauses_and_ends_arrive_in_order() {
        let ((mut client, mut front), (mut back, mut server)) = (pair().await, pair().await);
        let burst = (0..251).collect::<Vec<u8>>().repeat(20_000);
        let asking = async {
            for _ in 0..2 {
                client.write_all(&burst).await.unwrap();
                tokio::time::sleep(2 * IDLE).await;
            }
            client.shutdown().await.unwrap();
            let mut echoed = Vec::new();
            client.read_to_end(&mut echoed).await.unwrap();
            assert!(echoed == burst.repeat(2));
        };
        let echoing = async {
            let mut all = Vec::new();
            server.read_to_end(&mut all).await.unwrap();
            server.write_all(&all).await.unwrap();
            server.shutdown().await.unwrap();
        };
        let share = sampan_resources::Pool::new(4, 4).share();
        tokio::join!(both_ways(&mut front, &mut back, &share), asking, echoing).0.unwrap();
    }
}
