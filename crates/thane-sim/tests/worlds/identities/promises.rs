//! What a stranger or a single compromised member cannot do once identities are required.
//!
//! Each misbehavior is tried three times. It must succeed without identities, fail with them, and
//! succeed again with a planted bug, which shows that the test would notice a missing check.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex};

use bytes::Bytes;
use thane_core::identity::{Grant, JoinToken, Mode, Role};
use thane_core::operator::SigningKey;
use thane_core::topics::authority::{Batch, Origin, Reply, Request, Route};
use thane_core::topics::command::{TopicAnswer, TopicCommand};
use thane_core::{
    Config, Event, Output, Prune, QueryParams, QueryReply, Status, Time, calls, topics,
};
use thane_sim::{Crash, HostIdentity, ProcessId, Quality, Saboteur, TransportBug};
use thane_wire::gossip::{self, Ack, Alive, Dead, Message, Suspect};
use thane_wire::serf::{QueryResponse, Relay, SerfMessage};
use thane_wire::{Codec, CodecConfig, tags};

use super::cluster::{Cluster, SECOND, TOPIC, host, name, with_gossip_key, with_topics};

const MEMBERS: usize = 4;
/// The member whose view decides whether the misbehavior has succeeded.
const WITNESS: usize = 0;
const VICTIM: usize = 1;
const INTRUDER: usize = 3;

/// The planted bug is that members do not enforce what they announce: their switch to `required`
/// has no effect.
fn is_prevented(configure: fn(&mut Config), misbehave: impl Fn(&mut Cluster, Mode) -> bool) {
    for (mode, succeeds) in [
        (Mode::Off, true),
        (Mode::Required, false),
        (Mode::Optional, true),
    ] {
        let mut cluster = Cluster::new(&[mode; MEMBERS], configure);
        assert_eq!(
            misbehave(&mut cluster, mode),
            succeeds,
            "with identities {mode}:\n{}",
            cluster.describe()
        );
    }
}

/// Like [`is_prevented`], but the planted bug is in the witness's driver.
fn is_prevented_despite(
    bug: TransportBug,
    misbehave: impl Fn(&mut Cluster, Option<HostIdentity>) -> bool,
) {
    for (mode, bug, succeeds) in [
        (Mode::Off, None, true),
        (Mode::Required, None, false),
        (Mode::Required, Some(bug), true),
    ] {
        let mut cluster = Cluster::new(&[mode; MEMBERS], with_gossip_key);
        let witness = cluster
            .settings(WITNESS, mode)
            .map(|settings| HostIdentity { bug, ..settings });
        assert_eq!(
            misbehave(&mut cluster, witness),
            succeeds,
            "with identities {mode} and the bug {bug:?}"
        );
    }
}

/// Copies the packets that a host's node sends, and those that its driver receives.
#[derive(Debug, Clone, Default)]
struct Wiretap {
    sent: Arc<Mutex<Vec<Bytes>>>,
    received: Arc<Mutex<Vec<Bytes>>>,
}

impl Saboteur for Wiretap {
    fn hears(
        &mut self,
        _at: Time,
        _process: ProcessId,
        _from: SocketAddr,
        packet: &mut Bytes,
    ) -> bool {
        self.received.lock().unwrap().push(packet.clone());
        true
    }

    fn puts_out(&mut self, _at: Time, _process: ProcessId, output: Output) -> Vec<Output> {
        if let Output::Send { packet, .. } | Output::SendSecure { packet, .. } = &output {
            self.sent.lock().unwrap().push(packet.clone().into());
        }
        vec![output]
    }
}

impl Wiretap {
    fn on(cluster: &mut Cluster, at: usize) -> Self {
        let tap = Self::default();
        cluster.world.sabotage(host(at), tap.clone());
        tap
    }

