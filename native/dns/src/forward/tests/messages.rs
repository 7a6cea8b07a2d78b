//! Converts DNS messages to and from text with an independent codec, the `domain` crate.
//!
//! The format is `NOERROR tc: web.example. 60 IN A 192.0.2.1 / authority / additional`, with commas
//! between the records of a section.

use std::convert::Infallible;

use domain::base::iana::Rcode;
use domain::base::message::RecordSection;
use domain::base::opt::AllOptData;
use domain::base::{Message, MessageBuilder, ParsedName, Rtype};
use domain::rdata::AllRecordData;
use domain::zonefile::inplace::{Entry, ScannedRecord, Zonefile};

/// Builds a client query from text such as `web.example. A`, optionally followed by the words
/// `edns`, `do`, `cd` or `cookie`.
pub fn build_query(text: &str) -> Vec<u8> {
    let mut words = text.split(' ');
    let name: domain::base::Name<Vec<u8>> = words.next().unwrap().parse().unwrap();
    let rtype: Rtype = words.next().unwrap().parse().unwrap();
    let mut builder = MessageBuilder::new_vec();
    builder.header_mut().set_id(0x1234);
    builder.header_mut().set_rd(true);
    builder.header_mut().set_cd(text.contains(" cd"));
    let mut builder = builder.question();
    builder.push((name, rtype)).unwrap();
    let mut builder = builder.additional();
    if words.next().is_some_and(|word| word != "cd") {
        let write = builder.opt(|opt| {
            opt.set_udp_payload_size(1400);
            opt.set_dnssec_ok(text.contains(" do"));
            if text.contains(" cookie") {
                opt.push_raw_option(10.into(), 8, cookie)?;
            }
            Ok(())
        });
        write.unwrap();
    }
    builder.finish()
}

/// Builds an upstream's response to `question` from `text`. In `text`, the keyword `cookie` adds an
/// EDNS cookie, and `lame` clears the RA flag.
pub fn build_upstream_response(question: &[u8], text: &str) -> Vec<u8> {
    let question = Message::from_octets(question).unwrap();
    let (head, body) = text.split_once(": ").unwrap_or((text, ""));
    let rcode: Rcode = head.split(' ').next().unwrap().parse().unwrap();
    let mut sections = body.split(" / ").map(records);
    let mut next = || sections.next().unwrap_or_default();
    let mut answer = MessageBuilder::new_vec()
        .start_answer(&question, rcode)
        .unwrap();
    answer.header_mut().set_ra(!head.contains(" lame"));
    answer.header_mut().set_aa(head.contains(" aa"));
    answer.header_mut().set_tc(head.contains(" tc"));
    answer.header_mut().set_ad(head.contains(" ad"));
    for record in next() {
        answer.push(record).unwrap();
    }
    let mut authority = answer.authority();
    for record in next() {
        authority.push(record).unwrap();
    }
    let mut additional = authority.additional();
    for record in next() {
        additional.push(record).unwrap();
    }
    if head.contains(" cookie") {
        additional
            .opt(|opt| opt.push_raw_option(10.into(), 8, cookie))
            .unwrap();
    }
    additional.finish()
}

#[expect(clippy::unnecessary_wraps, reason = "the codec wants a result")]
fn cookie(target: &mut Vec<u8>) -> Result<(), Infallible> {
    target.extend(b"a cookie");
    Ok(())
}

fn records(text: &str) -> Vec<ScannedRecord> {
    let lines = text.replace(", ", "\n") + "\n";
    let mut zone = Zonefile::from(lines.as_str());
    let mut records = Vec::new();
    while let Some(Entry::Record(record)) = zone.next_entry().unwrap() {
        records.push(record);
    }
    records
}

/// Formats a response as text, omitting its OPT record.
pub fn format_response(message: &[u8]) -> String {
    let message = Message::from_slice(message).unwrap();
    let header = message.header();
    assert!(header.qr() && header.ra());
    let mut head = header.rcode().to_string();
    for (name, is_set) in [
        ("aa", header.aa()),
        ("tc", header.tc()),
        ("ad", header.ad()),
        ("cd", header.cd()),
    ] {
        if is_set {
            head = format!("{head} {name}");
        }
    }
    let (_, answers, authorities, additionals) = message.sections().unwrap();
    let sections = [answers, authorities, additionals].map(section_text);
    let body = sections.join(" / ");
    let body = body.trim_end_matches([' ', '/']);
    if body.is_empty() {
        head
    } else {
        format!("{head}: {body}")
    }
}

fn section_text(section: RecordSection<'_, [u8]>) -> String {
    let records = section
        .map(Result::unwrap)
        .filter(|record| record.rtype() != Rtype::OPT);
    let text = |record: domain::base::ParsedRecord<'_, [u8]>| {
        let record = record.into_any_record::<AllRecordData<&[u8], ParsedName<&[u8]>>>();
        record.unwrap().to_string()
    };
    records.map(text).collect::<Vec<_>>().join(", ")
}

/// Formats a message's EDNS OPT record as text: the UDP payload size, `do` if the DO bit is set,
/// and the options. Returns `None` if there is no OPT record.
pub fn format_edns(message: &[u8]) -> Option<String> {
    let message = Message::from_slice(message).unwrap();
    let opt = message.opt()?;
    let dnssec = opt.dnssec_ok().then(|| "do".to_owned());
    let options = opt
        .opt()
        .iter::<AllOptData<_, _>>()
        .map(|option| match option.unwrap() {
            AllOptData::ExtendedError(error) => error.to_string(),
            other => format!("{other:?}"),
        });
    let parts = [opt.udp_payload_size().to_string()]
        .into_iter()
        .chain(dnssec)
        .chain(options);
    Some(parts.collect::<Vec<_>>().join(" "))
}
