//! What instances use: the figures by which their list is ranked, and a guest's file systems.

use clap::ValueEnum as _;
use maud::{Markup, html};
use protocol::usage::{GuestFileSystem, Ranking};
use serde_json::Value;

use crate::i18n::t;
use crate::widgets::{Tone, badge, bytes, card, number, plain, size, table};

/// Returns the figures of a list that is ranked by `chosen`. Space costs a look at every disk, so it is not always shown.
pub fn columns(chosen: Ranking) -> Vec<Ranking> {
    Ranking::value_variants().iter().copied().filter(|it| *it != Ranking::Space || *it == chosen).collect()
}

pub fn title(ranking: Ranking) -> &'static str {
    match ranking {
        Ranking::Cpu => t("Busy CPUs"),
        Ranking::Io => t("Disk I/O"),
        Ranking::Iops => "IOPS",
        Ranking::Latency => t("Latency"),
        Ranking::Network => t("Network"),
        Ranking::Space => t("Allocated"),
    }
}

/// Returns each ranking's value in a query string, and its label.
pub fn choices() -> impl Iterator<Item = (String, &'static str)> {
    let label = |ranking: Ranking| match ranking {
        Ranking::Cpu => t("Most CPU first"),
        Ranking::Io => t("Most disk I/O first"),
        Ranking::Iops => t("Most IOPS first"),
        Ranking::Latency => t("Highest latency first"),
        Ranking::Network => t("Most traffic first"),
        Ranking::Space => t("Most disk space first"),
    };
    Ranking::value_variants()
        .iter()
        .filter_map(move |it| Some((it.to_possible_value()?.get_name().to_owned(), label(*it))))
}

/// Formats one of an instance's query fields.
pub fn figure(ranking: Ranking, details: &Value) -> String {
    let value = &details[ranking.field()];
    let Some(figure) = value.as_f64() else { return "–".into() };
    match ranking {
        Ranking::Cpu => number(figure, 2),
        Ranking::Io | Ranking::Network => format!("{}/s", bytes(figure)),
        Ranking::Iops => number(figure, 0),
        Ranking::Latency => format!("{}\u{a0}ms", number(figure, 2)),
        Ranking::Space => size(value),
    }
}

pub fn file_systems(details: &Value) -> Markup {
    let all: Vec<GuestFileSystem> = serde_json::from_value(details["guest_filesystems"].clone()).unwrap_or_default();
    if all.is_empty() {
        return Markup::default();
    }
    let rows = all.iter().map(|it| {
        let percent = format!("{}\u{a0}%", it.used_percent());
        [
            plain(&it.mount_point),
            html! { span.muted { (it.kind) } },
            plain(bytes(it.total_bytes as f64)),
            html! {
                (bytes(it.used_bytes as f64)) " "
                @if it.used_percent() >= GuestFileSystem::FULL_PERCENT { (badge((Tone::Warning, &percent))) }
                @else { span.muted { "(" (percent) ")" } }
            },
        ]
    });
    let table = table([t("Mount point"), t("File system"), t("Size"), t("Used")], rows, "");
    html! { #file-systems { (card(t("Guest's file systems"), Markup::default(), table)) } }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn a_guests_words_stay_text_and_an_unknown_figure_is_not_zero() {
        let full = json!({"mount_point": "/<b>", "type": "<i>", "used_bytes": 99, "total_bytes": 100});
        let details = json!({"guest_filesystems": [full], "load.io": 0, "load.network": null});
        let card = file_systems(&details).0;
        assert!(card.contains("/&lt;b&gt;") && card.contains("&lt;i&gt;") && card.contains("badge warning"), "{card}");
        assert_eq!([Ranking::Io, Ranking::Network].map(|it| figure(it, &details)), ["0\u{a0}B/s", "–"]);
    }
}