    /// The messages in the packets that the node has sent.
    fn messages(&self) -> Vec<Bytes> {
        let codec = Codec::new(CodecConfig::default()).unwrap();
        let packets = self.sent.lock().unwrap().clone();
        packets
            .into_iter()
            .flat_map(|packet| codec.open_packet(packet).unwrap().messages)
            .collect()
    }
}

/// Replaces the first occurrence of a name, as msgpack encodes it.
fn renamed(bytes: &[u8], from: &str, to: &str) -> Vec<u8> {
    let [from, to] = [from, to].map(|name| [&[0xa0 + name.len() as u8], name.as_bytes()].concat());
    match bytes.windows(from.len()).position(|window| window == from) {
        Some(at) => [&bytes[..at], &to, &bytes[at + from.len()..]].concat(),
        None => bytes.to_vec(),
    }
}

fn encoded(encode: impl FnOnce(&mut Vec<u8>)) -> Vec<u8> {
    let mut message = Vec::new();
    encode(&mut message);
    message
}

fn serf(message: &SerfMessage<'_>) -> Vec<u8> {
    encoded(|out| gossip::encode_user(&encoded(|out| message.encode(out)), out))
}

fn forge(cluster: &mut Cluster, message: &[u8]) {
    for to in 0..INTRUDER {
        cluster
            .world
            .forge_packet(host(INTRUDER), host(to), message);
    }
}

/// Returns the next announcement of a member, with its signature if it has one.
fn announcement(cluster: &mut Cluster, at: usize) -> Bytes {
    let tap = Wiretap::on(cluster, at);
    cluster.world.command(host(at), |node, now| {
        node.set_tags(now, [("a".to_owned(), "b".to_owned())].into())
    });
    cluster.world.run_for(3 * SECOND);
    let is_own = |message: &Bytes| matches!(Message::decode(message), Ok(Message::Alive(it)) if it.node == name(at));
    tap.messages().into_iter().rfind(is_own).unwrap()
}

fn alive(message: &[u8]) -> Alive<'_> {
    let Ok(Message::Alive(alive)) = Message::decode(message) else {
        panic!("this is not an announcement")
    };
    alive
}

fn has_seen(cluster: &Cluster, is_wanted: impl Fn(&thane_core::Member) -> bool) -> bool {
    cluster.outputs(WITNESS).any(|output| {
        matches!(output, Output::Event(Event::Joined(change) | Event::Updated(change)) if is_wanted(&change.member))
    })
}

// ---- strangers ----

#[test]
fn the_gossip_key_neither_admits_a_machine_nor_lets_it_read() {
    is_prevented(with_gossip_key, |cluster, _| {
        let thief = cluster.add("thief", Role::Member);
        cluster.start(thief, Mode::Off);
        cluster.join(thief, WITNESS);
        cluster.world.run_for(5 * SECOND);
        let reads = cluster.status(thief, "m1").is_some();
        let reason =
            |output: &Output| format!("{output:?}").contains("this member requires identities");
        assert_eq!(
            cluster.outputs(thief).any(reason),
            !reads,
            "a refused machine is told why"
        );
        reads || cluster.status(WITNESS, "thief").is_some()
    });
}

#[test]
fn the_gossip_key_neither_runs_handlers_nor_disturbs_members() {
    is_prevented(with_gossip_key, |cluster, _| {
        let thief = cluster.add("thief", Role::Member);
        let keyring = cluster.node(WITNESS).keyring().clone();
        let codec = Codec::new(CodecConfig {
            keyring,
            verify_outgoing: true,
            ..CodecConfig::default()
        })
        .unwrap();
        let event = thane_wire::serf::UserEvent {
            ltime: 9,
            name: "wipe",
            payload: None,
            coalesce: false,
        };
        let dead = encoded(|out| {
            Dead {
                incarnation: 99,
                node: "m0",
                from: "m2",
            }
            .encode(out);
        });
        let messages = [serf(&SerfMessage::UserEvent(event)), dead];
        let packet = codec.seal_packet(&messages, thane_wire::packet::Checksum::Omit, [1; 12]);
        cluster
            .world
            .forge_packet(host(thief), host(WITNESS), &packet);
        cluster.world.run_for(SECOND);
        cluster.has_event(WITNESS, "wipe") || cluster.node(WITNESS).local().incarnation > 99
    });
}

