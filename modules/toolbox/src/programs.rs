//! The toolbox's programs by name, and the search for a program: one of the toolbox, or a script of the container.

use futures_util::future::LocalBoxFuture;

use crate::path;
use crate::process::{NOT_FOUND, Outcome, Process, describe};
use crate::shell::sh;
use crate::sys::{self, How, Kind};
use crate::tools::*;

type Program = for<'a> fn(&'a mut Process) -> LocalBoxFuture<'a, Outcome>;

macro_rules! programs {
    ($($($name:literal)|+ => $program:path,)*) => {
        /// All names.
        pub const NAMES: &[&str] = &[$($($name,)+)*];

        fn known(name: &str) -> Option<Program> {
            match name {
                $($($name)|+ => Some(|process| Box::pin($program(process))),)*
                _ => None,
            }
        }
    };
}

programs! {
    "sh" | "ash" | "bash" | "dash" => sh,
    "awk" => awk::awk,
    "base64" => encode::base64,
    "basename" => names::basename,
    "busybox" | "toolbox" => run::boxed,
    "cat" | "less" | "more" => streams::cat,
    "chgrp" | "chown" => modes::chown,
    "chmod" => modes::chmod,
    "clear" => small::clear,
    "cmp" => compare::cmp,
    "comm" => compare::comm,
    "cp" => copy::cp,
    "curl" => web::curl,
    "cut" => fields::cut,
    "date" => time::date,
    "dd" => streams::dd,
    "df" => system::df,
    "diff" => compare::diff,
    "dirname" => names::dirname,
    "du" => list::du,
    "echo" => print::echo,
    "egrep" | "fgrep" | "grep" => grep::grep,
    "env" => environment::env,
    "expr" => expr::expr,
    "false" => small::fail,
    "find" => find::find,
    "fold" => text::fold,
    "free" => system::free,
    "getent" => net::getent,
    "gunzip" | "gzip" | "zcat" => gzip::gzip,
    "head" => ends::head,
    "hexdump" | "xxd" => encode::hexdump,
    "hostname" => environment::hostname,
    "httpd" => serve::httpd,
    "id" | "groups" | "whoami" => environment::id,
    "ip" | "ifconfig" => system::ip,
    "kill" | "pwd" | "which" => run::builtin,
    "ln" => change::ln,
    "ls" => list::ls,
    "md5sum" | "sha1sum" | "sha256sum" | "sha512sum" => sums::sum,
    "mkdir" => change::mkdir,
    "mktemp" => change::mktemp,
    "mount" => system::mount,
    "mv" => copy::mv,
    "nc" | "netcat" | "telnet" => net::nc,
    "nice" | "nohup" | "setsid" => run::plain,
    "nl" => text::nl,
    "nproc" => small::nproc,
    "nslookup" => dns::nslookup,
    "od" => encode::od,
    "paste" => fields::paste,
    "pidof" => system::pidof,
    "ping" => net::ping,
    "printenv" => environment::printenv,
    "printf" => print::printf,
    "ps" => system::ps,
    "readlink" | "realpath" => names::readlink,
    "rev" => text::rev,
    "rm" => change::rm,
    "rmdir" => change::rmdir,
    "sed" => sed::sed,
    "seq" => print::seq,
    "shuf" => sort::shuf,
    "sleep" | "usleep" => time::sleep,
    "sort" => sort::sort,
    "stat" => list::stat,
    "strings" => text::strings,
    "sync" => small::sync,
    "tac" => text::tac,
    "tail" => ends::tail,
    "tar" => tar::tar,
    "tee" => streams::tee,
    "test" | "[" => test::test,
    "time" => run::time,
    "timeout" => run::timeout,
    "touch" => change::touch,
    "tr" => tr::tr,
    "true" => small::succeed,
    "truncate" => change::truncate,
    "tty" => small::tty,
    "uname" => environment::uname,
    "uniq" => sort::uniq,
    "unlink" => change::rm,
    "uptime" => system::uptime,
    "watch" => run::watch,
    "wc" => text::wc,
    "wget" => web::wget,
    "xargs" => run::xargs,
    "yes" => print::yes,
}

/// The usual directories of programs, in which the toolbox's programs seem to be.
const PROGRAM_DIRECTORIES: [&str; 6] =
    ["/bin", "/usr/bin", "/sbin", "/usr/sbin", "/usr/local/bin", "/usr/local/sbin"];

