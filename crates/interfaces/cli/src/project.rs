//! `cardume project`. The commands that change projects are generated.

use clap::Parser;
use model::project::{Quota, Resource};
use protocol::format::date_time_utc;
use protocol::projects::ProjectInfo;
use protocol::wire::requests;

use crate::error::Error;
use crate::listing::{InfoArgs, keep_named};
use crate::screen::columns;
use crate::session::Session;

const HELP: &str = "\
A project's members create and use instances of their own, within its quotas, and see nothing else.

EXAMPLES
  cardume instance modify -B template=yes debian
  cardume project add --groups class-b --templates debian --member-instances 3 --ends 2030-06-30 class
  cardume instance clone --project class --each-member --start debian lab
  cardume project reset class
  cardume project remove --instances class";

#[derive(Parser)]
#[command(after_help = HELP)]
pub(crate) enum Command {
    /// List the projects
    List(InfoArgs),
    /// Show the settings, the usage and the instances of projects
    Info(InfoArgs),
}

impl Command {
    pub(crate) async fn run(self, session: &mut Session) -> Result<u8, Error> {
        let (Command::List(args) | Command::Info(args)) = &self;
        let mut projects = session.client.ask(requests::Projects).await?;
        keep_named("Project", &mut projects, &args.names, |project| &project.name)?;
        if args.json {
            return session.json(&projects).map(|()| 0);
        }
        let text = match self {
            _ if projects.is_empty() => "There are no projects; 'cardume project add' adds one.".to_owned(),
            Command::List(_) => table(&projects),
            Command::Info(_) => Vec::from_iter(projects.iter().map(details)).join("\n\n"),
        };
        session.say(text).map(|()| 0)
    }
}

fn list(names: &[String]) -> String {
    if names.is_empty() { "-".into() } else { names.join(",") }
}

fn end(project: &ProjectInfo) -> String {
    let note = if project.has_ended { " (ended)" } else { "" };
    project.ends.map_or_else(|| "-".into(), |ends| format!("{}{note}", date_time_utc(ends)))
}

fn table(projects: &[ProjectInfo]) -> String {
    let row = |project: &ProjectInfo| {
        let [instances, running] = [Resource::Instances, Resource::Running].map(|resource| {
            let limit = project.quota.get(&resource).map(|limit| format!("/{limit}"));
            format!("{}{}", project.usage.of(resource), limit.unwrap_or_default())
        });
        [project.name.clone(), instances, running, end(project), list(&project.templates), list(&project.groups)]
    };
    columns(["Project", "Instances", "Running", "Ends", "Templates", "Groups"], projects.iter().map(row)).join("\n")
}

fn details(project: &ProjectInfo) -> String {
    let ProjectInfo { name, members, groups, templates, networks, pools, .. } = project;
    let lists =
        [("Members", members), ("Groups", groups), ("Templates", templates), ("Networks", networks), ("Pools", pools)];
    let mut lines = Vec::from_iter(lists.map(|(label, names)| format!("{label}: {}", list(names))));
    lines.extend([format!("Ends: {}", end(project)), String::new()]);
    let usage = Resource::ALL.map(|resource| {
        let limit = |quota: &Quota| quota.get(&resource).map_or_else(|| "-".into(), u64::to_string);
        let unit = if matches!(resource, Resource::Memory | Resource::Disk) { " (MiB)" } else { "" };
        let (label, used) = (format!("{}{unit}", resource.as_str()), project.usage.of(resource).to_string());
        [label, used, limit(&project.quota), limit(&project.member_quota)]
    });
    lines.extend(columns(["Resource", "Used", "Limit", "For each member"], usage));
    if !project.instances.is_empty() {
        let or_dash = |name: &Option<String>| name.clone().unwrap_or_else(|| "-".into());
        let rows = project.instances.iter().map(|it| [it.name.clone(), or_dash(&it.member), or_dash(&it.template)]);
        lines.push(String::new());
        lines.extend(columns(["Instance", "Member", "Template"], rows));
    }
    format!("Project {name}\n{}", lines.join("\n"))
}
