//! The table of all HTTP routes. It also says which permission each route needs in a secured
//! cluster.
//!
//! Most requests are commands and queries. To save time, they do not use this table
//! (`connections::route`), so the pipeline checks their permissions ([`Needs::Checked`]). The routes
//! of an embedding program are in `local`.

use std::convert::Infallible;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::handler::Handler;
use axum::middleware::{Next, from_fn, from_fn_with_state};
use axum::response::{IntoResponse as _, Response};
use axum::routing::{MethodFilter, MethodRouter, on};
use quorate_machine::access::Level;
use quorate_ports::{Caller, ErrorResponse, input};
use quorate_tls::Role;

use super::{
    App, cluster, copies, gateway, independent, metrics, nodes, operations, query, session_admin, sessions,
    tokens, watch,
};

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

/// Which parts of a request are refused, because the handler does not use them and they are probably
/// a mistake. A route never refuses more than it did in an earlier release.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Refuses {
    Nothing,
    /// Parameters in the URL.
    Params,
    /// Parameters and session headers.
    Both,
}

/// One method of one path.
pub(crate) struct Route {
    /// For the test that sends a request to every route.
    #[cfg(test)]
    pub(crate) method: MethodFilter,
    pub(crate) path: &'static str,
    pub(crate) needs: Needs,
    /// See [`Route::diagnostic`].
    is_diagnostic: bool,
    refuses: Refuses,
    handler: MethodRouter<Arc<App>, Infallible>,
}

/// All routes, with the permissions that they need.
pub(crate) fn all() -> Vec<Route> {
    use Needs::{Checked, Cluster, Nothing, Token, Write};
    const GET: MethodFilter = MethodFilter::GET;
    const POST: MethodFilter = MethodFilter::POST;
    const DELETE: MethodFilter = MethodFilter::DELETE;
    let admin = Cluster(Level::Admin);
    vec![
        route(GET, "/healthz", Nothing, Refuses::Nothing, cluster::healthz),
        route(GET, "/readyz", Nothing, Refuses::Nothing, cluster::readyz),
        route(GET, "/metrics", Cluster(Level::Read), Refuses::Nothing, metrics::metrics),
        // Clients find the other servers with these.
        route(GET, "/v1/status", Token, Refuses::Nothing, cluster::status).diagnostic(),
        route(GET, "/v1/cluster", Token, Refuses::Nothing, cluster::cluster).diagnostic(),
        route(GET, "/v1/cluster/nodes", Token, Refuses::Nothing, nodes::list).diagnostic(),
        route(POST, "/v1/cluster/nodes", admin, Refuses::Both, nodes::publish),
        route(POST, "/v1/cluster/members", admin, Refuses::Params, cluster::members),
        route(POST, "/v1/cluster/transfer", admin, Refuses::Params, cluster::transfer),
        route(POST, "/v1/cluster/settings", admin, Refuses::Params, cluster::settings),
        route(POST, "/v1/cluster/snapshot", admin, Refuses::Params, cluster::snapshot),
        route(GET, "/v1/cluster/version", Cluster(Level::Read), Refuses::Nothing, operations::version)
            .diagnostic(),
        route(POST, "/v1/cluster/finalize", admin, Refuses::Both, operations::finalize),
        route(GET, "/v1/cluster/backups", Cluster(Level::Read), Refuses::Nothing, operations::backups)
            .diagnostic(),
        route(POST, "/v1/cluster/backups", admin, Refuses::Both, operations::create_backup),
        route(POST, "/v1/cluster/checkup", admin, Refuses::Both, operations::checkup).diagnostic(),
        route(GET, "/v1/cluster/tokens", admin, Refuses::Nothing, tokens::list),
        route(POST, "/v1/cluster/tokens", admin, Refuses::Both, tokens::change),
        route(GET, "/v1/cluster/join-tokens", admin, Refuses::Nothing, tokens::list_join_tokens),
        route(GET, "/v1/cluster/sessions", admin, Refuses::Nothing, session_admin::list),
        route(POST, "/v1/cluster/sessions", admin, Refuses::Both, session_admin::close),
        route(POST, "/v1/cluster/authority", admin, Refuses::Both, tokens::replace_authority),
        route(GET, "/v1/cluster/audit", admin, Refuses::Nothing, tokens::audit),
        route(POST, "/v1/sessions", Write, Refuses::Params, sessions::open),
        route(POST, "/v1/sessions/{id}/keepalive", Token, Refuses::Params, sessions::keep_alive),
        route(DELETE, "/v1/sessions/{id}", Token, Refuses::Params, sessions::close),
        // These show only the events and the commands that the caller may read.
        route(GET, "/v1/watch", Token, Refuses::Nothing, watch::watch),
        route(GET, "/v1/log", Token, Refuses::Nothing, cluster::log),
        route(POST, "/v1/batch", Checked, Refuses::Params, independent::batch),
        route(GET, "/v1/{service}/{name}", Checked, Refuses::Nothing, query::get),
        route(POST, "/v1/{service}/{name}", Checked, Refuses::Nothing, gateway::command),
    ]
}

