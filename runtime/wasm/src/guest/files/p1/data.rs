//! Reads, writes and seeks.

use std::ops::Range;

use bytes::Bytes;
use wasmtime::Linker;
use wasmtime_wasi::p1::types::{Ciovec, Errno, Fdflags, Whence};
use wiggle::GuestPtr;

use super::{Call, Descriptor, Failure, define};
use crate::fs::{FileKind, MAX_WRITE, Position};
use crate::guest::CoreGuest;

/// The most buffers of a vector that one call uses. Programs call again for the others, as after any short transfer.
const MAX_BUFFERS: u32 = 1024;

pub(super) fn add_to_linker(linker: &mut Linker<CoreGuest>) -> wasmtime::Result<()> {
    define!(linker, fd_read(fd: u32, vector: u32, count: u32, result: u32), |call| {
        let file = call.descriptor(fd)?;
        let offset = call.slot(fd)?.offset;
        let read = call.read(fd, &file, offset, vector, count).await?;
        call.slot(fd)?.offset = offset.saturating_add(read as u64);
        call.set_count(result, read)
    });
    define!(linker, fd_pread(fd: u32, vector: u32, count: u32, offset: u64, result: u32), |call| {
        let file = call.seekable(fd)?;
        let read = call.read(fd, &file, offset, vector, count).await?;
        call.set_count(result, read)
    });
    define!(linker, fd_write(fd: u32, vector: u32, count: u32, result: u32), |call| {
        let offset = call.slot(fd)?.offset;
        let (written, end) = call.write(fd, offset, vector, count).await?;
        call.slot(fd)?.offset = end;
        call.set_count(result, written)
    });
    define!(linker, fd_pwrite(fd: u32, vector: u32, count: u32, offset: u64, result: u32), |call| {
        call.seekable(fd)?;
        let (written, _) = call.write(fd, offset, vector, count).await?;
        call.set_count(result, written)
    });
    define!(linker, fd_seek(fd: u32, distance: i64, whence: i32, result: u32), |call| {
        let offset = call.seek(fd, distance, Whence::try_from(whence)?).await?;
        call.set(result, offset)
    });
    define!(linker, fd_tell(fd: u32, result: u32), |call| {
        let offset = call.seek(fd, 0, Whence::Cur).await?;
        call.set(result, offset)
    });
    define!(linker, fd_filestat_set_size(fd: u32, size: u64), |call| {
        call.preserve(fd, size..u64::MAX).await?;
        Ok(call.descriptor(fd)?.resize(size).await?)
    });
    define!(linker, fd_sync(fd: u32), |call| Ok(call.descriptor(fd)?.sync().await?));
    define!(linker, fd_datasync(fd: u32), |call| Ok(call.descriptor(fd)?.sync_data().await?));
    define!(linker, fd_advise(fd: u32, _: u64, _: u64, _: i32), |call| Ok(call.descriptor(fd)?.advise()?));
    Ok(())
}

