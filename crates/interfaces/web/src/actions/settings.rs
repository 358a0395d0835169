//! Actions on the cluster's settings and defaults.

use model::policy::Spec;
use protocol::op::{ClusterSetParams, OpId, SettingOptions};
use protocol::operation::Operation::Job;
use serde_json::{Value, json};

use super::node_settings::NODE_PARAMETERS;
use crate::client::{Client, Error, items};
use crate::forms::definition::Kind::{Hidden, Number, Settings, Size, Switch};
use crate::forms::definition::{ACTION, Action, Current, Field, Owner, bound, field};
use crate::forms::draft::{Draft, Invalid};
use crate::forms::parameter::{Parameter, parameter};
use crate::values::Values;

pub(super) const ON_CLUSTER: Action = Action { back: "/ui/cluster", ..ACTION };
const MODIFY: Action = Action {
    label: "Change",
    // Many parameters name files or programs.
    owner: Owner::Preferred,
    operation: Job(OpId::ClusterSetParams),
    arguments: "{options}",
    current: Current::Get("/2/info"),
    sends_changes_only: true,
    ..ON_CLUSTER
};

const DEFAULTS: &str = "Changes the defaults, also for existing instances that have no value of their own. Most take effect at a guest's next start.";

const fn parameters(name: &'static str, label: &'static str) -> Field {
    field(name, label, Settings)
        .hint("KEY=VALUE on each line. Delete a line to restore the built-in value.")
        .optional("")
}

/// A setting that has the same name in the form, in the request and in `/2/info`.
macro_rules! setting {
    ($name:ident, $($rest:tt)+) => { setting!(ClusterSetParams.$name, $($rest)+) };
    ($root:ident.$name:ident, $label:literal $(, $kind:expr)?) => {
        bound!(stringify!($name), $label, $($kind,)? $root.$name).current(stringify!($name))
    };
}

/// The largest value that the instance policy allows.
macro_rules! maximum {
    ($name:literal, $label:literal, $kind:expr, $spec:expr) => {
        bound!($name, $label, $kind, ClusterSetParams.ipolicy.minmax??[0].max[&$spec])
    };
}

