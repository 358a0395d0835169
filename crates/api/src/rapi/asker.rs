//! What a request of the remote API asks of the daemon, in the name of who sent it.

use std::sync::Arc;

use jobs::Handle;
use opcodes::wire::{Cell, Query, Request, Resource, Table};
use serde::de::DeserializeOwned;
use serde_json::{Map, Value, json};

use super::problem::Problem;
use super::users::Role;
use crate::access::{Caller, changes};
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
        let may_change = self.role == Role::Admin || changes(&request);
        let caller = Caller { name: self.name.clone(), may_change };
        let reply = answer(Arc::clone(&self.handle), caller, request).await?;
        serde_json::from_value(reply)
            .map_err(|error| opcodes::Failure::failed(format!("The daemon's answer is not understood: {error}")).into())
    }

    /// A table.
    ///
    /// # Errors
    /// A name that nothing has, or the daemon's refusal.
    pub async fn table(
        &self,
        what: Resource,
        fields: Vec<String>,
        names: Option<Vec<String>>,
    ) -> Result<Table, Problem> {
        self.ask(Request::Query(Query { what, fields, names })).await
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
        let table = self.table(what, fields.iter().map(|name| (*name).to_owned()).collect(), names).await?;
        let object = |row: Vec<Cell>| fields.iter().zip(row).map(|(name, cell)| ((*name).to_owned(), cell.1)).collect();
        Ok(table.data.into_iter().map(object).collect())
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

/// What is listed under that name.
///
/// # Errors
/// 501 for what Ganeti lists and Cardume does not, 404 for anything else.
pub fn resource(name: &str) -> Result<Resource, Problem> {
    match serde_json::from_value(json!(name)) {
        Ok(what) => Ok(what),
        Err(_) if GANETIS.contains(&name) => Err(Problem::not_built(format!("lists of the kind '{name}'"))),
        Err(_) => Err(Problem::unknown("Resource", name)),
    }
}
