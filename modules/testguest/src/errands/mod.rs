//! Errands: calls whose outcomes are printed in the same words on Linux and on WASI, so that tests can compare them.
//!
//! An errand is one argument, with spaces between its words. In a path or a text, `%20` is the byte 0x20, and `""` is empty.

mod errno;
mod open_file;
mod paths;
mod sockets;
mod words;

use std::fs::{self, File};
use std::hint::black_box;
use std::io;

use self::sockets::Sockets;
use self::words::{bytes, number, path, quote};
use crate::Outcome;

/// What an errand leaves for the later ones.
#[derive(Default)]
struct State {
    file: Option<File>,
    sockets: Sockets,
}

/// Carries out all errands, and prints `= OUTCOME` for each.
pub fn run(errands: &[&str]) -> Outcome {
    let mut state = State::default();
    for errand in errands {
        let words: Vec<&str> = errand.split_whitespace().collect();
        let outcome = carry_out(&mut state, &words).unwrap_or_else(|error| errno::name(&error));
        println!("= {outcome}");
        // The streams are not ordered among each other, so each needs a mark of where an errand's own output ends.
        eprintln!("=");
    }
    Ok(())
}

fn carry_out(state: &mut State, words: &[&str]) -> io::Result<String> {
    match *words {
        // Files by their paths.
        ["read", file] => paths::read(&path(file), 4096),
        ["read", file, count] => paths::read(&path(file), number(count)?),
        ["random", file] => paths::is_random(&path(file)),
        ["write", file, text] => fs::write(path(file), bytes(text)).map(ok),
        ["stat", file] => fs::metadata(path(file)).map(paths::describe),
        ["lstat", file] => fs::symlink_metadata(path(file)).map(paths::describe),
        ["times", file] => paths::times(&path(file)),
        ["age", file] => paths::age(&path(file)),
        ["list", directory] => paths::list(&path(directory)),
        ["listed", directory, ref names @ ..] => paths::listed(&path(directory), names),
        ["mkdir", directory] => fs::create_dir(path(directory)).map(ok),
        ["mkdir-all", directory] => fs::create_dir_all(path(directory)).map(ok),
        ["rmdir", directory] => fs::remove_dir(path(directory)).map(ok),
        ["remove-all", directory] => fs::remove_dir_all(path(directory)).map(ok),
        ["unlink", file] => fs::remove_file(path(file)).map(ok),
        ["rename", from, to] => fs::rename(path(from), path(to)).map(ok),
        ["link", target, link] => fs::hard_link(path(target), path(link)).map(ok),
        ["symlink", target, link] => paths::symlink(bytes(target), bytes(link)).map(ok),
        ["readlink", link] => fs::read_link(path(link)).map(quote),
        ["realpath", file] => fs::canonicalize(path(file)).map(quote),
        // One open file.
        ["open", file, ref flags @ ..] => {
            state.file = None;
            state.file = Some(open_file::open(&path(file), flags)?);
            Ok(ok(()))
        }
        ["file", ref words @ ..] => {
            let file = state.file.as_mut().ok_or_else(|| io::Error::other("no open file"))?;
            open_file::carry_out(file, words)
        }
        // The process.
        ["cwd"] => std::env::current_dir().map(quote),
        ["env", name] => Ok(std::env::var_os(name).map_or_else(|| "unset".to_owned(), quote)),
        ["env-length", name] => Ok(std::env::var_os(name).unwrap_or_default().len().to_string()),
        ["env-count", prefix] => Ok(count_variables(prefix).to_string()),
        ["recurse", depth] => {
            black_box(recurse(number(depth)?, black_box(1), black_box(2), black_box(3)));
            Ok(ok(()))
        }
        // The network.
        ["resolve", name] => sockets::resolve(name),
        ["tcp-listen", address] => state.sockets.tcp_listen(address).map(ok),
        ["tcp-connect", address] => state.sockets.tcp_connect(address),
        ["udp-bind", address] => state.sockets.udp_bind(address).map(ok),
        ["udp-send", address] => state.sockets.udp_send(address),
        ["addresses"] => state.sockets.addresses(),
        ["close-sockets"] => {
            state.sockets = Sockets::default();
            Ok(ok(()))
        }
        _ => Err(words::invalid(&words.join(" "))),
    }
}

/// The outcome of a call that has no result.
fn ok((): ()) -> String {
    "ok".to_owned()
}

fn count_variables(prefix: &str) -> usize {
    let names = std::env::vars_os().map(|(name, _)| name);
    names.filter(|name| name.as_encoded_bytes().starts_with(prefix.as_bytes())).count()
}

/// Keeps four numbers in each frame of the engine's stack. The guest's own stack, whose size the linker fixes, is not used.
#[inline(never)]
fn recurse(depth: u64, a: u64, b: u64, c: u64) -> u64 {
    if depth == 0 {
        return a;
    }
    let inner = recurse(depth - 1, b, c, a ^ depth);
    ((inner ^ a).wrapping_mul(b) ^ c).wrapping_mul(depth)
}
