//! One seed of the sweep of lines: shops on slow lines, and one event after another.
//!
//! After each event, the shops must have all data, and their traffic must return to its idle level.
//! Unless a line loses packets, no event may get a member declared failed or cost a lock. A lock with a
//! long lease must survive the sweep's random losses too. A queue that overflows loses far more, and
//! TCP then pauses for longer than any lease allows.

use super::run::Report;
use crate::{
    cluster::{Cluster, Stop},
    shops::{
        Download, Job, SECOND, WAN, announcements, count_failures, idle, letters, publish_steadily,
        put, steadily, traffic, wait_for_store, watch_all, with_shops, write_at,
    },
    world::World,
};
use anyhow::Result;
use http::Method;
use std::{fmt::Display, ops::Range, sync::Arc, time::Duration};
use thane::testing::Line;
use thane_sim::SimRng;
use tokio::{task::JoinSet, time::sleep};
use xtask_workload::voters::VOTERS;

const KILOBITS: [u64; 6] = [64, 64, 96, 128, 256, 2000];
const QUEUE_MAX: Duration = Duration::from_secs(3);
const DELAY_MAX: Duration = Duration::from_millis(60);
const LOSS_MAX: f64 = 0.05;
/// The lease that the manual recommends for a line that loses packets.
const LONG_LEASE: Duration = Duration::from_secs(30);
const EVENTS_PER_SEED: usize = 3;
/// The duration of an event that has no natural end.
const EVENT_TIME: Duration = Duration::from_secs(40);
/// The time in which traffic must return to idle, in addition to the time that the data needs.
const RECOVERY: Duration = Duration::from_secs(60);
/// Another shop may fetch the events that it has missed only with its next state exchange.
const EXCHANGE_WAIT: Duration = Duration::from_secs(120);
/// The time over which traffic is measured.
const WINDOW: Duration = Duration::from_secs(60);
/// Traffic counts as idle up to this multiple of the first measurement. Chance alone can double it,
/// because a window has room for only a few comparisons and handshakes.
const IDLE_FACTOR: f64 = 2.5;
/// The bytes that an announcement costs each shop, with the handshakes that its gossip needs. A shop
/// makes one when its line stops counting as slow, long after the event that has filled it.
const ANNOUNCEMENT_BYTES: f64 = 8000.0;
/// The share of a line's queue that a download with a limited window fills. Our packets need the rest.
const QUEUE_SHARE: f64 = 0.8;
/// A bulk write has this many values of this size.
const BULK: (u32, usize) = (100, 1000);
/// A burst makes this many writes of that size in a second, which is ten times what the slowest line
/// carries. It lasts for a whole renewal interval of the job, and keeps overwriting as many keys as a
/// bulk write has.
const BURST_RATE: u32 = 80;
const BURST_SECONDS: u32 = 10;
/// The size of an event or a topic's message in a burst, and of its header and signature.
const MESSAGE: (usize, usize) = (100, 150);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Event {
    Restart,
    VoterRestart,
    /// A shop is cut off during a bulk write to the store.
    Outage,
    BusyTopic,
    BusyStore,
    BulkStore,
    BulkKeys,
    /// The data center writes to the store much faster than a line carries.
    StoreBurst,
    /// The shop that has the job does.
    ShopBurst,
    /// That shop sends user events much faster than its line carries.
    ShopEvents,
    /// The same with messages to a topic.
    ShopTopic,
    /// Another program fills the queue of the shop that has the job. Only `wan` allows for that.
    Download,
    /// Like a download, but the queue overflows.
    Overflow,
}

const EVENTS: [Event; 13] = [
    Event::Restart,
    Event::VoterRestart,
    Event::Outage,
    Event::BusyTopic,
    Event::BusyStore,
    Event::BulkStore,
    Event::BulkKeys,
    Event::StoreBurst,
    Event::ShopBurst,
    Event::ShopEvents,
    Event::ShopTopic,
    Event::Download,
    Event::Overflow,
];
/// The number of events at the end of that list that need `wan`.
const WAN_EVENTS: usize = 2;

#[derive(Debug)]
struct Run {
    world: World,
    cluster: Arc<Cluster>,
    /// The first shop has a job and a watcher. The events stop and cut off the second.
    shops: Range<usize>,
    is_wan: bool,
    has_loss: bool,
    slowest_kilobits: u64,
    /// The bytes that the first shop's queue holds.
    queue_bytes: f64,
    store_keys: u32,
    report: Report,
}

