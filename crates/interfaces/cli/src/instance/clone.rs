//! `cardume instance clone`.

use clap::Args;
use protocol::Opcode;
use protocol::op::{InstanceClone, InstanceCloneMany};

use super::add::nodes;
use crate::error::Error;
use crate::options::{JsonJob, disk_template, template};
use crate::parameters::{self, Named};
use crate::session::Session;
use crate::{devices, follow};

pub(super) const HELP: &str = "\
The source may be running. The clone is independent of it, and has new MAC addresses and a new identity for cloud-init.
It gets new IP addresses from the source's networks, and none otherwise. It stays stopped unless --start is given.

EXAMPLES
  cardume instance clone web1 web2
  cardume instance clone --snapshot before-upgrade --no-nics --start web1 web1-old
  cardume instance clone -t file -n node02 --net 0:ip=10.0.0.12 web1 test1
  cardume instance clone --count 20 --tags class-b debian lab
  cardume instance clone --project class --each-member --start debian lab";

/// The options that only a single clone has.
const OF_ONE: [&str; 8] =
    ["node", "disk_template", "net", "no_nics", "member", "no_ip_check", "freeze", "ignore_ipolicy"];

#[derive(Args)]
pub(crate) struct CloneArgs {
    /// Name of the instance to copy
    #[arg(value_name = "INSTANCE")]
    source_name: String,
    /// Name of the new instance; for several, the beginning of their names
    #[arg(value_name = "NEW-NAME")]
    instance_name: String,
    /// Primary node, which must hold the source's disks, and after a colon the secondary node (default: the source's)
    #[arg(short, long, value_name = "NODE[:NODE]")]
    node: Option<String>,
    /// Disk template (default: the source's)
    #[arg(short = 't', long, value_name = "TEMPLATE", value_parser = template())]
    disk_template: Option<String>,
    /// A NIC as for 'add', in place of the source's NICs; may be repeated. Example: --net 0:ip=10.0.0.12
    #[arg(long, value_name = "INDEX:PARAMETERS", value_parser = parameters::named)]
    net: Vec<Named>,
    /// Give the clone no NICs
    #[arg(long, conflicts_with = "net")]
    no_nics: bool,
    /// Make this many clones, called NEW-NAME-01 and so on, and spread them over the servers
    #[arg(long, value_name = "N", conflicts_with_all = OF_ONE)]
    count: Option<u32>,
    /// Give each member of the --project a clone, called NEW-NAME-MEMBER, unless the member has it
    #[arg(long, requires = "project", conflicts_with = "count", conflicts_with_all = OF_ONE)]
    each_member: bool,
    /// Comma-separated tags that each clone gets in addition
    #[arg(long, value_name = "TAGS", value_delimiter = ',')]
    tags: Vec<String>,
    /// Don't ask if this reduces protection
    #[arg(short, long)]
    force: bool,
    #[command(flatten)]
    op: InstanceClone,
    #[command(flatten)]
    job: JsonJob,
}

impl CloneArgs {
    pub(super) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        session.is_confirmed = self.force;
        let tags = self.tags.into_iter().filter(|tag| !tag.is_empty()).collect();
        if self.count.is_some() || self.each_member {
            let op = InstanceCloneMany {
                source_name: self.source_name,
                prefix: self.instance_name,
                count: self.count,
                each_member: self.each_member,
                project: self.op.project,
                snapshot_name: self.op.snapshot_name,
                tags,
                start: self.op.start,
            };
            return follow::report(session, Opcode::InstanceCloneMany(op), &self.job).await;
        }
        let (pnode, snode) = nodes(self.node.as_deref())?;
        let op = InstanceClone {
            instance_name: self.instance_name,
            source_name: self.source_name,
            pnode,
            snode,
            disk_template: disk_template(self.disk_template.as_deref())?,
            nics: if self.net.is_empty() { self.no_nics.then(Vec::new) } else { Some(devices::nics(&self.net)?) },
            tags,
            ..self.op
        };
        follow::report(session, Opcode::InstanceClone(op), &self.job).await
    }
}
