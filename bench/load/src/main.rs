//! A TCP load generator and server for the benchmarks: small requests on new or persistent
//! connections, and bulk transfer.
//!
//! ```text
//! navstar-load serve PORT…                              until standard input ends
//! navstar-load serve-slowly MICROSECONDS PORT           the same, one connection after the other
//! navstar-load crr|connect|rr|bulk ADDRESS:PORT CLIENTS SECONDS
//!                                                       prints one line of JSON
//! navstar-load cost CLIENT_NETNS TARGET SERVER_NETNS LISTEN
//!                                                       CPU time per exchange; see `cost.rs`
//! ```
//!
//! The program uses only blocking threads. The benchmarks measure the network path, so its own
//! overhead must be small and constant.
#![forbid(unsafe_code)]
#![allow(
    clippy::disallowed_methods,
    reason = "measuring time is what this program is for"
)]

mod client;
mod cost;
mod server;

use std::io;
use std::process::ExitCode;

/// The size of each request and response. The first byte on a connection selects the mode.
const MESSAGE_BYTES: usize = 64;

fn main() -> ExitCode {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
    match run(&words) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("navstar-load: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run(words: &[&str]) -> io::Result<()> {
    match words {
        ["serve", ports @ ..] => server::serve(ports),
        ["serve-slowly", microseconds, port] => server::serve_slowly(microseconds, port),
        ["cost", client, target, server, listen] => {
            let end = |namespace, address| cost::End { namespace, address };
            cost::run(&end(client, target), &end(server, listen))
        }
        [mode, target, clients, seconds] => {
            client::run(&client::Load::parse(mode, target, clients, seconds)?)
        }
        _ => Err(invalid(
            "serve PORT… | crr|connect|rr|bulk TARGET CLIENTS SECONDS",
        )),
    }
}

fn invalid(text: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidInput, text.to_owned())
}
