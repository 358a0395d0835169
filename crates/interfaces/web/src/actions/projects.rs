//! Projects, templates and classes.

use model::ParamValue;
use model::params::TEMPLATE;
use protocol::op::{
    InstanceCloneMany, InstanceSetParams, OpId, ProjectAssign, ProjectCreateInstance, ProjectRemove, ProjectReset,
    ProjectSettings, project_end_text,
};
use protocol::operation::Operation::Job;
use protocol::projects::ProjectInfo;
use serde_json::{Value, json};

use super::instances::{MODIFY, ON_INSTANCE};
use crate::client::{Client, Error};
use crate::forms::choices::{Choices, unlabelled};
use crate::forms::definition::Kind::{Listed, Number, Size};
use crate::forms::definition::{ACTION, Action, Current, Field, bound};
use crate::forms::parameter::fixed;
use crate::i18n::t;
use crate::pages::projects::{all, one};
use crate::values::Values;

const ON_PROJECT: Action = Action { back: "/ui/projects/{name}", ..ACTION };

const MEMBERS: Field = bound!("members", "Members", ProjectSettings.members).optional("Separated by commas");
const GROUPS: Field = bound!("groups", "Groups of members", ProjectSettings.groups).optional("Separated by commas");
const TEMPLATES: Field = bound!("templates", "Templates", ProjectSettings.templates).optional("Separated by commas");
const ENDS: Field = bound!("ends", "Last day", ProjectSettings.ends)
    .optional("No end")
    .hint("For example 2030-06-30. After that day, in UTC, the instances are stopped.");
const NETWORKS: Field = bound!("networks", "Networks", ProjectSettings.networks).advanced();
const POOLS: Field =
    bound!("pools", "Storage pools", ProjectSettings.pools).optional("Those of the templates").advanced();

const LIMITS: [Field; 12] = [
    bound!("member_instances", "Instances of each member", Number, ProjectSettings.member_instances),
    bound!("member_running", "Running instances of each member", Number, ProjectSettings.member_running),
    bound!("member_memory", "Memory of each member (GiB)", Size, ProjectSettings.member_memory),
    bound!("member_disk", "Disks and snapshots of each member (GiB)", Size, ProjectSettings.member_disk),
    bound!("member_vcpus", "vCPUs of each member", Number, ProjectSettings.member_vcpus).advanced(),
    bound!("member_snapshots", "Snapshots of each member", Number, ProjectSettings.member_snapshots).advanced(),
    bound!("max_instances", "Instances in all", Number, ProjectSettings.max_instances).advanced(),
    bound!("max_running", "Running instances in all", Number, ProjectSettings.max_running).advanced(),
    bound!("max_vcpus", "vCPUs in all", Number, ProjectSettings.max_vcpus).advanced(),
    bound!("max_memory", "Memory in all (GiB)", Size, ProjectSettings.max_memory).advanced(),
    bound!("max_disk", "Disks and snapshots in all (GiB)", Size, ProjectSettings.max_disk).advanced(),
    bound!("max_snapshots", "Snapshots in all", Number, ProjectSettings.max_snapshots).advanced(),
];

/// What a new project has for the first of [`LIMITS`]: see [`model::project::DEFAULT_MEMBER_QUOTA`].
const INITIAL_LIMITS: [&str; 6] = ["5 instances", "No limit", "16 GiB", "No limit", "8 vCPUs", "10 snapshots"];

/// Returns the fields of a form: `first`, and then the limits.
const fn with_limits<const FIRST: usize, const ALL: usize>(first: [Field; FIRST], is_change: bool) -> [Field; ALL] {
    let (mut all, mut index) = ([MEMBERS; ALL], 0);
    while index < ALL {
        all[index] = match index.checked_sub(FIRST) {
            None => first[index],
            Some(limit) if is_change => liftable(LIMITS[limit].optional("No limit")),
            Some(limit) if limit < INITIAL_LIMITS.len() => LIMITS[limit].optional(INITIAL_LIMITS[limit]),
            Some(limit) => LIMITS[limit].optional("No limit"),
        };
        index += 1;
    }
    all
}

