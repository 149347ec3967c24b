//! memberlist (`memberlist-core`), with an in-memory network.
//!
//! It runs in tokio tasks with a paused clock, which advances only when all tasks are idle. A short
//! sleep therefore ends once all received data has been processed.

use std::borrow::Cow;
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use agnostic_lite::{RuntimeLite, tokio::TokioRuntime};
use bytes::{Bytes, BytesMut};
use memberlist_core::proto::{
    Ack, Alive, Data, EncryptionAlgorithm, Message, MessageRef, MessagesDecoder, Meta, Node, Payload,
    ProtoDecoder, ProtoEncoder, ProtoReader, ProtoWriter, PushNodeState, PushPull, SecretKey, State,
};
use memberlist_core::transport::resolver::socket_addr::SocketAddrResolver;
use memberlist_core::transport::{
    Connection, Packet, PacketProducer, PacketSubscriber, StreamProducer, StreamSubscriber, Transport,
    TransportError, packet_stream, promised_stream,
};
use memberlist_core::{Memberlist as Node_, Options};
use smol_str::SmolStr;
use tokio::runtime::{Builder, Runtime};

use crate::crowd::Member;
use crate::{KNOWN, MERGED, PACKET_BYTES, Peer, SEALED, Watch};

type Wire = Message<SmolStr, SocketAddr>;
type Now = <TokioRuntime as RuntimeLite>::Instant;

pub struct Memberlist {
    bed: Bed,
    incarnation: u32,
    key: SecretKey,
    state: Bytes,
}

struct Bed {
    runtime: Runtime,
    node: Node_<Network>,
    packets: PacketProducer<SocketAddr, Now>,
    streams: StreamProducer<SocketAddr, Stream>,
}

/// A fake network, on which all peers acknowledge pings and refuse streams.
struct Network {
    id: SmolStr,
    address: SocketAddr,
    packets: (PacketProducer<SocketAddr, Now>, PacketSubscriber<SocketAddr, Now>),
    streams: StreamSubscriber<SocketAddr, Stream>,
}

/// A stream with preloaded input. Writes are discarded.
struct Stream(Bytes);
struct Sink;

#[derive(Debug)]
struct Refused(String);

impl Memberlist {
    pub fn new() -> Self {
        let bed = Bed::new();
        bed.learn(state(KNOWN));
        bed.run_for(Duration::from_secs(120));
        assert_eq!(bed.members(), KNOWN + 1);
        Self { bed, incarnation: 2, key: SecretKey::Aes256([32; 32]), state: state(MERGED) }
    }
}

impl Peer for Memberlist {
    fn name(&self) -> &'static str {
        "memberlist"
    }

    fn apply_packets(&mut self) -> Option<(Duration, usize)> {
        self.incarnation += 1;
        let crowd = Member::first(KNOWN);
        let messages: Vec<Wire> = crowd.iter().map(|member| alive(member, self.incarnation)).collect();
        let packets: Vec<Bytes> = ProtoEncoder::new(PACKET_BYTES)
            .with_messages(messages)
            .encode()
            .map(|packet| packet.unwrap().into_bytes())
            .collect();
        let count = packets.len();
        let from = crowd[0].addr;
        let mut watch = Watch::default();
        watch.time(|| {
            for packet in packets {
                self.bed.packets.try_send(Packet::new(from, TokioRuntime::now(), packet)).unwrap();
            }
            self.bed.run_for(Duration::from_millis(1));
        });
        // Let the resulting gossip finish.
        self.bed.run_for(Duration::from_secs(5));
        Some((watch.total, count))
    }

    fn seal_and_open(&mut self) -> Option<Duration> {
        let crowd = Member::first(SEALED);
        let mut watch = Watch::default();
        watch.time(|| {
            let messages: Vec<Wire> = crowd.iter().map(|member| alive(member, 3)).collect();
            let mut encoder = ProtoEncoder::new(PACKET_BYTES).with_messages(messages);
            encoder.set_encryption(EncryptionAlgorithm::NoPadding, self.key);
            let sealed = encoder.encode().next().unwrap().unwrap().into_bytes();
            let mut decoder = ProtoDecoder::new();
            decoder.with_encryption(vec![self.key]).with_offload_size(usize::MAX);
            let opened = decoder.decode::<TokioRuntime>(BytesMut::from(sealed));
            let opened = futures_executor::block_on(opened).unwrap();
            let messages = MessagesDecoder::<SmolStr, SocketAddr, _>::new(opened).unwrap();
            assert_eq!(messages.iter().filter(|message| message.is_ok()).count(), SEALED);
        });
        Some(watch.total)
    }

    /// Its timers run in the runtime, whose cost cannot be separated from the library's.
    fn idle_second(&mut self) -> Option<Duration> {
        None
    }

    fn merge(&mut self) -> Option<Duration> {
        let bed = Bed::new();
        let mut watch = Watch::default();
        watch.time(|| bed.learn(self.state.clone()));
        assert_eq!(bed.members(), MERGED + 1);
        Some(watch.total)
    }
}

