//! Metrics of prepared queries. Clients choose the names of queries, so the names are not used as
//! labels.

use thane::services::prepared::{Counters, PreparedQuery};

use super::text::Text;

/// Writes the metrics. `queries` is `None` while the catalog is loading.
pub(super) fn write(text: &mut Text, queries: Option<&[PreparedQuery]>, counters: Counters) {
    if let Some(queries) = queries {
        text.gauge(
            "thane_prepared_queries",
            "Prepared queries in the cluster.",
            queries.len(),
        );
        let help = "Prepared queries that have lost their name to a query from another partition.";
        text.gauge(
            "thane_prepared_queries_shadowed",
            help,
            queries.iter().filter(|query| query.is_shadowed).count(),
        );
    }
    let Counters {
        local,
        failover,
        empty,
        unavailable,
        ..
    } = counters;
    let results = [
        ("local", local),
        ("failover", failover),
        ("empty", empty),
        ("unavailable", unavailable),
    ];
    let help = "Prepared queries that this agent has executed, by result: local, failover, empty \
                or unavailable.";
    let samples = results.map(|(result, count)| ([("result", result)], count));
    text.family(
        "thane_prepared_query_executions_total",
        "counter",
        help,
        samples,
    );
}
