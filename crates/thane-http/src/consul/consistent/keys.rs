//! `/v1/kv` backed by consistent keys, which support locks.

use axum::Router;
use axum::http::StatusCode;
use axum::routing::get;
use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use thane::access::{Kind, Need, Principal};
use thane::consistent::{
    ConsistentKv, IdenticalCas, NamesQuery, NamesWatch, Pair, Pairs, Part, Scope, SessionId, Step,
    Usage, Why, limits,
};

use super::{Mode, Payload, Source, keys_of, keys_to_write, read_once, respond, undecided};
use crate::bulk::{INLINE_BYTES_MAX, Worker};
use crate::consul::blocking::{self, Answer};
use crate::consul::kv::{self, ANSWER_BYTES_MAX, PairDocument, TEXT, Wanted};
use crate::error::Reply;
use crate::params::{ApiRequest, Content, Place, ensure_given};
use crate::{Api, ApiError, Params};

pub(super) fn routes() -> Router<Api> {
    let keys = || get(read).put(write).delete(delete);
    Router::new()
        .route("/v1/kv/", keys())
        .route("/v1/kv/{*key}", keys())
}

impl<'a> PairDocument<'a> {
    pub(super) fn of(pair: &'a Pair) -> Self {
        let Pair {
            key,
            value,
            flags,
            created,
            modified,
            lock_index,
            holder,
        } = pair;
        Self {
            lock_index: *lock_index,
            key,
            flags: *flags,
            value: (!value.is_empty()).then(|| STANDARD.encode(value)),
            session: holder.map(|it| it.session.to_string()),
            create_index: *created,
            modify_index: *modified,
        }
    }
}

async fn read(asked: ApiRequest) -> Reply {
    let ApiRequest {
        api,
        principal,
        name: key,
        params,
    } = &asked;
    let wanted = Wanted::authorized(params, key, principal)?;
    let request = &wanted.identify(key, principal);
    if let Wanted::Names { separator } = wanted
        && api.node().lacks_readable_keys(key, principal)
    {
        let query = &NamesQuery::new(key, separator, principal);
        let scope = &Scope::Prefix(key.clone());
        let is_blocking = blocking::known_index(params)? > 0;
        let watch = is_blocking.then(|| api.keys().names.watch(query));
        let list = |kv| Box::pin(list_at_voter(kv, &asked, query, watch.as_ref(), request));
        let source = Source::Voter(query, principal);
        let reply = Box::pin(respond(api, params, scope, source, list)).await;
        if let Some(watch) = watch {
            watch.linger();
        }
        return reply;
    }
    if !wanted.is_one_key() {
        let scope = &Scope::Prefix(key.clone());
        let part = Part::from(scope);
        let list = |kv| Box::pin(list(kv, &asked, request));
        return respond(api, params, scope, Source::Replica(&part, principal), list).await;
    }
    let scope = &Scope::Key(key.clone());
    let part = Part::from(scope);
    respond(
        api,
        params,
        scope,
        Source::Replica(&part, principal),
        |kv| async move {
            let answer = read_once(&kv, scope, |store| {
                Ok(find_one(store.get(key), wanted)?.filtered_by(principal))
            })?;
            // A restore changes the revision of every prefix, but can change a single key's contents
            // without changing its revision.
            Ok(api.keys().answers.share(request, None, answer))
        },
    )
    .await
}

