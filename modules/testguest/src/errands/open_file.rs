//! The errand `open`, and the errands `file ...` with the file or directory that it has opened.

use std::fs::{File, FileTimes};
use std::io::{self, Seek as _, SeekFrom, Write as _};
use std::path::Path;
use std::time::{Duration, SystemTime};

use super::words::{bytes, invalid, number};
use super::{ok, paths};

pub fn open(path: &Path, flags: &[&str]) -> io::Result<File> {
    let mut options = File::options();
    for &flag in flags {
        match flag {
            "read" => options.read(true),
            "write" => options.write(true),
            "append" => options.append(true),
            "create" => options.create(true),
            "exclusive" => options.create_new(true),
            "truncate" => options.truncate(true),
            _ => return Err(invalid(flag)),
        };
    }
    options.open(path)
}

pub fn carry_out(file: &mut File, words: &[&str]) -> io::Result<String> {
    match *words {
        ["read", count] => paths::read_from(file, number(count)?),
        ["write", text] => file.write_all(&bytes(text)).map(ok),
        ["seek", "start", offset] => seek(file, SeekFrom::Start(number(offset)?)),
        ["seek", "current", offset] => seek(file, SeekFrom::Current(number(offset)?)),
        ["seek", "end", offset] => seek(file, SeekFrom::End(number(offset)?)),
        ["truncate", length] => file.set_len(number(length)?).map(ok),
        ["stat"] => file.metadata().map(paths::describe),
        ["sync"] => file.sync_all().map(ok),
        ["sync-data"] => file.sync_data().map(ok),
        ["set-times", accessed, modified] => {
            let times = FileTimes::new().set_accessed(time(accessed)?).set_modified(time(modified)?);
            file.set_times(times).map(ok)
        }
        _ => Err(invalid(&words.join(" "))),
    }
}

fn seek(file: &mut File, position: SeekFrom) -> io::Result<String> {
    Ok(file.seek(position)?.to_string())
}

fn time(milliseconds: &str) -> io::Result<SystemTime> {
    Ok(SystemTime::UNIX_EPOCH + Duration::from_millis(number(milliseconds)?))
}
