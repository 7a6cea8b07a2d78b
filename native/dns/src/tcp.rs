//! Serves DNS over TCP. Queries may be pipelined, and each response is sent as soon as it is
//! ready, so responses can be out of order.
//!
//! **Source:** RFC 7766 §6.2.1.1 (pipelining), §6.2.3 (idle connections), §8 (framing)

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::sync::mpsc::{Receiver, Sender, channel};
use tokio::time::timeout;

use crate::query::Transport;
use crate::resolver::{Immediate, Resolver};

/// The connection is closed if a single read or write takes longer than this.
const IDLE_TIMEOUT: Duration = Duration::from_secs(10);

/// The maximum number of unanswered queries per TCP connection. At this limit, the server stops
/// reading from the connection until it has sent a response.
const MAX_OUTSTANDING: usize = 16;

/// Serves a connection until the client stops sending and all responses have been written.
pub async fn serve_tcp_connection(stream: TcpStream, client: IpAddr, resolver: Arc<Resolver>) {
    let _ = stream.set_nodelay(true);
    let (reader, writer) = stream.into_split();
    let (answers, waiting) = channel(MAX_OUTSTANDING);
    tokio::join!(
        read(reader, client, &resolver, answers),
        write(writer, waiting)
    );
}

async fn read(
    mut reader: OwnedReadHalf,
    client: IpAddr,
    resolver: &Arc<Resolver>,
    answers: Sender<Vec<u8>>,
) {
    while let Ok(Ok(size)) = timeout(IDLE_TIMEOUT, reader.read_u16()).await {
        let mut packet = vec![0; size.into()];
        let Ok(Ok(_)) = timeout(IDLE_TIMEOUT, reader.read_exact(&mut packet)).await else {
            return;
        };
        let Ok(permit) = answers.clone().reserve_owned().await else {
            return;
        };
        let mut out = Vec::new();
        let response = resolver.respond(
            &resolver.records(),
            &packet,
            (client, Transport::Tcp),
            &mut out,
        );
        let resolver = resolver.clone();
        match response {
            Immediate::Drop => return,
            Immediate::Ready => {
                resolver.count(Transport::Tcp, &out);
                permit.send(out);
            }
            Immediate::Deferred(lookup) => {
                tokio::spawn(async move {
                    let found = resolver.resolve_upstream(&packet, Transport::Tcp, client, &lookup);
                    let answer = found.await.answer;
                    resolver.count(Transport::Tcp, &answer);
                    permit.send(answer);
                });
            }
        }
    }
}

async fn write(mut writer: OwnedWriteHalf, mut waiting: Receiver<Vec<u8>>) {
    while let Some(answer) = waiting.recv().await {
        let Ok(size) = u16::try_from(answer.len()) else {
            continue;
        };
        let message = [&size.to_be_bytes()[..], &answer].concat();
        if !matches!(
            timeout(IDLE_TIMEOUT, writer.write_all(&message)).await,
            Ok(Ok(()))
        ) {
            return;
        }
    }
}