fn meta(member: &Member) -> Meta {
    // Use the same encoding as Thane's tags.
    Meta::try_from(thane_wire::tags::encode(&member.tags)).unwrap()
}

fn alive(member: &Member, incarnation: u32) -> Wire {
    let node = Node::new(SmolStr::new(&member.name), member.addr);
    Alive::new(incarnation, node).with_meta(meta(member)).into()
}

fn state(members: usize) -> Bytes {
    let states = Member::first(members).into_iter().map(|member| {
        PushNodeState::new(1, SmolStr::new(&member.name), member.addr, State::Alive).with_meta(meta(&member))
    });
    let message: Wire = PushPull::new(true, states).into();
    let encoder = ProtoEncoder::new(PACKET_BYTES).with_messages([message]);
    encoder.encode().next().unwrap().unwrap().into_bytes()
}

impl Bed {
    fn new() -> Self {
        let runtime = Builder::new_current_thread().enable_all().start_paused(true).build().unwrap();
        let packets = packet_stream::<Network>(KNOWN);
        let (streams, accepted) = promised_stream::<Network>();
        let producer = packets.0.clone();
        let ourselves = Member::ourselves();
        let network = Network {
            id: SmolStr::new(&ourselves.name),
            address: ourselves.addr,
            packets,
            streams: accepted,
        };
        // Make the queue for incoming updates large enough for this benchmark's bursts.
        let options = Options::lan().with_handoff_queue_depth(4 * KNOWN);
        let node = runtime.block_on(Node_::new(network, options)).unwrap();
        Self { runtime, node, packets: producer, streams }
    }

    /// Simulates a join by a peer that knows all members.
    fn learn(&self, state: Bytes) {
        self.streams.try_send(([10, 0, 0, 0], 50_000).into(), Stream(state)).unwrap();
        self.run_for(Duration::from_millis(1));
    }

    fn run_for(&self, span: Duration) {
        // A timer can only be created inside a runtime.
        self.runtime.block_on(async { tokio::time::sleep(span).await });
    }

    fn members(&self) -> usize {
        self.runtime.block_on(self.node.num_online_members())
    }
}

impl Transport for Network {
    type Error = Refused;
    type Id = SmolStr;
    type Address = SocketAddr;
    type ResolvedAddress = SocketAddr;
    type Resolver = SocketAddrResolver<TokioRuntime>;
    type Connection = Stream;
    type Runtime = TokioRuntime;
    type Options = Self;

    async fn new(options: Self) -> Result<Self, Refused> {
        Ok(options)
    }

    async fn resolve(&self, addr: &SocketAddr) -> Result<SocketAddr, Refused> {
        Ok(*addr)
    }

    fn local_id(&self) -> &SmolStr {
        &self.id
    }

    fn local_address(&self) -> &SocketAddr {
        &self.address
    }

    fn advertise_address(&self) -> &SocketAddr {
        &self.address
    }

