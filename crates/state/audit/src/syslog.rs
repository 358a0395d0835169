//! Passes records to the machine's syslog.

use std::io;
use std::os::unix::net::UnixDatagram;
use std::path::Path;
use std::time::Duration;

use protocol::audit::Record;

/// The facility `authpriv` with the severity `notice`, and the tag.
const HEADER: &str = "<85>cardume-audit: ";
/// A syslog daemon that hangs delays the trail by this much for each batch.
const SEND_TIMEOUT: Duration = Duration::from_millis(200);

/// Sends each record as a line of JSON. The syslog daemon adds the time and the host.
pub fn send(socket: &Path, records: &[Record]) -> io::Result<()> {
    let sender = UnixDatagram::unbound()?;
    sender.set_write_timeout(Some(SEND_TIMEOUT))?;
    sender.connect(socket)?;
    records.iter().try_for_each(|record| {
        let json = serde_json::json!(record).to_string();
        sender.send(format!("{HEADER}{}", base::text::escaped(&json, &[])).as_bytes()).map(drop)
    })
}
