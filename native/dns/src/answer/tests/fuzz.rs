//! No client packet may cause a panic, or a malformed or oversized response.

use super::{LocalLookup, answer_locally, encoded, messages, put, records};
use crate::fuzz::{XorshiftRng, find_dns_message_end, read_env_number};
use crate::message::write_error_header;
use crate::query::{
    DNS_HEADER_BYTES, InvalidQueryAction, Transport, flag, parse_query, read_u16_be,
};

const QUESTIONS: [&str; 8] = [
    "web.marathon.l4lb.thisdcos.directory. A",
    "many.l4lb.thisdcos.directory. A edns",
    "_80._tcp.web.marathon.l4lb.thisdcos.directory. SRV do",
    "api.l4lb.thisdcos.directory. AAAA",
    "web.marathon.dclb. ANY cookie",
    "round.l4lb.thisdcos.directory. A",
    "1.0.0.11.in-addr.arpa. PTR",
    "x.corp.dcos. A edns",
];

#[test]
fn fuzz_client_queries() {
    let seed = read_env_number("SEED", 1);
    let mut random = XorshiftRng::new(seed);
    let mut records = records();
    let many: Vec<_> = (0..=255).map(|last| encoded(&[11, 0, 1, last])).collect();
    let key = "many.l4lb.thisdcos.directory A";
    put(
        &mut records,
        "record",
        key,
        &format!("5 {}", many.join(",")),
    );
    let questions = QUESTIONS.map(messages::build_query);
    let mut readable = 0;
    for input in 0..read_env_number("INPUTS", 100_000) {
        let mut packet = questions[random.below(questions.len())].clone();
        random.mutate(&mut packet);
        let transport = [Transport::Udp, Transport::Tcp][random.below(2)];
        let mut out = Vec::new();
        let is_whole = match parse_query(&packet, transport) {
            Ok(query) => match answer_locally(&records, &query, None, &mut out) {
                LocalLookup::Answered(_) => {
                    readable += 1;
                    out.len() <= query.limit_bytes()
                        && find_dns_message_end(&out) == Some(out.len())
                }
                LocalLookup::Forward(_) | LocalLookup::ChaseCname(..) => {
                    continue;
                }
            },
            Err(InvalidQueryAction::Respond(rcode)) => {
                write_error_header(&packet, rcode, &mut out);
                out.len() == DNS_HEADER_BYTES
            }
            Err(InvalidQueryAction::Drop) => continue,
        };
        let is_answer = read_u16_be(&out, 2).is_some_and(|flags| flags & flag::QR != 0);
        assert!(
            is_whole && is_answer && out[..2] == packet[..2],
            "SEED={seed}, input {input}: {packet:02x?} became {out:02x?}"
        );
    }
    assert!(readable > 0);
    println!("fuzz: client queries, {readable} well-formed");
}
