//! Member identities: their decoders, and a node that requires them and receives damaged hellos and
//! announcements.

use std::net::SocketAddr;

use bytes::Bytes;
use thane_core::identity::{Grant, Identity, IdentityInput, JoinToken, Mode, PacketFault, Role};
use thane_core::operator::command::OperatorCommand;
use thane_core::operator::{self, SigningKey, kind};
use thane_core::{Answer, Capabilities, Config, Node, Output, Replay, Seed, StreamId, Time};
use thane_wire::secure::{self, DatagramHeader, Hello, SpotCheck};

use crate::cursor::Cursor;

/// Maximum number of inputs per run.
const STEPS_MAX: usize = 16;

fn operator_key() -> SigningKey {
    SigningKey::from_seed(&[1; 32]).expect("any seed is a key")
}

/// Reads the input as a hello, a spot check, a datagram, a join token, an identity and the body of
/// a token's record.
pub(crate) fn formats(data: &[u8]) {
    if let Ok(hello) = Hello::decode(&Bytes::copy_from_slice(data)) {
        let frame = hello.frame();
        assert_eq!(
            secure::hello_length([frame[0], frame[1]]),
            Ok(frame.len() - 2)
        );
        assert_eq!(Hello::decode(&frame.slice(2..)), Ok(hello));
    }
    if let Ok(check) = thane_wire::wire::decode::<SpotCheck>(&Bytes::copy_from_slice(data)) {
        assert_eq!(
            thane_wire::wire::decode(&thane_wire::wire::encode(&check).into()),
            Ok(check)
        );
    }
    if let Ok((header, sealed)) = DatagramHeader::decode(data) {
        assert_eq!([&header.encode()[..], sealed].concat(), data);
    }
    _ = (
        secure::uses_gossip_key(data),
        secure::says_identities_required(data),
    );
    if let Ok(token) = JoinToken::decode(data) {
        assert_eq!(
            JoinToken::decode(&token.encode()).map(|again| again.id()),
            Ok(token.id())
        );
    }
    if let Ok(identity) = Identity::decode(data) {
        assert_eq!(Identity::decode(&identity.encode()), Ok(identity));
    }
    if let Some(grant) = operator_key()
        .sign(kind::JOIN_TOKEN, &[7; 32], 1, data)
        .ok()
        .as_ref()
        .and_then(Grant::of)
    {
        assert_eq!(Grant::new(grant.names(), grant.role()), Ok(grant));
    }
}

fn addr(number: u8) -> SocketAddr {
    SocketAddr::from(([10, 0, 0, number], 7946))
}

fn member(name: &str, number: u8) -> (Node, Identity) {
    let grant = Grant::new(name, Role::Member).expect("the name is valid");
    let token =
        JoinToken::new(&operator_key(), [number + 10; 32], &grant, 1).expect("any seed is a key");
    let identity = token
        .admit(name, [number + 20; 32])
        .expect("the token covers the name");
    let mut config = Config {
        compression: false,
        ..Config::lan(name, addr(number))
    };
    config.abilities = config.abilities | Capabilities::layer(operator::NUMBER);
    let mut node = Node::new(config, Seed::from(u64::from(number)), Time::ZERO)
        .expect("the settings are valid");
    let trust = OperatorCommand::Trust {
        keys: vec![operator_key().public_key()],
    }
    .encode();
    node.command_layer(Time::ZERO, operator::NUMBER, &trust)
        .expect("the layer is running");
    node.handle_identity(
        Time::ZERO,
        IdentityInput::Start {
            identity: identity.clone(),
            mode: Mode::Required,
        },
    );
    (node, identity)
}

fn drain(node: &mut Node) -> Vec<Output> {
    std::iter::from_fn(|| node.poll_output()).collect()
}

fn written(node: &mut Node) -> Vec<u8> {
    let writes = drain(node).into_iter().filter_map(|output| match output {
        Output::Write { bytes, .. } => Some(bytes),
        _ => None,
    });
    writes.flatten().collect()
}

/// Overwrites a few bytes of a genuine message, which reaches much deeper than random bytes do.
fn damaged(genuine: &[u8], cursor: &mut Cursor<'_>) -> Bytes {
    let mut bytes = genuine.to_vec();
    for _ in 0..cursor.byte() % 3 {
        let at = usize::from(u16::from_be_bytes([cursor.byte(), cursor.byte()])) % bytes.len();
        bytes[at] = cursor.byte();
    }
    bytes.into()
}

/// Member `b` joins member `a`, which must never list anything that `b` has not signed.
pub(crate) fn handshake(data: &[u8]) {
    let mut cursor = Cursor(data);
    let now = Time::ZERO;
    let (mut a, of_a) = member("a", 1);
    let (mut b, of_b) = member("b", 2);
    let from = addr(2);
    let key = of_b.credential().key();
    b.join(now, &[addr(1)], Replay::Ignore)
        .expect("the node is running");
    let Some(Output::DialSecure {
        stream: dialed,
        hello,
        ..
    }) = drain(&mut b).pop()
    else {
        panic!("b does not dial")
    };
    let hello = hello.slice(2..);
    drain(&mut a);
    let Answer::Stream(Some(keys)) = a.handle_identity(
        now,
        IdentityInput::Accepted {
            from,
            key,
            hello: hello.clone(),
        },
    ) else {
        panic!("a does not accept")
    };
    let reply = Bytes::from(written(&mut a)).slice(2..);
    b.handle_identity(
        now,
        IdentityInput::Connected {
            stream: dialed,
            key: of_a.credential().key(),
            hello: reply,
        },
    );
    let state = written(&mut b);
    let mut stream = keys;
    for _ in 0..STEPS_MAX {
        let input = match cursor.byte() % 6 {
            _ if cursor.is_over() => break,
            0 => IdentityInput::Accepted {
                from,
                key,
                hello: damaged(&hello, &mut cursor),
            },
            1 => IdentityInput::Connected {
                stream: StreamId(cursor.number()),
                key,
                hello: damaged(&hello, &mut cursor),
            },
            2 => IdentityInput::Packet {
                from,
                keys,
                packet: Bytes::copy_from_slice(cursor.bytes()),
            },
            3 => IdentityInput::NotTls {
                stream: StreamId(cursor.number()),
            },
            4 => IdentityInput::BadPacket {
                from,
                fault: PacketFault::UnknownKey,
            },
            _ => {
                a.handle_stream_data(now, stream, &damaged(&state, &mut cursor));
                continue;
            }
        };
        if let Answer::Stream(Some(accepted)) = a.handle_identity(now, input) {
            stream = accepted;
        }
        drain(&mut a);
    }
    a.check_invariants();
    for member in a.members().filter(|member| &*member.name != "a") {
        assert_eq!(
            (&*member.name, member.addr, member.incarnation),
            ("b", from, b.local().incarnation)
        );
        assert_eq!(member.meta, b.local().meta);
    }
}
