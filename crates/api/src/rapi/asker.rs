//! What a request of the remote API asks of the daemon, in the name of who sent it.

use std::sync::Arc;

use protocol::Failure;
use protocol::handle::{Answer, Handle};
use protocol::wire::{Query, Request, Resource};
use serde::Deserialize;
use serde::de::{DeserializeOwned, IgnoredAny};
use serde_json::{Map, Value, json};

use super::problem::Problem;
use super::users::Role;
use crate::access::{Caller, read};
use crate::routes::answer;

/// Names of objects that Ganeti has tables of.
const GANETIS: &[&str] =
    &["instance", "node", "group", "network", "job", "lock", "export", "os", "extstorage", "filter", "cluster"];

/// Somebody whose request is being answered.
pub struct Asker {
    /// The daemon.
    pub handle: Arc<dyn Handle>,
    /// Name for jobs and for the log.
    pub name: String,
    /// What they may do.
    pub role: Role,
}

impl Asker {
    /// Asks the daemon. Whether they may was decided by the table; here it only counts for what is told.
    ///
    /// # Errors
    /// The daemon's refusal.
    pub async fn ask<T: DeserializeOwned>(&self, request: Request) -> Result<T, Problem> {
        Ok(read(&self.reply(request).await?)?)
    }

    async fn reply(&self, request: Request) -> Result<Answer, Problem> {
        let may_change = self.role == Role::Admin || request.changes();
        let caller = Caller { name: self.name.clone(), may_change };
        Ok(answer(Arc::clone(&self.handle), caller, request).await?)
    }

    /// Asks for a table, and makes something of its text where no heartbeat waits for that.
    ///
    /// # Errors
    /// A name that nothing has, or the daemon's refusal.
    pub async fn table<T: Send + 'static>(
        &self,
        query: Query,
        make: impl FnOnce(&Answer) -> Result<T, Failure> + Send + 'static,
    ) -> Result<T, Problem> {
        let table = self.reply(Request::Query(query)).await?;
        Ok(rpc::aside(move || make(&table)).await?)
    }

    /// Objects with these columns, by name. A column that has no value, or that Cardume does not have, is `null`.
    ///
    /// # Errors
    /// As [`Self::table`].
    pub async fn objects(
        &self,
        what: Resource,
        fields: &[&str],
        names: Option<Vec<String>>,
    ) -> Result<Vec<Map<String, Value>>, Problem> {
        let query = Query { names, ..all(what, fields) };
        let fields = query.fields.clone();
        self.table(query, move |table| Ok(rows(table)?.map(|row| fields.iter().cloned().zip(row).collect()).collect()))
            .await
    }

    /// One object.
    ///
    /// # Errors
    /// 404 if there is none of that name.
    pub async fn object(
        &self,
        what: Resource,
        kind: &str,
        fields: &[&str],
        name: &str,
    ) -> Result<Map<String, Value>, Problem> {
        // In lists such a name stands for several.
        if name.contains(['*', '?']) {
            return Err(Problem::unknown(kind, name));
        }
        let found = self.objects(what, fields, Some(vec![name.to_owned()])).await?;
        found.into_iter().next().ok_or_else(|| Problem::unknown(kind, name))
    }
}

/// Asks for these columns of all objects.
pub fn all(what: Resource, fields: &[&str]) -> Query {
    Query { what, fields: fields.iter().map(|name| (*name).to_owned()).collect(), names: None }
}

/// The values of a table, row by row.
pub fn rows<'a, T: Deserialize<'a>>(
    table: &'a Answer,
) -> Result<impl Iterator<Item = impl Iterator<Item = T>>, Failure> {
    #[derive(Deserialize)]
    struct Rows<T> {
        data: Vec<Vec<(IgnoredAny, T)>>,
    }
    let Rows { data } = read(table)?;
    Ok(data.into_iter().map(|row| row.into_iter().map(|(_state, value)| value)))
}

/// What is listed under that name.
///
/// # Errors
/// 501 for what Ganeti lists and Cardume does not, 404 for anything else.
pub fn resource(name: &str) -> Result<Resource, Problem> {
    match serde_json::from_value(json!(name)) {
        Ok(what) => Ok(what),
        Err(_) if GANETIS.contains(&name) => Err(Problem::not_built(format!("the query resource '{name}'"))),
        Err(_) => Err(Problem::unknown("Resource", name)),
    }
}
