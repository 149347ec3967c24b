//! Slow machines, on which each input takes time to process and later inputs queue behind it.

use std::time::Duration;

use crate::drive::Input;
use crate::world::{Engine, Happening, Host, HostId, ProcessId};

impl Host {
    /// Whether inputs must queue because the machine is slow.
    pub(crate) fn is_slow(&self) -> bool {
        !self.each_takes.is_zero() || self.working
    }
}

impl Engine<'_> {
    /// Queues an input for a slow process.
    pub(crate) fn queue_for_slow(&mut self, host: HostId, input: Input) {
        let it = &mut self.hosts[host];
        self.tally.inputs_queued += u64::from(it.working);
        it.deferred.push_back(input);
        self.begin_work(host);
    }

    /// Starts processing the next input or the due timers, unless the process is busy.
    pub(crate) fn begin_work(&mut self, host: HostId) {
        let it = &mut self.hosts[host];
        if it.node.is_none()
            || it.paused_until.is_some()
            || std::mem::replace(&mut it.working, true)
        {
            return;
        }
        let process = it.process(host);
        let done = self.now + it.each_takes;
        self.schedule(done, Happening::Work { process });
    }

    /// Handles the next input, and any due timers, once the processing time has elapsed.
    pub(crate) fn work_done(&mut self, process: ProcessId) {
        if !self.is_current(process) {
            return;
        }
        let host = process.host;
        let it = &mut self.hosts[host];
        it.working = false;
        if it.paused_until.is_some() {
            return;
        }
        if let Some(input) = it.deferred.pop_front()
            && let Some(input) = it.admit(input)
        {
            self.take(host, input);
        }
        if self.is_current(process) {
            self.due_timers(host);
        }
        if self.is_current(process) && !self.hosts[host].deferred.is_empty() {
            self.begin_work(host);
        }
    }

    /// Restores the machine's normal speed. Queued inputs are then handled without delay.
    pub(crate) fn slow_ends(&mut self, host: HostId, number: u64) {
        let it = &mut self.hosts[host];
        if it.slowdowns == number {
            it.each_takes = Duration::ZERO;
            self.begin_work(host);
        }
    }
}
