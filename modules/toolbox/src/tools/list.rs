//! `ls`, `stat`, `du`.

use futures_util::future::LocalBoxFuture;

use crate::options::Known;
use crate::path;
use crate::process::{Outcome, Process, describe};
use crate::sys::{self, Kind, Stat};
use crate::tools::time::{Date, format};

struct Entry {
    name: String,
    found: Stat,
    target: Option<String>,
}

struct Looks {
    all: bool,
    nearly_all: bool,
    long: bool,
    marks: bool,
    human: bool,
    nodes: bool,
    order: Option<char>,
    reversed: bool,
    links: bool,
}

pub async fn ls(process: &mut Process) -> Outcome {
    let known = Known {
        letters: "1aAlhFpiRrStUdLCnog",
        long: &[
            ("all", 'a'),
            ("almost-all", 'A'),
            ("recursive", 'R'),
            ("human-readable", 'h'),
            ("color", 'C'),
        ],
        first_operand_ends: false,
    };
    let given = known.read(&process.arguments)?;
    let looks = Looks {
        all: given.has('a'),
        nearly_all: given.has('A'),
        long: ['l', 'n', 'o', 'g'].into_iter().any(|letter| given.has(letter)),
        marks: given.has('F') || given.has('p'),
        human: given.has('h'),
        nodes: given.has('i'),
        order: given.last_of("StU"),
        reversed: given.has('r'),
        links: given.has('L'),
    };
    let paths = if given.operands.is_empty() { vec![".".to_owned()] } else { given.operands.clone() };
    let (mut files, mut directories) = (Vec::new(), Vec::new());
    for name in &paths {
        match entry(process, name, !looks.long || looks.links) {
            Ok(entry) if entry.found.kind == Kind::Directory && !given.has('d') => {
                directories.push(name.clone())
            }
            Ok(entry) => files.push(entry),
            Err(error) => process.complain(format!("{name}: {}", describe(&error))).await,
        }
    }
    looks.sort(&mut files);
    let mut separated = !files.is_empty();
    looks.show(process, &files);
    let titled = paths.len() > 1 || given.has('R');
    directories.sort();
    directories.reverse();
    while let Some(directory) = directories.pop() {
        if titled {
            process.out.line(format!("{}{directory}:", if separated { "\n" } else { "" }));
            separated = true;
        }
        let mut entries = match sys::list(&process.path(&directory)) {
            Ok(names) => looks.entries(process, &directory, names),
            Err(error) => {
                process.complain(format!("{directory}: {}", describe(&error))).await;
                continue;
            }
        };
        looks.sort(&mut entries);
        looks.show(process, &entries);
        process.out.spill().await?;
        if given.has('R') {
            let below = entries.iter().rev().filter(|entry| entry.found.kind == Kind::Directory);
            let below = below.filter(|entry| entry.name != "." && entry.name != "..");
            directories.extend(below.map(|entry| path::below(&directory, &entry.name)));
        }
    }
    Ok(process.code())
}

fn entry(process: &Process, name: &str, follow: bool) -> std::io::Result<Entry> {
    let full = process.path(name);
    let own = sys::stat(&full, false)?;
    let found = if follow { sys::stat(&full, true).unwrap_or(own) } else { own };
    let target = (own.kind == Kind::Link && !follow).then(|| sys::read_link(&full).ok()).flatten();
    Ok(Entry { name: name.to_owned(), found, target })
}

impl Looks {
    fn entries(&self, process: &Process, directory: &str, mut names: Vec<String>) -> Vec<Entry> {
        if self.all {
            names.extend([".".to_owned(), "..".to_owned()]);
        }
        names.retain(|name| self.all || self.nearly_all || !name.starts_with('.'));
        let make = |name: String| {
            let mut entry = entry(process, &path::below(directory, &name), self.links).ok()?;
            entry.name = name;
            Some(entry)
        };
        names.into_iter().filter_map(make).collect()
    }

