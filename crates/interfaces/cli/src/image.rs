//! `cardume image`.

use clap::{Args, Parser};
use protocol::Opcode;
use protocol::op::ImageAdd;
use protocol::wire::Resource;

use crate::error::Error;
use crate::follow;
use crate::image_source::{default_name, file_or_url, locate, url_in_file};
use crate::listing::{self, InfoArgs, ListArgs, ListFieldsArgs};
use crate::options::JobOptions;
use crate::session::Session;

const HELP: &str = "\
The library holds disk images and ISO images, and the cluster copies each to all its nodes. A disk image may be raw,
qcow2, VMDK, VHDX, VHD or VDI, and compressed with gzip, xz, zstd, bzip2 or lzop.

EXAMPLES
  cardume image add debian12.qcow2
  cardume image add --name installer --checksum sha256:HEX https://example.com/netinst.iso
  cardume image list
  cardume instance add -t drbd --image debian12 -s 20g web1
  cardume image remove debian12";

#[derive(Parser)]
#[command(after_help = HELP)]
pub(crate) enum Command {
    /// Add a disk image or an ISO image to the library
    #[command(after_help = HELP)]
    Add(AddArgs),
    /// List the images, and the nodes that have a copy
    #[command(after_help = HELP)]
    List(ListArgs),
    /// List the fields that 'list' can show
    ListFields(ListFieldsArgs),
    /// Show details of images
    Info(InfoArgs),
}

#[derive(Args)]
pub(crate) struct AddArgs {
    /// A file on this node, an http or https URL, or @FILE for a file that contains a URL with a password
    #[arg(value_name = "FILE|URL")]
    source: String,
    /// Checksum of the file as it is, as sha256:HEX or sha512:HEX; required for a URL
    #[arg(long, value_name = "CHECKSUM")]
    checksum: Option<String>,
    /// Name in the library (default: the file's name without its extensions)
    #[arg(long, value_name = "NAME")]
    name: Option<String>,
    /// Accept an image that may lack its machine's current data, such as the base of a snapshot
    #[arg(long)]
    accept_doubtful: bool,
    #[command(flatten)]
    job: JobOptions,
}

impl Command {
    pub(crate) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        match self {
            Command::Add(AddArgs { source: text, checksum, name, accept_doubtful, job }) => {
                let text = url_in_file(&text)?.unwrap_or(text);
                let mut source = file_or_url(&text, checksum)?;
                locate(session, [&mut source]).await?;
                let image_name = name.unwrap_or_else(|| default_name(&text));
                let op = ImageAdd { image_name, source, cdrom: false, accept_doubtful };
                follow::run(session, Opcode::ImageAdd(op), &job).await
            }
            Command::List(args) => listing::list(session, Resource::Image, args.names, &args.options).await,
            Command::Info(args) => listing::details(session, Resource::Image, args).await,
            Command::ListFields(args) => listing::list_fields(session, Resource::Image, &args.names, &args.options),
        }
    }
}
