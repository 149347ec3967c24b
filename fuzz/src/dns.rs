//! Queries to the DNS server.

use std::sync::LazyLock;

use thane::services::{Index, NodeRecord, Service};
use thane_dns::{Settings, Transport, Zone, answer};

/// Maximum size of a UDP response if the client does not advertise a larger size.
const PACKET_BYTES: usize = 512;
/// The size of an OPT record, which a query needs in order to get a larger response.
const OPT_BYTES: usize = 11;

/// A zone with nodes whose services have every kind of address.
static CLUSTER: LazyLock<Option<(Zone, Index)>> = LazyLock::new(|| {
    let service = |i: usize, address: &str| Service {
        id: i.to_string(),
        name: "web".to_owned(),
        address: address.to_owned(),
        port: 80,
        tags: vec!["v1".to_owned()],
        ..Service::default()
    };
    let node = |i: u8| {
        let record = NodeRecord {
            address: format!("10.0.0.{i}"),
            meta: [("rack".to_owned(), "r1".to_owned())].into(),
            ..NodeRecord::default()
        };
        let addresses = [
            "",
            "10.1.0.1",
            "fd00::1",
            "db.example.com",
            "web.service.consul",
        ];
        let services = addresses
            .iter()
            .enumerate()
            .map(|(i, address)| service(i, address));
        (format!("n{i}"), record, services.collect())
    };
    let zone = Zone::new(Settings {
        node: "n1".to_owned(),
        ..Settings::default()
    })
    .ok()?;
    Some((zone, Index::of((1..=20).map(node))))
});

/// A response must never be much larger than its query, whose source address may be spoofed.
pub(crate) fn dns(data: &[u8]) {
    let Some((zone, index)) = &*CLUSTER else {
        return;
    };
    if let Some(answer) = answer(data, index, zone, Transport::Udp, data.len()) {
        let may_be_extended = data.len() >= 12 + OPT_BYTES && data[10..12] != [0, 0];
        assert!(
            answer.len() <= PACKET_BYTES || may_be_extended,
            "{} bytes",
            answer.len()
        );
        assert_eq!(answer[..2], data[..2], "the response has a different ID");
        assert_eq!(answer[2] >> 7, 1, "the response has the QR bit unset");
    }
    if let Some(answer) = answer(data, index, zone, Transport::Tcp, 0) {
        assert!(
            u16::try_from(answer.len()).is_ok(),
            "the response is too long for TCP"
        );
    }
}
