//! `nc`, `telnet`, `ping` and `getent`.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use futures_util::future::{Either, select};

use crate::descriptors::Descriptors;
use crate::options::letters;
use crate::process::{Failure, Outcome, Process, describe};
use crate::reactor;
use crate::stream::Stream;
use crate::sys::{self, Datagrams, Event, Listener};
use crate::tools::streams::copy;

/// The first address of a host.
pub async fn address(host: &str) -> Result<IpAddr, Failure> {
    let first = sys::resolve(host).await.ok().and_then(|all| all.first().copied());
    first.ok_or_else(|| Failure::new(format!("bad address '{host}'")))
}

/// Connects to the first address of a host that accepts the connection.
async fn connect(host: &str, port: u16) -> Result<Stream, Failure> {
    let named = |error: std::io::Error| Failure::new(format!("{host} ({port}): {}", describe(&error)));
    let addresses = sys::resolve(host)
        .await
        .map_err(|error| Failure::new(format!("bad address '{host}': {}", describe(&error))))?;
    let mut last = Failure::new(format!("bad address '{host}'"));
    for address in addresses {
        match sys::connect(SocketAddr::new(address, port)).await {
            Ok(socket) => return Ok(Stream::socket(socket)),
            Err(error) => last = named(error),
        }
    }
    Err(last)
}

async fn accept(port: u16) -> Result<Stream, Failure> {
    let address = SocketAddr::new(IpAddr::V4(Ipv4Addr::UNSPECIFIED), port);
    let listener = Listener::bind(address).await.map_err(|error| Failure::new(describe(&error)))?;
    loop {
        if let Some(socket) = listener.accept()? {
            return Ok(Stream::socket(socket));
        }
        reactor::wait(listener.event()).await;
    }
}

pub async fn nc(process: &mut Process) -> Outcome {
    let own = process.arguments.iter().take_while(|word| *word != "-e").count();
    let (options, program) = process.arguments.split_at(own);
    let given = letters(options, "lzvnukNp:w:q:i:")?;
    if given.has('u') && given.last_of("lz").is_some() {
        return Err(Failure::new("-l and -z work only with TCP"));
    }
    let port = |text: &str| text.parse::<u16>().map_err(|_| Failure::new(format!("bad port '{text}'")));
    let limit = given.value('w').and_then(crate::text::duration);
    let listens = given.has('l');
    let target = match (given.operands.as_slice(), given.value('p')) {
        ([.., last], None) if listens => (String::new(), port(last)?),
        (_, Some(own)) if listens => (String::new(), port(own)?),
        ([host, number], _) => (host.clone(), port(number)?),
        _ => return Err(Failure::new("usage: nc [-vz] [-w SEC] HOST PORT, nc -l -p PORT [-e PROGRAM]")),
    };
    if given.has('u') {
        return datagrams(process, SocketAddr::new(address(&target.0).await?, target.1), limit).await;
    }
    loop {
        let (host, port) = &target;
        let made = async { if listens { accept(*port).await } else { connect(host, *port).await } };
        let socket = match limit.filter(|_| !listens) {
            None => made.await?,
            Some(limit) => match select(Box::pin(made), Box::pin(reactor::wait(Event::after(limit)))).await {
                Either::Left((socket, _)) => socket?,
                Either::Right(_) => return Err(Failure::new("timed out")),
            },
        };
        if process.name == "telnet" {
            process.out.stream().write(format!("Connected to {host}\n").as_bytes()).await?;
        } else if given.has('v') {
            process.errors.write(format!("{host} ({port}) open\n").as_bytes()).await?;
        }
        if given.has('z') {
            return Ok(0);
        }
        match program {
            [_, name, arguments @ ..] => serve(process, &socket, name, arguments).await,
            _ => relay(process, &socket, limit).await?,
        }
        if !(listens && given.has('k')) {
            return Ok(0);
        }
    }
}

/// Runs a program whose input and output are the connection.
async fn serve(process: &Process, socket: &Stream, name: &str, arguments: &[String]) {
    let streams = Descriptors::standard(socket.clone(), socket.clone(), process.errors.clone());
    let (environment, directory) = (process.environment.clone(), process.directory.clone());
    crate::programs::run(name, Process::new(name, arguments.to_vec(), environment, directory, streams)).await;
    socket.finish();
    // Closing with unread bytes would reset the connection before the client has its answer.
    let _ = reactor::within(Some(Duration::from_secs(1)), socket.read_all()).await;
}

/// Copies bytes in both directions until the other side has ended.
async fn relay(process: &Process, socket: &Stream, limit: Option<Duration>) -> Result<(), Failure> {
    let output = process.out.stream();
    let received = Box::pin(copy(socket, output));
    let sent = Box::pin(async {
        let sent = copy(&process.input, socket).await;
        socket.finish();
        sent
    });
    match select(received, sent).await {
        Either::Left((done, _)) => drop(done?),
        Either::Right((_, received)) => match limit {
            None => drop(received.await?),
            Some(limit) => drop(select(received, Box::pin(reactor::wait(Event::after(limit)))).await),
        },
    }
    Ok(())
}

/// Sends the input as datagrams and prints the answers, until `limit` after the input's end.
async fn datagrams(process: &Process, server: SocketAddr, limit: Option<Duration>) -> Outcome {
    let socket = Datagrams::connect(server).await?;
    let sent = Box::pin(async {
        while let bytes @ [_, ..] = process.input.read_most(8192).await?.as_slice() {
            socket.send(bytes).await?;
        }
        Ok(reactor::within(limit, std::future::pending()).await.unwrap_or(0))
    });
    let received = Box::pin(async {
        loop {
            process.out.stream().write(&socket.receive().await?).await?;
        }
    });
    select(sent, received).await.factor_first().0
}

/// Shows the host's address, and fails as in a Linux container without raw sockets.
pub async fn ping(process: &mut Process) -> Outcome {
    let given = letters(&process.arguments, "46nqc:i:s:t:w:W:")?;
    let host = given.operands.first().ok_or_else(|| Failure::new("usage: ping HOST"))?;
    process.out.line(format!("PING {host} ({})", address(host).await?));
    Err(Failure::new(format!("WebAssembly programs cannot send ICMP; try a port: nc -zv {host} PORT")))
}

pub async fn getent(process: &mut Process) -> Outcome {
    let ("hosts" | "ahosts", Some(host)) =
        (process.arguments.first().map_or("", String::as_str), process.arguments.get(1))
    else {
        return Err(Failure::new("usage: getent hosts NAME"));
    };
    let Ok(addresses) = sys::resolve(host).await else { return Ok(2) };
    addresses.iter().for_each(|address| process.out.line(format!("{address:15} {host}")));
    Ok(0)
}
