//! Repeats a call of WASI, for `sampan-bench calls`.

use std::fs::{self, File};
use std::hint::black_box;
use std::io::{Read as _, Seek as _, Write as _};
use std::net::{TcpStream, UdpSocket};
use std::time::Instant;

use crate::Outcome;

/// Makes a call `count` times with `size` bytes. `place` is a directory, or the address of a server that echoes.
pub fn run(call: &str, count: usize, size: usize, place: &str) -> Outcome {
    let mut bytes = vec![b'x'; size];
    let path = format!("{place}/file");
    let times = |call: &mut dyn FnMut(usize) -> std::io::Result<()>| Ok((0..count).try_for_each(call)?);
    match call {
        "clock" => times(&mut |_| {
            black_box(Instant::now());
            Ok(())
        }),
        "compute" => times(&mut |round| {
            let scatter = |index: usize| (index + round).wrapping_mul(2_654_435_761) % 1_000_003;
            let mut numbers: Vec<usize> = (0..size).map(scatter).collect();
            numbers.sort_unstable();
            black_box(numbers);
            Ok(())
        }),
        "print" => times(&mut |_| writeln!(std::io::stdout(), "{:size$}", "line")),
        "write" => {
            let mut file = File::create(path)?;
            times(&mut |_| file.write_all(&bytes))
        }
        "read" => {
            fs::write(&path, &bytes)?;
            let mut file = File::open(path)?;
            times(&mut |_| file.rewind().and_then(|()| file.read_exact(&mut bytes)))
        }
        "create" => times(&mut |number| {
            fs::write(format!("{path}-{number}"), &bytes)?;
            fs::remove_file(format!("{path}-{number}"))
        }),
        "replace" => times(&mut |_| {
            let mut file = File::create(format!("{path}.new"))?;
            file.write_all(&bytes)?;
            file.sync_data()?;
            // wasmtime cannot sync the directory too.
            fs::rename(format!("{path}.new"), &path)
        }),
        "load" | "stat" => {
            fs::write(&path, &bytes)?;
            times(&mut |_| {
                if call == "load" { fs::read(&path).map(drop) } else { fs::metadata(&path).map(drop) }
            })
        }
        "tcp" => {
            let mut stream = TcpStream::connect(place)?;
            times(&mut |_| stream.write_all(&bytes).and_then(|()| stream.read_exact(&mut bytes)))
        }
        "udp" => {
            let socket = UdpSocket::bind("0.0.0.0:0")?;
            socket.connect(place)?;
            times(&mut |_| socket.send(&bytes).and_then(|_| socket.recv(&mut bytes)).map(drop))
        }
        _ => Err("no such call".into()),
    }
}
