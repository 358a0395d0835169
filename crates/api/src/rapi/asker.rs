//! What a request of the remote API asks of the daemon, in the name of who sent it.

use std::sync::Arc;

use jobs::Handle;
use opcodes::wire::{Query, Request, Resource, Table};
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
        serde_json::from_value(self.reply(request).await?).map_err(not_understood)
    }

    async fn reply(&self, request: Request) -> Result<Value, Problem> {
        let may_change = self.role == Role::Admin || changes(&request);
        let caller = Caller { name: self.name.clone(), may_change };
        Ok(answer(Arc::clone(&self.handle), caller, request).await?)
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
        let query = Query { what, fields: fields.iter().map(|name| (*name).to_owned()).collect(), names };
        let mut table = self.reply(Request::Query(query)).await?;
        let rows =
            table.get_mut("data").and_then(Value::as_array_mut).ok_or_else(|| not_understood("it has no rows"))?;
        // Values are moved out of their cells; to read a `Table` would make each of them anew. A map is made of what is in
        // order without a search.
        let mut columns: Vec<_> = fields.iter().enumerate().collect();
        columns.sort_by_key(|(_, name)| **name);
        let object = |row: &mut Value| {
            let mut value = |column: usize| Some(row.get_mut(column)?.get_mut(1)?.take());
            columns.iter().map(|(column, name)| Some(((**name).to_owned(), value(*column)?))).collect::<Option<_>>()
        };
        rows.iter_mut().map(object).collect::<Option<_>>().ok_or_else(|| not_understood("a cell is missing"))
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

fn not_understood(why: impl std::fmt::Display) -> Problem {
    opcodes::Failure::failed(format!("The daemon's answer is not understood: {why}")).into()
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
