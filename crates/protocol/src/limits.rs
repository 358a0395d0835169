//! Limits on the fields and names in a request (`docs/reference/input-limits.md`).

use std::collections::BTreeMap;

use model::limits::{Exceeded, NAME_LENGTH, QUERY_FIELD_REPEATS, QUERY_FIELDS, QUERY_WILDCARDS};

use crate::wire::{Query, Request};
use crate::{ErrorCode, Failure, Opcode};

impl Request {
    /// Refuses a request whose fields or names would multiply the work of answering it. The error names the limit.
    pub fn check_limits(&self) -> Result<(), Failure> {
        let checked = match self {
            Request::Query(Query { fields, names, .. }) => {
                return check_fields(fields).and(check_names(names.as_deref().unwrap_or_default()).map_err(refusal));
            }
            Request::Submit(submit) | Request::Try(submit) => {
                return submit.ops.iter().try_for_each(|op| match op {
                    Opcode::NodeQueryStorage(op) => check_fields(&op.output_fields),
                    _ => Ok(()),
                });
            }
            Request::NodeInfo { names }
            | Request::InstanceInfo { names, .. }
            | Request::Disks { names }
            | Request::Uptime { names, .. }
            | Request::HaPlan { names }
            | Request::HaFenceTest { names } => check_names(names),
            Request::Balance(options) => model::limits::BALANCE_MOVES.check(options.max_moves),
            Request::Alert { request } => request.names().try_for_each(|name| NAME_LENGTH.check(name.len())),
            Request::Backup { request } => request.names().iter().try_for_each(|name| NAME_LENGTH.check(name.len())),
            Request::Why { name } | Request::Load { name } | Request::Report { node: Some(name) } => {
                NAME_LENGTH.check(name.len())
            }
            _ => Ok(()),
        };
        checked.map_err(refusal)
    }
}

fn refusal(limit: Exceeded) -> Failure {
    Failure::refused(ErrorCode::WrongInput, format!("The query {limit}"))
}

/// Checks the fields that a query asks for. The error names the limit.
pub fn check_fields(fields: &[String]) -> Result<(), Failure> {
    QUERY_FIELDS.check(fields.len()).map_err(refusal)?;
    let mut counts = BTreeMap::new();
    fields.iter().try_for_each(|field| {
        let count = counts.entry(field).or_insert(0);
        *count += 1;
        NAME_LENGTH.check(field.len()).and(QUERY_FIELD_REPEATS.check(*count)).map_err(refusal)
    })
}

fn check_names(names: &[String]) -> Result<(), Exceeded> {
    names.iter().try_for_each(|name| NAME_LENGTH.check(name.len()))?;
    QUERY_WILDCARDS.check(names.iter().filter(|name| name.contains(['*', '?'])).count())
}