impl Call<'_> {
    fn seekable(&mut self, fd: u32) -> Result<Descriptor, Failure> {
        let file = self.descriptor(fd)?;
        if file.is_stream() { Err(Errno::Spipe.into()) } else { Ok(file) }
    }

    async fn seek(&mut self, fd: u32, distance: i64, whence: Whence) -> Result<u64, Failure> {
        let file = self.seekable(fd)?;
        if file.is(FileKind::Directory) {
            return Err(Errno::Badf.into());
        }
        // As on Linux, a device such as `/dev/null` stays at its beginning.
        if file.handle().is_none() {
            return Ok(0);
        }
        let base = match whence {
            Whence::Set => 0,
            Whence::Cur => self.slot(fd)?.offset,
            Whence::End => file.stat().await?.size,
        };
        let offset = i64::try_from(base)?.checked_add(distance).ok_or(Errno::Inval)?;
        let offset = u64::try_from(offset).map_err(|_| Errno::Inval)?;
        self.slot(fd)?.offset = offset;
        Ok(offset)
    }

    /// The buffers of a vector that are not empty. All lie in the guest's memory.
    fn buffers(&self, vector: u32, count: u32) -> Result<Vec<GuestPtr<[u8]>>, Failure> {
        let mut buffers = Vec::new();
        for element in GuestPtr::<[Ciovec]>::new((vector, count.min(MAX_BUFFERS))).iter() {
            let Ciovec { buf, buf_len } = self.memory.read(element?)?;
            if buf_len > 0 {
                self.memory.as_cow(buf.as_array(buf_len))?;
                buffers.push(buf.as_array(buf_len));
            }
        }
        Ok(buffers)
    }

    /// Reads into a vector, and returns how many bytes.
    async fn read(
        &mut self,
        fd: u32,
        file: &Descriptor,
        offset: u64,
        vector: u32,
        count: u32,
    ) -> Result<usize, Failure> {
        let buffers = self.buffers(vector, count)?;
        let room = buffers.iter().fold(0, |room: usize, buffer| room.saturating_add(buffer.len() as usize));
        let room = room.min(self.fuel);
        let mut bytes = file.read(offset, room).await?;
        if let Some(snapshot) = &self.slot(fd)?.snapshot {
            snapshot.restore(offset, room, &mut bytes)?;
        }
        let mut rest = bytes.as_slice();
        for buffer in buffers {
            let (part, later) = rest.split_at(rest.len().min(buffer.len() as usize));
            self.set_bytes(buffer.offset_base(), part)?;
            rest = later;
        }
        Ok(bytes.len())
    }

    /// Writes a vector. Returns how many bytes, and the offset behind them.
    async fn write(
        &mut self,
        fd: u32,
        offset: u64,
        vector: u32,
        count: u32,
    ) -> Result<(usize, u64), Failure> {
        let file = self.descriptor(fd)?;
        file.check_writable()?;
        let appends = self.slot(fd)?.modes.contains(Fdflags::APPEND);
        let start = if appends { Position::End } else { Position::At(offset) };
        let buffers = self.buffers(vector, count)?;
        let mut done = 0;
        let mut end = offset;
        // The count must fit into the result, although buffers may overlap.
        while done < i32::MAX as usize - MAX_WRITE
            && let Some(piece) = self.gather(&buffers, done)?
        {
            let at = offset.saturating_add(done as u64);
            self.preserve(fd, at..at.saturating_add(piece.len() as u64)).await?;
            match file.write(start.after(done), piece).await {
                Ok((count, behind)) => (done, end) = (done + count, behind),
                Err(error) if done == 0 => return Err(error.into()),
                // The error is left for the next call.
                Err(_) => break,
            }
        }
        Ok((done, end))
    }

    /// Lets the file's snapshots copy bytes that are about to change.
    async fn preserve(&mut self, fd: u32, bytes: Range<u64>) -> Result<(), Failure> {
        if let Some(loan) = &self.slot(fd)?.loan {
            // Few calls have a loan, so the others' futures stay small.
            Box::pin(loan.preserve(bytes)).await;
        }
        Ok(())
    }

    /// The next piece of a vector after `skipped` bytes. A line that C writes from two buffers is thus appended whole, and
    /// a large buffer is not copied at once.
    fn gather(&self, buffers: &[GuestPtr<[u8]>], mut skipped: usize) -> Result<Option<Bytes>, Failure> {
        let mut piece = Vec::new();
        for buffer in buffers {
            let bytes = self.memory.as_cow(*buffer)?;
            let rest = bytes.get(skipped..).unwrap_or_default();
            skipped = skipped.saturating_sub(bytes.len());
            piece.extend_from_slice(rest.get(..MAX_WRITE - piece.len()).unwrap_or(rest));
        }
        Ok((!piece.is_empty()).then(|| piece.into()))
    }
}
