use super::{DnsConfigChange, DnsConfigEntry, format_rrset, format_zone_config};

#[test]
fn round_trips_valid_entries() {
    for (table, key, value) in [
        ("record", "web.example A", "5 CwAAAQ==,CwAAAg== CwAAAw=="),
        ("record", r"odd\.\032label.example TYPE65", "3600 AAE="),
        (
            "zone",
            "example",
            "5 AAAAAAABAAAAPAAAALQAAVGAAAAAAQ== complete",
        ),
        ("zone", ".", "5 AAAAAAABAAAAPAAAALQAAVGAAAAAAQ== filling"),
        ("alias", "old.example", "example"),
    ] {
        let (name, written) = match DnsConfigEntry::new(table, key.to_owned(), value.to_owned())
            .parse()
            .unwrap()
        {
            DnsConfigChange::Records(name, rtype, Some(set)) => (
                format!("{name} {}", super::format_rtype(rtype)),
                format_rrset(&set),
            ),
            DnsConfigChange::Zone(name, Some(zone)) => {
                (name.to_string(), format_zone_config(&zone))
            }
            DnsConfigChange::Alias(name, Some(to)) => (name.to_string(), to.to_string()),
            other => panic!("{other:?}"),
        };
        assert_eq!((name.as_str(), written.as_str()), (key, value));
    }
}

#[test]
fn rejects_invalid_entries_with_a_reason() {
    for (table, key, value, reason) in [
        ("names", "web", "", "unknown table 'names'"),
        (
            "record",
            "web.example",
            "5 CwAAAQ==",
            "'' is not a record type",
        ),
        (
            "record",
            "a..example A",
            "5 CwAAAQ==",
            "'a..example' is not a valid name",
        ),
        (
            "record",
            "web.example A",
            "5 ???",
            "'5 ???' is not a valid record value",
        ),
        (
            "zone",
            "example",
            "5 AAAA complete",
            "'5 AAAA complete' is not a valid zone value",
        ),
        (
            "rule",
            ".",
            "10.0.0.2",
            "'10.0.0.2' is not a valid rule value",
        ),
        (
            "listen",
            "localhost:53",
            "",
            "'localhost:53' is not a valid socket address",
        ),
    ] {
        let read = DnsConfigEntry::new(table, key.to_owned(), value.to_owned()).parse();
        assert_eq!(read.unwrap_err(), reason);
    }
}