fn route<T: 'static>(
    method: MethodFilter,
    path: &'static str,
    needs: Needs,
    refuses: Refuses,
    handler: impl Handler<T, Arc<App>>,
) -> Route {
    Route {
        #[cfg(test)]
        method,
        path,
        needs,
        is_diagnostic: false,
        refuses,
        handler: on(method, handler),
    }
}

impl Route {
    /// Also admits an administrator's certificate from the keys of a server that is no longer a member.
    /// The manager removes a server that stays down, and its operator then needs the status most. The
    /// route must change nothing, and show no data of a service.
    fn diagnostic(self) -> Self {
        Self { is_diagnostic: true, ..self }
    }

    /// The handler, after all checks.
    pub(super) fn handler(self, app: &Arc<App>) -> MethodRouter<Arc<App>, Infallible> {
        let mut handler = self.handler;
        if matches!(self.refuses, Refuses::Params | Refuses::Both) {
            handler = handler.route_layer(from_fn(input::no_params));
        }
        if self.refuses == Refuses::Both {
            handler = handler.route_layer(from_fn(input::no_session));
        }
        if self.needs == Needs::Cluster(Level::Admin) {
            handler = handler.route_layer(from_fn(copies::refuse));
        }
        if self.needs != Needs::Checked {
            handler = handler.route_layer(from_fn(input::no_fence));
        }
        match self.needs {
            Needs::Nothing | Needs::Checked => handler,
            _ if self.path == "/metrics" && app.options.metrics_open => handler,
            needs => {
                handler.route_layer(from_fn_with_state((Arc::clone(app), needs, self.is_diagnostic), guard))
            }
        }
    }
}

/// A middleware that refuses a request if its caller lacks the permission.
async fn guard(
    State((app, needs, is_diagnostic)): State<(Arc<App>, Needs, bool)>,
    request: Request,
    next: Next,
) -> Response {
    let caller = request.extensions().get::<Caller>().cloned().unwrap_or_default();
    let is_administrator = matches!(&caller, Caller::Member(subject) if subject.role == Role::Administrator);
    let checked = match needs {
        _ if is_diagnostic && is_administrator => Ok(()),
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

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_route_of_the_api_is_pinned() {
        let scripts = std::fs::read_dir(concat!(env!("CARGO_MANIFEST_DIR"), "/../tests/it/pins/golden"));
        let scripts: String =
            scripts.unwrap().map(|file| std::fs::read_to_string(file.unwrap().path()).unwrap()).collect();
        let methods =
            [("GET", MethodFilter::GET), ("POST", MethodFilter::POST), ("DELETE", MethodFilter::DELETE)];
        for route in all().into_iter().filter(|route| route.path.starts_with("/v1/")) {
            let (method, _) = methods.iter().find(|(_, method)| *method == route.method).unwrap();
            let path = route.path.replace("{id}", "$session").replace("{service}/{name}", "counter/");
            let request = format!("{method} {path}");
            assert!(scripts.contains(&request), "no script in tests/it/pins/golden has {request}");
        }
    }
}