/// The toolbox's program for a name or a path.
fn provided(name: &str) -> Option<Program> {
    match name.rsplit_once('/') {
        None => known(name),
        Some((directory, name)) if PROGRAM_DIRECTORIES.contains(&directory) => known(name),
        Some(_) => None,
    }
}

/// The path of a script: the given one, or in a directory of `PATH`.
pub fn find_script(process: &Process, name: &str) -> Option<String> {
    let is_file = |path: &String| process.stat(path).is_ok_and(|found| found.kind == Kind::File);
    if name.contains('/') {
        return Some(name.to_owned()).filter(is_file);
    }
    let directories = process.variable("PATH").unwrap_or_default().split(':');
    directories.filter(|directory| !directory.is_empty()).map(|place| path::below(place, name)).find(is_file)
}

/// The path of a program, for `which` and `type`.
pub fn find(process: &Process, name: &str) -> Option<String> {
    match provided(name) {
        Some(_) if name.contains('/') => Some(name.to_owned()),
        Some(_) => Some(format!("/bin/{name}")),
        None => find_script(process, name),
    }
}

/// Runs a program to its end; `name` is the name or path with which it was called.
pub fn run(name: &str, process: Process) -> LocalBoxFuture<'static, i32> {
    if let Some(program) = provided(name) {
        return Box::pin(process.run(async move |process: &mut Process| program(process).await));
    }
    let name = name.to_owned();
    Box::pin(async move {
        match find_script(&process, &name) {
            Some(path) => script(path, process).await,
            None => {
                let text = format!("sh: {name}: not found\n");
                let _ = process.errors.write(text.as_bytes()).await;
                NOT_FOUND
            }
        }
    })
}

/// Runs a script with the interpreter in its first line, or with the shell.
async fn script(path: String, mut process: Process) -> i32 {
    let refuse = async |process: &Process, why: &str| {
        let _ = process.errors.write(format!("sh: {path}: {why}\n").as_bytes()).await;
        126
    };
    let line = match process.open(&path, How::Read) {
        Ok(stream) => stream.line(b'\n').await,
        Err(error) => Err(error),
    };
    let line = match line {
        Ok(line) => line.unwrap_or_default(),
        Err(error) => return refuse(&process, &describe(&error)).await,
    };
    if line.starts_with(b"\0asm") {
        return refuse(
            &process,
            "a shell cannot start WebAssembly programs; name it as the container's command",
        )
        .await;
    }
    let line = String::from_utf8_lossy(&line).into_owned();
    let mut words = line.strip_prefix("#!").unwrap_or("/bin/sh").split_whitespace().map(str::to_owned);
    let mut interpreter = words.next().unwrap_or_else(|| "/bin/sh".to_owned());
    if path::base_name(&interpreter) == "env" {
        interpreter = words.find(|word| !word.starts_with('-')).unwrap_or(interpreter);
    }
    let Some(program) = provided(&interpreter).or_else(|| known(path::base_name(&interpreter))) else {
        return refuse(&process, &format!("there is no {interpreter} here")).await;
    };
    process.name = path::base_name(&interpreter).to_owned();
    let given = std::mem::take(&mut process.arguments);
    process.arguments = words.chain([path.clone()]).chain(given).collect();
    process.run(async move |process: &mut Process| program(process).await).await
}

/// The main program: argument 0 names a program, or an image, whose command follows.
pub async fn main(mut process: Process) -> i32 {
    if known(&process.name).is_none() {
        process.name = "toolbox".to_owned();
    }
    // The entrypoint of curl's image, followed by the container's command.
    if process.name == "curl" && process.arguments.first().is_some_and(|first| first == "curl") {
        process.arguments.remove(0);
    }
    let name = process.name.clone();
    run(&name, process).await
}

/// Exits after all output has been written.
pub fn exit(code: i32) -> ! {
    sys::stdout().flush();
    sys::stderr().flush();
    sys::exit((code & 0xff) as u8)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_list_of_programs_is_complete() {
        let mut names = NAMES.to_vec();
        names.sort_unstable();
        let listed: Vec<&str> = include_str!("../programs.txt").lines().collect();
        assert_eq!(names, listed, "the node knows the programs by modules/toolbox/programs.txt");
    }
}
