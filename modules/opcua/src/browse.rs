//! The command `browse`: prints a server's variables as a list of nodes for the map.

use std::pin::pin;
use std::rc::Rc;
use std::task::{Context, Poll, Waker};
use std::time::Instant;

use opcua_types::{AttributeId, NodeId, ObjectId};
use wasip2::clocks::monotonic_clock::subscribe_duration;

use crate::map::{self, Address, Node, Purpose};
use crate::reading::value_json;
use crate::ua::{self, Client, Endpoint, Found, Sample, Scalar, Scope, Server, Session, Socket, Walk};

pub const USAGE: &str = "browse [NAME | URL] [--root ID] [--depth LEVELS]";
/// How many nodes are browsed, and how many values are read, at a time.
const BATCH: usize = 20;
/// The most characters of a value in a comment.
const MAX_SHOWN: usize = 60;
/// The bit of an access level that allows writing.
const CURRENT_WRITE: u64 = 2;

#[derive(Debug, PartialEq)]
struct Options<'a> {
    target: Option<&'a str>,
    root: Option<Address>,
    depth: usize,
}

pub fn run(arguments: &[&str]) -> Result<(), String> {
    let options = parse(arguments).ok_or_else(|| format!("usage: opcua {USAGE}"))?;
    let server = find_server(options.target)?;
    let endpoint = server.endpoint.to_string();
    let socket = Rc::new(Socket::default());
    let mut client = Client::new(server, "browse".into(), socket.clone(), Rc::new(crate::store()?));
    let browsed = block_on(&socket, async {
        let target = client.discover().await?;
        let mut session = client.log_in(&target).await?;
        let printed = print(&mut session, &options).await;
        client.close(session).await;
        printed
    });
    browsed.map_err(|error| format!("{endpoint}: {error}"))
}

fn parse<'a>(mut arguments: &[&'a str]) -> Option<Options<'a>> {
    let mut options = Options { target: None, root: None, depth: usize::MAX };
    loop {
        arguments = match arguments {
            [] => return Some(options),
            ["--root", id, rest @ ..] => {
                options.root = Some(Address::parse(id)?);
                rest
            }
            ["--depth", levels, rest @ ..] => {
                options.depth = levels.parse().ok().filter(|levels| *levels > 0)?;
                rest
            }
            [target, rest @ ..] if options.target.is_none() && !target.starts_with('-') => {
                options.target = Some(target);
                rest
            }
            _ => return None,
        };
    }
}

/// The settings of the input with this name or URL. A URL that the map lacks gets the defaults.
fn find_server(target: Option<&str>) -> Result<Server, String> {
    let map = crate::source(None, &Rc::default(), Purpose::Browse)?.first();
    if let Some(endpoint) = target.and_then(Endpoint::parse) {
        let mut servers = map.into_iter().flat_map(|map| map.inputs).map(|input| input.server);
        let known = servers.find(|server| server.endpoint.to_string() == endpoint.to_string());
        return Ok(known.unwrap_or_else(|| map::default_server(endpoint)));
    }
    let inputs = map?.inputs;
    let found = match (target, inputs.first()) {
        (Some(name), _) => inputs.iter().find(|input| input.topic == name || input.name == name),
        (None, Some(first)) if inputs.iter().all(|input| input.server.endpoint == first.server.endpoint) => {
            Some(first)
        }
        (None, _) => None,
    };
    found.map(|input| input.server.clone()).ok_or_else(|| {
        let names: Vec<_> = inputs.iter().map(|input| input.topic.as_str()).collect();
        format!("name a URL such as opc.tcp://plc:4840, or one of the inputs: {}", names.join(", "))
    })
}

fn block_on<T>(socket: &Socket, future: impl Future<Output = T>) -> T {
    let mut future = pin!(future);
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(Waker::noop())) {
            return output;
        }
        let time =
            socket.wake_at().map(|at| at.saturating_duration_since(Instant::now())).unwrap_or_default();
        let mut pollables = socket.pollables();
        pollables.push(subscribe_duration(time.as_nanos() as u64));
        wasip2::io::poll::poll(&pollables.iter().collect::<Vec<_>>());
    }
}

