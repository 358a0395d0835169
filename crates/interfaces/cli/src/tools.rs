//! The table of tools, from which dispatch, help, manual pages and completions are derived.

use std::ffi::OsString;
use std::pin::Pin;

use crate::error::Error;
use crate::session::Session;
use crate::{
    alert, allowed_paths, audit, backup, balance, certificate, cluster, config, debug, directory, disk, drill, drive,
    events, filter, firewall, generated, group, ha, image, instance, job, join, naming, network, node, os, pool,
    project, report, rule, scripting, service, snapshot, status, token, usage, user, user_group, why,
};

/// A section of `cardume --help`, in the order of appearance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Topic {
    Instances,
    Data,
    Cluster,
    Networks,
    Availability,
    Monitoring,
    Access,
    Advanced,
    Internal,
}

impl Topic {
    /// Returns the section's heading.
    pub fn heading(self) -> &'static str {
        match self {
            Topic::Instances => "Virtual machines",
            Topic::Data => "Backups and disks",
            Topic::Cluster => "Cluster and nodes",
            Topic::Networks => "Networks",
            Topic::Availability => "Failover and placement",
            Topic::Monitoring => "Monitoring",
            Topic::Access => "Users and access",
            Topic::Advanced => "Advanced use and testing",
            Topic::Internal => "Internal (run by the init system)",
        }
    }
}

/// A running command, which yields its exit code.
type Execution<'a> = Pin<Box<dyn Future<Output = Result<u8, Error>> + 'a>>;

/// A tool: a group of commands under one name.
pub(crate) struct Tool {
    pub topic: Topic,
    /// Its subcommand name under `cardume`.
    pub word: &'static str,
    /// Its one-line description.
    pub about: &'static str,
    /// Returns its command line's definition under a [title](naming::Naming::title).
    pub definition: fn(&str) -> clap::Command,
    /// Parses and runs the arguments that follow a [title](naming::Naming::title).
    pub run: for<'a> fn(&'a mut Session, &'a str, Vec<OsString>) -> Execution<'a>,
}

/// Defines a tool by the type of its written commands, and optionally its own parser.
macro_rules! tool {
    ($topic:ident, $word:literal, $command:ty, $about:literal) => {
        tool!($topic, $word, $command = usage::parse, $about)
    };
    ($topic:ident, $word:literal, $command:ty = $parse:expr, $about:literal) => {{
        fn definition(title: &str) -> clap::Command {
            scripting::add_to(generated::add_to(usage::definition::<$command>(title), $word))
        }
        Tool {
            topic: Topic::$topic,
            word: $word,
            about: $about,
            definition,
            run: |session, title, args| {
                Box::pin(async move {
                    let matches = $parse(definition(title), title, args)?;
                    let command = async |session: &mut Session| match generated::Line::read($word, &matches)? {
                        Some(line) => line.run(session).await,
                        None => usage::read::<$command>(&matches)?.run(session).await,
                    };
                    scripting::run(session, &matches, command).await
                })
            },
        }
    }};
}

/// All tools.
pub(crate) const TOOLS: &[Tool] = &[
    tool!(
        Instances,
        "instance",
        instance::Command,
        "Create, start, stop, move and modify instances (virtual machines)"
    ),
    tool!(Instances, "image", image::Command, "Add, list and remove the disk images and ISO images of the library"),
    tool!(Instances, "os", os::Command, "List and check OS definitions"),
    tool!(Data, "backup", backup::Command, "Back up and restore instances; export and import them"),
    tool!(Data, "standby", backup::standby::Command, "Keep, test and promote copies of another site's instances"),
    tool!(Data, "snapshot", snapshot::Command, "Take, list, roll back and remove snapshots of instances"),
    tool!(Data, "disk", disk::Command, "Show and verify mirrored disks, and manage their replicas"),
    tool!(Data, "pool", pool::Command, "Add, list and remove storage pools, and rebuild one on a new drive"),
    tool!(Data, "drive", drive::Command, "List and format the servers' physical drives, and replace failed ones"),
    tool!(Cluster, "cluster", cluster::Command, "Initialize, verify and configure the cluster"),
    tool!(Cluster, "config", config::Command, "Export the configuration to a file, compare it with one, and apply one"),
    tool!(Cluster, "node", node::Command, "Add, modify, evacuate and remove nodes"),
    tool!(Cluster, "join", join::Tool, "Join this machine to a cluster"),
    tool!(Cluster, "group", group::Command, "Create, modify and remove node groups"),
    tool!(Networks, "network", network::Command, "Create, modify and remove IP networks and their address pools"),
    tool!(
        Networks,
        "service",
        service::Command,
        "Distribute connections to one address over instances, and publish ports"
    ),
    tool!(Networks, "firewall", firewall::Command, "Filter the traffic of guests, and stop spoofing"),
    tool!(Availability, "ha", ha::Command, "Automatic failover: status, plan, maximum takeover time and fencing"),
    tool!(
        Availability,
        "drill",
        drill::Command = drill::parse,
        "Rehearse a takeover with a small test instance, now or at an interval"
    ),
    tool!(Availability, "rule", rule::Command, "Keep instances apart or together, and order their starts"),
    tool!(Availability, "balance", balance::Tool, "Show or make the moves that balance the cluster"),
    tool!(
        Monitoring,
        "status",
        status::Tool = status::parse,
        "Show the cluster's health: nodes, instances, copies and problems"
    ),
    tool!(Monitoring, "why", why::Tool, "Explain what happened to an instance or a node, and why"),
    tool!(Monitoring, "events", events::Tool, "Show and follow what happens in the cluster"),
    tool!(Monitoring, "alert", alert::Command, "Have problems and takeovers reported by webhook, mail or a program"),
    tool!(Monitoring, "job", job::Command, "List, watch and cancel jobs"),
    tool!(Monitoring, "report", report::Tool, "Write an archive without secrets, for asking for help"),
    tool!(Access, "audit", audit::Tool, "Show who has changed what, and who has signed in"),
    tool!(Access, "user", user::Command, "Add, list, change and remove users of the remote API"),
    tool!(Access, "user-group", user_group::Command, "Give groups of users a role and grants"),
    tool!(
        Access,
        "directory",
        directory::Command,
        "Let users sign in through Active Directory, LDAP or OpenID Connect"
    ),
    tool!(Access, "project", project::Command, "Let members create their own instances, within quotas; reset a class"),
    tool!(Access, "token", token::Command, "Create, list and revoke API tokens"),
    tool!(Access, "certificate", certificate::Command, "Order and renew a certificate that browsers trust (ACME)"),
    tool!(
        Access,
        "allowed-path",
        allowed_paths::Command,
        "Directories in which the remote API may name files and programs"
    ),
    tool!(Advanced, "filter", filter::Command, "Create, replace and delete job filters"),
    tool!(Advanced, "debug", debug::Command, "Inspect jobs and locks, and test the job queue"),
    Tool {
        topic: Topic::Advanced,
        word: "storage",
        about: "External storage providers (not supported; this tool has no commands)",
        definition: |title| clap::Command::new(title.to_owned()),
        run: |_, title, args| Box::pin(async move { Err(usage::unsupported_tool(title, &args)) }),
    },
];

impl Tool {
    /// Finds a tool by its word or its standalone name.
    pub fn find(typed: &str) -> Option<&'static Tool> {
        TOOLS.iter().find(|tool| typed == tool.word || typed == tool.name())
    }

    /// Its standalone name if it is one of Ganeti's, and otherwise its word.
    pub fn name(&self) -> &'static str {
        naming::standalone(self.word).unwrap_or(self.word)
    }
}
