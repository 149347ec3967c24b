//! The history of this agent or of another member.

use std::time::Duration;

use thane::Error;
use thane::access::{Kind, Level, Need, Principal};
use thane::sync::lock;
use thane_term::local_time::unix_ms;
use thane_wire::rpc::{History, ReadHistory};

use super::{Agent, Context, Operation, View, doctor};
use crate::history::remote;

/// Maximum time to fetch another member's history. It is generous, because an operator often asks
/// about a member that is struggling.
const TIMEOUT: Duration = Duration::from_secs(20);

impl Operation for ReadHistory {
    type Output = History;
    const VIEW: View = View::Cluster;
    const IS_FOR_HOST: bool = true;

    fn needs(&self, _agent: &Agent) -> Vec<Need<'_>> {
        vec![Need::list(Kind::Node, "")]
    }

    async fn run(self, cx: Context<'_>) -> Result<History, Error> {
        let node = cx.node();
        let reader = cx.principal;
        // The host token comes from the directory that also has the journal.
        let root = Principal::internal();
        let viewer = if reader.is_host() { &root } else { reader };
        let journal = &cx.agent().journal;
        let may_read_name = [Kind::Node, Kind::Service]
            .iter()
            .any(|kind| reader.may(*kind, &self.about, Level::Read));
        let services = node.services();
        let mut may_be_instance = !self.about.is_empty() && cx.agent().registry().is_ok();
        if may_be_instance && (may_read_name || reader.may(Kind::Operator, "", Level::Read)) {
            // The history of a member or a service does not need the catalog.
            may_be_instance =
                node.member(&self.about).await.is_none() && !lock(journal).mentions(&self.about);
        }
        if may_be_instance {
            services.loaded().await?;
        }
        let instances = {
            let index = services.catalog().read();
            let found = lock(journal).instances_named(&self.about, &index, viewer);
            let is_unknown = may_be_instance && found.is_empty();
            if is_unknown && self.member.is_empty() && may_read_name {
                index.ensure_complete()?;
            }
            found
        };

        // An empty history would suggest a quiet night.
        let may_read_subject = self.about.is_empty() || may_read_name || !instances.is_empty();
        if !may_read_subject || !reader.may_some(Kind::Node, Level::Read) {
            reader.require(Need::read(Kind::Operator, ""))?;
        }

        let mut selection = self.clone();
        if !instances.is_empty() {
            // The outages of an instance's host do not mention its ID.
            selection.about.clear();
        }
        let mut excerpt = if self.member.is_empty() || self.member == node.name() {
            lock(journal).excerpt(node.name(), &selection, unix_ms())
        } else if reader.is_host() {
            return Err(Error::denied(
                "Permission denied: the host token only reads its own agent's history",
            ));
        } else {
            let fetched = remote::fetch(node, &self.member, &selection, TIMEOUT).await;
            fetched.map_err(|error| doctor::call_failed(error, &self.member, "history"))?
        };
        remote::add_from_voters(node, &self, &mut excerpt).await;
        excerpt.instances.extend(instances);
        Ok(excerpt.into_history(&self, viewer))
    }
}
