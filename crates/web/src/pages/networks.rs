//! IP networks.

use maud::html;

use crate::client::{Error, items, text};
use crate::forms::button;
use crate::i18n::t;
use crate::layout::Page;
use crate::session::Session;
use crate::widgets::{Tone, badge, cell, heading, plain, table};

pub async fn list(session: Session) -> Result<Page, Error> {
    let networks = session.api.list("network", "name,network,network6,gateway,free_count,group_list,inst_cnt").await?;
    let rows = networks.iter().map(|network| {
        let (name, groups) = (text(&network["name"]), items(&network["group_list"]));
        let action = |id| button(&session, id, &[("name", &name)]);
        [
            plain(&name),
            html! { (cell(&network["network"])) " " (cell(&network["network6"])) },
            cell(&network["gateway"]),
            html! {
                // Each is the group's name, the NIC mode, the link and the VLAN.
                @for group in groups { span.tag { (cell(&group[0])) ": " (cell(&group[2])) " " (cell(&group[3])) } " " }
                @if groups.is_empty() { (badge((Tone::Warning, t("Not connected")))) }
            },
            cell(&network["inst_cnt"]),
            cell(&network["free_count"]),
            html! {
                (action("network-connect"))
                (action(if groups.is_empty() { "network-remove" } else { "network-disconnect" }))
            },
        ]
    });
    let headings = [t("Name"), t("Subnet"), t("Gateway"), t("Bridge"), t("Instances"), t("Free addresses"), ""];
    let body = html! {
        (heading(t("Networks"), html! {}, button(&session, "network-create", &[])))
        .card {
            (table(headings, rows,
                t("There are no networks. Instances use the default bridge, and get addresses from your DHCP server.")))
        }
    };
    Ok(Page::new(t("Networks"), body).live(5))
}
