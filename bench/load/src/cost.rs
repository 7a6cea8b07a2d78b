//! Measures the CPU time of TCP exchanges between two network namespaces.
//!
//! One thread is both client and server. Over veth pairs, the kernel delivers each packet within the
//! sender's system call, so that thread's CPU time covers the whole path and no scheduling.

use std::fs::File;
use std::io::{self, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

use nix::sched::{CloneFlags, setns};
use nix::time::{ClockId, clock_gettime};

use crate::{MESSAGE_BYTES, invalid};

const BULK_BYTES: usize = 64 * 1024;

/// A network namespace, by its path, and the address at which it listens or to which it connects.
pub struct End<'a> {
    pub namespace: &'a str,
    pub address: &'a str,
}

impl End<'_> {
    fn enter(&self) -> io::Result<SocketAddr> {
        setns(File::open(self.namespace)?, CloneFlags::CLONE_NEWNET)?;
        self.address
            .parse()
            .map_err(|_| invalid("expected ADDRESS:PORT"))
    }
}

/// Measures one short round for each line of standard input, so that the caller can alternate between
/// paths. Prints the microseconds per exchange as one line of JSON.
pub fn run(client: &End, server: &End) -> io::Result<()> {
    let listener = TcpListener::bind(server.enter()?)?;
    let target = client.enter()?;
    let mut open = Connection::open(target, &listener)?;
    open.client.set_nodelay(true)?;
    open.server.set_nodelay(true)?;
    let mut bulk = vec![0; BULK_BYTES];
    for line in io::stdin().lines() {
        line?;
        let connection = time(40, || Connection::open(target, &listener)?.request())?;
        let request = time(200, || open.request())?;
        open.client.set_nonblocking(true)?;
        let bulk = time(100, || open.transfer(&mut bulk))?;
        open.client.set_nonblocking(false)?;
        println!(r#"{{"connection":{connection},"request":{request},"bulk":{bulk}}}"#);
    }
    Ok(())
}

/// Returns the CPU microseconds per call. A tenth as many calls warm the caches first.
fn time(count: u32, mut exchange: impl FnMut() -> io::Result<()>) -> io::Result<f64> {
    let now = || clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).map(Duration::from);
    (0..count / 10).try_for_each(|_| exchange())?;
    let start = now()?;
    (0..count).try_for_each(|_| exchange())?;
    Ok(now()?.saturating_sub(start).as_secs_f64() * 1e6 / f64::from(count))
}

/// The server's end is declared first, so that it closes first and `TIME_WAIT` stays on its side.
struct Connection {
    server: TcpStream,
    client: TcpStream,
}

impl Connection {
    fn open(target: SocketAddr, listener: &TcpListener) -> io::Result<Self> {
        let client = TcpStream::connect(target)?;
        let (server, _) = listener.accept()?;
        Ok(Self { server, client })
    }

    fn request(&mut self) -> io::Result<()> {
        let mut message = [0; MESSAGE_BYTES];
        self.client.write_all(&message)?;
        self.server.read_exact(&mut message)?;
        self.server.write_all(&message)?;
        self.client.read_exact(&mut message)
    }

    /// The client must not block, because this thread is also the one that empties its send buffer.
    fn transfer(&mut self, buffer: &mut [u8]) -> io::Result<()> {
        let (mut unsent, mut unread) = (buffer.len(), buffer.len());
        while unread > 0 {
            if let Some(rest @ [_, ..]) = buffer.get(..unsent) {
                match self.client.write(rest) {
                    Ok(count) => unsent -= count,
                    Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                    Err(error) => return Err(error),
                }
            }
            if unread == unsent {
                continue; // Nothing is in flight, so a read would block forever.
            }
            match self.server.read(buffer)? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                count => unread -= count,
            }
        }
        Ok(())
    }
}
