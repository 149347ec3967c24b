use super::*;
use crate::layers::cells::messages::{CallError, Intent};

#[test]
fn the_bytes_of_a_link_stay_as_they_are() {
    let frames = |frame| Message::Frames {
        sequence: 9,
        frames: vec![frame],
    };
    let round_trip = Duration::from_micros(5);
    let cases: [(_, &[u8]); 11] = [
        (Message::Linked { first: 9 }, b"\x14\x09"),
        (
            frames(Frame::Data {
                call: 3,
                bytes: "x".into(),
            }),
            b"\x15\x09\x91\x01\x03\xc4\x01x",
        ),
        (
            frames(Frame::End {
                call: 3,
                outcome: Ok("x".into()),
            }),
            b"\x15\x09\x91\x02\x03\xc3\xc4\x01x",
        ),
        (
            frames(Frame::End {
                call: 3,
                outcome: Err(CallError::Uncertain),
            }),
            b"\x15\x09\x91\x02\x03\xc2\x02",
        ),
        (frames(Frame::Cancel { call: 3 }), b"\x15\x09\x91\x03\x03"),
        (
            frames(Frame::Credit { call: 3, bytes: 4 }),
            b"\x15\x09\x91\x04\x03\x04",
        ),
        (frames(Frame::Ack { total: 4 }), b"\x15\x09\x91\x05\x04"),
        (frames(Frame::Ping), b"\x15\x09\x91\x06"),
        (frames(Frame::Pong), b"\x15\x09\x91\x07"),
        (frames(Frame::Shutdown), b"\x15\x09\x91\x08"),
        (
            frames(Frame::Distance {
                cell: "b".into(),
                round_trip,
            }),
            b"\x15\x09\x91\x09\xa1b\x05",
        ),
    ];
    for (message, bytes) in cases {
        assert_eq!(wire::encode(&message), bytes, "{message:?}");
        assert_eq!(wire::decode(&bytes.into()), Ok(message));
        assert!((0..bytes.len()).all(|cut| wire::decode::<Message>(&bytes[..cut].into()).is_err()));
    }
    let request = Request {
        cell: "b".into(),
        service: 3,
        body: "x".into(),
        retry_for: round_trip,
    };
    let opening = Opening {
        request,
        members: 7,
        is_repeatable: true,
        credit: 8,
        role: None,
        needs_locks_role: false,
    };
    assert_eq!(
        wire::encode(&opening),
        b"\xa1b\x03\xc4\x01x\x05\x07\xc3\x08"
    );
    let relayed = Opening {
        role: Some(Role::Locks),
        ..opening
    };
    assert_eq!(
        wire::encode(&relayed),
        b"\xa1b\x03\xc4\x01x\x05\x07\xc3\x08\x02"
    );
    let for_locks = Opening {
        needs_locks_role: true,
        ..relayed
    };
    assert_eq!(
        wire::encode(&for_locks),
        b"\xa1b\x03\xc4\x01x\x05\x07\xc3\x08\x02\xc3"
    );
}

#[test]
fn the_offer_of_a_link_only_appends_to_the_older_greeting() {
    let intent = Intent::Call {
        cell: "b".into(),
        members: 7,
        link: 9,
    };
    let hello = Message::Hello {
        fleet: "f".into(),
        cell: "a".into(),
        intent,
    };
    assert_eq!(wire::encode(&hello), b"\x01\xa1f\xa1a\x03\xa1b\x07\x09");
}
