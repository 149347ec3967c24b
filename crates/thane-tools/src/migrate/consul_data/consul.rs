//! The Consul cluster to copy from, and the checks that the given token can read all of its data.
//!
//! Consul filters lists by the token's rules, and most releases do not say so. Missing items would
//! then count as deleted.

use std::collections::BTreeMap;

use hyper::StatusCode;
use hyper::header::HeaderValue;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Deserializer};
use serde_json::Value;
use thane::CollectExt;
use thane::access::{Kind, Rules};
use thane_term::format::one_line;
use thane_term::goflags::Parsed;
use thane_term::output::{CommandResult, Failure};

use super::Part;
use super::acl::{ANONYMOUS_SECRET, ConsulAcl, ConsulToken};
use super::endpoint::Endpoint;
use super::http::{Http, Response};
use super::ledger::SourceId;
use super::merge::Digest;

/// Maximum number of characters that an error quotes from a response.
const QUOTED_MAX: usize = 200;
const TOKEN_HINT: &str = "Pass a management token, which has the policy global-management, with -token-file or \
     $CONSUL_HTTP_TOKEN.";

/// Consul's system of access control.
enum Acls {
    Off,
    /// The system before Consul 1.4. Only a management token gets this far.
    Legacy,
    /// ACLs are enabled. The value describes the token that this command uses.
    On(Box<ConsulToken>),
}

/// A member of Consul's gossip pool.
#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct Member {
    name: String,
    #[serde(deserialize_with = "or_default")]
    tags: BTreeMap<String, String>,
}

impl Member {
    fn tag(&self, name: &str) -> Option<&str> {
        self.tags.get(name).map(String::as_str)
    }
}

pub(super) struct Consul {
    http: Http,
    acls: Acls,
    version: String,
    pub(super) datacenter: String,
    /// Whether the agent allows requests that match no rule, or `None` if it does not reveal that.
    allows_by_default: Option<bool>,
    is_server: bool,
}

/// Go encodes an empty list or map as `null`.
pub(super) fn or_default<'de, D: Deserializer<'de>, T: Deserialize<'de> + Default>(
    from: D,
) -> Result<T, D::Error> {
    Ok(Option::deserialize(from)?.unwrap_or_default())
}

impl Consul {
    pub(super) fn connect(parsed: &Parsed) -> Result<Self, Failure> {
        let mut http = Http::new(Endpoint::from_flags(parsed)?)?;
        if http.get("thane/info")?.status == StatusCode::OK {
            let message = format!(
                "The agent at {} runs Thane, not Consul.",
                http.endpoint.shown
            );
            return Err(Failure::with_hint(
                message,
                "Set -from to the HTTP address of a Consul agent.",
            ));
        }
        let mut consul = Self {
            http,
            acls: Acls::Off,
            version: String::new(),
            datacenter: String::new(),
            allows_by_default: None,
            is_server: false,
        };
        let agent: Value = consul.get("agent/self")?;
        let text = |pointer: &str| agent.pointer(pointer).and_then(Value::as_str);
        let (Some(version), Some(datacenter)) =
            (text("/Config/Version"), text("/Config/Datacenter"))
        else {
            return Err(Failure::new(format!(
                "The server at {} is not a Consul agent.",
                consul.http.endpoint.shown
            )));
        };
        consul.version = String::from(version);
        consul.datacenter = String::from(datacenter);
        let default_policy = text("/DebugConfig/ACLDefaultPolicy")
            .or_else(|| text("/DebugConfig/ACLResolverSettings/ACLDefaultPolicy"));
        consul.allows_by_default = default_policy.map(|policy| policy == "allow");
        consul.is_server = agent["Config"]["Server"] == true;
        consul.acls = consul.find_acls()?;
        Ok(consul)
    }

    fn find_acls(&mut self) -> Result<Acls, Failure> {
        let own = self.http.get("acl/token/self?consistent")?;
        let is_legacy = own.status == StatusCode::NOT_FOUND || own.says("in legacy mode");
        let (path, response) = if is_legacy {
            ("acl/list", self.http.get("acl/list")?)
        } else {
            ("acl/token/self", own)
        };
        if response.status == StatusCode::UNAUTHORIZED {
            return self.require_servers_without_acls().map(|()| Acls::Off);
        }
        if is_legacy {
            return self.decode::<Value>(path, &response).map(|_| Acls::Legacy);
        }
        Ok(Acls::On(self.decode(path, &response)?))
    }

