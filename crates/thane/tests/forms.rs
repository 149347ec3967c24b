//! Every form in which applications pass addresses. This is mostly a compile test: code that
//! compiled before must still compile.

#![allow(clippy::unwrap_used, reason = "a panic is how a test fails")]

use std::borrow::Cow;
use std::collections::{BTreeSet, HashSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::sync::Arc;

use thane::{Builder, JoinError, JoinReport, Node, Replay};

/// An application's own type, which can be converted to a string and borrowed as a string.
#[derive(Clone)]
struct Host(String);

impl From<Host> for String {
    fn from(host: Host) -> Self {
        host.0
    }
}

impl AsRef<str> for Host {
    fn as_ref(&self) -> &str {
        &self.0
    }
}

// Wrappers that applications write around the library, using its earlier trait bounds.

fn bound_to(addr: impl Into<String>) -> Builder {
    Node::builder().bind(addr).advertise("10.0.0.1")
}

async fn joined_to<I>(node: &Node, addrs: I) -> Result<JoinReport, JoinError>
where
    I: IntoIterator,
    I::Item: AsRef<str>,
{
    node.join(addrs).await
}

fn sown<'a>(seeds: &'a [&'a str]) -> Builder {
    Node::builder()
        .seeds(seeds)
        .dns_servers(seeds.iter().map(|seed| seed.trim()))
}

#[test]
fn local_addresses_are_accepted_in_all_forms() {
    let text = "127.0.0.1:0".to_owned();
    let builders = [
        Node::builder().bind("127.0.0.1:0"),
        Node::builder().bind(text.clone()),
        Node::builder().bind(&text),
        Node::builder().bind(&*text),
        Node::builder().bind(format!("{}:{}", "127.0.0.1", 0)),
        Node::builder().bind(Cow::from("127.0.0.1:0")),
        Node::builder().bind(text.clone().into_boxed_str()),
        Node::builder().bind(Host(text.clone())),
        bound_to("127.0.0.1:0"),
        Some(text.clone())
            .into_iter()
            .fold(Node::builder(), Builder::bind),
        // A newer form.
        Node::builder().bind(SocketAddr::from(([127, 0, 0, 1], 0))),
        Node::builder().bind((Ipv4Addr::LOCALHOST, 0)),
        Node::builder().bind((IpAddr::from([127, 0, 0, 1]), 0)),
    ];
    for builder in builders {
        assert!(
            format!("{builder:?}").contains("bind: Some(\"127.0.0.1:0\")"),
            "{builder:?}"
        );
    }
    let v6 = Node::builder()
        .bind(Ipv6Addr::LOCALHOST)
        .advertise(SocketAddr::from((Ipv6Addr::LOCALHOST, 7)));
    let text = format!("{v6:?}");
    assert!(
        text.contains("\"[::1]\"") && text.contains("\"[::1]:7\""),
        "{text}"
    );
    assert!(
        format!("{:?}", sown(&["a", "b "]))
            .contains("seeds: [\"a\", \"b \"], dns_servers: [\"a\", \"b\"]")
    );
}

#[tokio::test]
async fn peer_addresses_are_accepted_in_all_forms() {
    let start = async |name: &str| {
        Node::builder()
            .name(name)
            .bind("127.0.0.1:0")
            .start()
            .await
            .unwrap()
    };
    let node = start("a").await;
    let other = start("b").await;
    let addr = other.local_addr();
    let text = addr.to_string();
    let port = addr.port();
    let texts = vec![text.clone()];
    let ip: IpAddr = addr.ip();
    let one = |report: Result<JoinReport, JoinError>| assert_eq!(report.unwrap().contacted, 1);

    one(node.join([text.as_str()]).await);
    one(node.join([&text]).await);
    one(node.join([text.clone()]).await);
    one(node.join(&[text.as_str()]).await);
    one(node.join(&[text.clone()][..]).await);
    one(node.join(texts.clone()).await);
    one(node.join(&texts).await);
    one(node.join(texts.iter()).await);
    one(node.join(texts.iter().map(|text| text.trim())).await);
    one(node
        .join(
            texts
                .iter()
                .map(String::as_str)
                .filter(|text| !text.is_empty()),
        )
        .await);
    one(node.join(text.split(',')).await);
    one(node.join(Some(&text)).await);
    one(node.join(Some(text.clone()).iter()).await);
    one(node.join([Host(text.clone())]).await);
    one(node.join([Arc::<str>::from(&*text)]).await);
    one(node.join([Cow::from(&text)]).await);
    one(node.join(HashSet::from([text.clone()])).await);
    one(node.join(&BTreeSet::from([text.as_str()])).await);
    one(node.join_with([&text], Replay::Old).await);
    one(joined_to(&node, [&text]).await);
    let dynamic: Box<dyn Iterator<Item = String> + Send> = Box::new(texts.clone().into_iter());
    one(node.join(dynamic).await);
    let spawned = {
        let node = node.clone();
        let texts = texts.clone();
        tokio::spawn(async move { node.join(&texts).await })
    };
    one(spawned.await.unwrap());
    assert_eq!(node.join(Vec::<String>::new()).await.unwrap().contacted, 0);
    assert_eq!(node.join([] as [&str; 0]).await.unwrap().contacted, 0);
    assert_eq!(node.join(None::<&str>).await.unwrap().contacted, 0);

    // Newer forms: a single address, and types other than strings.
    one(node.join(&*text).await);
    one(node.join(&text).await);
    one(node.join(text.clone()).await);
    one(node.join(addr).await);
    one(node.join(&addr).await);
    one(node.join([addr]).await);
    one(node.join(&[addr]).await);
    one(node.join(vec![addr]).await);
    one(node.join(Some(addr)).await);
    one(node.join((ip, port)).await);
    one(node.join([(ip, port)]).await);
    one(node.join(("127.0.0.1", port)).await);
    one(node.join(("localhost".to_owned(), port)).await);
    one(node.join(other.advertise_addr()).await);
    one(node.join(other.local_member().await.addr).await);
    // An address without a port uses this node's port, on which nothing listens at that address.
    let failed = node.join(Ipv6Addr::LOCALHOST).await.unwrap_err();
    assert!(
        failed
            .to_string()
            .contains(&format!("[::1]:{}", node.local_addr().port())),
        "{failed}"
    );
    node.set_seeds(addr).await;
    node.set_seeds([&text]).await;
    node.set_seeds(&texts).await;
}