/// Lists a prefix without blocking the replica. Reads with the same `request` share one body.
async fn list(kv: ConsistentKv, asked: &ApiRequest, request: &str) -> Result<Answer, ApiError> {
    let read = || kv.listing(&asked.name);
    let (pairs, wanted) = read();
    let is_large = pairs.bytes() > INLINE_BYTES_MAX;
    drop(pairs);
    let cache = &asked.api.keys().answers;
    let worker = match cache.get(request, wanted) {
        Some(cached) => return Ok(cached),
        None if is_large => Some(Worker::acquire().await),
        None => None,
    };
    // Any revision since the start of this read will do, so all readers that waited share one.
    let (pairs, changed) = read();
    if let Some(cached) = cache.find(request, |version| (wanted..=changed).contains(&version)) {
        return Ok(cached);
    }
    let asked = asked.clone();
    let request = request.to_owned();
    let build = move || {
        let payload = find(
            &pairs,
            &asked.principal,
            &asked.name,
            Wanted::read(&asked.params),
        )?;
        let answer = Answer {
            payload: payload.filtered_by(&asked.principal),
            hash: 0,
            changed,
        };
        Ok(asked
            .api
            .keys()
            .answers
            .share(&request, Some(changed), answer))
    };
    match worker {
        Some(worker) => worker.run(build).await,
        None => build(),
    }
}

/// Like [`list`], for names whose keys this member does not hold.
async fn list_at_voter(
    kv: ConsistentKv,
    asked: &ApiRequest,
    query: &NamesQuery,
    watch: Option<&NamesWatch>,
    request: &str,
) -> Result<Answer, ApiError> {
    let principal = &asked.principal;
    let usage = Mode::read(&asked.params)?.usage();
    let listed = match watch {
        Some(watch) => watch.names(&kv, principal, usage).await,
        None => kv.names(query, principal, usage).await,
    };
    let listed = listed.map_err(undecided)?;
    if listed.has_hidden {
        principal.note_hidden();
    }
    let names: Vec<_> = listed.names.iter().map(|name| &**name).collect();
    let answer = Answer {
        payload: names_payload(&names, &asked.name, principal)?.filtered_by(principal),
        hash: 0,
        changed: listed.changed,
    };
    Ok(asked.api.keys().answers.share(request, None, answer))
}

fn names_payload(names: &[&str], prefix: &str, principal: &Principal) -> Result<Payload, ApiError> {
    if names.is_empty() && !kv::is_listed_when_empty(prefix, principal) {
        return Ok(Payload::nothing());
    }
    Payload::json(&names)
}

fn find_one(pair: Option<&Pair>, wanted: Wanted<'_>) -> Result<Payload, ApiError> {
    match (pair, wanted) {
        (None, _) => Ok(Payload::nothing()),
        (Some(pair), Wanted::Raw) => Ok(Payload::new(StatusCode::OK, TEXT, pair.value.clone())),
        (Some(pair), _) => Payload::json(&[PairDocument::of(pair)]),
    }
}

/// `store` must have only the pairs with the prefix.
fn find(
    store: &Pairs,
    principal: &Principal,
    key: &str,
    wanted: Wanted<'_>,
) -> Result<Payload, ApiError> {
    match wanted {
        Wanted::Pair | Wanted::Raw => find_one(store.get(key), wanted),
        Wanted::Tree => tree(store, principal),
        Wanted::Names { separator } => {
            let keys = store.iter().map(|pair| &*pair.key);
            let names = kv::names(
                keys.filter(|key| principal.sees(Kind::Key, key)),
                key,
                separator,
            );
            names_payload(&names, key, principal)
        }
    }
}

fn tree(store: &Pairs, principal: &Principal) -> Result<Payload, ApiError> {
    let pairs = || {
        store
            .iter()
            .filter(|pair| principal.sees(Kind::Key, &pair.key))
    };
    if pairs()
        .map(|it| it.key.len() + it.value.len())
        .sum::<usize>()
        > ANSWER_BYTES_MAX
    {
        return Err(kv::too_many());
    }
    let pairs: Vec<_> = pairs().map(PairDocument::of).collect();
    if pairs.is_empty() {
        Ok(Payload::nothing())
    } else {
        Payload::json(&pairs)
    }
}

/// A condition of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Condition {
    None,
    Cas(u64),
    Acquire(SessionId),
    Release(SessionId),
}

