//! Each cell is a datacenter: a query for `web.service.NAME.consul` is served by a contact in that
//! cell.

use std::sync::Arc;
use std::time::Duration;

use thane::Node;
use thane::access::{self, Authorizer, Client, Interface};
use thane::cells::{Cells, Serving, service};
use thane::services::prepared::Origin;

use super::responder::{Next, Responder};
use crate::query::Transport;
use crate::zone::{Settings, SettingsError, Zone};

/// Long enough to open a link with a round trip of 3 s. A call to an unreachable cell fails sooner.
const CALL_TIMEOUT: Duration = Duration::from_secs(10);

/// Forwards the query unchanged, prefixed by a byte for its transport, which determines the maximum
/// response size.
pub(super) async fn ask(
    cells: &Cells,
    cell: &str,
    question: &[u8],
    transport: Transport,
) -> Option<Vec<u8>> {
    let request = [&[u8::from(transport == Transport::Tcp)], question].concat();
    let answer = cells
        .call_repeatable(cell, service::DNS, request, CALL_TIMEOUT)
        .await;
    let answer = answer.inspect_err(
        |error| tracing::debug!(target: "agent.dns", "cannot query cell {cell}: {error}"),
    );
    answer.ok().map(Vec::from)
}

/// Serves the queries that other cells forward, until the returned handle is dropped. No socket is
/// needed.
///
/// # Errors
/// If the settings are invalid.
pub fn answer_cells(node: &Node, settings: Settings) -> Result<Serving, SettingsError> {
    answer_cells_with(node, settings, Authorizer::default())
}

/// Like [`answer_cells`], but applies the DNS policy of `authorizer`.
///
/// # Errors
/// If the settings are invalid.
pub fn answer_cells_with(
    node: &Node,
    settings: Settings,
    authorizer: Authorizer,
) -> Result<Serving, SettingsError> {
    Ok(answer_cells_in(node, Zone::new(settings)?, authorizer))
}

/// Like [`answer_cells_with`], for a zone that may have [limits](Zone::with_limits).
pub fn answer_cells_in(node: &Node, zone: Zone, authorizer: Authorizer) -> Serving {
    let responder = Responder::new(node.services().catalog().clone(), zone, None, authorizer);
    let responder = Arc::new(responder.with_prepared_queries(Some(node)));
    let cells = node.cells();
    node.cells().serve(service::DNS, move |request| {
        let responder = Arc::clone(&responder);
        let cells = cells.clone();
        async move {
            let (transport, question) = request.split_first().ok_or("the question is empty")?;
            let transport = if *transport == 0 {
                Transport::Udp
            } else {
                Transport::Tcp
            };
            let client = access::Origin {
                interface: Interface::Cell,
                client: Client::Unknown,
            };
            let answer = match responder.begin(question, transport, &client) {
                Next::Nothing => return Err("the request is not a valid DNS query".to_owned()),
                Next::Answer(answer) => answer,
                Next::Ask(unfinished) => responder.finish(*unfinished, Origin::OtherCell).await,
            };
            if is_name_error(&answer) {
                cells.confirm_absence().await?;
            }
            Ok(answer.into())
        }
    })
}

/// Whether the response code in a message's header is NXDOMAIN.
fn is_name_error(message: &[u8]) -> bool {
    message.get(3).is_some_and(|flags| flags & 0x0f == 3)
}
