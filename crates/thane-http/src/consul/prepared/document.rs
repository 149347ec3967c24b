//! A prepared query in Consul's JSON format.

use std::collections::BTreeMap;

use aws_lc_rs::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};
use thane::services::prepared::{Definition, PreparedQuery, Template};
use thane::signed_nanoseconds;
use thane_config::duration;

use crate::consul::blocking::index;
use crate::params::parse_like_go;
use crate::{ApiError, KeysFrom};

/// The only type of template.
const NAME_PREFIX_MATCH: &str = "name_prefix_match";
/// Shown instead of a query's token.
const HIDDEN: &str = "<hidden>";
/// The fields whose keys are chosen by users, in lowercase.
const MAPS: [&str; 2] = ["nodemeta", "servicemeta"];

/// Requests are decoded by [`parse_like_go`], so their fields are lowercase.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(
    default,
    deny_unknown_fields,
    rename_all(serialize = "PascalCase", deserialize = "camelCase")
)]
pub(super) struct QueryDocument {
    #[serde(rename(serialize = "ID"))]
    pub(super) id: String,
    name: String,
    session: String,
    token: String,
    template: TemplateDocument,
    service: ServiceDocument,
    #[serde(rename(serialize = "DNS"))]
    dns: DnsDocument,
    #[serde(alias = "createindex")]
    create_index: u64,
    #[serde(alias = "modifyindex")]
    modify_index: u64,
    /// This field exists only in Thane.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    shadowed: bool,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(
    default,
    deny_unknown_fields,
    rename_all(serialize = "PascalCase", deserialize = "camelCase")
)]
struct TemplateDocument {
    r#type: String,
    regexp: String,
    #[serde(alias = "removeemptytags")]
    remove_empty_tags: bool,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(
    default,
    deny_unknown_fields,
    rename_all(serialize = "PascalCase", deserialize = "camelCase")
)]
struct ServiceDocument {
    service: String,
    failover: FailoverDocument,
    #[serde(alias = "onlypassing")]
    only_passing: bool,
    #[serde(rename(serialize = "IgnoreCheckIDs", deserialize = "ignorecheckids"))]
    ignored_checks: Option<Vec<String>>,
    near: String,
    tags: Option<Vec<String>>,
    #[serde(alias = "nodemeta")]
    node_meta: Option<BTreeMap<String, String>>,
    #[serde(alias = "servicemeta")]
    service_meta: Option<BTreeMap<String, String>>,
    connect: bool,
    #[serde(skip_serializing)]
    namespace: String,
    #[serde(skip_serializing)]
    partition: String,
    #[serde(skip_serializing)]
    peer: String,
    #[serde(skip_serializing, alias = "samenessgroup")]
    sameness_group: String,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(
    default,
    deny_unknown_fields,
    rename_all(serialize = "PascalCase", deserialize = "camelCase")
)]
struct FailoverDocument {
    #[serde(alias = "nearestn")]
    nearest_n: i64,
    datacenters: Option<Vec<String>>,
    targets: Option<Vec<TargetDocument>>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(
    default,
    deny_unknown_fields,
    rename_all(serialize = "PascalCase", deserialize = "camelCase")
)]
struct TargetDocument {
    peer: String,
    datacenter: String,
    #[serde(skip_serializing)]
    namespace: String,
    #[serde(skip_serializing)]
    partition: String,
}

#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(super) struct DnsDocument {
    #[serde(rename(serialize = "TTL"))]
    ttl: String,
}

impl DnsDocument {
    pub(super) fn of(definition: &Definition) -> Self {
        let nanos = definition.dns_ttl.map(signed_nanoseconds);
        Self {
            ttl: nanos.map_or_default(duration::format),
        }
    }
}

impl QueryDocument {
    pub(super) fn parse(body: &[u8]) -> Result<Self, ApiError> {
        parse_like_go(body, &MAPS)
            .map_err(|error| ApiError::bad_request(format!("Request decode failed: {error}")))
    }