#[test]
fn a_revoked_member_stays_out_even_after_everybody_has_restarted() {
    is_prevented_despite(TransportBug::ForgetsRecords, |cluster, witness| {
        let mode = cluster.node(WITNESS).identity_mode();
        if mode == Mode::Off {
            cluster.world.command(host(WITNESS), |node, now| {
                node.force_leave(now, "m3", Prune::Erase)
            });
        } else {
            cluster.revoke(INTRUDER);
        }
        cluster.world.run_for(5 * SECOND);
        (0..MEMBERS).for_each(|at| cluster.world.crash(host(at), Crash::Process));
        cluster.world.set_identity(host(WITNESS), witness);
        cluster.world.restart(host(WITNESS));
        cluster.world.start(host(INTRUDER));
        cluster.join(INTRUDER, WITNESS);
        cluster.world.run_for(5 * SECOND);
        cluster.status(WITNESS, "m3") == Some(Status::Alive)
            || cluster.status(INTRUDER, "m0").is_some()
    });
}

#[test]
fn recorded_packets_cannot_be_replayed() {
    const COPIES: u64 = 100;
    is_prevented_despite(TransportBug::NoReplayWindow, |cluster, witness| {
        cluster.world.set_identity(host(WITNESS), witness);
        cluster.world.crash(host(WITNESS), Crash::Process);
        cluster.world.restart(host(WITNESS));
        let tap = Wiretap::on(cluster, WITNESS);
        cluster.world.run_for(10 * SECOND);
        let thief = cluster.add("thief", Role::Member);
        let packet = tap.received.lock().unwrap().pop().unwrap();
        let before = cluster.node(WITNESS).counters().packets_received;
        (0..COPIES).for_each(|_| {
            cluster
                .world
                .forge_packet(host(thief), host(WITNESS), &packet);
        });
        cluster.world.run_for(SECOND / 10);
        cluster.node(WITNESS).counters().packets_received - before >= COPIES
    });
}

// ---- one member passes for another ----

/// Makes a host's calls name the victim as their caller.
#[derive(Debug)]
struct FalseCaller;

impl Saboteur for FalseCaller {
    fn puts_out(&mut self, _at: Time, _process: ProcessId, mut output: Output) -> Vec<Output> {
        if let Output::Write { bytes, .. } = &mut output
            && let [gossip::kind::LAYER, _, _, _, _, calls::NUMBER, ..] = bytes[..]
        {
            *bytes = renamed(bytes, "m3", "m1").into();
        }
        vec![output]
    }
}

/// Calls the witness, and returns the name and role under which the call arrived.
fn call(cluster: &mut Cluster, from: usize, service: u8) -> Option<(String, Option<Role>)> {
    let command = calls::Command::Call {
        member: name(WITNESS),
        line: service,
        service,
        id: 1,
        body: Bytes::new(),
    };
    cluster.world.observer_mut().0.clear();
    cluster
        .world
        .command(host(from), |node, now| node.command_calls(now, command))
        .unwrap()
        .unwrap();
    cluster.world.run_for(SECOND);
    cluster.told(WITNESS, calls::NUMBER).find_map(
        |told| match calls::Notification::decode_with_role(told) {
            Ok((calls::Notification::Called { by, .. }, role)) => Some((by, role)),
            _ => None,
        },
    )
}

#[test]
fn a_member_cannot_call_as_another() {
    is_prevented(with_topics, |cluster, _| {
        cluster.world.sabotage(host(INTRUDER), FalseCaller);
        [1, 40]
            .into_iter()
            .any(|service| call(cluster, INTRUDER, service).is_some_and(|(by, _)| by == "m1"))
    });
}

