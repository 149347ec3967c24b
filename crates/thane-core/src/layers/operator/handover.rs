//! The handover of operator records, which is an ordinary session with the receiver.

use super::Operator;
use crate::layer::LayerContext;
use crate::layers::replication::{Custodian, Custody, Durability};

impl Custodian for Operator {
    fn custody(&mut self) -> &mut Custody {
        &mut self.replica.custody
    }

    fn size(&self) -> u64 {
        let contents = self.replica.view.read();
        let has_any = !contents.is_empty();
        contents.status.all.records.max(u64::from(has_any))
    }

    fn pursue_offer(&mut self, cx: &mut LayerContext<'_>) {
        self.replica.pursue_offer(cx);
    }

    /// The session continues as any other would, until the next offer replaces it.
    fn withdraw_offer(&mut self, _cx: &mut LayerContext<'_>) {}

    fn seek_receipt(&mut self, cx: &mut LayerContext<'_>) {
        self.replica.schedule.extend(cx);
    }

    fn raise_barrier(&mut self, _cx: &mut LayerContext<'_>) -> u64 {
        self.replica.persistence.journal.raise_barrier()
    }

    fn durability(&self, barrier: u64) -> Durability {
        self.replica.persistence.journal.durability(barrier)
    }
}
