//! Calls to the daemon on behalf of a RAPI user.

use std::sync::Arc;

use model::grant::Grantee;
use protocol::Failure;
use protocol::audit::Kind;
use protocol::handle::{Answer, Handle};
use protocol::users::InstanceRights;
use protocol::wire::{ApiRequest, Query, Request, Resource};
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Map, Value, json};

use super::problem::Problem;
use super::users::Role;
use crate::access::{Caller, authorize_remote, parse_reply};
use crate::audit::{Note, Source};
use crate::routes::handle_request;

/// The resources that Ganeti can query.
const GANETI_RESOURCES: &[&str] =
    &["instance", "node", "group", "network", "job", "lock", "export", "os", "extstorage", "filter", "cluster"];

/// The user whose request is being handled.
pub struct Requester {
    /// The handle to the daemon.
    pub handle: Arc<dyn Handle>,
    /// The name recorded in jobs and in the audit log.
    pub name: String,
    /// The user's role.
    pub role: Role,
    /// The login, if it can have grants.
    pub grantee: Option<Grantee>,
    /// Whether the role is too low for the endpoint, so that the grants decide on each request.
    pub is_restricted: bool,
    /// Where the request came from.
    pub source: Source,
}

impl Requester {
    /// Creates one whose role suffices.
    pub fn new(handle: &Arc<dyn Handle>, name: String, role: Role) -> Self {
        Self { handle: Arc::clone(handle), name, role, grantee: None, is_restricted: false, source: Source::default() }
    }

    /// Records that a console or the files in a backup were opened, or why not.
    pub async fn note_access(&self, action: &str, object: &str, error: Option<&str>) {
        self.source.note(&*self.handle, Note { kind: Kind::Access, user: &self.name, action, object }, error).await;
    }

    /// Returns the login whose grants decide, if the role does not suffice.
    pub fn restriction(&self) -> Option<Grantee> {
        if self.is_restricted { self.grantee.clone() } else { None }
    }

    /// Lists the instances on which grants give more than the role.
    pub async fn granted_instances(&self) -> Result<Vec<InstanceRights>, Problem> {
        let Some(grantee) = self.grantee.clone() else { return Ok(Vec::new()) };
        Ok(parse_reply(&self.handle.call(Request::Rights { grantee }, &self.name).await?)?)
    }

    /// Sends a request to the daemon. It has already been authorized against the endpoint table; here the role only
    /// determines whether the reply is redacted.
    pub async fn call<T: DeserializeOwned>(&self, request: Request) -> Result<T, Problem> {
        Ok(parse_reply(&self.call_raw(request).await?)?)
    }

    /// Like [`Self::call`], with the reply type that the table of requests declares.
    pub async fn ask<R: ApiRequest>(&self, request: R) -> Result<R::Reply, Problem> {
        self.call(request.into()).await
    }

    async fn call_raw(&self, request: Request) -> Result<Answer, Problem> {
        authorize_remote(&request)?;
        let may_change = self.role >= Role::Admin || request.changes();
        let caller = Caller { name: self.name.clone(), may_change };
        let request = match self.restriction() {
            Some(grantee) => Request::Restricted { grantee, inner: Box::new(request) },
            None => request,
        };
        Ok(handle_request(Arc::clone(&self.handle), caller, self.source.clone(), request).await?)
    }

    /// Runs a query and converts the reply with `make` on a separate thread, so that a large table cannot delay
    /// heartbeats.
    pub async fn table<T: Send + 'static>(
        &self,
        query: Query,
        make: impl FnOnce(&Answer) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, Problem> {
        let table = self.call_raw(Request::Query(query)).await?;
        Ok(rpc::offload(move || make(&table)).await?)
    }

    /// Returns objects as maps from field name to value. A field without a value, or unknown to Cardume, is `null`.
    pub async fn objects(
        &self,
        what: Resource,
        fields: &[&str],
        names: Option<Vec<String>>,
    ) -> Result<Vec<Map<String, Value>>, Problem> {
        let query = Query { names, ..query_all(what, fields) };
        let fields = query.fields.clone();
        self.table(query, move |table| Ok(rows(table)?.map(|row| fields.iter().cloned().zip(row).collect()).collect()))
            .await
    }

    /// Returns the object called `name`. An unknown name gives status 404.
    pub async fn object(
        &self,
        what: Resource,
        kind: &str,
        fields: &[&str],
        name: &str,
    ) -> Result<Map<String, Value>, Problem> {
        // A query would treat this name as a wildcard pattern.
        if name.contains(['*', '?']) {
            return Err(Problem::unknown(kind, name));
        }
        let found = self.objects(what, fields, Some(vec![name.to_owned()])).await?;
        found.into_iter().next().ok_or_else(|| Problem::unknown(kind, name))
    }
}

/// Builds a query for these fields of all objects.
pub fn query_all(what: Resource, fields: &[&str]) -> Query {
    Query { what, fields: fields.iter().map(|name| (*name).to_owned()).collect(), names: None }
}

/// Returns the values of a query reply, row by row.
pub fn rows<'a, T: Deserialize<'a>>(
    table: &'a Answer,
) -> Result<impl Iterator<Item = impl Iterator<Item = T>>, Failure> {
    #[derive(Deserialize)]
    struct Rows<T> {
        data: Vec<Vec<(IgnoredAny, T)>>,
    }
    let Rows { data } = parse_reply(table)?;
    Ok(data.into_iter().map(|row| row.into_iter().map(|(_state, value)| value)))
}

/// Returns the resource called `name`. One that only Ganeti has gives status 501, an unknown one 404.
pub fn resource(name: &str) -> Result<Resource, Problem> {
    match serde_json::from_value(json!(name)) {
        Ok(what) => Ok(what),
        Err(_) if GANETI_RESOURCES.contains(&name) => {
            Err(Problem::not_implemented(format!("the query resource '{name}'")))
        }
        Err(_) => Err(Problem::unknown("Resource", name)),
    }
}
