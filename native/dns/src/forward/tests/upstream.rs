//! A fake upstream whose responses are scripted by the test.

use std::net::SocketAddr;
use std::time::Duration;

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream, UdpSocket};
use tokio::time::timeout;

use super::messages::build_upstream_response;
use crate::query::DNS_HEADER_BYTES;

/// How long the fake upstream waits for a query, in virtual time. It expires only if a test is
/// stuck.
const RECEIVE_TIMEOUT: Duration = Duration::from_hours(1);

/// A fake upstream DNS server that listens on the same port for UDP and TCP.
pub struct FakeUpstream {
    pub address: SocketAddr,
    pub udp: UdpSocket,
    tcp: TcpListener,
}

/// A received query that has not been answered yet.
pub struct ReceivedQuery {
    pub packet: Vec<u8>,
    pub from: SocketAddr,
}

impl FakeUpstream {
    pub async fn start(address: &str) -> Self {
        // A port that is free for TCP may be taken for UDP.
        loop {
            let tcp = TcpListener::bind(address).await.unwrap();
            let address = tcp.local_addr().unwrap();
            if let Ok(udp) = UdpSocket::bind(address).await {
                return Self { address, udp, tcp };
            }
        }
    }

    /// Waits for the next forwarded client query. Queries that the forwarder sends only to test
    /// whether this server is up are skipped.
    pub async fn next_query(&self) -> ReceivedQuery {
        loop {
            let received = self.received().await;
            if received.packet[DNS_HEADER_BYTES] != 0 {
                return received;
            }
        }
    }

    async fn received(&self) -> ReceivedQuery {
        let mut packet = vec![0; 1500];
        let received = timeout(RECEIVE_TIMEOUT, self.udp.recv_from(&mut packet)).await;
        let (size, from) = received.expect("no query arrived").unwrap();
        packet.truncate(size);
        ReceivedQuery { packet, from }
    }

    /// Waits for the query with which the forwarder tests whether this server is up, and answers
    /// it.
    pub async fn answer_probe(&self) {
        loop {
            let received = self.received().await;
            if received.packet[DNS_HEADER_BYTES] == 0 {
                return self
                    .send(
                        &received,
                        &build_upstream_response(&received.packet, "REFUSED"),
                    )
                    .await;
            }
        }
    }

    pub async fn send(&self, to: &ReceivedQuery, message: &[u8]) {
        self.udp.send_to(message, to.from).await.unwrap();
    }

    /// Waits for a query and responds with `text`.
    pub async fn answer(&self, text: &str) -> ReceivedQuery {
        let question = self.next_query().await;
        self.send(&question, &build_upstream_response(&question.packet, text))
            .await;
        question
    }

    /// Waits for a query over TCP.
    pub async fn next_tcp_query(&self) -> (TcpStream, Vec<u8>) {
        let accepted = timeout(RECEIVE_TIMEOUT, self.tcp.accept()).await;
        let (mut stream, _) = accepted.expect("no TCP query arrived").unwrap();
        let mut packet = vec![0; stream.read_u16().await.unwrap().into()];
        stream.read_exact(&mut packet).await.unwrap();
        (stream, packet)
    }

    pub async fn answer_by_tcp(&self, text: &str) {
        let (mut stream, packet) = self.next_tcp_query().await;
        let message = build_upstream_response(&packet, text);
        stream
            .write_u16(message.len().try_into().unwrap())
            .await
            .unwrap();
        stream.write_all(&message).await.unwrap();
    }

    /// Returns true if no query is waiting in this fake server's socket. As a side effect, the
    /// check consumes a waiting query.
    pub fn is_idle(&self) -> bool {
        self.udp.try_recv_from(&mut [0; 1500]).is_err()
    }
}
