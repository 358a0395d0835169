//! A minimal SVG writer for the demo's drawings.

use std::fmt::Write as _;

/// A drawing of a fixed size in pixels. Later shapes cover earlier ones.
#[derive(Debug)]
pub(super) struct Svg {
    width: f64,
    height: f64,
    body: String,
}

/// The style of a line or outline.
#[derive(Debug, Clone, Copy)]
pub(super) struct Stroke {
    pub colour: &'static str,
    pub width: f64,
    pub dashed: bool,
}

/// The style of a text.
#[derive(Debug, Clone, Copy)]
pub(super) struct Font {
    /// The height in pixels.
    pub size: f64,
    pub bold: bool,
    pub colour: &'static str,
}

/// The point of a text that its coordinates refer to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Anchor {
    Start,
    Middle,
    End,
}

/// A rectangle, in pixels from the upper left corner.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Area {
    pub x: f64,
    pub y: f64,
    pub width: f64,
    pub height: f64,
}

impl Area {
    pub fn right(self) -> f64 {
        self.x + self.width
    }
    pub fn bottom(self) -> f64 {
        self.y + self.height
    }
    pub fn middle(self) -> f64 {
        self.y + self.height / 2.0
    }
}

/// An upper bound on the average character width relative to the font size, since the viewer's fonts are unknown.
const CHAR_WIDTH: f64 = 0.6;
const CHAR_WIDTH_BOLD: f64 = 0.66;

/// Returns an upper bound on the width of a text, in pixels.
pub(super) fn width_of(text: &str, font: Font) -> f64 {
    text.chars().count() as f64 * font.size * if font.bold { CHAR_WIDTH_BOLD } else { CHAR_WIDTH }
}

/// Truncates a text with an ellipsis to fit `max_width`.
pub(super) fn fitted(text: &str, font: Font, max_width: f64) -> String {
    if width_of(text, font) <= max_width {
        return text.to_owned();
    }
    let mut short: String = text.to_owned();
    while short.pop().is_some() {
        let cut = format!("{}…", short.trim_end());
        if width_of(&cut, font) <= max_width {
            return cut;
        }
    }
    String::new()
}

/// Wraps a text at `max_width`, without splitting words.
pub(super) fn lines(text: &str, font: Font, max_width: f64) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    for word in text.split_whitespace() {
        match lines.last_mut() {
            Some(line) if width_of(&format!("{line} {word}"), font) <= max_width => {
                line.push(' ');
                line.push_str(word);
            }
            _ => lines.push(word.to_owned()),
        }
    }
    lines
}

impl Svg {
    pub fn new(width: f64, height: f64) -> Svg {
        Svg { width, height, body: String::new() }
    }

    /// Draws a rounded box. `class` names what it represents.
    pub fn area(&mut self, class: &str, area: Area, radius: f64, fill: &str, stroke: Stroke) {
        let Area { x, y, width, height } = area;
        let (class, stroke) = (escaped(class), attributes(stroke));
        let _ = writeln!(
            self.body,
            r#"<rect class="{class}" x="{x}" y="{y}" width="{width}" height="{height}" rx="{radius}" fill="{fill}" {stroke}/>"#
        );
    }

    pub fn line(&mut self, class: &str, from: (f64, f64), to: (f64, f64), stroke: Stroke) {
        let ((x1, y1), (x2, y2)) = (from, to);
        let (class, stroke) = (escaped(class), attributes(stroke));
        let _ = writeln!(self.body, r#"<line class="{class}" x1="{x1}" y1="{y1}" x2="{x2}" y2="{y2}" {stroke}/>"#);
    }

    /// Draws a cross, which marks a fault.
    pub fn cross(&mut self, x: f64, y: f64, colour: &'static str) {
        const ARM: f64 = 6.0;
        let stroke = Stroke { colour, width: 3.0, dashed: false };
        self.line("cross", (x - ARM, y - ARM), (x + ARM, y + ARM), stroke);
        self.line("cross", (x - ARM, y + ARM), (x + ARM, y - ARM), stroke);
    }

    /// Draws a text on a baseline, truncated to `max_width`.
    pub fn text(&mut self, at: (f64, f64), anchor: Anchor, font: Font, max_width: f64, text: &str) {
        let (x, y) = at;
        let anchor = match anchor {
            Anchor::Start => "start",
            Anchor::Middle => "middle",
            Anchor::End => "end",
        };
        let weight = if font.bold { r#" font-weight="bold""# } else { "" };
        let _ = writeln!(
            self.body,
            r#"<text x="{x}" y="{y}" text-anchor="{anchor}" font-size="{}"{weight} fill="{}">{}</text>"#,
            font.size,
            font.colour,
            escaped(&fitted(text, font, max_width))
        );
    }

    /// Returns the SVG document. `title` is its accessible name.
    pub fn finish(self, title: &str) -> String {
        let Svg { width, height, body } = self;
        format!(
            "<svg xmlns=\"http://www.w3.org/2000/svg\" width=\"{width}\" height=\"{height}\" \
             viewBox=\"0 0 {width} {height}\" role=\"img\" \
             font-family=\"Helvetica, Arial, 'DejaVu Sans', sans-serif\">\n\
             <title>{}</title>\n\
             <rect class=\"ground\" width=\"{width}\" height=\"{height}\" fill=\"#ffffff\"/>\n{body}</svg>\n",
            escaped(title)
        )
    }
}

fn attributes(stroke: Stroke) -> String {
    let dashes = if stroke.dashed { r#" stroke-dasharray="6 4""# } else { "" };
    format!(r#"stroke="{}" stroke-width="{}"{dashes}"#, stroke.colour, stroke.width)
}

/// Escapes a text for XML, replacing characters that XML does not allow.
fn escaped(text: &str) -> String {
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        match character {
            '&' => escaped.push_str("&amp;"),
            '<' => escaped.push_str("&lt;"),
            '>' => escaped.push_str("&gt;"),
            '"' => escaped.push_str("&quot;"),
            '\t' | '\n' | '\r' => escaped.push(' '),
            control if control.is_control() => escaped.push('\u{fffd}'),
            '\u{fffe}' | '\u{ffff}' => escaped.push('\u{fffd}'),
            other => escaped.push(other),
        }
    }
    escaped
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn texts_are_escaped() {
        assert_eq!(escaped("a<b> & \"c\"\n\u{1b}[0m'ü"), "a&lt;b&gt; &amp; &quot;c&quot; \u{fffd}[0m'ü");
    }

    #[test]
    fn texts_are_broken_between_words() {
        let font = Font { size: 10.0, bold: false, colour: "#000000" };
        assert_eq!(lines("one two three  four", font, 60.0), ["one two", "three four"]);
        assert_eq!(lines("toolongforit a b", font, 30.0), ["toolongforit", "a b"]);
        assert_eq!(lines(" ", font, 30.0), [""; 0]);
    }

    #[test]
    fn texts_are_truncated_to_the_available_width() {
        let font = Font { size: 10.0, bold: false, colour: "#000000" };
        assert_eq!(fitted("running", font, 42.0), "running");
        assert_eq!(fitted("ERROR_nodedown", font, 42.0), "ERROR_…");
        assert_eq!(fitted("a name", font, 18.0), "a…");
        assert_eq!(fitted("x", font, 1.0), "");
    }
}
