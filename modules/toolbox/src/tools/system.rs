//! Programs that describe the container: `ps`, `pidof`, `free`, `uptime`, `df`, `mount`, `ip`, `ifconfig`. They leave
//! out the columns for which a WebAssembly container has no value.

use std::path::Path;

use super::environment::name_in;
use super::list::human;
use super::time::{self, Date};
use crate::options::{Given, letters};
use crate::path;
use crate::process::{Failure, Outcome, Process, about};
use crate::shell::jobs;
use crate::sys::container::{self, Mount};

pub async fn ps(process: &mut Process) -> Outcome {
    let given = letters(&process.arguments, "Aaeflwuxo:")?;
    let user = container::describe().user;
    let user = name_in(process, "/etc/passwd", user).await.unwrap_or_else(|| user.to_string());
    let rows = jobs::processes().into_iter().map(|(id, line)| (id.to_string(), user.as_str(), line));
    for (id, user, line) in [("PID".to_owned(), "USER", "COMMAND".to_owned())].into_iter().chain(rows) {
        let columns = given.value('o').unwrap_or("pid,user,args").split(',').map(|column| match column {
            "pid" => Ok(format!("{id:>5}")),
            "user" => Ok(format!("{user:8}")),
            "comm" => Ok(format!("{:16}", program(&line))),
            "args" | "cmd" | "command" => Ok(line.replace('\n', " ")),
            _ => Err(format!("bad -o argument '{column}', supported arguments: pid,user,comm,args")),
        });
        process.out.line(columns.collect::<Result<Vec<_>, _>>()?.join(" ").trim_end());
    }
    Ok(0)
}

fn program(line: &str) -> &str {
    path::base_name(line.split(' ').next().unwrap_or_default())
}

pub async fn pidof(process: &mut Process) -> Outcome {
    let names = letters(&process.arguments, "")?.operands;
    let found =
        jobs::processes().into_iter().filter(|(_, line)| names.iter().any(|name| name == program(line)));
    let found: Vec<_> = found.map(|(id, _)| id.to_string()).collect();
    if !found.is_empty() {
        process.out.line(found.join(" "));
    }
    Ok(i32::from(found.is_empty()))
}

/// Bytes in the unit that the options select.
fn amount(given: &Given, bytes: u64) -> String {
    match given.last_of("bkmgh") {
        Some('h') => human(bytes),
        unit => (bytes >> (10 * unit.and_then(|unit| "bkmg".find(unit)).unwrap_or(1))).to_string(),
    }
}

/// The total is the container's limit.
pub async fn free(process: &mut Process) -> Outcome {
    let (given, facts) = (letters(&process.arguments, "bkmgh")?, container::describe());
    let (total, used) = (facts.memory_limit, facts.memory_used);
    let [total, used, free] = [total, used, total.saturating_sub(used)].map(|bytes| amount(&given, bytes));
    process.out.line(format!(
        "{:>19} {:>11} {:>11}\nMem: {total:>14} {used:>11} {free:>11}",
        "total", "used", "free"
    ));
    Ok(0)
}

pub async fn uptime(process: &mut Process) -> Outcome {
    letters(&process.arguments, "")?;
    let (now, minutes) =
        (time::format("%H:%M:%S", &Date::at(crate::sys::now())), container::describe().uptime / 60);
    process.out.line(match (minutes / 1440, minutes / 60 % 24, minutes % 60) {
        (0, 0, minutes) => format!(" {now} up {minutes} min"),
        (0, hours, minutes) => format!(" {now} up {hours}:{minutes:02}"),
        (days, hours, minutes) => format!(" {now} up {days} days, {hours}:{minutes:02}"),
    });
    Ok(0)
}

fn medium(mount: &Mount) -> &'static str {
    if mount.in_memory { "tmpfs" } else { "disk" }
}

pub async fn df(process: &mut Process) -> Outcome {
    let (given, all) = (letters(&process.arguments, "kmhPa")?, container::mounts());
    let mut shown: Vec<_> = all.iter().filter(|_| given.operands.is_empty()).collect();
    for operand in &given.operands {
        process.stat(operand).map_err(about(operand))?;
        let path = path::normal(&process.path(operand));
        let above = all.iter().filter(|mount| Path::new(&path).starts_with(&mount.path));
        shown.extend(above.max_by_key(|mount| mount.path.len()));
    }
    let size = match given.last_of("kmh") {
        Some('h') => "Size",
        Some('m') => "1M-blocks",
        _ => "1K-blocks",
    };
    process.out.line(format!("Filesystem {size:>11}        Used   Available Use% Mounted on"));
    for mount in shown {
        let [size, used, free] = [mount.size, mount.used, mount.available].map(|bytes| amount(&given, bytes));
        let percent = (mount.used * 100).div_ceil((mount.used + mount.available).max(1));
        process.out.line(format!(
            "{:10} {size:>11} {used:>11} {free:>11} {percent:>3}% {}",
            medium(mount),
            mount.path
        ));
    }
    Ok(0)
}

pub async fn mount(process: &mut Process) -> Outcome {
    if !letters(&process.arguments, "l")?.operands.is_empty() {
        return Err(Failure::new("only the pod's volumeMounts can mount something"));
    }
    for mount in container::mounts() {
        let (medium, mode) = (medium(&mount), if mount.read_only { "ro" } else { "rw" });
        process.out.line(format!("{medium} on {} type {medium} ({mode})", mount.path));
    }
    Ok(0)
}

/// `ip address` and `ifconfig`: the pod's addresses, under the names of interfaces that scripts expect.
pub async fn ip(process: &mut Process) -> Outcome {
    let given = letters(&process.arguments, "46ao")?;
    let mut words =
        given.operands.iter().map(String::as_str).filter(|word| !["s", "show", "list", "dev"].contains(word));
    let shows =
        process.name == "ifconfig" || words.next().is_some_and(|object| "address".starts_with(object));
    let (true, wanted @ (None | Some("lo" | "eth0")), None) = (shows, words.next(), words.next()) else {
        return Err(Failure::new(
            "a WebAssembly pod has addresses ('ip address'), but no devices or routes of its own",
        ));
    };
    let all = [(1, "lo", vec!["127.0.0.1".to_owned()]), (2, "eth0", container::describe().addresses)];
    for (index, name, addresses) in
        all.iter().filter(|(_, name, _)| wanted.is_none_or(|wanted| wanted == *name))
    {
        if !given.has('o') {
            process.out.line(if process.name == "ip" {
                format!("{index}: {name}: <UP>")
            } else {
                format!("{name:10}UP")
            });
        }
        for address in addresses {
            let (family, length, other) =
                if address.contains(':') { ("inet6", 128, '4') } else { ("inet", 32, '6') };
            match process.name.as_str() {
                _ if given.has(other) => {}
                "ifconfig" => process.out.line(format!("          {family} addr:{address}")),
                _ if given.has('o') => {
                    process.out.line(format!("{index}: {name}    {family} {address}/{length}"))
                }
                _ => process.out.line(format!("    {family} {address}/{length}")),
            }
        }
    }
    Ok(0)
}
