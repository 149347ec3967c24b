//! The declaration of a route under `/v1/thane/`, from which the router, the check of query
//! parameters, `/openapi.json` and `docs/reference/http-routes.md` are derived.

use std::sync::Arc;

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::handler::Handler;
use axum::middleware::{Next, from_fn_with_state};
use axum::routing::{MethodRouter, delete, get, post, put};
use thane_http::admission::Class;
use thane_http::openapi::schema::{Schema, any, named};
use thane_http::openapi::{Document, Operation};

use super::Context;
use super::openapi::BYTES;
use super::request::{check_parameters, read_body, wants_stream};
use super::response::Reply;
use crate::events::kv::Store;

/// The prefix of all declared paths.
pub(super) const PREFIX: &str = "/v1/thane";

/// Declared routes, in the order in which they are documented.
#[derive(Default)]
pub(super) struct Routes {
    pub(super) groups: Vec<Group>,
    schemas: Vec<fn(&mut Document)>,
}

/// The routes of one feature.
pub(super) struct Group {
    name: &'static str,
    description: &'static str,
    defaults: fn(&mut Operation),
    store: Store,
    pub(super) routes: Vec<Route>,
}

/// One method on one path.
pub(super) struct Route {
    pub(super) method: &'static str,
    /// In axum's notation, and without [`PREFIX`].
    pub(super) path: String,
    pub(super) summary: &'static str,
    /// The names of the RPC commands that do the same, separated by spaces.
    pub(super) commands: String,
    pub(super) class: Class,
    pub(super) accepted: Accepted,
    handler: MethodRouter<Context>,
    start: for<'a> fn(&'a mut Document, &str, &str) -> &'a mut Operation,
    description: Vec<Step>,
}

/// One part of a route's description.
type Step = Box<dyn FnOnce(&mut Operation) -> &mut Operation>;

/// What a request may contain.
#[derive(Default)]
pub(super) struct Accepted {
    /// The query parameters of an ordinary request, and of a request for a stream.
    pub(super) plain: Vec<&'static str>,
    pub(super) stream: Vec<&'static str>,
    /// Whether the handler reads the body piece by piece, so that it may have any size.
    is_upload: bool,
}

/// Defines the methods that declare a route in the current group.
macro_rules! methods {
    ($($method:ident),+) => { $(
        pub(super) fn $method<T: 'static>(
            &mut self,
            path: &str,
            summary: &'static str,
            handler: impl Handler<T, Context>,
        ) -> &mut Route {
            self.add(Route {
                method: stringify!($method),
                path: path.to_owned(),
                summary,
                commands: String::new(),
                class: Class::Other,
                accepted: Accepted::default(),
                handler: $method(handler),
                start: Document::$method,
                description: Vec::new(),
            })
        }
    )+ };
}

impl Routes {
    methods!(get, put, post, delete);

    /// Starts a group. `defaults` describes what its routes have in common.
    pub(super) fn group(
        &mut self,
        name: &'static str,
        description: &'static str,
        defaults: fn(&mut Operation),
    ) {
        self.groups.push(Group {
            name,
            description,
            defaults,
            store: Store::Own,
            routes: Vec::new(),
        });
    }

    /// Selects the store that the handlers of the current group operate on.
    pub(super) fn use_store(&mut self, store: Store) {
        self.current().store = store;
    }

    /// Adds a function that defines named schemas.
    pub(super) fn schemas(&mut self, define: fn(&mut Document)) {
        self.schemas.push(define);
    }

    fn current(&mut self) -> &mut Group {
        self.groups
            .last_mut()
            .expect("invariant: every feature starts with a group")
    }

    fn add(&mut self, route: Route) -> &mut Route {
        let routes = &mut self.current().routes;
        routes.push(route);
        routes
            .last_mut()
            .expect("invariant: a route was just added")
    }

    pub(super) fn router(self, context: &Context) -> Router {
        let mut router = Router::new();
        for Group { store, routes, .. } in self.groups {
            for Route {
                path,
                accepted,
                handler,
                ..
            } in routes
            {
                let handler = handler.route_layer(from_fn_with_state(Arc::new(accepted), check));
                router = router.route(
                    &path,
                    handler.with_state(Context {
                        store,
                        ..context.clone()
                    }),
                );
            }
        }
        router
    }

    pub(super) fn describe(self, document: &mut Document) {
        for group in self.groups {
            document.group(group.name, group.description, group.defaults);
            for Route {
                path,
                summary,
                start,
                description,
                ..
            } in group.routes
            {
                let operation = start(
                    document,
                    &format!("{PREFIX}{}", path.replace('*', "")),
                    summary,
                );
                description
                    .into_iter()
                    .fold(operation, |operation, step| step(operation));
            }
        }
        for define in self.schemas {
            define(document);
        }
    }
}

