//! Programs that print a process's environment: `env`, `printenv`, `hostname`, `id`, `whoami`, `groups`, `uname`.

use std::rc::Rc;

use crate::options::{Known, letters};
use crate::process::{Failure, Outcome, Process};
use crate::programs;
use crate::sys::container;

pub async fn env(process: &mut Process) -> Outcome {
    let known = Known {
        letters: "iu:C:0S:",
        long: &[("ignore-environment", 'i'), ("unset", 'u'), ("chdir", 'C')],
        first_operand_ends: true,
    };
    let given = known.read(&process.arguments)?;
    let environment = Rc::make_mut(&mut process.environment);
    if given.has('i') {
        environment.clear();
    }
    given.values('u').for_each(|name| drop(environment.remove(name)));
    let mut command = given.operands.iter();
    while let Some((name, value)) = command.as_slice().first().and_then(|word| word.split_once('=')) {
        environment.insert(name.to_owned(), value.to_owned());
        command.next();
    }
    if let Some(directory) = given.value('C') {
        process.directory = process.path(directory);
    }
    if let Some((program, arguments)) = command.as_slice().split_first() {
        process.out.flush().await?;
        return Ok(programs::run(program, process.child(program, arguments.to_vec())).await);
    }
    for (name, value) in process.environment.iter() {
        process.out.line(format!("{name}={value}"));
    }
    Ok(0)
}

pub async fn printenv(process: &mut Process) -> Outcome {
    if process.arguments.is_empty() {
        return env(process).await;
    }
    let mut code = 0;
    for name in &process.arguments {
        match process.environment.get(name) {
            Some(value) => process.out.line(value),
            None => code = 1,
        }
    }
    Ok(code)
}

/// The pod's host name.
async fn host(process: &Process) -> String {
    if let Some(name) = process.variable("HOSTNAME") {
        return name.to_owned();
    }
    let name = process.text("/etc/hostname").await.trim().to_owned();
    if name.is_empty() { "localhost".to_owned() } else { name }
}

pub async fn hostname(process: &mut Process) -> Outcome {
    let name = host(process).await;
    match process.arguments.first().map(String::as_str) {
        None => process.out.line(name),
        Some(option @ ("-f" | "--fqdn" | "-d")) => {
            let hosts = process.text("/etc/hosts").await;
            let own = hosts.lines().find(|line| line.split_whitespace().any(|word| word == name));
            let full = own.and_then(|line| line.split_whitespace().nth(1)).unwrap_or(&name);
            process.out.line(if option == "-d" { full.split_once('.').unwrap_or_default().1 } else { full });
        }
        Some("-s") => process.out.line(name.split('.').next().unwrap_or_default()),
        Some("-i" | "-I") => {
            let addresses = crate::sys::resolve(&name).await?;
            let addresses: Vec<String> = addresses.iter().map(ToString::to_string).collect();
            process.out.line(addresses.join(" "));
        }
        Some(_) => return Err(Failure::new("the pod's name cannot be changed from within")),
    }
    Ok(0)
}

/// The name of a user or a group in `/etc/passwd` or `/etc/group`.
pub async fn name_in(process: &Process, file: &str, id: i64) -> Option<String> {
    let table = process.text(file).await + "\nroot:x:0\nnobody:x:65534";
    let line = table.lines().find(|line| line.split(':').nth(2) == Some(&id.to_string()))?;
    line.split(':').next().map(str::to_owned)
}

/// `id`, `whoami`, `groups`: the identity of the container's security context.
pub async fn id(process: &mut Process) -> Outcome {
    let given = letters(&process.arguments, "ugGnr")?;
    let (part, by_name) = match process.name.as_str() {
        "whoami" => (Some('u'), true),
        "groups" => (Some('G'), true),
        _ => (given.last_of("ugG"), given.has('n')),
    };
    let show = async |file, id: i64| match name_in(process, file, id).await {
        Some(name) if part.is_none() => format!("{id}({name})"),
        Some(name) if by_name => name,
        _ => id.to_string(),
    };
    let mut facts = container::describe();
    let (user, group) = (show("/etc/passwd", facts.user).await, show("/etc/group", facts.group).await);
    let mut groups = vec![group.clone()];
    facts.groups.sort_unstable();
    for id in facts.groups.into_iter().filter(|id| *id != facts.group) {
        groups.push(show("/etc/group", id).await);
    }
    process.out.line(match part {
        Some('u') => user,
        Some('g') => group,
        Some(_) => groups.join(" "),
        None => format!("uid={user} gid={group} groups={}", groups.join(",")),
    });
    Ok(0)
}

pub async fn uname(process: &mut Process) -> Outcome {
    let options = process.arguments.concat();
    let all = options.contains('a');
    let parts = [
        ('s', "WASI".to_owned()),
        ('n', host(process).await),
        ('r', "0.2".to_owned()),
        ('v', format!("sampan toolbox {}", env!("CARGO_PKG_VERSION"))),
        ('m', "wasm32".to_owned()),
    ];
    let wanted = parts.iter().filter(|(letter, _)| all || options.contains(*letter));
    let wanted: Vec<&str> = wanted.map(|(_, part)| part.as_str()).collect();
    process.out.line(if wanted.is_empty() { "WASI".to_owned() } else { wanted.join(" ") });
    Ok(0)
}
