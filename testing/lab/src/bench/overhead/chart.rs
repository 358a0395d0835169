//! The ratios as a bar chart. All its texts are constants without markup characters.

use super::report::{Report, SUBJECTS};
use crate::bench::native::describe;

const TITLE: &str = "Speed of a guest, relative to its node";
/// The guests' colours, which also differ in brightness.
const COLOURS: [&str; 2] = ["#1f5fa8", "#e69f00"];
const WIDTH: f64 = 780.0;
const MARGIN: f64 = 20.0;
const PLOT_LEFT: f64 = 290.0;
const PLOT_TOP: f64 = 80.0;
const PLOT_WIDTH: f64 = 420.0;
const ROW_HEIGHT: f64 = 44.0;
const BAR_HEIGHT: f64 = 15.0;
const LINE_HEIGHT: f64 = 19.0;

/// Returns an SVG document.
pub(super) fn draw(report: &Report) -> String {
    let largest = report.rows.iter().flat_map(|row| [row.local.ratio, row.mirrored.ratio]).fold(1.0, f64::max);
    let length = |ratio: f64| ratio / largest * PLOT_WIDTH;
    let bottom = PLOT_TOP + ROW_HEIGHT * report.rows.len() as f64;

    let mut body = text(MARGIN, 26.0, r#"font-size="17" font-weight="bold""#, TITLE);
    for ((name, colour), x) in SUBJECTS[1..].iter().zip(COLOURS).zip([PLOT_LEFT, PLOT_LEFT + 170.0]) {
        body += &bar("key", x, 60.0, BAR_HEIGHT, colour, name);
    }
    for (ratio, label, colour) in [(0.0, "0", "#555"), (0.5, "0.5", "#ddd"), (1.0, "1 (node)", "#555")] {
        let x = PLOT_LEFT + length(ratio);
        body += &format!("<path d=\"M{x:.1} {PLOT_TOP}V{bottom}\" stroke=\"{colour}\"/>\n");
        body += &text(x, bottom + 12.0, r#"text-anchor="middle""#, label);
    }
    for (index, row) in report.rows.iter().enumerate() {
        let y = PLOT_TOP + ROW_HEIGHT * (index as f64 + 0.5);
        body += &text(MARGIN, y, "", &describe(&row.load));
        for ((rate, colour), y) in [&row.local, &row.mirrored].into_iter().zip(COLOURS).zip([y - 8.0, y + 8.0]) {
            body += &bar("bar", PLOT_LEFT, y, length(rate.ratio), colour, &format!("{:.2}", rate.ratio));
        }
    }
    let mut y = bottom + 44.0;
    for (note, style) in report.notes().iter().zip([r#"font-weight="bold""#, "", ""]) {
        body += &text(MARGIN, y, style, note);
        y += LINE_HEIGHT;
    }
    format!(
        r##"<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {WIDTH} {y}" width="{WIDTH}" height="{y}" role="img"
 font-family="sans-serif" font-size="13" fill="#222">
<title>{TITLE}</title>
<rect width="100%" height="100%" fill="#fff"/>
{body}</svg>
"##
    )
}

/// Draws a text whose middle is at the height `y`.
fn text(x: f64, y: f64, attributes: &str, content: &str) -> String {
    format!("<text x=\"{x:.1}\" y=\"{y}\" dy=\".35em\" {attributes}>{content}</text>\n")
}

/// Draws a bar whose middle is at the height `y`, with a label after its end.
fn bar(class: &str, x: f64, y: f64, width: f64, colour: &str, label: &str) -> String {
    let top = y - BAR_HEIGHT / 2.0;
    format!(r#"<rect class="{class}" x="{x}" y="{top}" width="{width:.1}" height="{BAR_HEIGHT}" fill="{colour}"/>"#)
        + &text(x + width + 6.0, y, "", label)
}
