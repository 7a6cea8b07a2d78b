//! No upstream packet may cause a panic, or a malformed or oversized response to the client.

use super::messages::{build_query, build_upstream_response};
use crate::forward::answer::CacheableDnsAnswer;
use crate::forward::question::{ForwardedQuestion, UpstreamEdns, UpstreamQueryPacket};
use crate::fuzz::{XorshiftRng, find_dns_message_end, read_env_number};
use crate::query::{Transport, parse_query};

const REPLIES: [&str; 4] = [
    "NOERROR cookie: web.example. 60 IN A 192.0.2.1, web.example. 60 IN A 192.0.2.2",
    "NOERROR: web.example. 60 IN CNAME a.example., a.example. 9 IN AAAA ::1 / example. 60 IN NS ns.example. / ns.example. 60 IN A 192.0.2.53",
    "NXDOMAIN:  / example. 3600 IN SOA ns.example. admin.example. 1 60 60 60 20",
    "NOERROR tc cookie: web.example. 4294967295 IN TXT \"a text\"",
];

#[test]
fn fuzz_upstream_responses() {
    let seed = read_env_number("SEED", 1);
    let mut random = XorshiftRng::new(seed);
    let clients =
        ["", " edns", " do"].map(|options| build_query(&format!("web.example. A{options}")));
    let forwarded = ForwardedQuestion::new(&parse_query(&clients[0], Transport::Udp).unwrap());
    let question = UpstreamQueryPacket::new(&forwarded, UpstreamEdns::Plain).unwrap();
    let replies = REPLIES.map(|text| build_upstream_response(&question.packet, text));
    let mut readable = 0;
    for input in 0..read_env_number("INPUTS", 100_000) {
        let mut message = replies[random.below(replies.len())].clone();
        random.mutate(&mut message);
        if question.match_response(&message).is_none() {
            continue;
        }
        let Some(answer) = CacheableDnsAnswer::parse(&message, question.section()) else {
            continue;
        };
        readable += 1;
        let packet = &clients[random.below(clients.len())];
        let client =
            parse_query(packet, [Transport::Udp, Transport::Tcp][random.below(2)]).unwrap();
        let mut out = Vec::new();
        answer.write(&client, [None, Some(7)][random.below(2)], &mut out);
        let is_right =
            out.len() <= client.limit_bytes() && find_dns_message_end(&out) == Some(out.len());
        assert!(
            is_right,
            "SEED={seed}, input {input}: {message:02x?} became {out:02x?}"
        );
    }
    assert!(readable > 0);
    println!("fuzz: upstream responses, {readable} well-formed");
}