/// Rejects a request with an oversized body or an undeclared parameter, before its handler runs.
async fn check(State(accepted): State<Arc<Accepted>>, request: Request, next: Next) -> Reply {
    let (head, body) = request.into_parts();
    let body = if accepted.is_upload {
        body
    } else {
        Body::from(read_body(body).await?)
    };
    let known = if wants_stream(&head.headers) {
        &accepted.stream
    } else {
        &accepted.plain
    };
    check_parameters(head.uri.query().unwrap_or_default(), known)?;
    Ok(next.run(Request::from_parts(head, body)).await)
}

/// Defines methods that only add to the description, like those of [`Operation`] with the same
/// names.
macro_rules! descriptions {
    ($($name:ident($($argument:ident: $kind:ty),*);)+) => { $(
        pub(super) fn $name(&mut self, $($argument: $kind),*) -> &mut Self {
            self.describe(move |operation| operation.$name($($argument),*))
        }
    )+ };
}

impl Route {
    descriptions! {
        details(paragraph: &'static str);
        path(name: &'static str, schema: Schema, about: &'static str);
        header(name: &'static str, about: &'static str);
        takes(schema: Schema);
        takes_as(media_type: &'static str, schema: Schema);
        requires_body();
        status(status: u16, about: &'static str);
        returns(schema: Schema);
        returns_as(media_type: &'static str, schema: Schema);
        streams(data: Schema);
        errors(names: &'static str);
    }

    fn describe(
        &mut self,
        step: impl FnOnce(&mut Operation) -> &mut Operation + 'static,
    ) -> &mut Self {
        self.description.push(Box::new(step));
        self
    }

    /// Applies a declaration that several routes share.
    pub(super) fn with(&mut self, declare: fn(&mut Self)) -> &mut Self {
        declare(self);
        self
    }

    /// Names the RPC commands that do the same. A test requires a route for every command.
    pub(super) fn rpc(&mut self, commands: &str) -> &mut Self {
        commands.clone_into(&mut self.commands);
        self
    }

    /// Declares how the route's writes are admitted.
    pub(super) const fn class(&mut self, class: Class) -> &mut Self {
        self.class = class;
        self
    }

    /// Accepts an optional query parameter.
    pub(super) fn query(
        &mut self,
        name: &'static str,
        schema: Schema,
        about: &'static str,
    ) -> &mut Self {
        self.accepted.stream.push(name);
        self.plain_query(name, schema, about)
    }

    /// Like `query`, but not in a request for a stream.
    pub(super) fn plain_query(
        &mut self,
        name: &'static str,
        schema: Schema,
        about: &'static str,
    ) -> &mut Self {
        self.accepted.plain.push(name);
        self.describe(move |operation| operation.query(name, schema, about))
    }

    /// Like `query`, but only in a request for a stream.
    pub(super) fn stream_query(
        &mut self,
        name: &'static str,
        schema: Schema,
        about: &'static str,
    ) -> &mut Self {
        self.accepted.stream.push(name);
        self.describe(move |operation| operation.query(name, schema, about))
    }

    /// Like `query`, but for a parameter without which the handler fails.
    pub(super) fn required_query(
        &mut self,
        name: &'static str,
        schema: Schema,
        about: &'static str,
    ) -> &mut Self {
        self.accepted.plain.push(name);
        self.accepted.stream.push(name);
        self.describe(move |operation| operation.required_query(name, schema, about))
    }

    /// Accepts a body that exceeds the limit on ordinary bodies.
    pub(super) fn upload(&mut self) -> &mut Self {
        self.accepted.is_upload = true;
        self
    }

    /// Declares that the request body is a payload: raw bytes, or JSON that wraps them.
    pub(super) fn takes_payload(&mut self) -> &mut Self {
        self.takes_as(BYTES, any())
            .takes(named("PayloadInput"))
            .errors("too-large")
    }

    /// Declares that the request body is required, and that its size is limited.
    pub(super) fn required_body(&mut self) -> &mut Self {
        self.requires_body().errors("too-large")
    }

    /// Declares that the response has no body.
    pub(super) fn no_content(&mut self) -> &mut Self {
        self.status(204, "Success.")
    }

    /// Declares that the route can respond with server-sent events, which count toward the agent's
    /// limit on streams.
    pub(super) fn can_stream(&mut self) -> &mut Self {
        self.details(
            "With `Accept: text/event-stream`, the response is a stream of server-sent events.",
        )
        .errors("overloaded")
    }
}