    pub(super) fn of(query: PreparedQuery) -> Self {
        let dns = DnsDocument::of(&query.definition);
        let Definition {
            name,
            session,
            token_hash,
            template,
            service,
            ..
        } = query.definition;
        let target = |datacenter| TargetDocument {
            datacenter,
            ..TargetDocument::default()
        };
        let template = template.map(
            |Template {
                 regexp,
                 remove_empty_tags,
                 ..
             }| TemplateDocument {
                r#type: NAME_PREFIX_MATCH.to_owned(),
                regexp,
                remove_empty_tags,
            },
        );
        Self {
            id: query.id,
            name,
            session: session.map_or_default(|session| session.to_string()),
            token: token_hash.map_or_default(|_| HIDDEN.to_owned()),
            template: template.unwrap_or_default(),
            service: ServiceDocument {
                service: service.name,
                failover: FailoverDocument {
                    nearest_n: service.failover.nearest.into(),
                    datacenters: unless_empty(service.failover.cells),
                    targets: unless_empty(service.failover.targets)
                        .map(|names| names.into_iter().map(target).collect()),
                },
                only_passing: service.only_passing,
                ignored_checks: unless_empty(service.ignored_checks),
                near: service.near,
                tags: unless_empty(service.tags),
                node_meta: unless_empty(service.node_meta),
                service_meta: unless_empty(service.service_meta),
                connect: service.connect,
                ..ServiceDocument::default()
            },
            dns,
            create_index: index(query.created, 0),
            modify_index: index(query.modified, 0),
            shadowed: query.is_shadowed,
        }
    }

    pub(super) fn into_definition(self, keys: KeysFrom) -> Result<Definition, ApiError> {
        let Self {
            name,
            session,
            token,
            template,
            service,
            dns,
            ..
        } = self;
        let mut definition = Definition::new(&name, &service.service);
        if !session.is_empty() {
            let id = session.parse().ok().filter(|_| keys == KeysFrom::Order);
            definition.session =
                Some(id.ok_or_else(|| ApiError::internal(format!("invalid session {session:?}")))?);
        }
        if token == HIDDEN {
            return Err(invalid(
                "Bad Token '<hidden>', it looks like a query definition with a redacted token was \
                 submitted",
            ));
        }
        if !token.is_empty() {
            definition.token_hash = digest(&SHA256, token.as_bytes()).as_ref().try_into().ok();
        }
        if !dns.ttl.is_empty() {
            let ttl = duration::parse(&dns.ttl);
            let malformed = |_| {
                invalid(&format!(
                    "Bad DNS TTL '{}': use a duration such as 10s",
                    dns.ttl
                ))
            };
            definition.dns_ttl = Some(ttl.map_err(malformed)?);
        }
        definition.template = template.into_template()?;
        service.fill(&mut definition)?;
        Ok(definition)
    }
}

impl TemplateDocument {
    fn into_template(self) -> Result<Option<Template>, ApiError> {
        match self.r#type.as_str() {
            "" => Ok(None),
            NAME_PREFIX_MATCH => {
                let mut template = Template::default();
                template.regexp = self.regexp;
                template.remove_empty_tags = self.remove_empty_tags;
                Ok(Some(template))
            }
            other => Err(ApiError::internal(format!(
                "failed compiling template: Bad Template.Type '{other}'; use {NAME_PREFIX_MATCH}"
            ))),
        }
    }
}

impl ServiceDocument {
    fn fill(self, definition: &mut Definition) -> Result<(), ApiError> {
        let FailoverDocument {
            nearest_n,
            datacenters,
            targets,
        } = self.failover;
        let targets = targets.unwrap_or_default();
        let scopes = targets
            .iter()
            .flat_map(|target| [&target.namespace, &target.partition]);
        if scopes
            .chain([&self.namespace, &self.partition])
            .any(|scope| !matches!(scope.as_str(), "" | "default"))
        {
            return Err(invalid("Only the default namespace and partition exist"));
        }
        if targets
            .iter()
            .map(|target| &target.peer)
            .chain([&self.peer, &self.sameness_group])
            .any(|peer| !peer.is_empty())
        {
            return Err(invalid(
                "Thane has no cluster peering; name a Datacenter instead",
            ));
        }
        if nearest_n < 0 {
            return Err(invalid(&format!(
                "Bad NearestN '{nearest_n}', must be >= 0"
            )));
        }
        let service = &mut definition.service;
        service.tags = self.tags.unwrap_or_default();
        service.only_passing = self.only_passing;
        service.ignored_checks = self.ignored_checks.unwrap_or_default();
        service.node_meta = self.node_meta.unwrap_or_default();
        service.service_meta = self.service_meta.unwrap_or_default();
        service.near = self.near;
        service.connect = self.connect;
        service.failover.nearest = u32::try_from(nearest_n).unwrap_or(u32::MAX);
        service.failover.cells = datacenters.unwrap_or_default();
        service.failover.targets = targets
            .into_iter()
            .map(|target| target.datacenter)
            .collect();
        Ok(())
    }
}

fn invalid(reason: &str) -> ApiError {
    ApiError::internal(format!("Invalid prepared query: {reason}"))
}

/// Go encodes an empty list or map as `null`.
fn unless_empty<T: Default + PartialEq>(collection: T) -> Option<T> {
    (collection != T::default()).then_some(collection)
}
