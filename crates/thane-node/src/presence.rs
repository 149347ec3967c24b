//! Looks for replicated data on behalf of a member that does not replicate it: see
//! [`thane_core::presence`].

use std::net::SocketAddr;
use std::time::Duration;

use thane_core::presence::{self, Finding, Inquiry, STORED_LAYERS};
use thane_core::{Capabilities, Error, Member, Status};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::Node;
use crate::storage::Storage;

/// Maximum number of members that are asked. All have the same data, so one response is enough.
const ASKED_MAX: usize = 2;
/// Maximum duration of one inquiry. All of them must fit in the timeout of a health check.
const INQUIRY_TIMEOUT: Duration = Duration::from_secs(1);
/// The size of the pages in which rows are read.
const PAGE_BYTES: usize = 1 << 20;

/// Whether a storage has keys, topics or services.
///
/// # Errors
/// If the storage cannot be read.
pub fn has_data(storage: &mut dyn Storage) -> Result<bool, String> {
    for layer in STORED_LAYERS {
        let mut from = Vec::new();
        loop {
            let rows = storage.rows_from(layer, &from, PAGE_BYTES)?;
            let Some((last, _)) = rows.last() else { break };
            if (rows.iter()).any(|(key, value)| presence::is_data(layer, key, value)) {
                return Ok(true);
            }
            from = [&last[..], &[0]].concat();
        }
    }
    Ok(false)
}

/// The addresses of the live members of version 0.1.4, once for each layer that they replicate.
async fn earlier_replicas(node: &Node) -> Vec<(u8, SocketAddr)> {
    let replicas = node.read(|core| {
        let members = core.member_capabilities();
        let live = members.filter(|(member, _)| member.status == Status::Alive);
        let layers = live.flat_map(|(member, announced)| {
            presence::layers_of_earlier_release(announced).map(move |layer| (layer, member.addr))
        });
        layers.collect()
    });
    replicas.await.unwrap_or_default()
}

async fn members_that(node: &Node, announce: fn(Capabilities) -> bool) -> Vec<Member> {
    let members = node.read(move |core| {
        let members = core.member_capabilities();
        let selected = members.filter(|(_, announced)| announce(*announced));
        selected.map(|(member, _)| member).collect()
    });
    members.await.unwrap_or_default()
}

/// Whether a live member of version 0.1.4 replicates the service catalog.
pub async fn has_earlier_catalog(node: &Node) -> bool {
    let members = members_that(node, presence::has_earlier_catalog).await;
    members.iter().any(|member| member.status == Status::Alive)
}

/// The members that replicate the service catalog, and have not left.
pub async fn members_with_catalog(node: &Node) -> Vec<Member> {
    let mut members = members_that(node, presence::has_catalog).await;
    members.retain(|member| matches!(member.status, Status::Alive | Status::Failed));
    members
}

/// Whether a live member of version 0.1.4 replicates the store or topics.
pub async fn has_earlier_replica(node: &Node) -> bool {
    !earlier_replicas(node).await.is_empty()
}

/// Whether such a member has keys or topics. The cluster must be unencrypted.
///
/// # Errors
/// If those members do not respond.
pub async fn has_earlier_replica_with_data(node: &Node) -> Result<bool, Error> {
    let mut replicas = earlier_replicas(node).await;
    replicas.sort_unstable();
    'layers: for members in replicas.chunk_by(|a, b| a.0 == b.0) {
        for &(layer, addr) in members.iter().take(ASKED_MAX) {
            let inquiry = node.within(INQUIRY_TIMEOUT, inquire(node, layer, addr));
            match inquiry.await.flatten() {
                Some(Finding::Data) => return Ok(true),
                Some(Finding::Empty) => continue 'layers,
                _ => {}
            }
        }
        return Err(Error::unavailable(
            "cannot tell whether the members of version 0.1.4 have data, because they do not respond",
        ));
    }
    Ok(false)
}

async fn inquire(node: &Node, layer: u8, addr: SocketAddr) -> Option<Finding> {
    let inquiry = node.read(move |core| Inquiry::new(core.config(), layer));
    let mut inquiry = inquiry.await??;
    let mut stream = node.host().connect(addr).await.ok()?;
    stream.write_all(inquiry.request()).await.ok()?;
    let mut buffer = vec![0; 16 << 10];
    loop {
        let length = stream.read(&mut buffer).await.ok()?;
        match inquiry.receive(&buffer[..length]) {
            Finding::Pending => {}
            finding => return Some(finding),
        }
    }
}