    fn sort(&self, entries: &mut [Entry]) {
        match self.order {
            Some('S') => {
                entries.sort_by(|a, b| b.found.size.cmp(&a.found.size).then_with(|| a.name.cmp(&b.name)))
            }
            Some('t') => {
                entries.sort_by(|a, b| {
                    b.found.modified.cmp(&a.found.modified).then_with(|| a.name.cmp(&b.name))
                });
            }
            Some(_) => {}
            None => entries.sort_by(|a, b| a.name.cmp(&b.name)),
        }
        if self.reversed {
            entries.reverse();
        }
    }

    fn size(&self, size: u64) -> String {
        if self.human { human(size) } else { size.to_string() }
    }

    fn show(&self, process: &mut Process, entries: &[Entry]) {
        let width = entries.iter().map(|entry| self.size(entry.found.size).len()).max().unwrap_or(0);
        let links = entries.iter().map(|entry| entry.found.links.to_string().len()).max().unwrap_or(0);
        for Entry { name, found, target } in entries {
            let node = if self.nodes { format!("{} ", found.identity) } else { String::new() };
            let mark = match found.kind {
                Kind::Directory if self.marks => "/",
                Kind::Link if self.marks && !self.long => "@",
                _ => "",
            };
            if !self.long {
                process.out.line(format!("{node}{name}{mark}"));
                continue;
            }
            let date = format("%b %e %H:%M", &Date::at(found.modified));
            let arrow = target.as_ref().map(|target| format!(" -> {target}")).unwrap_or_default();
            process.out.line(format!(
                "{node}{} {:>links$} {:<8} {:<8} {:>width$} {date} {name}{mark}{arrow}",
                mode(found),
                found.links,
                owner_name(found.owner),
                owner_name(found.group),
                self.size(found.size),
            ));
        }
    }
}

/// Containers have hardly any other names of users and groups.
fn owner_name(id: u32) -> String {
    if id == 0 { "root".to_owned() } else { id.to_string() }
}

/// `drwxr-xr-x`
pub fn mode(found: &Stat) -> String {
    let kind = match found.kind {
        Kind::File => '-',
        Kind::Directory => 'd',
        Kind::Link => 'l',
        Kind::Other => 'c',
    };
    let bits =
        (0..9).map(
            |place| if found.mode & (0o400 >> place) != 0 { "rwx".as_bytes()[place % 3].into() } else { '-' },
        );
    std::iter::once(kind).chain(bits).collect()
}

/// `1.5K`
pub fn human(size: u64) -> String {
    let mut value = size as f64;
    for unit in ["", "K", "M", "G"] {
        if value < 1024.0 {
            return if unit.is_empty() { size.to_string() } else { format!("{value:.1}{unit}") };
        }
        value /= 1024.0;
    }
    format!("{value:.1}T")
}

pub async fn stat(process: &mut Process) -> Outcome {
    let known =
        Known { letters: "c:Lt", long: &[("format", 'c'), ("dereference", 'L')], first_operand_ends: false };
    let given = known.read(&process.arguments)?;
    for name in &given.operands {
        let found = match sys::stat(&process.path(name), given.has('L')) {
            Ok(found) => found,
            Err(error) => {
                process.complain(format!("can't stat '{name}': {}", describe(&error))).await;
                continue;
            }
        };
        let kind = match found.kind {
            Kind::File if found.size == 0 => "regular empty file",
            Kind::File => "regular file",
            Kind::Directory => "directory",
            Kind::Link => "symbolic link",
            Kind::Other => "special file",
        };
        let show = |time| format("%Y-%m-%d %H:%M:%S.%N +0000", &Date::at(time));
        let text = match given.value('c') {
            Some(pattern) => fill(pattern, |letter| match letter {
                'n' => Some(name.clone()),
                's' => Some(found.size.to_string()),
                'a' => Some(format!("{:o}", found.mode)),
                'A' => Some(mode(&found)),
                'F' => Some(kind.to_owned()),
                'h' => Some(found.links.to_string()),
                'i' => Some(found.identity.to_string()),
                'u' => Some(found.owner.to_string()),
                'g' => Some(found.group.to_string()),
                'U' => Some(owner_name(found.owner)),
                'G' => Some(owner_name(found.group)),
                'X' => Some(found.accessed.seconds.to_string()),
                'Y' => Some(found.modified.seconds.to_string()),
                'x' => Some(show(found.accessed)),
                'y' => Some(show(found.modified)),
                _ => None,
            }),
            None => format!(
                "  File: {name}\n  Size: {}\tLinks: {}\t{kind}\nAccess: ({:04o}/{})\tUid: ({}/{})\tGid: ({}/{})\nAccess: {}\nModify: {}",
                found.size,
                found.links,
                found.mode,
                mode(&found),
                found.owner,
                owner_name(found.owner),
                found.group,
                owner_name(found.group),
                show(found.accessed),
                show(found.modified),
            ),
        };
        process.out.line(text);
    }
    Ok(process.code())
}