    /// A client agent that has ACLs turned off reports them as disabled, although its servers
    /// filter every response.
    fn require_servers_without_acls(&mut self) -> CommandResult {
        match self
            .servers(Filtered::IsAnError)?
            .iter()
            .find(|server| matches!(server.tag("acls"), Some("1" | "2")))
        {
            None => Ok(()),
            Some(server) => Err(Failure::with_hint(
                format!(
                    "Nothing was copied, because the server {:?} enforces ACLs, and this Consul \
                     agent does not.",
                    server.name
                ),
                "Set -from to the HTTP address of a Consul server, and pass a management token.",
            )),
        }
    }

    /// Lists the servers that the token may see.
    fn servers(&mut self, filtered: Filtered) -> Result<Vec<Member>, Failure> {
        let mut response = self.http.get("agent/members")?;
        response.is_filtered &= filtered == Filtered::IsAnError;
        let members: Option<Vec<Member>> = self.decode("agent/members", &response)?;
        Ok(members
            .into_iter()
            .flatten()
            .filter(|member| member.tag("role") == Some("consul"))
            .collect())
    }

    /// Fails unless the token sees all data of these kinds.
    pub(super) fn require(&mut self, parts: &[Part]) -> CommandResult {
        let Acls::On(token) = &self.acls else {
            return Ok(());
        };
        let rules = ConsulAcl::rules_of(&token.clone(), self)?;
        let missing = missing_access(&rules, parts);
        if missing.is_empty() {
            return Ok(());
        }
        Err(Failure::with_hint(
            format!(
                "Nothing was copied, because Consul would hide some of its data from this token. \
                 It needs {}.",
                missing.join(", ")
            ),
            TOKEN_HINT,
        ))
    }

    /// Returns whether the servers allow requests that match no rule. A client's own default policy
    /// does not apply to the cluster's data, so a client is tested with a request that none of the
    /// `anonymous` token's rules match.
    pub(super) fn allows_by_default(&mut self, anonymous: Option<&Rules>) -> Result<bool, Failure> {
        let known = self.allows_by_default.filter(|_| self.is_server);
        let is_testable =
            anonymous.is_some_and(|rules| rules.iter().all(|rule| rule.kind != Kind::Operator));
        let tested = if known.is_none() && is_testable {
            self.serves_anonymous_operator()?
        } else {
            None
        };
        known.or(tested).ok_or_else(|| {
            Failure::with_hint(
                "Nothing was copied, because this Consul agent does not reveal the default policy \
                 of its servers.",
                "Set -from to the HTTP address of a Consul server, and pass a management token.",
            )
        })
    }

    fn serves_anonymous_operator(&mut self) -> Result<Option<bool>, Failure> {
        let headers = self.http.endpoint.headers.clone();
        // Without any token, the agent would use its default token.
        self.http
            .endpoint
            .headers
            .insert("x-consul-token", HeaderValue::from_static(ANONYMOUS_SECRET));
        let response = self.http.get("operator/raft/configuration");
        self.http.endpoint.headers = headers;
        let response = response?;
        Ok(if response.status == StatusCode::OK {
            Some(true)
        } else {
            response.says("Permission denied").then_some(false)
        })
    }

    pub(super) const fn has_acls(&self) -> bool {
        !matches!(self.acls, Acls::Off)
    }

    pub(super) const fn has_legacy_acls(&self) -> bool {
        matches!(self.acls, Acls::Legacy)
    }

    pub(super) fn identity(&mut self) -> Result<SourceId, Failure> {
        let servers = self
            .servers(Filtered::IsAllowed)?
            .iter()
            .filter_map(|server| server.tag("id").map(|id| Digest::of([id.as_bytes()])))
            .collect_set();
        Ok(SourceId {
            index: self.key_index()?,
            datacenter: self.datacenter.clone(),
            servers,
        })
    }

    /// Returns the index of the latest change to any key.
    pub(super) fn key_index(&mut self) -> Result<u64, Failure> {
        Ok(self
            .list::<Value>("kv/?keys&separator=/&consistent", Filtered::IsAllowed)?
            .1)
    }

    pub(super) fn description(&self) -> String {
        format!(
            "Consul {} at {}, datacenter {}",
            self.version, self.http.endpoint.shown, self.datacenter
        )
    }

    pub(super) fn notes(&self, copies_acl: bool, copies_all: bool) -> Vec<String> {
        let notes = [
            (
                copies_all && !copies_acl && self.has_acls(),
                "Consul's policies and tokens were not copied. To copy them, add -operator-key.",
            ),
            (
                copies_acl && !self.has_acls(),
                "Consul has ACLs turned off, so there are no policies or tokens to copy.",
            ),
            (
                self.version.contains("+ent"),
                "Only the default namespace and partition of Consul Enterprise were copied.",
            ),
        ];
        notes
            .into_iter()
            .filter(|(applies, _)| *applies)
            .map(|(_, note)| note.to_owned())
            .collect()
    }

