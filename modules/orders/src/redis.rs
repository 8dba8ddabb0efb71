//! One command to a Redis server.

use std::collections::VecDeque;
use std::io::{self, BufRead, BufReader, ErrorKind, Read};
use std::time::Duration;

use sampan_guest::net::{self, Link};

const TIMEOUT: Duration = Duration::from_secs(5);

struct Replies(Box<dyn Link>, VecDeque<u8>);

impl Read for Replies {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.1.is_empty() {
            self.1 = self.0.receive(TIMEOUT)?.into();
        }
        if self.1.is_empty() { Err(ErrorKind::TimedOut.into()) } else { self.1.read(buffer) }
    }
}

/// Sends a command, and returns the texts in its reply.
pub fn command(address: &str, words: &[&str]) -> io::Result<Vec<String>> {
    let mut link = net::connect(address, TIMEOUT)?;
    let request: String = words.iter().map(|word| format!("${}\r\n{word}\r\n", word.len())).collect();
    link.send(format!("*{}\r\n{request}", words.len()).as_bytes(), TIMEOUT)?;
    reply(&mut BufReader::new(Replies(link, VecDeque::new())))
}

fn reply(input: &mut impl BufRead) -> io::Result<Vec<String>> {
    let mut line = String::new();
    input.read_line(&mut line)?;
    let (kind, rest) = line.trim_end().split_at_checked(1).unwrap_or_default();
    match (kind, rest.parse::<usize>()) {
        ("+" | ":", _) => Ok(vec![rest.to_owned()]),
        ("*", Ok(count)) => Ok((0..count).map(|_| reply(input)).collect::<io::Result<Vec<_>>>()?.concat()),
        ("$", Ok(length)) => {
            let mut bytes = vec![0; length];
            input.read_exact(&mut bytes)?;
            input.skip_until(b'\n')?;
            Ok(vec![String::from_utf8_lossy(&bytes).into_owned()])
        }
        _ => Err(io::Error::other(format!("the database answers: {rest}"))),
    }
}
