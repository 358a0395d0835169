//! Formatting for traces.

/// Formats a value for a trace, with data payloads abbreviated.
pub fn brief(what: &impl std::fmt::Debug) -> String {
    let mut text = format!("{what:?}");
    while let Some(at) = text.find("Data(b\"") {
        let end = text[at..].find("\")").map_or(text.len(), |end| at + end + 2);
        let stamp = text[at + 7..end].chars().take(24).collect::<String>();
        text.replace_range(at..end, &format!("<{stamp}>"));
    }
    text.truncate(400);
    text
}