    pub(super) fn get<T: DeserializeOwned>(&mut self, path: &str) -> Result<T, Failure> {
        let response = self.http.get(path)?;
        self.decode(path, &response)
    }

    /// Reads a token, a role or a policy. Returns `None` if it has been deleted or has expired
    /// since it was listed.
    pub(super) fn get_unless_deleted<T: DeserializeOwned>(
        &mut self,
        path: &str,
    ) -> Result<Option<T>, Failure> {
        let response = self.http.get(path)?;
        // A proxy's own 404 has no index.
        if response.says("ACL not found")
            || response.status == StatusCode::NOT_FOUND && response.index > 0
        {
            // Consul responds in the same way if the token of this command has ended.
            return self.get::<Value>("acl/token/self?consistent").map(|_| None);
        }
        self.decode(path, &response).map(Some)
    }

    /// Reads a list of keys, with its index.
    pub(super) fn list<T: DeserializeOwned>(
        &mut self,
        path: &str,
        filtered: Filtered,
    ) -> Result<(Vec<T>, u64), Failure> {
        let mut response = self.http.get(path)?;
        response.is_filtered &= filtered == Filtered::IsAnError;
        // A proxy's own 404 has no index, and must not be mistaken for an empty list.
        if response.status == StatusCode::NOT_FOUND && response.index > 0 {
            response.status = StatusCode::OK;
            response.body = b"[]".to_vec();
        }
        Ok((self.decode(path, &response)?, response.index))
    }

    fn decode<T: DeserializeOwned>(&self, path: &str, response: &Response) -> Result<T, Failure> {
        let route = path.split('?').next().unwrap_or(path);
        let url = &self.http.endpoint.shown;
        let failure = |reason: &str| {
            format!("Nothing was copied, because reading /v1/{route} from {url} failed: {reason}")
        };
        if response.is_filtered {
            return Err(Failure::with_hint(
                failure("Consul hides some of the results from this token"),
                TOKEN_HINT,
            ));
        }
        if response.status == StatusCode::OK {
            return serde_json::from_slice(&response.body).map_err(|error| {
                Failure::new(failure(&format!("the response is not Consul's: {error}")))
            });
        }
        let text: String = String::from_utf8_lossy(&response.body)
            .trim()
            .chars()
            .take(QUOTED_MAX)
            .collect();
        let message =
            failure(format!("{} {}", response.status.as_u16(), one_line(&text)).trim_end());
        Err(match response.status {
            _ if response.is_rate_limited() => Failure::with_hint(
                message,
                "Set -from to a less busy Consul agent, or raise the agent's limits.",
            ),
            StatusCode::FORBIDDEN => Failure::with_hint(message, TOKEN_HINT),
            StatusCode::BAD_REQUEST if text.contains("HTTPS") => {
                Failure::with_hint(message, "Start the address in -from with https://.")
            }
            _ => Failure::new(message),
        })
    }
}

/// How to treat a list from which Consul has removed the elements that the token may not read.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Filtered {
    IsAnError,
    IsAllowed,
}

/// Describes the access that `rules` lack.
fn missing_access(rules: &Rules, parts: &[Part]) -> Vec<String> {
    let needs = parts.iter().flat_map(|part| part.needs());
    let mut missing: Vec<_> = needs
        .filter(|(kind, level)| !rules.allows_prefix(*kind, "", *level))
        .map(|(kind, level)| {
            if kind.is_named() {
                format!("{level} access to every {kind}")
            } else {
                format!("{kind} = \"{level}\"")
            }
        })
        .collect();
    missing.dedup();
    missing
}

#[cfg(test)]
mod tests {
    use thane::access::{Grant, Scope};

    use super::*;

    #[test]
    fn a_single_deny_rule_makes_a_management_token_unfit() {
        let admin = Rules::built_in("admin").unwrap();
        assert_eq!(missing_access(&admin, &Part::ALL), [""; 0]);
        let denied = admin.with(Kind::Key, Scope::Exact, "secret", Grant::Deny);
        assert_eq!(
            missing_access(&denied, &Part::ALL),
            ["read access to every key"]
        );
        assert_eq!(
            missing_access(&denied, &[Part::Services, Part::Acl]),
            [""; 0]
        );
        assert_eq!(
            missing_access(&Rules::default(), &[Part::Queries, Part::Acl]),
            ["read access to every query", "acl = \"write\""]
        );
    }
}