async fn print(session: &mut Session, options: &Options<'_>) -> ua::Result<()> {
    session.prepare().await?;
    let root = match &options.root {
        Some(root) => root.resolve(session.namespaces()).map_err(ua::Error::Refused)?,
        None => ObjectId::ObjectsFolder.into(),
    };
    for (index, uri) in session.namespaces().skip(1) {
        println!("# ns={index} is {}", printable(uri));
    }
    println!("nodes = [");
    let mut walk =
        Walk::new(root, Scope { depth: options.depth, max_nodes: ua::MAX_VISITED, batch_size: BATCH });
    while let Some(mut nodes) = walk.next(session).await? {
        // The standard's own objects, such as Server, have hundreds of variables that tell nothing of the plant.
        let is_standard = |node: &Found| options.root.is_none() && node.depth == 1 && node.id.namespace == 0;
        nodes.retain(|node| !is_standard(node));
        for node in nodes.iter().filter(|node| !node.is_property) {
            walk.descend(node);
            if !node.is_variable && node.depth == options.depth {
                println!(
                    "  # {}/ continues with --root '{}'",
                    printable(&node.path),
                    printable(&node.id.to_string())
                );
            }
        }
        nodes.retain(|node| node.is_variable);
        for nodes in nodes.chunks(BATCH) {
            let ids: Vec<NodeId> = nodes.iter().map(|node| node.id.clone()).collect();
            let levels = session.read(&ids, AttributeId::UserAccessLevel).await?;
            let values = session.read(&ids, AttributeId::Value).await?;
            for ((node, value), level) in nodes.iter().zip(&values).zip(&levels) {
                println!("{}", line(node, value, level));
            }
        }
    }
    println!("]");
    if walk.is_cut {
        return Err(ua::Error::Refused(
            "the list is cut at its limit; narrow it with --root or --depth".into(),
        ));
    }
    walk.failure.map_or(Ok(()), |failure| Err(ua::Error::Refused(failure)))
}

fn line(node: &Found, sample: &Sample, access_level: &Sample) -> String {
    let mut name = node.name.clone();
    if name.is_empty() || Node::RESERVED_NAMES.contains(&name.as_str()) {
        name.push('_');
    }
    let mut comment = format!("{}: ", node.path);
    if sample.status.is_good() {
        comment += &ua::type_name(sample.value.kind);
        if let Some(json) = value_json(&sample.value, "2006-01-02T15:04:05Z") {
            comment.push(' ');
            comment.extend(json.to_string().chars().take(MAX_SHOWN));
        }
    } else {
        comment += &ua::status_name(sample.status);
    }
    if matches!(access_level.scalar(), Some(Scalar::Unsigned(level)) if level & CURRENT_WRITE != 0) {
        comment += ", can be written";
    }
    format!(
        "  {{ name = {}, id = {} }}, # {}",
        quoted(&name),
        quoted(&node.id.to_string()),
        printable(&comment)
    )
}

/// A string of TOML, in which the map's loader finds no variable.
fn quoted(text: &str) -> String {
    let escape = |character: char| match character {
        '"' | '\\' => format!("\\{character}"),
        '\u{fffd}' => "?".into(),
        _ if character == '$' || character.is_control() => format!("\\u{:04X}", u32::from(character)),
        _ => character.into(),
    };
    format!("\"{}\"", text.chars().map(escape).collect::<String>())
}

/// A server's text must neither end its comment nor control the terminal.
fn printable(text: &str) -> String {
    text.replace(char::is_control, " ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ua::{Content, Value};

    #[test]
    fn a_printed_line_is_read_back_as_the_same_node_whatever_its_names_are() {
        let name = "a\"\\\n]$PASSWORD\u{1b}";
        let id = NodeId::new(3, "\"DB\".\"x\"");
        let node = Found {
            id: id.clone(),
            name: name.into(),
            path: name.into(),
            depth: 1,
            is_variable: true,
            is_property: false,
        };
        let value = Value { kind: None, content: Content::Scalar(Scalar::Text("${A:?}\n".into())) };
        let line = line(&node, &Sample { value, ..Sample::default() }, &Sample::default());
        let map = map::tests::load(&format!("[[inputs.opcua]]\nnodes = [\n{line}\n]")).unwrap();
        let read = &map.inputs[0].nodes[0];
        assert_eq!((read.name.as_str(), &read.address), (name, &id.into()));
    }

    #[test]
    fn arguments_are_parsed_or_refused() {
        let expected = Options { target: Some("plc"), root: Address::parse("i=85"), depth: 2 };
        assert_eq!(parse(&["--depth", "2", "plc", "--root", "i=85"]), Some(expected));
        for arguments in [&["a", "b"][..], &["--root"], &["--root", "x"], &["--depth", "0"], &["--help"]] {
            assert_eq!(parse(arguments), None);
        }
    }
}