/// Replaces each `%` with its letter by the value for that letter.
pub fn fill(pattern: &str, value: impl Fn(char) -> Option<String>) -> String {
    let mut text = String::new();
    let mut characters = pattern.chars();
    while let Some(character) = characters.next() {
        if character != '%' {
            text.push(character);
            continue;
        }
        match characters.next() {
            Some('%') | None => text.push('%'),
            Some(letter) => match value(letter) {
                Some(value) => text.push_str(&value),
                None => text.extend(['%', letter]),
            },
        }
    }
    text
}

pub async fn du(process: &mut Process) -> Outcome {
    let known = Known {
        letters: "ashkmbcd:",
        long: &[("max-depth", 'd'), ("summarize", 's'), ("human-readable", 'h')],
        first_operand_ends: false,
    };
    let given = known.read(&process.arguments)?;
    let deepest = if given.has('s') { 0 } else { given.number('d')?.unwrap_or(usize::MAX) };
    let mut usage = Usage { all: given.has('a'), deepest, unit: 'k', lines: Vec::new() };
    usage.unit = given.last_of("hkmb").unwrap_or('k');
    let paths = if given.operands.is_empty() { vec![".".to_owned()] } else { given.operands.clone() };
    let mut total = 0;
    for path in &paths {
        total += usage.measure(process, path, 0).await;
    }
    if given.has('c') {
        usage.add(total, "total");
    }
    usage.lines.iter().for_each(|line| process.out.line(line));
    Ok(process.code())
}

struct Usage {
    all: bool,
    deepest: usize,
    unit: char,
    lines: Vec<String>,
}

impl Usage {
    fn add(&mut self, size: u64, path: &str) {
        let size = match self.unit {
            'h' => human(size),
            'b' => size.to_string(),
            'm' => size.div_ceil(1 << 20).to_string(),
            _ => size.div_ceil(1 << 10).to_string(),
        };
        self.lines.push(format!("{size}\t{path}"));
    }

    fn measure<'a>(
        &'a mut self,
        process: &'a Process,
        path: &'a str,
        depth: usize,
    ) -> LocalBoxFuture<'a, u64> {
        Box::pin(async move {
            let full = process.path(path);
            let found = match sys::stat(&full, false) {
                Ok(found) => found,
                Err(error) => {
                    process.complain(format!("{path}: {}", describe(&error))).await;
                    return 0;
                }
            };
            // Most file systems allocate blocks of 4 KiB.
            let mut size = if self.unit == 'b' { found.size } else { found.size.next_multiple_of(4096) };
            let directory = found.kind == Kind::Directory;
            if directory {
                let mut names = sys::list(&full).unwrap_or_default();
                names.sort();
                for name in names {
                    size += self.measure(process, &path::below(path, &name), depth + 1).await;
                }
            }
            if depth == 0 || (directory || self.all) && depth <= self.deepest {
                self.add(size, path);
            }
            size
        })
    }
}