    fn max_packet_size(&self) -> usize {
        PACKET_BYTES
    }

    fn header_overhead(&self) -> usize {
        0
    }

    fn blocked_address(&self, _addr: &SocketAddr) -> Result<(), Refused> {
        Ok(())
    }

    async fn send_to(&self, addr: &SocketAddr, packet: Payload) -> Result<(usize, Now), Refused> {
        let packet = packet.into_bytes();
        let size = packet.len();
        let decoder = ProtoDecoder::new();
        let plain = decoder.decode::<TokioRuntime>(BytesMut::from(packet)).await.unwrap();
        let messages = MessagesDecoder::<SmolStr, SocketAddr, _>::new(plain).unwrap();
        for message in messages.iter() {
            if let Ok(MessageRef::Ping(ping)) = message {
                let ack: Wire = Ack::new(ping.sequence_number()).into();
                let ack = ack.encode_to_bytes().unwrap();
                self.packets.0.try_send(Packet::new(*addr, TokioRuntime::now(), ack)).unwrap();
            }
        }
        Ok((size, TokioRuntime::now()))
    }

    async fn open(&self, _addr: &SocketAddr, _deadline: Now) -> Result<Stream, Refused> {
        Err(Refused("not part of this measurement".to_owned()))
    }

    fn packet(&self) -> PacketSubscriber<SocketAddr, Now> {
        self.packets.1.clone()
    }

    fn stream(&self) -> StreamSubscriber<SocketAddr, Stream> {
        self.streams.clone()
    }

    fn packet_reliable(&self) -> bool {
        false
    }

    fn packet_secure(&self) -> bool {
        false
    }

    fn stream_secure(&self) -> bool {
        false
    }

    async fn shutdown(&self) -> Result<(), Refused> {
        Ok(())
    }
}

impl ProtoReader for Stream {
    async fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let count = ProtoReader::peek(self, buf).await?;
        drop(self.0.split_to(count));
        Ok(count)
    }

    async fn read_exact(&mut self, buf: &mut [u8]) -> io::Result<()> {
        ProtoReader::peek_exact(self, buf).await?;
        drop(self.0.split_to(buf.len()));
        Ok(())
    }

    async fn peek(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        let count = buf.len().min(self.0.len());
        buf[..count].copy_from_slice(&self.0[..count]);
        Ok(count)
    }

    async fn peek_exact(&mut self, buf: &mut [u8]) -> io::Result<()> {
        if self.0.len() < buf.len() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        buf.copy_from_slice(&self.0[..buf.len()]);
        Ok(())
    }
}

impl ProtoWriter for Sink {
    async fn close(&mut self) -> io::Result<()> {
        Ok(())
    }

    async fn write_all(&mut self, _payload: &[u8]) -> io::Result<()> {
        Ok(())
    }

    async fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Connection for Stream {
    type Reader = Self;
    type Writer = Sink;

    fn split(self) -> (Self, Sink) {
        (self, Sink)
    }

    async fn read(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        ProtoReader::read(self, buf).await
    }

    async fn read_exact(&mut self, buf: &mut [u8]) -> io::Result<()> {
        ProtoReader::read_exact(self, buf).await
    }

    async fn peek(&mut self, buf: &mut [u8]) -> io::Result<usize> {
        ProtoReader::peek(self, buf).await
    }

    async fn peek_exact(&mut self, buf: &mut [u8]) -> io::Result<()> {
        ProtoReader::peek_exact(self, buf).await
    }

    async fn write_all(&mut self, _payload: &[u8]) -> io::Result<()> {
        Ok(())
    }

    async fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }

    async fn close(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl std::fmt::Display for Refused {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Refused {}

impl From<io::Error> for Refused {
    fn from(error: io::Error) -> Self {
        Self(error.to_string())
    }
}

impl TransportError for Refused {
    fn is_remote_failure(&self) -> bool {
        true
    }

    fn custom(text: Cow<'static, str>) -> Self {
        Self(text.into_owned())
    }
}