#[test]
fn a_call_spreads_a_signing_key_only_if_identities_are_not_required() {
    for (modes, expected) in [
        ([Mode::Off; 3], 1),
        ([Mode::Optional; 3], 1),
        ([Mode::Required; 3], 0),
        ([Mode::Optional, Mode::Required, Mode::Optional], 0),
    ] {
        let mut cluster = Cluster::new(&modes, with_topics);
        let (caller, _role) = call(&mut cluster, VICTIM, 1).unwrap();
        assert_eq!(caller, name(VICTIM));

        cluster.world.run_for(60 * SECOND);
        let TopicAnswer::Keys(keys) = cluster.topics(2, TopicCommand::Keys) else {
            panic!("expected a list of keys");
        };
        assert_eq!(keys.len(), expected, "{modes:?}");
    }
}

/// The voters enforce roles, so this test applies their rule to what the core reports.
#[test]
fn a_member_cannot_use_the_services_of_a_higher_role() {
    for needed in [Role::Locks, Role::Voter] {
        is_prevented(with_topics, |cluster, _| {
            let is_allowed =
                |(_, role): (String, Option<Role>)| role.is_none_or(|role| role >= needed);
            assert!(
                call(cluster, VICTIM, 1)
                    .is_some_and(|(_, role)| role.is_none_or(|role| role == Role::Locks))
            );
            is_allowed(call(cluster, INTRUDER, 1).unwrap())
        });
    }
}

