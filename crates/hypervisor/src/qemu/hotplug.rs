//! Network interfaces that come and go while the guest runs.

use std::io;
use std::time::Duration;

use serde_json::json;
use tokio::time::Instant;

use super::command::{nic_address, nic_driver};
use super::launch::tap;
use super::qmp::QmpError;
use super::run::Run;
use crate::error::{Error, Result};
use crate::machine::NicSpec;

/// How long a guest may take to let go of a device.
const PATIENCE: Duration = Duration::from_secs(20);
/// It is asked again after this time: one that was still booting missed it.
const ASK_AGAIN: Duration = Duration::from_millis(250);

impl Run {
    /// See [`plug_nic`](crate::Hypervisor::plug_nic).
    pub async fn plug_nic(&self, nic: &NicSpec, boots: bool) -> Result<()> {
        let id = &nic.id;
        let tap =
            tap(&self.record.instance, nic)?.try_clone().map_err(Error::io(format!("hand over the tap of {id}")))?;
        self.qmp().give(id, tap, PATIENCE).await?;
        self.tell("netdev_add", json!({"type": "tap", "id": id, "fd": id})).await?;
        let (driver, addr) = (nic_driver(nic), nic_address(nic));
        let mut device =
            json!({"driver": driver, "id": format!("{id}-dev"), "netdev": id, "mac": nic.mac, "addr": addr});
        if !boots {
            // As on the command line, by which the destination of a migration makes it.
            device["romfile"] = "".into();
        }
        self.tell("device_add", device).await.map(drop)
    }

    /// See [`unplug_nic`](crate::Hypervisor::unplug_nic).
    pub async fn unplug_nic(&self, id: &str) -> Result<()> {
        let deadline = Instant::now() + PATIENCE;
        for (command, id) in [("device_del", format!("{id}-dev")), ("netdev_del", id.to_owned())] {
            loop {
                let why = match self.qmp().execute(command, json!({"id": id}), PATIENCE).await {
                    Err(QmpError::Refused { class, .. }) if class == "DeviceNotFound" => break,
                    // Some versions refuse to ask twice.
                    Err(QmpError::Refused { desc, .. }) => desc,
                    Err(error) => return Err(error.into()),
                    Ok(_) => "the guest does not let go of it".to_owned(),
                };
                if Instant::now() > deadline {
                    return Err(Error::io(format!("unplug {id} of instance {}", self.record.instance))(
                        io::Error::other(why),
                    ));
                }
                tokio::time::sleep(ASK_AGAIN).await;
            }
        }
        Ok(())
    }
}
