//! Loopback addresses and ports that no other test uses at the same time, in this process or in
//! another one.
//!
//! A reservation is a bound UDP socket, so the kernel arbitrates between processes and releases it
//! when its owner exits.

use std::net::{Ipv4Addr, TcpListener, UdpSocket};
use std::process;
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::{LazyLock, Mutex, PoisonError};

/// The blocks are 127.100.0.0/24 to 127.249.255.0/24. Lower addresses are for tests that need a
/// fixed or a short one.
const FIRST_BLOCK: u32 = 100 * 256;
const BLOCKS: u32 = 150 * 256;

/// An address is reserved by binding this port on it. Agents never use it.
const LOCK_PORT: u16 = 1946;

/// A port of 127.0.0.1 is reserved by binding the same port on this address.
const LOCK_HOST: Ipv4Addr = Ipv4Addr::new(127, 99, 0, 1);

/// A /24 of loopback addresses, reserved until it is dropped.
#[derive(Debug)]
pub struct Block {
    number: u32,
    _lock: UdpSocket,
}

impl Block {
    /// Reserves a free block.
    pub fn take() -> Self {
        reserve("block of addresses", BLOCKS, |number| {
            let lock = UdpSocket::bind((address_in(number, 254), LOCK_PORT)).ok()?;
            Some(Self {
                number,
                _lock: lock,
            })
        })
    }

    /// The `host`th address of the block, from 1.
    ///
    /// # Panics
    /// If `host` is not between 1 and 253.
    pub fn address(&self, host: u8) -> Ipv4Addr {
        assert!(
            (1..254).contains(&host),
            "a block has hosts 1 to 253, not {host}"
        );
        address_in(self.number, host)
    }
}

fn address_in(number: u32, host: u8) -> Ipv4Addr {
    let [.., second, third] = (FIRST_BLOCK + number).to_be_bytes();
    Ipv4Addr::new(127, second, third, host)
}

/// An address in this process's block. The tests of one binary must agree on which test uses which
/// `host`.
pub fn own_host(host: u8) -> String {
    static BLOCK: LazyLock<Block> = LazyLock::new(Block::take);
    BLOCK.address(host).to_string()
}

/// A different address on each call, reserved until the process exits.
pub fn fresh_host() -> String {
    let Block {
        number,
        _lock: lock,
    } = Block::take();
    keep(lock);
    address_in(number, 1).to_string()
}

/// Like [`fresh_host`], but with the same length as `127.0.0.1`, for comparing with recorded
/// output.
pub fn short_host() -> String {
    reserve("short address", 8 * 9 * 9, |number| {
        let [second, third, host] =
            [2 + number % 8, 1 + number / 8 % 9, 1 + number / 72].map(|octet| octet as u8);
        let address = Ipv4Addr::new(127, second, third, host);
        keep(UdpSocket::bind((address, LOCK_PORT)).ok()?);
        Some(address.to_string())
    })
}

/// A four-digit port of 127.0.0.1 that is free for TCP and UDP, reserved until the process exits.
pub fn short_port() -> u16 {
    reserve("port below 10000", 8000, |number| {
        let port = 2000 + number as u16;
        // Tests rely on the default ports being unused, and on the ports of the examples being
        // free.
        if [7373..=7379, 7946..=7952, 8500..=8500, 8600..=8600]
            .iter()
            .any(|ports| ports.contains(&port))
        {
            return None;
        }
        let lock = UdpSocket::bind((LOCK_HOST, port)).ok()?;
        TcpListener::bind((Ipv4Addr::LOCALHOST, port)).ok()?;
        UdpSocket::bind((Ipv4Addr::LOCALHOST, port)).ok()?;
        keep(lock);
        Some(port)
    })
}

/// Tries the candidates `0..count` until one can be reserved.
fn reserve<T>(what: &str, count: u32, attempt: impl Fn(u32) -> Option<T>) -> T {
    static NEXT: AtomicU32 = AtomicU32::new(0);
    // Start at a different place each time: the sockets of a test that just ended may still be
    // closing.
    let first = process::id()
        .wrapping_mul(97)
        .wrapping_add(NEXT.fetch_add(1, Ordering::Relaxed))
        % count;
    let found = (first..count).chain(0..first).find_map(attempt);
    found.unwrap_or_else(|| {
        panic!("no {what} is free; does this system allow binding all of 127.0.0.0/8?")
    })
}

/// Holds a reservation until the process exits.
fn keep(lock: UdpSocket) {
    static LOCKS: Mutex<Vec<UdpSocket>> = Mutex::new(Vec::new());
    LOCKS
        .lock()
        .unwrap_or_else(PoisonError::into_inner)
        .push(lock);
}
