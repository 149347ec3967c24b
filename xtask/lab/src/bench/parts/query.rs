//! The time until all members have acknowledged a query to its sender.

use super::{Cluster, Part};
use crate::bench::{
    figures::{Figures, What},
    rpc::Link,
};
use anyhow::{Context as _, Result};
use std::{
    collections::BTreeSet,
    thread,
    time::{Duration, Instant},
};
use thane_wire::rpc::{Query, QueryRecordKind, Record, Request};

const ALL_ANSWER: What = What {
    part: Part::Query,
    name: "all have answered after",
    unit: "ms",
    more_is_better: false,
};
/// The number of queries per cluster, each sent by a different member.
const QUERIES: usize = 8;
/// The query timeout. The measurement does not wait for it to expire.
const TIMEOUT: Duration = Duration::from_secs(10);
const SETTLE: Duration = Duration::from_secs(3);
/// The pause between queries. It grows slightly each time, so that queries fall at different points
/// between gossip rounds.
const REST: Duration = Duration::from_millis(400);

pub(super) fn measure(cluster: &Cluster, figures: &mut Figures) -> Result<()> {
    let agents = cluster.herd.len();
    cluster.settle(SETTLE);
    for number in 0..QUERIES {
        let mut asker = Link::to(&cluster.herd, number * agents / QUERIES)?;
        thread::sleep(REST + Duration::from_millis(number as u64 * 27));
        let query = Query {
            name: format!("query-{number}"),
            payload: Some(vec![b'x'; 64]),
            request_ack: true,
            timeout_ns: TIMEOUT.as_nanos() as i64,
            ..Query::default()
        };
        let since = Instant::now();
        asker.ask(&Request::Query(query))?;
        let mut answered: BTreeSet<String> = BTreeSet::new();
        while answered.len() < agents {
            let Some(Record::Result(record)) = asker.next_record()? else {
                continue;
            };
            match record.kind {
                QueryRecordKind::Ack if !record.from.is_empty() => _ = answered.insert(record.from),
                QueryRecordKind::Done => break,
                _other => {}
            }
        }
        let all = (answered.len() == agents).then(|| since.elapsed().as_secs_f64() * 1e3);
        let all = all.with_context(|| {
            format!(
                "only {} of {agents} members acknowledged the query",
                answered.len()
            )
        })?;
        figures.add(ALL_ANSWER, agents, cluster.kind, all);
    }
    Ok(())
}