pub(super) async fn seed(world: World, seed: u64) -> Result<Report> {
    let mut rng = SimRng::new(seed, "lines", 0);
    let shops = VOTERS..VOTERS + rng.between(2, 6);
    let mut plan = with_shops(shops.len());
    plan.names
        .extend((0..rng.below(4)).map(|n| format!("office-{n}")));
    let is_wan = rng.chance(0.5);
    if is_wan {
        plan = plan.flag(WAN);
    }
    let mut run = Run {
        cluster: Cluster::init(&world, &plan)?,
        world,
        shops,
        is_wan,
        has_loss: rng.chance(0.3),
        slowest_kilobits: u64::MAX,
        queue_bytes: 0.0,
        store_keys: 0,
        report: Report::default(),
    };
    let result = run.exercise(&mut rng).await;
    let mut report = run.report;
    report
        .violations
        .extend(result.err().map(|error| format!("{error:#}")));
    Ok(report.finish(&run.world, &run.cluster))
}

impl Run {
    async fn exercise(&mut self, rng: &mut SimRng) -> Result<()> {
        self.tell(if self.is_wan {
            "the profile is wan"
        } else {
            "the profile is lan"
        });
        for shop in self.shops.clone() {
            self.choose_line(shop, rng);
        }
        let cluster = Arc::clone(&self.cluster);
        cluster.boot(cluster.size()).await?;
        let _watcher = JoinSet::from_iter([watch_all(cluster.agent(self.shops.start))]);
        let mut job = Job::start(&cluster, self.shops.start, Job::LEASE).await?;
        let mut patient_job = Job::start(&cluster, self.shops.start, LONG_LEASE).await?;
        sleep(2 * RECOVERY).await;
        let idle_rate = self.rate().await?;

        for _ in 0..EVENTS_PER_SEED {
            if job.has_stopped() {
                job = Job::start(&cluster, self.shops.start, Job::LEASE).await?;
            }
            if patient_job.has_stopped() {
                patient_job = Job::start(&cluster, self.shops.start, LONG_LEASE).await?;
            }
            let choices = EVENTS.len() - if self.is_wan { 0 } else { WAN_EVENTS };
            let event = EVENTS[rng.below(choices)];
            *self
                .report
                .counts
                .entry(format!("event: {event:?}"))
                .or_default() += 1;
            self.tell(format!("+ {event:?}"));
            let failures = count_failures(&cluster, Box::pin(self.undergo(event, rng))).await?;
            let may_fail = matches!(event, Event::Restart | Event::VoterRestart | Event::Outage);
            if failures > 0 && !may_fail && !self.has_loss {
                self.violate(format!(
                    "{event:?} got members declared failed {failures} times"
                ));
            }
            let may_lose_locks = event == Event::Overflow;
            if job.has_stopped() && !self.has_loss && !may_lose_locks {
                self.violate(format!("{event:?} cost the job its lock"));
            }

            self.expect_idle(event, idle_rate).await?;
            if patient_job.has_stopped() && !may_lose_locks {
                self.violate(format!("{event:?} cost a lock with a long lease"));
            }
            cluster.wait_until_whole(cluster.size()).await?;
            for shop in self.shops.clone() {
                wait_for_store(&cluster, shop, self.store_keys).await?;
            }
        }
        (0..cluster.size()).try_for_each(|host| cluster.ensure_running(host))
    }

    async fn expect_idle(&mut self, event: Event, idle_rate: f64) -> Result<()> {
        let before = announcements(&self.cluster).await?;
        let rate = self.rate().await?;
        let announced = announcements(&self.cluster).await? - before;
        // More than one for each shop would be a storm of refutations.
        let excused = f64::from(announced.min(self.shops.len() as u32)) * ANNOUNCEMENT_BYTES;
        if rate > IDLE_FACTOR * idle_rate + excused / WINDOW.as_secs_f64() {
            self.violate(format!(
                "after {event:?}, traffic is {rate:.0} B/s, and was {idle_rate:.0}"
            ));
        }
        Ok(())
    }

    fn choose_line(&mut self, shop: usize, rng: &mut SimRng) {
        let kilobits = KILOBITS[rng.below(KILOBITS.len())];
        let queue = rng.span(QUEUE_MAX / 10, QUEUE_MAX);
        let delay = rng.span(Duration::ZERO, DELAY_MAX);
        let loss = if self.has_loss {
            rng.unit() * LOSS_MAX
        } else {
            0.0
        };
        let line = Line::kilobits(kilobits)
            .queue(queue)
            .delay(delay)
            .loss(loss);
        self.cluster.set_line(shop, line);
        self.slowest_kilobits = self.slowest_kilobits.min(kilobits);
        if shop == self.shops.start {
            self.queue_bytes = queue.as_secs_f64() * kilobits as f64 * 1000.0 / 8.0;
        }
        let name = self.cluster.name(shop);
        self.tell(format!(
            "{name} has {kilobits} kbit/s, a queue of {queue:.1?}, a delay of {delay:.0?} and a loss of {loss:.3}"
        ));
    }

