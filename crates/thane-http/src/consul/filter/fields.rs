//! The fields that a filter can refer to, for each kind of response.

/// The type of a field.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    Text,
    Number,
    Flag,
    /// A list of strings.
    Texts,
    /// A map with arbitrary keys.
    Entries(&'static Self),
    /// An object with these fields.
    Object(&'static [(&'static str, Self)]),
    /// A list of objects.
    List(&'static Self),
}

use Kind::{Entries, Flag, List, Number, Object, Text, Texts};

/// An address of a service.
const ADDRESS: Kind = Object(&[("Address", Text), ("Port", Number)]);
const WEIGHTS: Kind = Object(&[("Passing", Number), ("Warning", Number)]);
const LOCALITY: Kind = Object(&[("Region", Text), ("Zone", Text)]);
const CONNECT: Kind = Object(&[("Native", Flag)]);
const PROXY: Kind = Object(&[
    ("DestinationServiceName", Text),
    ("DestinationServiceID", Text),
]);

/// `agent/services`, and the services of `catalog/node`.
pub(crate) const SERVICE: Kind = Object(&[
    ("ID", Text),
    ("Service", Text),
    ("Kind", Text),
    ("Tags", Texts),
    ("Meta", Entries(&Text)),
    ("Address", Text),
    ("Port", Number),
    ("TaggedAddresses", Entries(&ADDRESS)),
    ("SocketPath", Text),
    ("Locality", LOCALITY),
    ("Weights", WEIGHTS),
    ("EnableTagOverride", Flag),
    ("Connect", CONNECT),
    ("Proxy", PROXY),
]);

/// `agent/checks`, `health/checks`, `health/node` and `health/state`.
pub(crate) const CHECK: Kind = Object(&[
    ("Node", Text),
    ("CheckID", Text),
    ("Name", Text),
    ("Status", Text),
    ("Notes", Text),
    ("Output", Text),
    ("ServiceID", Text),
    ("ServiceName", Text),
    ("ServiceTags", Texts),
    ("Type", Text),
]);

/// `catalog/nodes`.
pub(crate) const NODE: Kind = Object(&[
    ("ID", Text),
    ("Node", Text),
    ("Address", Text),
    ("Datacenter", Text),
    ("TaggedAddresses", Entries(&Text)),
    ("Meta", Entries(&Text)),
]);

/// `health/service`.
pub(crate) const INSTANCE: Kind = Object(&[
    ("Node", NODE),
    ("Service", SERVICE),
    ("Checks", List(&CHECK)),
]);

/// `catalog/service`, and the instances whose names `catalog/services` lists.
pub(crate) const CATALOG_SERVICE: Kind = Object(&[
    ("ID", Text),
    ("Node", Text),
    ("Address", Text),
    ("Datacenter", Text),
    ("TaggedAddresses", Entries(&Text)),
    ("NodeMeta", Entries(&Text)),
    ("ServiceKind", Text),
    ("ServiceID", Text),
    ("ServiceName", Text),
    ("ServiceTags", Texts),
    ("ServiceAddress", Text),
    ("ServiceTaggedAddresses", Entries(&ADDRESS)),
    ("ServiceWeights", WEIGHTS),
    ("ServiceMeta", Entries(&Text)),
    ("ServicePort", Number),
    ("ServiceSocketPath", Text),
    ("ServiceLocality", LOCALITY),
    ("ServiceEnableTagOverride", Flag),
    ("ServiceConnect", CONNECT),
    ("ServiceProxy", PROXY),
]);
