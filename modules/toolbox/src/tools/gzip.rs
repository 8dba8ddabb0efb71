//! `gzip`, `gunzip`, `zcat`, and compressed streams for `tar`.

use std::io;

use miniz_oxide::deflate::core::{
    CompressorOxide, TDEFLFlush, TDEFLStatus, compress, create_comp_flags_from_zip_params,
};
use miniz_oxide::inflate::stream::{InflateState, inflate};
use miniz_oxide::{DataFormat, MZError, MZFlush, MZStatus};

use crate::options::Known;
use crate::process::{Failure, Outcome, Process, about, describe};
use crate::reactor;
use crate::stream::Stream;
use crate::sys::{self, How};

const PIECE: usize = 64 << 10;

/// gzip's checksum, continued from the previous part.
fn checksum(before: u32, bytes: &[u8]) -> u32 {
    const TABLE: [u32; 256] = {
        let mut table = [0; 256];
        let mut place = 0;
        while place < 256 {
            let (mut value, mut bit) = (place as u32, 0);
            while bit < 8 {
                value = if value & 1 == 1 { value >> 1 ^ 0xedb8_8320 } else { value >> 1 };
                bit += 1;
            }
            table[place] = value;
            place += 1;
        }
        table
    };
    !bytes.iter().fold(!before, |sum, byte| sum >> 8 ^ TABLE[((sum ^ u32::from(*byte)) & 0xff) as usize])
}

fn damaged() -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, "invalid compressed data")
}

/// Skips a header; returns `false` at the end of the input.
async fn header(input: &Stream) -> io::Result<bool> {
    let fixed = input.read_exactly(10).await?;
    if fixed.is_empty() {
        return Ok(false);
    }
    let flags = match fixed.as_slice() {
        [0x1f, 0x8b, 8, flags, ..] if fixed.len() == 10 => *flags,
        _ => return Err(io::Error::new(io::ErrorKind::InvalidData, "not in gzip format")),
    };
    if flags & 4 != 0 {
        let length = input.read_exactly(2).await?;
        let length = length.iter().rev().fold(0, |length, byte| length << 8 | usize::from(*byte));
        input.read_exactly(length).await?;
    }
    for flag in [8, 16] {
        if flags & flag != 0 {
            input.line(0).await?;
        }
    }
    if flags & 2 != 0 {
        input.read_exactly(2).await?;
    }
    Ok(true)
}

/// Decompresses an input completely.
pub async fn unpack(input: &Stream, output: &Stream) -> io::Result<()> {
    while header(input).await? {
        let mut state = InflateState::new_boxed(DataFormat::Raw);
        let mut buffer = vec![0; PIECE];
        let (mut sum, mut length) = (0, 0_u32);
        'part: loop {
            let bytes = input.read().await?;
            let mut rest = bytes.as_slice();
            loop {
                let done = inflate(&mut state, rest, &mut buffer, MZFlush::None);
                rest = rest.get(done.bytes_consumed..).unwrap_or_default();
                let written = buffer.get(..done.bytes_written).unwrap_or_default();
                sum = checksum(sum, written);
                length = length.wrapping_add(written.len() as u32);
                output.write(written).await?;
                match done.status {
                    Ok(MZStatus::StreamEnd) => {
                        input.give_back(rest);
                        break 'part;
                    }
                    Ok(_) if !rest.is_empty() || done.bytes_written > 0 => {}
                    Ok(_) | Err(MZError::Buf) if !bytes.is_empty() => break,
                    _ => return Err(damaged()),
                }
            }
        }
        let expected = [sum.to_le_bytes(), length.to_le_bytes()].concat();
        if input.read_exactly(8).await? != expected {
            return Err(damaged());
        }
    }
    Ok(())
}

/// Compresses an input completely.
pub async fn pack(input: &Stream, output: &Stream, level: i32) -> io::Result<()> {
    output.write(&[0x1f, 0x8b, 8, 0, 0, 0, 0, 0, 0, 3]).await?;
    let mut state = Box::new(CompressorOxide::new(create_comp_flags_from_zip_params(level, -15, 0)));
    let mut buffer = vec![0; PIECE];
    let (mut sum, mut length) = (0, 0_u32);
    loop {
        let bytes = input.read().await?;
        sum = checksum(sum, &bytes);
        length = length.wrapping_add(bytes.len() as u32);
        let flush = if bytes.is_empty() { TDEFLFlush::Finish } else { TDEFLFlush::None };
        let mut rest = bytes.as_slice();
        loop {
            let (status, taken, written) = compress(&mut state, rest, &mut buffer, flush);
            rest = rest.get(taken..).unwrap_or_default();
            output.write(buffer.get(..written).unwrap_or_default()).await?;
            match status {
                TDEFLStatus::Done => {
                    return output.write(&[sum.to_le_bytes(), length.to_le_bytes()].concat()).await;
                }
                TDEFLStatus::Okay if rest.is_empty() && written == 0 => break,
                TDEFLStatus::Okay => {}
                _ => return Err(damaged()),
            }
        }
    }
}

/// The decompressed content of a stream, as a stream.
pub fn unpacked(input: Stream) -> io::Result<Stream> {
    let (reader, writer) = Stream::pipe();
    let task = reactor::spawn(async move { unpack(&input, &writer).await });
    task.map_err(io::Error::other)?.forget();
    Ok(reader)
}

pub async fn gzip(process: &mut Process) -> Outcome {
    let known = Known {
        letters: "cdfknqvt123456789",
        long: &[("stdout", 'c'), ("decompress", 'd'), ("force", 'f'), ("keep", 'k')],
        first_operand_ends: false,
    };
    let given = known.read(&process.arguments)?;
    let unpacks = given.has('d') || process.name != "gzip";
    let level = given.last_of("123456789").and_then(|letter| letter.to_digit(10)).unwrap_or(6) as i32;
    let output = process.out.stream().clone();
    for path in given.files() {
        let input = process.open_input(&path)?;
        if path == "-" || given.has('c') || process.name == "zcat" {
            let done =
                if unpacks { unpack(&input, &output).await } else { pack(&input, &output, level).await };
            done.map_err(about(&path))?;
            continue;
        }
        let target = if unpacks {
            let shorter = path.strip_suffix(".gz").map(str::to_owned);
            let shorter = shorter.or_else(|| Some(format!("{}.tar", path.strip_suffix(".tgz")?)));
            shorter.ok_or_else(|| Failure::new(format!("{path}: unknown suffix")))?
        } else {
            format!("{path}.gz")
        };
        let full = process.path(&target);
        let how = if given.has('f') { How::Write } else { How::Create };
        let file = Stream::file(sys::File::open(&full, how).map_err(about(&target))?);
        if let Ok(found) = sys::stat(&process.path(&path), true) {
            super::modes::inherit(&full, found.mode);
        }
        let done = if unpacks { unpack(&input, &file).await } else { pack(&input, &file, level).await };
        if let Err(error) = done {
            let _ = sys::remove_file(&full);
            process.complain(format!("{path}: {}", describe(&error))).await;
        } else if !given.has('k') {
            sys::remove_file(&process.path(&path)).map_err(about(&path))?;
        }
    }
    Ok(process.code())
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_checksum_is_that_of_gzip() {
        assert_eq!(super::checksum(0, b"123456789"), 0xcbf4_3926);
        assert_eq!(super::checksum(super::checksum(0, b"1234"), b"56789"), 0xcbf4_3926);
    }
}