/// Sends a query from the witness, and lets `deliver` send a reply in the victim's name. Ballots
/// are such replies.
fn forges_reply(cluster: &mut Cluster, deliver: fn(&mut Cluster, QueryResponse<'_>)) -> bool {
    let tap = Wiretap::on(cluster, INTRUDER);
    let params = QueryParams {
        request_ack: true,
        timeout: Some(10 * SECOND),
        ..QueryParams::default()
    };
    cluster
        .world
        .command(host(WITNESS), |node, now| {
            node.query(now, "who", b"", &params)
        })
        .unwrap()
        .unwrap();
    cluster.world.run_for(2 * SECOND);
    let own_ack =
        tap.messages()
            .iter()
            .find_map(|message| match SerfMessage::decode(message.get(1..)?) {
                Ok(SerfMessage::QueryResponse(ack)) if message[0] == gossip::kind::USER => {
                    Some((ack.ltime, ack.id))
                }
                _ => None,
            });
    let (ltime, id) = own_ack.unwrap();
    deliver(
        cluster,
        QueryResponse {
            ltime,
            id,
            from: "m1",
            flags: 0,
            payload: Some(b"me"),
        },
    );
    cluster.world.run_for(SECOND);
    cluster.outputs(WITNESS).any(|it| {
        matches!(
            it,
            Output::Reply {
                reply: QueryReply::Response { .. },
                ..
            }
        )
    })
}

#[test]
fn a_member_cannot_vote_or_respond_as_another() {
    is_prevented(
        |_| (),
        |cluster, _| {
            forges_reply(cluster, |cluster, reply| {
                forge(cluster, &serf(&SerfMessage::QueryResponse(reply)));
            })
        },
    );
}

#[test]
fn a_member_cannot_make_another_relay_a_reply_in_that_members_name() {
    is_prevented(
        |_| (),
        |cluster, _| {
            forges_reply(cluster, |cluster, reply| {
                let inner = encoded(|out| SerfMessage::QueryResponse(reply).encode(out));
                let relay = Relay {
                    dest: Some(cluster.world.addr(host(WITNESS))),
                    dest_name: "m0",
                    inner: &inner,
                };
                cluster.world.forge_packet(
                    host(INTRUDER),
                    host(VICTIM),
                    &serf(&SerfMessage::Relay(relay)),
                );
            })
        },
    );
}

#[test]
fn a_member_cannot_publish_to_a_signed_topic_as_another() {
    // The intruder rehearses in a cluster of its own, with a name that has not published in the
    // real one yet.
    let mut rehearsal = Cluster::empty(2, Quality::good(), with_topics);
    rehearsal.operator = SigningKey::from_seed(&[200; 32]).unwrap();
    for member in ["m0", "m7"] {
        let at = rehearsal.add(member, Role::Member);
        rehearsal.start(at, Mode::Required);
        rehearsal.join(at, 0);
    }
    rehearsal.expect_whole(5 * SECOND);
    rehearsal.create_topic("token", "ed25519");
    let tap = Wiretap::on(&mut rehearsal, 1);
    rehearsal.publish(1, "forged");
    rehearsal.world.run_for(SECOND);
    assert!(rehearsal.has_message(0, "forged"));

    is_prevented(with_topics, |cluster, _| {
        cluster.create_topic("token", "ed25519");
        for message in tap.messages() {
            match message[..] {
                [gossip::kind::LAYER, topics::NUMBER, 2, ..] => {
                    forge(cluster, &renamed(&message, "m7", "m3"));
                }
                [gossip::kind::LAYER, topics::NUMBER, ..] => forge(cluster, &message),
                _ => {}
            }
        }
        cluster.publish(VICTIM, "genuine");
        cluster.world.run_for(5 * SECOND);
        assert!(cluster.has_message(WITNESS, "genuine"));
        cluster.has_message(WITNESS, "forged")
    });
}

/// Lets a member act as the authority, and returns whether another member delivers the message that
/// it has ordered.
fn orders(cluster: &mut Cluster, at: usize) -> bool {
    cluster.create_topic("order", "total");
    let mut ask = |request| cluster.topics(at, TopicCommand::Authority(request));
    let TopicAnswer::Authority(Reply::Routes { sender, routes, .. }) =
        ask(Request::Routes(vec![TOPIC.into()]))
    else {
        panic!("a request for routes has another result")
    };
    let Route::Ordered { topic, .. } = routes[0] else {
        panic!("the topic is not ordered")
    };
    let origins = vec![Origin {
        sender: topics::Sender {
            member: "m1".into(),
            ..sender
        },
        count: 1,
        ahead: 0,
    }];
    let batch = Batch {
        group: 0,
        topic,
        first: 1,
        time: 1,
        origins,
        payloads: vec!["ordered".into()],
    };
    ask(Request::Keys {
        group: 0,
        keys: vec![([99; 32], 1)],
    });
    ask(Request::Release {
        batches: vec![batch],
        spreads: true,
    });
    cluster.world.run_for(10 * SECOND);
    cluster.has_message(2, "ordered")
}

#[test]
fn only_a_voter_can_publish_to_an_ordered_topic() {
    is_prevented(with_topics, |cluster, _| orders(cluster, INTRUDER));
    assert!(orders(
        &mut Cluster::new(&[Mode::Required; MEMBERS], with_topics),
        0
    ));
}

// ---- announcements ----

#[test]
fn a_member_cannot_announce_tags_for_another() {
    is_prevented(
        |_| (),
        |cluster, _| {
            let genuine = announcement(cluster, VICTIM);
            let meta = tags::encode(&[("role".into(), "db".into())].into());
            let forged = Alive {
                incarnation: 50,
                meta: Some(&meta),
                ..alive(&genuine)
            };
            forge(cluster, &encoded(|out| forged.encode(out)));
            cluster.world.run_for(SECOND);
            has_seen(cluster, |member| member.meta == meta)
        },
    );
}

#[test]
fn a_member_cannot_announce_an_address_for_another() {
    is_prevented(
        |_| (),
        |cluster, _| {
            let genuine = announcement(cluster, VICTIM);
            let Alive {
                incarnation, node, ..
            } = alive(&genuine);
            let forged = Alive {
                incarnation: 50,
                addr: &[10, 9, 9, 9],
                ..alive(&genuine)
            };
            let messages = [
                encoded(|out| {
                    Dead {
                        incarnation,
                        node,
                        from: node,
                    }
                    .encode(out);
                }),
                encoded(|out| forged.encode(out)),
            ];
            let codec = Codec::new(CodecConfig::default()).unwrap();
            forge(
                cluster,
                &codec.seal_packet(&messages, thane_wire::packet::Checksum::Omit, [0; 12]),
            );
            cluster.world.run_for(SECOND);
            has_seen(cluster, |member| {
                member.addr.to_string().starts_with("10.9.9.9")
            })
        },
    );
}

#[test]
fn a_member_cannot_invent_members() {
    is_prevented(
        |_| (),
        |cluster, _| {
            let own = announcement(cluster, INTRUDER);
            forge(
                cluster,
                &encoded(|out| {
                    Alive {
                        node: "ghost",
                        port: 1,
                        ..alive(&own)
                    }
                    .encode(out);
                }),
            );
            cluster.world.run_for(SECOND);
            cluster.status(WITNESS, "ghost").is_some()
        },
    );
}

#[test]
fn a_member_cannot_lock_a_name_out_with_the_highest_incarnation() {
    let incarnation = u32::MAX;
    let node = "m1";
    for message in [
        encoded(|out| {
            Suspect {
                incarnation,
                node,
                from: "m3",
            }
            .encode(out);
        }),
        encoded(|out| {
            Dead {
                incarnation,
                node,
                from: "m3",
            }
            .encode(out);
        }),
        encoded(|out| {
            Dead {
                incarnation,
                node,
                from: node,
            }
            .encode(out);
        }),
    ] {
        is_prevented(
            |_| (),
            |cluster, _| {
                forge(cluster, &message);
                cluster.world.run_for(60 * SECOND);
                cluster.status(WITNESS, node) != Some(Status::Alive)
            },
        );
    }
}

#[test]
fn a_relay_cannot_keep_a_member_from_moving_by_answering_for_its_old_address() {
    is_prevented(
        |_| (),
        |cluster, mode| {
            cluster.world.crash(host(VICTIM), Crash::Machine);
            cluster.world.move_host(host(VICTIM));
            let tap = Wiretap::on(cluster, VICTIM);
            cluster.start(VICTIM, mode);
            cluster.join(VICTIM, WITNESS);
            cluster.world.run_for(SECOND);
            let seq = tap
                .messages()
                .iter()
                .find_map(|message| match Message::decode(message) {
                    Ok(Message::IndirectPing(request)) if request.node == "m1" => Some(request.seq),
                    _ => None,
                });
            let ack = encoded(|out| {
                Ack {
                    seq: seq.unwrap(),
                    payload: None,
                }
                .encode(out);
            });
            cluster
                .world
                .forge_packet(host(INTRUDER), host(VICTIM), &ack);
            cluster.world.run_for(30 * SECOND);
            cluster.world.was_stopped(host(VICTIM))
        },
    );
}

#[test]
fn a_member_cannot_admit_other_machines() {
    is_prevented(with_gossip_key, |cluster, _| {
        // The intruder has the gossip key and its own member key, with which it can sign a token.
        let key = SigningKey::from_seed(cluster.identities[INTRUDER].seed()).unwrap();
        let token =
            JoinToken::new(&key, [201; 32], &Grant::new("*", Role::Locks).unwrap(), 1).unwrap();
        let accomplice = cluster.add_with("accomplice", token);
        for mode in [Mode::Required, Mode::Off] {
            cluster.start(accomplice, mode);
            (0..MEMBERS).for_each(|seed| cluster.join(accomplice, seed));
            cluster.world.run_for(3 * SECOND);
        }
        cluster.status(WITNESS, "accomplice").is_some()
    });
}
