//! Conversions from strings and [`std::net`] types to addresses.
//!
//! Each trait has a type parameter that callers never name. It separates implementations that would
//! otherwise overlap: as far as the compiler knows, `SocketAddr` could implement the string
//! conversions one day.

use std::borrow::Cow;
use std::marker::PhantomData;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4, SocketAddrV6};
use std::sync::Arc;

/// Marker for addresses given as strings; see the module documentation.
#[derive(Debug)]
pub enum Text {}
/// Like [`Text`], but for [`std::net`] types.
#[derive(Debug)]
pub enum Numeric {}
/// Like [`Text`], but for a list of addresses of one kind.
#[derive(Debug)]
pub struct List<Kind>(PhantomData<Kind>);

/// An address of this machine: a string such as `"127.0.0.1:7946"` or `"eth0"`, a [`SocketAddr`],
/// or an [`IpAddr`] to use the default port.
///
/// ```
/// use std::net::{Ipv4Addr, SocketAddr};
/// use thane::Node;
///
/// let at = SocketAddr::from((Ipv4Addr::LOCALHOST, 7946));
/// _ = Node::builder().bind(at);
/// _ = Node::builder().bind("127.0.0.1:7946");
/// _ = Node::builder().bind(Ipv4Addr::LOCALHOST);
/// ```
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not an address",
    note = "pass a string such as \"127.0.0.1:7946\", a SocketAddr or an IpAddr"
)]
pub trait OwnAddress<Kind> {
    /// Converts the address to a string, so that all forms share one parser.
    #[doc(hidden)]
    fn into_text(self) -> String;
}

impl<T: Into<String>> OwnAddress<Text> for T {
    fn into_text(self) -> String {
        self.into()
    }
}

/// The address of another member: a string such as `"seed.example:7946"`, a [`SocketAddr`], an
/// [`IpAddr`] to use the default port, or a host and port pair.
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not an address",
    note = "pass a string such as \"10.0.0.7:7946\", a SocketAddr, an IpAddr or a (host, port) pair"
)]
pub trait PeerAddress<Kind> {
    /// Converts the address to a string, so that all forms share one parser.
    #[doc(hidden)]
    fn to_text(&self) -> String;
}

impl<T: AsRef<str>> PeerAddress<Text> for T {
    fn to_text(&self) -> String {
        self.as_ref().to_owned()
    }
}

/// A single [`PeerAddress`], or any iterable of them, such as an array, a vector or an iterator.
///
/// ```no_run
/// # async fn run(node: thane::Node, other: thane::Node) -> Result<(), thane::JoinError> {
/// node.join("10.0.0.7").await?;
/// node.join(["10.0.0.7", "seed.example:7946"]).await?;
/// node.join(other.local_addr()).await?;
/// node.join(("seed.example", 7946)).await?;
/// # Ok(())
/// # }
/// ```
#[diagnostic::on_unimplemented(
    message = "`{Self}` is not an address or a list of addresses",
    note = "pass a string such as \"10.0.0.7:7946\", a SocketAddr, or several of them in an array, \
            a vector or an iterator"
)]
pub trait PeerAddresses<Kind> {
    /// Converts all addresses to strings.
    #[doc(hidden)]
    fn into_texts(self) -> Vec<String>;
}

impl<Kind, I> PeerAddresses<List<Kind>> for I
where
    I: IntoIterator,
    I::Item: PeerAddress<Kind>,
{
    fn into_texts(self) -> Vec<String> {
        self.into_iter().map(|one| one.to_text()).collect()
    }
}

/// Implements the trait for single strings. Each type is listed explicitly, because a type from
/// another crate may be both a string and an iterable, in which case it is treated as a list.
macro_rules! texts {
    ($($type:ty),*) => {$(
        impl PeerAddresses<Text> for $type {
            fn into_texts(self) -> Vec<String> {
                vec![PeerAddress::<Text>::to_text(&self)]
            }
        }
    )*};
}
texts!(
    &str,
    String,
    &String,
    &&str,
    Box<str>,
    Arc<str>,
    Cow<'_, str>
);

macro_rules! numeric {
    ($($type:ty => |$it:ident| $text:expr;)*) => {$(
        impl OwnAddress<Numeric> for $type {
            fn into_text(self) -> String {
                let $it = self;
                $text
            }
        }

        impl PeerAddress<Numeric> for $type {
            fn to_text(&self) -> String {
                let $it = *self;
                $text
            }
        }

        impl PeerAddress<Numeric> for &$type {
            fn to_text(&self) -> String {
                let $it = **self;
                $text
            }
        }

        impl PeerAddresses<Numeric> for $type {
            fn into_texts(self) -> Vec<String> {
                vec![PeerAddress::<Numeric>::to_text(&self)]
            }
        }

        impl PeerAddresses<Numeric> for &$type {
            fn into_texts(self) -> Vec<String> {
                vec![PeerAddress::<Numeric>::to_text(self)]
            }
        }
    )*};
}
numeric! {
    SocketAddr => |addr| addr.to_string();
    SocketAddrV4 => |addr| addr.to_string();
    SocketAddrV6 => |addr| addr.to_string();
    IpAddr => |ip| host(ip);
    Ipv4Addr => |ip| ip.to_string();
    Ipv6Addr => |ip| host(ip.into());
    (IpAddr, u16) => |pair| SocketAddr::from(pair).to_string();
    (Ipv4Addr, u16) => |pair| SocketAddr::from(pair).to_string();
    (Ipv6Addr, u16) => |pair| SocketAddr::from(pair).to_string();
}

/// Formats an address without a port. IPv6 addresses are bracketed, so that their colons are not
/// mistaken for a port.
fn host(ip: IpAddr) -> String {
    match ip {
        IpAddr::V4(ip) => ip.to_string(),
        IpAddr::V6(ip) => format!("[{ip}]"),
    }
}

macro_rules! named {
    ($($type:ty),*) => {$(
        impl PeerAddress<Numeric> for ($type, u16) {
            fn to_text(&self) -> String {
                let (host, port) = self;
                // An IPv6 literal contains colons, so it needs brackets.
                match host.parse() {
                    Ok(ip) => SocketAddr::new(ip, *port).to_string(),
                    Err(_name) => format!("{host}:{port}"),
                }
            }
        }

        impl PeerAddresses<Numeric> for ($type, u16) {
            fn into_texts(self) -> Vec<String> {
                vec![PeerAddress::<Numeric>::to_text(&self)]
            }
        }
    )*};
}
named!(&str, String);