pub(super) const ALL: &[Action] = &[
    Action {
        id: "cluster-modify",
        effect: "Changes the cluster's settings. In each list, the first is the default.",
        fields: &[
            setting!(enabled_hypervisors, "Hypervisors"),
            setting!(enabled_disk_templates, "Disk templates").option("--enabled-disk-templates"),
            bound!("templates", "Disk templates for new instances", ClusterSetParams.ipolicy.kebab(disk_templates))
                .option("--ipolicy-disk-templates")
                .current("/ipolicy/disk-templates"),
            setting!(mac_prefix, "MAC prefix"),
            setting!(max_running_jobs, "Jobs at a time"),
            setting!(enabled_user_shutdown, "Guests may power themselves off", Switch("yes", "no")),
            setting!(SettingOptions.keep_protection, "Refuse changes that reduce the protection", Switch("yes", "no"))
                .hint("Only an owner can change this."),
            setting!(lease_ms, "Lease (ms)").advanced(),
            setting!(candidate_pool_size, "Master candidates").advanced(),
            setting!(vg_name, "Volume group").optional("None").clears(r#""""#, "").advanced(),
            setting!(file_storage_dir, "Directory for the template file").advanced(),
            setting!(shared_file_storage_dir, "Directory for the template sharedfile")
                .optional("None")
                .clears(r#""""#, "")
                .advanced(),
            NODE_PARAMETERS.current("ndparams"),
        ],
        ..MODIFY
    },
    Action {
        id: "audit-settings",
        effect: "Changes how long the audit trail is kept. A shorter time deletes the older records on all servers.",
        owner: Owner::Required,
        back: "/ui/audit",
        fields: &[
            setting!(SettingOptions.audit_days, "Days to keep the records"),
            setting!(SettingOptions.audit_syslog, "Also send the records to each server's syslog", Switch("yes", "no")),
        ],
        ..MODIFY
    },
    Action {
        id: "cluster-defaults",
        effect: DEFAULTS,
        fields: &[
            parameters("beparams", "Instances")
                .sets(parameter!(ClusterSetParams.beparams))
                .option("-B")
                .current("/beparams/default"),
            parameters("nicparams", "Network interfaces")
                .sets(parameter!(ClusterSetParams.nicparams))
                .option("-N")
                .current("/nicparams/default"),
        ],
        ..MODIFY
    },
    Action {
        id: "cluster-hypervisor",
        effect: DEFAULTS,
        fields: &[parameters("settings", "Hypervisor parameters")
            .sets(parameter!(ClusterSetParams.hvparams))
            .option("-H")
            .current("hvparams")],
        current: Current::Load(|api, values| Box::pin(parameters_of(api, values.get("name")))),
        finish: |values, draft| put_under_name(values, draft, parameter!(ClusterSetParams.hvparams), "-H"),
        ..MODIFY
    },
    Action {
        id: "cluster-disks",
        effect: DEFAULTS,
        fields: &[parameters("settings", "Disk parameters")
            .sets(parameter!(ClusterSetParams.diskparams))
            .option("-D")
            .current("diskparams")],
        current: Current::Load(|api, values| Box::pin(parameters_of(api, values.get("name")))),
        finish: |values, draft| put_under_name(values, draft, parameter!(ClusterSetParams.diskparams), "-D"),
        ..MODIFY
    },
    Action {
        id: "cluster-limits",
        effect: "Sets the size of the largest instance that may be created. Existing instances are not changed.",
        fields: &[
            field("policy", "", Hidden).current("ipolicy"),
            maximum!("vcpus", "vCPUs", Number, Spec::CpuCount).current("/ipolicy/minmax/0/max/cpu-count"),
            maximum!("memory", "Memory (GiB)", Size, Spec::MemorySize).current("/ipolicy/minmax/0/max/memory-size"),
            maximum!("disk", "Disk (GiB)", Size, Spec::DiskSize).current("/ipolicy/minmax/0/max/disk-size"),
        ],
        rereads: true,
        finish: complete_bounds,
        ..MODIFY
    },
];

/// Returns the parameters of the hypervisor or the disk template `name`.
async fn parameters_of(api: &Client, name: &str) -> Result<Value, Error> {
    let info: Value = api.get("/2/info").await?;
    Ok(json!({ "hvparams": info["hvparams"][name], "diskparams": info["diskparams"][name] }))
}

fn put_under_name(values: &Values, draft: &mut Draft, parameter: Parameter, option: &str) -> Result<(), Invalid> {
    let name = values.get("name");
    if let Some(settings) = draft.body.get_mut(parameter.path()) {
        *settings = json!({ name: settings.take() });
    }
    draft.address(option, name);
    Ok(())
}

/// The API replaces the bounds as a whole, so this puts the changed maxima into the current ones.
fn complete_bounds(values: &Values, draft: &mut Draft) -> Result<(), Invalid> {
    let mut policy: Value = serde_json::from_str(values.get("policy")).unwrap_or_default();
    if let (Some(Value::Object(maxima)), Value::Object(changed)) = (
        policy.pointer_mut("/minmax/0/max"),
        parameter!(ClusterSetParams.ipolicy.minmax??[0].max).place(&mut draft.body).take(),
    ) {
        maxima.extend(changed);
    }
    let specs = |specs: &Value| {
        Vec::from_iter(specs.as_object().into_iter().flatten().map(|(key, value)| format!("{key}={value}"))).join(",")
    };
    let ranges = items(&policy["minmax"]).iter();
    let ranges = ranges.map(|range| format!("min:{}/max:{}", specs(&range["min"]), specs(&range["max"])));
    draft.option("--ipolicy-bounds-specs", Vec::from_iter(ranges).join("//"));
    draft.set(parameter!(ClusterSetParams.ipolicy.minmax), json!(items(&policy["minmax"])));
    Ok(())
}
