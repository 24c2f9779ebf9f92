//! One route: its handler, the checks before it, and what the OpenAPI description says about it.

use std::convert::Infallible;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::handler::Handler;
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::{IntoResponse as _, Response};
use axum::routing::{MethodFilter, MethodRouter, on};
use quorate_api::paths;
use quorate_api::problem::code;
use quorate_machine::access::Level;
use quorate_ports::{Caller, ErrorResponse, input};
use quorate_tls::Role;
use schemars::{JsonSchema, Schema, SchemaGenerator};

use super::{App, copies, diagnosis_token};

/// What a route needs from its caller.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Needs {
    /// Nothing, because the response has no data.
    Nothing,
    /// A valid token.
    Token,
    /// A permission to send commands to some service. The pipeline checks it.
    Write,
    /// A permission for each command or query. The pipeline checks it, not this table.
    Checked,
    /// A permission for the cluster itself.
    Cluster(Level),
}

/// Who else may use a route. Each variant includes those above it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum AlsoAdmits {
    Nobody,
    /// See [`Route::diagnostic`].
    FormerMembers,
    /// See [`Route::for_diagnosis_tokens`].
    DiagnosisTokens,
}

/// Which parts of a request are refused, because the handler does not use them and they are probably
/// a mistake.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Refuses {
    Nothing,
    /// Parameters in the URL.
    Params,
    /// Parameters and session headers.
    Both,
    /// Session headers. The handler reads `Quorate-Fence`, and checks the URL and the other headers of commands.
    Session,
}

/// Creates a schema on demand, so that a server that nobody asks never builds one.
pub(super) type MakeSchema = fn(&mut SchemaGenerator) -> Schema;

/// The body of a successful response.
#[derive(Debug, Clone, Copy, Default)]
pub(super) enum Reply {
    #[default]
    Text,
    /// Server-sent events.
    Events,
    /// JSON Lines.
    Lines,
    Json(MakeSchema),
    /// JSON, with the status 201 if the request has created something.
    MaybeCreated(MakeSchema),
}

/// What the OpenAPI description says about a route.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct About {
    pub(super) tag: &'static str,
    pub(super) id: &'static str,
    /// The first sentence is the summary.
    pub(super) text: &'static str,
    /// The page of the book that explains it, relative to `docs/book/src`.
    pub(super) guide: Option<&'static str>,
    /// An object whose properties are the parameters in the URL.
    pub(super) params: Option<MakeSchema>,
    pub(super) body: Option<MakeSchema>,
    pub(super) reply: Reply,
}

/// One method of one path.
pub(crate) struct Route {
    pub(crate) method: MethodFilter,
    pub(crate) path: &'static str,
    pub(crate) needs: Needs,
    pub(super) about: About,
    admits: AlsoAdmits,
    refuses: Refuses,
    handler: MethodRouter<Arc<App>, Infallible>,
}

/// Creates a route. It also needs [`Route::about`].
pub(super) fn route<T: 'static>(
    method: MethodFilter,
    path: &'static str,
    needs: Needs,
    refuses: Refuses,
    handler: impl Handler<T, Arc<App>>,
) -> Route {
    let (about, handler) = (About::default(), on(method, handler));
    Route { method, path, needs, about, admits: AlsoAdmits::Nobody, refuses, handler }
}

impl Route {
    /// Sets the operation's id and text. Generated clients name a method after the id, so it must not
    /// change. It has no `_`, which the ids of services' operations have.
    pub(super) fn about(self, id: &'static str, text: &'static str) -> Self {
        Self { about: About { id, text, ..self.about }, ..self }
    }

    pub(super) fn tag(self, tag: &'static str) -> Self {
        Self { about: About { tag, ..self.about }, ..self }
    }

    pub(super) fn guide(self, page: &'static str) -> Self {
        Self { about: About { guide: Some(page), ..self.about }, ..self }
    }