    /// Runs an event, and waits for the recovery from it.
    async fn undergo(&mut self, event: Event, rng: &mut SimRng) -> Result<()> {
        let cluster = Arc::clone(&self.cluster);
        let other_shop = self.shops.start + 1;
        let mut bytes = BULK.0 as usize * BULK.1;
        match event {
            Event::Restart | Event::VoterRestart => {
                // The first voter counts the failures.
                let host = if event == Event::Restart {
                    other_shop
                } else {
                    rng.between(1, VOTERS - 1)
                };
                cluster.stop(host, Stop::Terminate).await?;
                sleep(rng.span(Duration::ZERO, 10 * SECOND)).await;
                cluster.start(host).await?;
                bytes = 0;
            }
            Event::Outage => {
                for host in (0..cluster.size()).filter(|host| *host != other_shop) {
                    cluster
                        .net
                        .cut(cluster.name(host), cluster.name(other_shop));
                    cluster
                        .net
                        .cut(cluster.name(other_shop), cluster.name(host));
                }
                self.fill_store().await?;
                sleep(rng.span(Duration::ZERO, EVENT_TIME)).await;
                cluster.net.heal();
            }
            Event::BusyTopic => publish_steadily(&cluster, EVENT_TIME).await?,
            Event::BusyStore => {
                let write = async |number: u32| {
                    let path = format!("/v1/thane/kv/load/{}", number % 5);
                    put(&cluster, &path, letters(number, 100)).await
                };
                steadily(SECOND / 10, 10 * EVENT_TIME.as_secs() as u32, write).await?;
            }
            Event::BulkStore => self.fill_store().await?,
            Event::BulkKeys => {
                for number in 0..BULK.0 {
                    let path = format!("/v1/kv/prices/{number}");
                    put(&cluster, &path, letters(number, BULK.1)).await?;
                }
            }
            Event::StoreBurst => self.burst(0).await?,
            Event::ShopBurst => self.burst(self.shops.start).await?,
            Event::ShopEvents => {
                bytes = self
                    .send_from_shop(Method::PUT, "/v1/event/fire/sale")
                    .await?;
                sleep(EXCHANGE_WAIT).await;
            }
            Event::ShopTopic => {
                put(&cluster, "/v1/thane/topics/sales", Vec::new()).await?;
                let path = "/v1/thane/topics/sales/messages";
                bytes = self.send_from_shop(Method::POST, path).await?;
            }
            Event::Download => {
                let window = (QUEUE_SHARE * self.queue_bytes) as usize;
                let _download = Download::with_window(&cluster, self.shops.start, window).await?;
                sleep(EVENT_TIME).await;
                bytes = 0;
            }
            Event::Overflow => {
                let _download = Download::start(&cluster, self.shops.start).await?;
                sleep(EVENT_TIME).await;
                bytes = 0;
            }
        }
        self.tell(format!("- {event:?}"));
        // Headers, signatures and losses can double the size.
        let transfer = Duration::from_millis(2 * 8 * bytes as u64 / self.slowest_kilobits);
        idle(RECOVERY + transfer).await
    }

    async fn fill_store(&mut self) -> Result<()> {
        for _ in 0..BULK.0 {
            let path = format!("/v1/thane/kv/prices/{}", self.store_keys);
            put(&self.cluster, &path, letters(self.store_keys, BULK.1)).await?;
            self.store_keys += 1;
        }
        Ok(())
    }

    async fn burst(&mut self, host: usize) -> Result<()> {
        let (keys, size) = BULK;
        let write = async |number: u32| {
            let path = format!("/v1/thane/kv/prices/{}", self.store_keys + number % keys);
            let value = letters(number, size);
            write_at(&self.cluster, host, Method::PUT, &path, value).await
        };
        steadily(SECOND / BURST_RATE, BURST_RATE * BURST_SECONDS, write).await?;
        self.store_keys += keys;
        Ok(())
    }

    /// Sends a burst of messages from the shop that has the job. Returns the bytes that they need on a
    /// line.
    async fn send_from_shop(&self, method: Method, path: &str) -> Result<usize> {
        let (payload, overhead) = MESSAGE;
        let send = async |number: u32| {
            let message = letters(number, payload);
            write_at(
                &self.cluster,
                self.shops.start,
                method.clone(),
                path,
                message,
            )
            .await
        };
        let count = BURST_RATE * BURST_SECONDS;
        steadily(SECOND / BURST_RATE, count, send).await?;
        Ok(count as usize * (payload + overhead))
    }

    /// Measures the mean traffic of the shops, in bytes per second.
    async fn rate(&mut self) -> Result<f64> {
        let bytes = traffic(&self.cluster, self.shops.clone(), idle(WINDOW)).await?;
        let rate = bytes / WINDOW.as_secs_f64();
        self.tell(format!("a shop's traffic is {rate:.0} B/s"));
        Ok(rate)
    }

    fn violate(&mut self, violation: String) {
        self.tell(&violation);
        self.report.violations.push(violation);
    }

    fn tell(&mut self, event: impl Display) {
        self.report.tell(&self.world, event);
    }
}
