//! Tables of results, as aligned text or, with `CARDUME_TABLES=markdown`, for `scripts/bench.sh` to copy into the manual.

use std::fmt::Write as _;
use std::ops::RangeInclusive;

const MISSED: &str = "MISSED";

fn is_markdown() -> bool {
    std::env::var_os("CARDUME_TABLES").is_some_and(|format| format == "markdown")
}

/// Formats a heading and rows of the same length. The columns in `numbers` are right-aligned.
pub fn columns(rows: &[impl AsRef<[String]>], numbers: RangeInclusive<usize>) -> String {
    let rows: Vec<&[String]> = rows.iter().map(AsRef::as_ref).collect();
    if is_markdown() { markdown(&rows, numbers) } else { aligned(&rows, numbers) }
}

/// Formats a line that says what the next table shows. No other text reaches the manual.
pub(super) fn caption(text: &str) -> String {
    if is_markdown() { format!("Table: {text}") } else { text.to_owned() }
}

fn aligned(rows: &[&[String]], numbers: RangeInclusive<usize>) -> String {
    let width = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or(0);
    let mut text = String::new();
    for row in rows {
        let mut line = String::new();
        for (column, cell) in row.iter().enumerate() {
            let width = width(column);
            let _ = if numbers.contains(&column) {
                write!(line, "{cell:>width$}  ")
            } else {
                write!(line, "{cell:<width$}  ")
            };
        }
        let _ = writeln!(text, "{}", line.trim_end());
    }
    text
}

/// Leaves out empty columns, and makes missed targets bold.
fn markdown(rows: &[&[String]], numbers: RangeInclusive<usize>) -> String {
    let Some((heading, body)) = rows.split_first() else { return String::new() };
    let is_used = |column: &usize| body.iter().any(|row| !matches!(row[*column].as_str(), "" | "-"));
    let used: Vec<usize> = (0..heading.len()).filter(is_used).collect();
    let mut text = String::new();
    for (index, row) in rows.iter().enumerate() {
        for column in &used {
            let bold = if row[*column].contains(MISSED) { "**" } else { "" };
            let _ = write!(text, "| {bold}{}{bold} ", row[*column].replace(MISSED, "missed"));
        }
        text.push_str("|\n");
        if index == 0 {
            text.extend(used.iter().map(|column| if numbers.contains(column) { "|---:" } else { "|---" }));
            text.push_str("|\n");
        }
    }
    text
}

/// Returns the word for a target.
pub(super) fn verdict(is_met: bool) -> &'static str {
    if is_met { "met" } else { MISSED }
}

/// Formats an upper limit with its verdict.
pub(super) fn at_most(value: f64, limit: f64) -> String {
    format!("at most {limit}: {}", verdict(value <= limit))
}

/// Formats a lower limit with its verdict.
pub(super) fn at_least(value: f64, limit: f64) -> String {
    format!("at least {limit}: {}", verdict(value >= limit))
}

/// Formats a number with at least three digits.
pub(super) fn number(value: f64) -> String {
    match value.abs() {
        large if large >= 100.0 => format!("{value:.0}"),
        middle if middle >= 10.0 => format!("{value:.1}"),
        _ => format!("{value:.2}"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn markdown_has_bold_misses_and_no_empty_column() {
        let (met, missed) = (at_most(2.0, 2.0), at_least(f64::NAN, 0.5));
        let rows = [["Load", "Peer", "Rate", "Target"], ["a", "-", "2", met.as_str()], ["b", "", "-", missed.as_str()]];
        let rows = rows.map(|row| row.map(str::to_owned));
        assert_eq!(
            markdown(&rows.each_ref().map(|row| row.as_slice()), 1..=2),
            "| Load | Rate | Target |\n|---|---:|---|\n| a | 2 | at most 2: met |\n| b | - | **at least 0.5: missed** |\n"
        );
    }
}