const fn liftable(field: Field) -> Field {
    field.current(field.name).clears(r#""none""#, "none")
}

const fn emptiable(field: Field) -> Field {
    field.current(field.name).clears("[]", "")
}

const OF_ADDITION: [Field; 19] = with_limits(
    [
        bound!("project", "Name", ProjectSettings.project_name).new_name(),
        GROUPS,
        MEMBERS,
        TEMPLATES,
        ENDS,
        NETWORKS.optional("A new private network"),
        POOLS,
    ],
    false,
);
const OF_CHANGE: [Field; 18] = with_limits(
    [
        emptiable(GROUPS),
        emptiable(MEMBERS),
        emptiable(TEMPLATES),
        liftable(ENDS),
        emptiable(NETWORKS.optional("None")),
        emptiable(POOLS),
    ],
    true,
);

const PROJECT: Field =
    bound!("project", "Project", Listed(|api, _| Box::pin(projects(api))), InstanceCloneMany.project)
        .option("--project");
const PREFIX: Field = bound!("prefix", "Beginning of their names", InstanceCloneMany.prefix).new_name();
const START: Field = bound!("start", "Start them when they are ready", InstanceCloneMany.start).option("--start");
const CLONE_MANY: Action =
    Action { operation: Job(OpId::InstanceCloneMany), arguments: "{options} {name} {prefix}", ..ACTION };

pub(super) const ALL: &[Action] = &[
    Action {
        id: "project-create",
        label: "Add project",
        effect: "Its members create and use instances of their own, within its quotas, and see nothing else.",
        operation: Job(OpId::ProjectAdd),
        arguments: "{options} {project}",
        fields: &OF_ADDITION,
        back: "/ui/projects/{project}",
        ..ACTION
    },
    Action {
        id: "project-modify",
        label: "Change",
        effect: "Changes the project {name}. A lower quota stops and removes nothing.",
        operation: Job(OpId::ProjectSetParams),
        fields: &OF_CHANGE,
        current: Current::Load(|api, values| Box::pin(settings(api, values))),
        sends_changes_only: true,
        ..ON_PROJECT
    },
    Action {
        id: "project-reset",
        label: "Reset",
        effect: "Replaces the clones in {name} by new ones of their templates. Their data and their snapshots are lost.",
        is_dangerous: true,
        has_preview: true,
        operation: Job(OpId::ProjectReset),
        arguments: "-f {options} {name}",
        fields: &[bound!("member", "Member", ProjectReset.member).optional("All members")],
        ..ON_PROJECT
    },
    Action {
        id: "project-remove",
        label: "Remove",
        effect: "Removes the project {name} and all its instances, with their data.",
        is_dangerous: true,
        has_preview: true,
        operation: Job(OpId::ProjectRemove),
        fixed: &[fixed!(ProjectRemove.with_instances = true)],
        arguments: "-f --instances {name}",
        back: "/ui/projects",
        ..ACTION
    },
    Action {
        id: "project-instance-create",
        label: "Create instance",
        effect: "Creates an instance in {name}, as a copy of a template or of one of your instances.",
        operation: Job(OpId::ProjectCreateInstance),
        arguments: "{options} {name} {source} {instance}",
        fields: &[
            bound!("instance", "Name", ProjectCreateInstance.instance_name)
                .new_name()
                .hint("One word of letters and digits."),
            bound!(
                "source",
                "Copy of",
                Listed(|api, values| Box::pin(offered(api, values, sources))),
                ProjectCreateInstance.source_name
            ),
            bound!("start", "Start it when it is ready", ProjectCreateInstance.start),
            bound!("vcpus", "vCPUs", ProjectCreateInstance.vcpus).optional("As in the original").advanced(),
            bound!("memory", "Memory (GiB)", Size, ProjectCreateInstance.memory)
                .optional("As in the original")
                .advanced(),
            bound!(
                "network",
                "Network",
                Listed(|api, values| Box::pin(offered(api, values, |project| project.networks))),
                ProjectCreateInstance.network
            )
            .optional("Automatic")
            .advanced(),
            bound!(
                "pool",
                "Storage pool",
                Listed(|api, values| Box::pin(offered(api, values, |project| project.pools))),
                ProjectCreateInstance.pool
            )
            .optional("Automatic")
            .advanced(),
        ],
        ..ON_PROJECT
    },
    Action {
        id: "instance-clone-many",
        label: "Make several clones",
        effect: "Creates numbered copies of {name}, and spreads them over the servers.",
        fields: &[
            PREFIX,
            bound!("count", "Number of clones", InstanceCloneMany.count).option("--count"),
            PROJECT.optional("None"),
            bound!("tags", "Tags", InstanceCloneMany.tags).option("--tags").optional("Separated by commas"),
            START,
        ],
        back: "/ui/instances",
        ..CLONE_MANY
    },
    Action {
        id: "instance-clone-class",
        label: "Clone for a class",
        effect: "Gives each member of a project a copy of {name}, with its console. Members who have that copy keep it.",
        fixed: &[fixed!(InstanceCloneMany.each_member = true)],
        arguments: "--each-member {options} {name} {prefix}",
        fields: &[PROJECT, PREFIX, START],
        back: "/ui/projects/{project}",
        ..CLONE_MANY
    },
    Action {
        id: "instance-assign",
        label: "Assign to a project",
        effect: "Counts {name} against the quotas of a project. Its member gets its console, and can remove it.",
        operation: Job(OpId::ProjectAssign),
        arguments: "{options} {name} {project}",
        fields: &[
            bound!("project", "Project", Listed(|api, _| Box::pin(projects_or_none(api))), ProjectAssign.project_name),
            bound!("member", "Member", ProjectAssign.member).optional("None"),
        ],
        ..ON_INSTANCE
    },
    Action {
        id: "instance-template-on",
        label: "Make a template",
        effect: "Afterwards {name} cannot be started, and projects can offer it to their members.",
        fixed: &[fixed!(InstanceSetParams.beparams[TEMPLATE] = Some(ParamValue::Bool(true)))],
        arguments: "-B template=yes {name}",
        ..MODIFY
    },
    Action {
        id: "instance-template-off",
        label: "Make an ordinary instance",
        effect: "Afterwards {name} can be started, and no member of a project can clone it.",
        fixed: &[fixed!(InstanceSetParams.beparams[TEMPLATE] = Some(ParamValue::Bool(false)))],
        arguments: "-B template=no {name}",
        ..MODIFY
    },
];

async fn projects(api: &Client) -> Result<Choices, Error> {
    Ok(unlabelled(all(api).await?.into_iter().map(|project| project.name).collect()))
}

async fn projects_or_none(api: &Client) -> Result<Choices, Error> {
    Ok(projects(api).await?.into_iter().chain([(model::project::NONE.to_owned(), t("None").to_owned())]).collect())
}

async fn offered(api: &Client, values: &Values, names: fn(ProjectInfo) -> Vec<String>) -> Result<Choices, Error> {
    Ok(unlabelled(names(one(api, values.get("name")).await?)))
}

/// Only an admin's report has members, and an admin's instance has no member whose instances it could copy.
fn sources(project: ProjectInfo) -> Vec<String> {
    let is_member = project.members.is_empty() && project.groups.is_empty();
    let own = project.instances.into_iter().filter(|instance| is_member && instance.member.is_some());
    project.templates.into_iter().chain(own.map(|instance| instance.name)).collect()
}

/// Returns a project's settings under the names of their fields.
async fn settings(api: &Client, values: &Values) -> Result<Value, Error> {
    let project = one(api, values.get("name")).await?;
    let mut settings = json!(project);
    settings["ends"] = json!(project.ends.map(project_end_text));
    for (scope, quota) in [("max", &project.quota), ("member", &project.member_quota)] {
        for (resource, limit) in quota {
            settings[format!("{scope}_{}", resource.as_str())] = json!(limit);
        }
    }
    Ok(settings)
}
