use super::*;
use std::time::Duration;

const NOW: Time = Time::ZERO;

fn pair() -> (Link, Link) {
    (Link::new(NOW, u64::MAX, 7), Link::new(NOW, 7, u64::MAX))
}

/// Moves everything that one end can send to the other, and returns the frames that arrive.
fn carry(now: Time, from: &mut Link, to: &mut Link) -> Vec<Frame> {
    let mut arrived = Vec::new();
    while let Some(Frames { sequence, frames }) = from.poll(now, &mut Vec::new()) {
        arrived.extend(to.receive(now, sequence, frames).unwrap());
    }
    arrived
}

fn respond(link: &mut Link, call: u64, bytes: usize, credit: u64) {
    link.begin(call, credit);
    link.finish(call, Ok(vec![0; bytes].into()));
}

fn bytes_of(wanted: u64, frames: &[Frame]) -> usize {
    let size = |frame: &Frame| match frame {
        Frame::Data { call, bytes }
        | Frame::End {
            call,
            outcome: Ok(bytes),
        } if *call == wanted => bytes.len(),
        _ => 0,
    };
    frames.iter().map(size).sum()
}

#[test]
fn a_replayed_or_missing_message_is_rejected() {
    for sequence in [7, 9] {
        let (mut link, _) = pair();
        assert_eq!(link.receive(NOW, 7, vec![Frame::Ping]), Ok(Vec::new()));
        assert!(link.receive(NOW, sequence, vec![Frame::Ping]).is_err());
    }
}

#[test]
fn a_call_without_credit_does_not_hold_up_other_calls() {
    let (mut contact, mut caller) = pair();
    respond(&mut contact, 1, 5000, 1000);
    respond(&mut contact, 2, 3000, 3000);
    let frames = carry(NOW, &mut contact, &mut caller);
    assert_eq!((bytes_of(1, &frames), bytes_of(2, &frames)), (1000, 3000));
    caller.send(Frame::Credit {
        call: 1,
        bytes: 4000,
    });
    carry(NOW, &mut caller, &mut contact);
    assert_eq!(bytes_of(1, &carry(NOW, &mut contact, &mut caller)), 4000);
    assert!(!contact.is_sending(1));
}

#[test]
fn a_new_call_overtakes_a_backlog() {
    let (mut contact, mut caller) = pair();
    for call in 1..=10_000 {
        respond(&mut contact, call, 500, u64::MAX);
    }
    assert!(
        carry(NOW, &mut contact, &mut caller).len() < 500,
        "the window limits the backlog in the network"
    );
    respond(&mut contact, 10_001, 100, u64::MAX);
    carry(NOW, &mut caller, &mut contact);
    assert_eq!(
        bytes_of(10_001, &carry(NOW, &mut contact, &mut caller)[..2]),
        100
    );
}

#[test]
fn the_window_grows_on_a_long_path_and_shrinks_behind_a_queue() {
    let (mut contact, mut caller) = pair();
    respond(&mut contact, 1, 64 << 20, u64::MAX);
    let mut now = NOW;
    let mut flight = |delay_ms| {
        let bytes = bytes_of(1, &carry(now, &mut contact, &mut caller));
        now += Duration::from_millis(delay_ms);
        carry(now, &mut caller, &mut contact);
        bytes
    };
    let grown = (0..16).map(|_| flight(1000)).last().unwrap();
    let shrunk = (0..10).map(|_| flight(2000)).last().unwrap();
    assert!(
        grown > 2 << 20 && shrunk < 100 << 10,
        "{grown}, then {shrunk}"
    );
}
