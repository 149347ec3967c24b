//! Fetches member lists from other cells, which filter and paginate them.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use thane_core::{Member, State, Status, Time, Versions};
use thane_wire::wire::{self, Unbounded, wire};

use super::{Answers, CALL_TIMEOUT, CallError, Cells, decode, failed, service};
use crate::member_filter::MemberFilter;
use crate::node::Node;

/// Maximum number of members per page. Keeps a response within its size limit, even with the
/// longest names and tags.
const PAGE_MAX: usize = 1024;
/// Maximum number of pages. No cluster is large enough to reach it.
const PAGES_MAX: usize = 1024;
/// The index into this array is the wire value.
const STATUSES: [(Status, State); 4] = [
    (Status::Alive, State::Alive),
    (Status::Leaving, State::Alive),
    (Status::Left, State::Left),
    (Status::Failed, State::Dead),
];

struct PageRequest {
    filter: MemberFilter,
    /// The last name of the previous page.
    after: Arc<str>,
}

struct Page {
    records: Vec<Record>,
    is_last: bool,
}

struct Record {
    name: Arc<str>,
    addr: String,
    meta: Bytes,
    status: u32,
    status_ltime: u64,
    incarnation: u32,
    versions: [u8; 6],
}

wire! {
    struct MemberFilter { name, status, tags }
    struct PageRequest { filter, after }
    struct Page { records: Unbounded, is_last }
    struct Record[7..] { name, addr, meta, status, status_ltime, incarnation, versions }
}

impl Record {
    fn of(
        Member {
            name,
            addr,
            meta,
            status,
            status_ltime,
            incarnation,
            versions,
            ..
        }: Member,
    ) -> Self {
        let status = STATUSES
            .iter()
            .position(|(it, _)| *it == status)
            .unwrap_or_default() as u32;
        Self {
            name,
            addr: addr.to_string(),
            meta,
            status,
            status_ltime,
            incarnation,
            versions: versions.to_bytes(),
        }
    }

    fn member(self, now: Time) -> Option<Member> {
        let Self {
            name,
            meta,
            status_ltime,
            incarnation,
            ..
        } = self;
        let (status, state) = *STATUSES.get(self.status as usize)?;
        let addr = self.addr.parse::<SocketAddr>().ok()?;
        let versions = Versions::from_bytes(self.versions);
        Some(Member {
            name,
            addr,
            meta,
            status,
            state,
            state_since: now,
            incarnation,
            status_ltime,
            versions,
            route: None,
        })
    }
}

impl Cells {
    /// Fetches the members of each of these cells that match the filter, ordered by name.
    ///
    /// Suspicions are not shared between cells: `state` is derived from `status`, and `state_since`
    /// is the time of the response.
    pub fn members(
        &self,
        cells: impl IntoIterator<Item = impl Into<String>>,
        filter: &MemberFilter,
    ) -> Answers<Vec<Member>> {
        self.for_each(cells, |cells, cell| cells.members_of(cell, filter.clone()))
    }

    async fn members_of(
        self,
        cell: String,
        filter: MemberFilter,
    ) -> Result<Vec<Member>, CallError> {
        let mut request = PageRequest {
            filter,
            after: "".into(),
        };
        let mut members = Vec::new();
        for _ in 0..PAGES_MAX {
            let page = self
                .call_repeatable(
                    &cell,
                    service::MEMBERS,
                    wire::encode(&request),
                    CALL_TIMEOUT,
                )
                .await?;
            let Page { records, is_last } = decode(&page)?;
            request.after = records.last().map_or_default(|it| Arc::clone(&it.name));
            members.extend(
                records
                    .into_iter()
                    .filter_map(|it| it.member(self.node.now())),
            );
            if is_last {
                return Ok(members);
            }
        }
        Err(CallError::Failed(
            "its member list has too many pages".to_owned(),
        ))
    }
}

pub(super) async fn execute(node: &Node, request: &Bytes) -> Result<Bytes, CallError> {
    let request = decode(request)?;
    let members = node.members().await;
    // A slow pattern from another cell must not block the thread that sends probes.
    let page = crate::blocking::spawn_blocking(move || {
        page(members, &request).map(|it| wire::encode(&it).into())
    });
    page.await.map_err(failed)?
}

fn page(
    members: Vec<Member>,
    PageRequest { filter, after }: &PageRequest,
) -> Result<Page, CallError> {
    let matches = filter.compile().map_err(failed)?;
    let mut rest = members
        .into_iter()
        .filter(|member| member.name > *after && matches(member));
    let records = rest.by_ref().take(PAGE_MAX).map(Record::of).collect();
    Ok(Page {
        records,
        is_last: rest.next().is_none(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::member_filter::tests::member;

    #[test]
    fn a_large_cell_comes_whole_in_pages_that_fit_an_answer() {
        let tags = [("note", &*"x".repeat(500))];
        let all: Vec<_> = (0..2500)
            .map(|it| member(&format!("{it:0255}"), &tags))
            .collect();
        let mut request = PageRequest {
            filter: MemberFilter::default(),
            after: "".into(),
        };
        let mut received = Vec::new();
        for is_last in [false, false, true] {
            let bytes = Bytes::from(wire::encode(&page(all.clone(), &request).unwrap()));
            let page = decode::<Page>(&bytes).unwrap();
            assert!(bytes.len() < 1 << 20 && page.is_last == is_last);
            received.extend(
                page.records
                    .into_iter()
                    .filter_map(|it| it.member(Time::ZERO)),
            );
            request.after = received.last().unwrap().name.clone();
        }
        assert_eq!(received, all);
    }
}
