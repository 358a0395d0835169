//! Lists the machines of another hypervisor's host, and imports the chosen ones, one after the other.

use std::path::Path;

use protocol::import_hosts::{
    ConnectImportHost, DEFAULT_USER, DisconnectImportHost, FetchImportMachine, HostMachine, ImportHost,
};
use serde_json::json;

use super::ImportArgs;
use crate::error::{Error, refused};
use crate::screen::columns;
use crate::session::Session;
use crate::ssh::host_and_port;

/// Reads `[USER@]HOST[:PORT]`.
fn parse(address: &str) -> Option<(&str, &str, u16)> {
    let address = address.strip_suffix('/').unwrap_or(address);
    let (user, address) = address.rsplit_once('@').unwrap_or((DEFAULT_USER, address));
    let (host, port) = host_and_port(address)?;
    (!user.contains(':')).then_some((user, host, port))
}

impl ImportArgs {
    /// `address` is what follows `ssh://`.
    pub(super) async fn run_on_host(&self, session: &mut Session, address: &str) -> Result<u8, Error> {
        // The error does not quote the address, which may have a password.
        let (user, host, port) = parse(address).ok_or_else(|| {
            refused(
                "Write the host as ssh://[USER@]HOST[:PORT], without a password, and choose a machine with --system",
            )
        })?;
        if self.name.is_some() && self.system.len() != 1 {
            return Err(refused("An instance's name needs exactly one machine, as in --system NAME"));
        }
        let host_key = Some(self.ssh.pinned_key(session, host, port).await?);
        let login = self.ssh.login(session, user, host)?;
        let request = ConnectImportHost { host: host.into(), port, user: user.into(), login, host_key };
        let host = session.client.ask(request).await?;
        let outcome =
            if self.system.is_empty() { self.list(session, &host) } else { self.import_all(session, &host).await };
        // If this fails, the connection expires by itself.
        let _ = session.client.ask(DisconnectImportHost { connection: host.connection }).await;
        outcome
    }

    fn list(&self, session: &mut Session, ImportHost { url, product, machines, .. }: &ImportHost) -> Result<u8, Error> {
        if self.json {
            session.json(&json!({"url": url, "product": product, "machines": machines}))?;
        } else if machines.is_empty() {
            session.say(format!("{product} on {url} has no virtual machines."))?;
        } else {
            let rows =
                machines.iter().map(|machine| [machine.id.clone(), machine.name.clone(), machine.state.to_string()]);
            session.say(columns(["ID", "Name", "State"], rows).join("\n"))?;
            session
                .warn(format!("To import a stopped machine of this {product} host, add --system with its name or ID."));
        }
        Ok(0)
    }

    async fn import_all(&self, session: &mut Session, host: &ImportHost) -> Result<u8, Error> {
        // All are checked first, so that a typing error does not show only after hours.
        let mut chosen: Vec<&HostMachine> = Vec::new();
        for wanted in &self.system {
            let machine =
                &host.machines[HostMachine::choose(&host.machines, wanted).map_err(|why| self.refusal(why))?];
            machine.require_stopped().map_err(|why| self.refusal(why))?;
            if !chosen.contains(&machine) {
                chosen.push(machine);
            }
        }
        if let [machine] = chosen[..] {
            return self.import_from(session, host, machine).await;
        }
        let mut failed = Vec::new();
        for machine in &chosen {
            session.warn(format!("Machine {} ({}):", machine.id, machine.name));
            match self.import_from(session, host, machine).await {
                Ok(_) => {}
                Err(error @ (Error::Declined | Error::Signal(_) | Error::Output(_))) => return Err(error),
                Err(error) => {
                    session.fail(&error);
                    failed.push(format!("{} ({})", machine.id, machine.name));
                }
            }
        }
        if failed.is_empty() {
            return Ok(0);
        }
        Err(Error::message(format!("{} of {} machines failed: {}", failed.len(), chosen.len(), failed.join(", "))))
    }

    async fn import_from(&self, session: &mut Session, host: &ImportHost, machine: &HostMachine) -> Result<u8, Error> {
        let request = FetchImportMachine { connection: host.connection.clone(), machine: machine.id.clone() };
        let descriptor = session.client.ask(request).await?;
        self.import(session, Path::new(&descriptor), None).await
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_has_no_password_and_no_path() {
        assert_eq!(parse("pve"), Some(("root", "pve", 22)));
        assert_eq!(parse("ana@lan@[::1]:2222/"), Some(("ana@lan", "::1", 2222)));
        for address in ["", "root:secret@pve", "pve/100", "pve:0x16"] {
            assert_eq!(parse(address), None, "{address}");
        }
    }
}