impl Condition {
    fn read(params: &Params) -> Result<Self, ApiError> {
        let given: Vec<_> = ["cas", "acquire", "release"]
            .into_iter()
            .filter_map(|name| Some((name, params.get(name)?)))
            .collect();
        let session = |id: &str| {
            id.parse()
                .map_err(|_malformed| ApiError::internal(format!("invalid session {id:?}")))
        };
        match given.as_slice() {
            [] => Ok(Self::None),
            [("cas", index)] => index.parse().map(Self::Cas).map_err(|_malformed| {
                ApiError::internal(format!("cas is {index:?}, and must be a ModifyIndex"))
            }),
            [("acquire", id)] => session(id).map(Self::Acquire),
            [(_, id)] => session(id).map(Self::Release),
            several => {
                let names: Vec<_> = several.iter().map(|(name, _)| *name).collect();
                Err(ApiError::bad_request(format!(
                    "Conflicting flags: {}",
                    names.join(", ")
                )))
            }
        }
    }
}

async fn write(
    ApiRequest {
        api,
        principal,
        name: key,
        params,
    }: ApiRequest,
    place: Place,
    Content(value): Content,
) -> Reply {
    ensure_given(&key, "key name")?;
    principal.require(Need::write(Kind::Key, &key))?;
    let condition = Condition::read(&params)?;
    if key.len() > limits::LONG_KEY_BYTES_MAX {
        return Err(ApiError::bad_request(format!(
            "The maximum key length is {} bytes",
            limits::LONG_KEY_BYTES_MAX
        )));
    }
    if value.len() > limits::VALUE_BYTES_MAX {
        return Err(kv::too_long(value.len()));
    }
    let flags = kv::flags_of(&params)?;
    if let Condition::Acquire(session) = condition {
        let kv = keys_of(&api, &[], Usage::Write).await?;
        principal
            .require_session(&kv, session, api.node().name())
            .await
            .map_err(undecided)??;
    }
    // Copy the value, since the body may be a slice of a larger buffer.
    let key = key.into();
    let value = Bytes::copy_from_slice(&value);
    decide(
        &api,
        place,
        match condition {
            Condition::None => Step::Put {
                key,
                value,
                flags,
                expects: None,
            },
            Condition::Cas(expected) => Step::Put {
                key,
                value,
                flags,
                expects: Some(expected),
            },
            Condition::Acquire(session) => Step::Acquire {
                key,
                value,
                flags,
                session,
            },
            Condition::Release(session) => Step::Release {
                key,
                value,
                flags,
                session,
            },
        },
    )
    .await
}

async fn delete(
    ApiRequest {
        api,
        principal,
        name: key,
        params,
    }: ApiRequest,
    place: Place,
) -> Reply {
    let is_tree = params.has("recurse");
    kv::authorize_deletion(&key, is_tree, &principal)?;
    let expects = match Condition::read(&params)? {
        Condition::None => None,
        Condition::Cas(_) if is_tree => {
            return Err(ApiError::bad_request("Conflicting flags: recurse, cas"));
        }
        Condition::Cas(expected) => Some(expected),
        _ => {
            return Err(ApiError::bad_request(
                "DELETE does not support acquire or release",
            ));
        }
    };
    let key = key.into();
    decide(
        &api,
        place,
        if is_tree {
            Step::DeleteTree(key)
        } else {
            Step::Delete { key, expects }
        },
    )
    .await
}

/// Responds with `true` if the voters applied the step, and `false` if its condition was not met.
async fn decide(api: &Api, place: Place, step: Step) -> Reply {
    let decided = keys_to_write(api, place)
        .await?
        .transact_with(vec![step], IdenticalCas::IsSkipped)
        .await;
    match decided {
        Ok(_) => Ok(blocking::verdict(true)),
        Err(error)
            if matches!(
                error.refusal(),
                Some(Why::Changed | Why::Held | Why::Delayed | Why::NotHeld)
            ) =>
        {
            Ok(blocking::verdict(false))
        }
        Err(error) => Err(undecided(error)),
    }
}