    pub(super) fn params(self, schema: MakeSchema) -> Self {
        Self { about: About { params: Some(schema), ..self.about }, ..self }
    }

    pub(super) fn body<T: JsonSchema>(self) -> Self {
        Self { about: About { body: Some(SchemaGenerator::subschema_for::<T>), ..self.about }, ..self }
    }

    pub(super) fn reply(self, reply: Reply) -> Self {
        Self { about: About { reply, ..self.about }, ..self }
    }

    pub(super) fn returns<T: JsonSchema>(self) -> Self {
        self.reply(Reply::Json(SchemaGenerator::subschema_for::<T>))
    }

    /// The name of the method, in capitals.
    pub(crate) fn method_name(&self) -> &'static str {
        match self.method {
            MethodFilter::GET => "GET",
            MethodFilter::POST => "POST",
            MethodFilter::DELETE => "DELETE",
            other => unreachable!("no route has the method {other:?}"),
        }
    }

    /// Also admits an administrator's certificate from the keys of a server that is no longer a member.
    /// The manager removes a server that stays down, and its operator then needs the status most. The
    /// route must change nothing, and show no data of a service.
    pub(super) fn diagnostic(self) -> Self {
        Self { admits: AlsoAdmits::FormerMembers, ..self }
    }

    /// As [`Self::diagnostic`], and also admits the token of `quorate node dashboard`.
    pub(super) fn for_diagnosis_tokens(self) -> Self {
        Self { admits: AlsoAdmits::DiagnosisTokens, ..self }
    }

    /// The handler, after all checks.
    pub(super) fn handler(self, app: &Arc<App>) -> MethodRouter<Arc<App>, Infallible> {
        let mut handler = self.handler;
        if matches!(self.refuses, Refuses::Params | Refuses::Both) {
            handler = handler.route_layer(from_fn(input::no_params));
        }
        if matches!(self.refuses, Refuses::Both | Refuses::Session) {
            handler = handler.route_layer(from_fn(input::no_session));
        }
        if self.needs == Needs::Cluster(Level::Admin) {
            handler = handler.route_layer(from_fn(copies::refuse));
        }
        if self.needs != Needs::Checked && self.refuses != Refuses::Session {
            handler = handler.route_layer(from_fn(input::no_fence));
        }
        match self.needs {
            Needs::Nothing | Needs::Checked => handler,
            _ if self.path == paths::METRICS && app.options.metrics_open => handler,
            needs => handler.route_layer(from_fn_with_state((Arc::clone(app), needs, self.admits), guard)),
        }
    }
}

/// A middleware that refuses a request if its caller lacks the permission.
async fn guard(
    State((app, needs, admits)): State<(Arc<App>, Needs, AlsoAdmits)>,
    request: Request,
    next: Next,
) -> Response {
    match diagnosis_token::expiry(&app, request.headers()) {
        Ok(None) => {}
        Ok(Some(_)) if admits == AlsoAdmits::DiagnosisTokens => return next.run(request).await,
        Ok(Some(_)) => {
            let text = "this token shows only the dashboard's diagnosis: nothing was done. Use another token";
            return ErrorResponse::new(403, code::FORBIDDEN, text).into_response();
        }
        Err(problem) => return problem.into_response(),
    }
    let caller = request.extensions().get::<Caller>().cloned().unwrap_or_default();
    let is_administrator = matches!(&caller, Caller::Member(subject) if subject.role == Role::Administrator);
    let checked = match needs {
        _ if admits >= AlsoAdmits::FormerMembers && is_administrator => Ok(()),
        Needs::Cluster(level) => app.pipeline.check_cluster(&caller, level).await,
        Needs::Nothing | Needs::Token | Needs::Write | Needs::Checked => {
            app.pipeline.identify(&caller).await.map(drop)
        }
    };
    match checked {
        Ok(()) => next.run(request).await,
        Err(error) => ErrorResponse::from(error).into_response(),
    }
}
