//! An instance's cloud-init settings.

use data_encoding::BASE64;
use protocol::op::{CloudInitRequest, InstanceSetParams};
use serde_json::json;

use super::instances::MODIFY;
use crate::forms::definition::Kind::{Flag, Hidden, Lines, Paragraphs, Repeated, Secret};
use crate::forms::definition::{Action, Current, Field, bound, field};
use crate::forms::draft::{Draft, Invalid};
use crate::forms::parameter::{Parameter, fixed, parameter};
use crate::i18n::t;
use crate::values::Values;

const DATA: Parameter = parameter!(InstanceSetParams.cloud_init?.user_data).spelt("--user-data");
pub(super) const KEYS: Field = bound!("keys", "SSH public keys", Lines, InstanceSetParams.cloud_init?.ssh_keys)
    .option("--ssh-key")
    .optional("ssh-ed25519 AAAA…");
pub(super) const USERS: Field = bound!("users", "Users", Repeated, InstanceSetParams.cloud_init?.users)
    .option("--user")
    .optional("The image's default user");
pub(super) const PASSWORD: Field =
    field("password", "Password", Secret).optional("").hint("For the first user of a cloud image, at the console.");
pub(super) const USER_DATA: Field = field("user_data", "User data", Paragraphs)
    .derives(&[DATA])
    .optional("")
    .hint("A #cloud-config document or a script. It is stored encrypted, and never shown again.")
    .advanced();

pub(super) const ALL: &[Action] = &[
    Action {
        id: "instance-cloud-init",
        label: "Change cloud-init",
        effect: "Gives {name} these settings at its next start. A removed key works until then, and a removed user stays. With another password or user data, cloud-init repeats the first boot and makes new SSH host keys.",
        fixed: &[fixed!(InstanceSetParams.cloud_init?.enabled = Some(true))],
        arguments: "--cloud-init {options} {name}",
        fields: &[
            USERS.current("/cloud_init/users").clears("[]", "none"),
            KEYS.current("/cloud_init/ssh_keys").clears("[]", "none"),
            PASSWORD,
            field("discard", "Discard the stored password or user data", Flag),
            field("has_user_data", "", Hidden).current("/cloud_init/has_user_data").optional(""),
            USER_DATA,
            bound!("first_boot", "Repeat the first boot", InstanceSetParams.cloud_init?.repeat_first_boot)
                .option("--repeat-first-boot")
                .advanced(),
            bound!("nameservers", "Name servers", InstanceSetParams.cloud_init?.nameservers)
                .option("--nameserver")
                .current("/cloud_init/nameservers")
                .clears("[]", "none")
                .optional("Separated by commas")
                .advanced(),
            bound!("domains", "Search domains", InstanceSetParams.cloud_init?.search_domains)
                .option("--search-domain")
                .current("/cloud_init/search_domains")
                .clears("[]", "none")
                .optional("Separated by commas")
                .advanced(),
            bound!("gateway", "Gateway", InstanceSetParams.cloud_init?.gateway)
                .option("--gateway")
                .current("/cloud_init/gateway")
                .clears(r#""none""#, "none")
                .optional("")
                .hint("For a static address that is in no network.")
                .advanced(),
            bound!("prefix", "Prefix length", InstanceSetParams.cloud_init?.prefix_length)
                .option("--prefix-length")
                .current("/cloud_init/prefix_length")
                .optional("")
                .advanced(),
        ],
        current: Current::Load(|api, values| Box::pin(api.instance(values.get("name"), "cloud_init"))),
        sends_changes_only: true,
        finish: add_user_data,
        ..MODIFY
    },
    Action {
        id: "instance-no-cloud-init",
        label: "Turn off",
        effect: "Deletes the cloud-init settings of {name}, with its user data. From its next start the guest has no cloud-init drive.",
        is_dangerous: true,
        fixed: &[fixed!(InstanceSetParams.cloud_init?.enabled = Some(false))],
        arguments: "--no-cloud-init {name}",
        ..MODIFY
    },
];

/// Adds the user data, or the password as user data, which is how cloud-init takes it.
pub(super) fn add_user_data(values: &Values, draft: &mut Draft) -> Result<(), Invalid> {
    let discards = !values.get("discard").is_empty();
    let user_data = match (values.get("password"), values.get("user_data").trim()) {
        ("", "") if discards => String::new(),
        ("", "") => return Ok(()),
        ("", typed) => typed.replace("\r\n", "\n") + "\n",
        (password, "") => CloudInitRequest::user_data_for(password),
        _ => return Err(Invalid { field: "password", text: t("With user data, set the password there.").into() }),
    };
    let option = if values.get("password").is_empty() { DATA } else { DATA.spelt("--password-file") };
    draft.put(option, json!(BASE64.encode(user_data.as_bytes())), if user_data.is_empty() { "none" } else { "FILE" });
    // Nobody can read the stored data, so its loss would go unnoticed.
    if values.get("has_user_data") == "true" && !discards {
        return Err(Invalid { field: "discard", text: t("Confirm that what is stored will be replaced.").into() });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_password_stays_a_string_and_replaces_user_data_only_on_request() {
        let values = Values::parse(b"password=a%22%0Aruncmd:+x&has_user_data=true");
        let draft = Draft::new(&ALL[0], &values);
        let user_data = BASE64.decode(draft.body["cloud_init"]["user_data"].as_str().unwrap().as_bytes()).unwrap();
        assert_eq!(String::from_utf8(user_data).unwrap().lines().nth(1), Some(r#"password: "a\"\nruncmd: x""#));
        let command = draft.command(&ALL[0], &values);
        assert!(command.contains("--password-file FILE") && !command.contains("runcmd"), "{command}");
        assert_eq!(draft.errors[0].field, "discard");
    }
}
