//! Checks, for tests, that a YAML parser reads the output of `info` commands as it was meant.

use protocol::format::tree;
use protocol::wire::Tree;
use saphyr_parser::{Event, Parser, Span};

/// Parses the text and writes it again. A value that the parser takes for a comment, an alias or a quoted string differs then.
pub fn check(text: &str) {
    let events = Parser::new_from_str(text).map(|event| event.unwrap_or_else(|error| panic!("{error}:\n{text}")));
    // Skips the starts of the stream and of the document.
    let parsed = read(text, &mut events.collect::<Vec<_>>().into_iter().skip(2)).unwrap();
    assert!(!matches!(parsed, Tree::Text(_)), "neither a mapping nor a list:\n{text}");
    assert_eq!(tree(&parsed), text);
}

/// Reads the next node; `None` at the end of a mapping or a list.
fn read<'a>(text: &str, events: &mut impl Iterator<Item = (Event<'a>, Span)>) -> Option<Tree> {
    let (event, span) = events.next()?;
    let mut nodes = std::iter::from_fn(|| read(text, events));
    match event {
        Event::Scalar(value, ..) => Some(Tree::text(value)),
        Event::SequenceStart(..) => {
            let items = nodes.collect();
            let source: String = text.chars().skip(span.start.index()).take_while(|it| *it != '\n').collect();
            // A list on one line is a single value of the tree.
            Some(if source.starts_with('[') { Tree::Text(source) } else { Tree::List(items) })
        }
        Event::MappingStart(..) => Some(Tree::map(std::iter::from_fn(|| match nodes.next()? {
            Tree::Text(key) => Some((key, nodes.next()?)),
            key => panic!("a key is no scalar: {key:?}"),
        }))),
        _ => None,
    }
}

#[test]
fn invalid_yaml_is_detected() {
    check("a: 1\nb: \n  c: x\n  d: \n    - e: \n      f: g\n    - h\ni: [1, 2]\n");
    for wrong in ["a", "a: b: c", "a: 1\n  b: 2", "a: \n    b: 1\n  c: 2", "a: x #y", "a: *b", "a: @b", "- a: x:"] {
        assert!(std::panic::catch_unwind(|| check(wrong)).is_err(), "{wrong:?}");
    }
}
