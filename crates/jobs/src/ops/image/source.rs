//! What the master checks of an image's source, and what it hides.

use model::limits::{IMAGE_PARENTS, NAME_LENGTH, URL_LENGTH};
use model::{Level, NodeId, State};
use protocol::Failure;
use protocol::op::{ImageSource, upload_id, without_credentials};
use serde_json::Value;

use crate::ops::{find_node, wrong_input, wrong_state};

/// Checks what needs no node, so that a dry run finds it without a download.
pub fn check(state: &State, source: &ImageSource) -> Result<(), Failure> {
    match source {
        ImageSource::Library { name } => state.image(name).map(drop).map_err(|rejection| {
            wrong_input(format!(
                "{rejection}. If a file is meant, check that it exists on the node where you type this"
            ))
        }),
        ImageSource::File { path, checksum, parents, .. } => {
            IMAGE_PARENTS.check(parents.len()).map_err(|limit| wrong_input(format!("The image {limit}")))?;
            source.parents().iter().try_for_each(|parent| check(state, parent))?;
            NAME_LENGTH.check(path.len()).map_err(|limit| wrong_input(format!("The image's path {limit}")))?;
            if !path.starts_with('/') && (upload_id(path).is_none() || state.level < Level::WEB_INTERFACE) {
                return Err(wrong_input(format!("The image's path {path:?} has to be absolute")));
            }
            // The manifest of an OVF package may use SHA-1, and has a checksum for each chunk of a file.
            let is_sha1 = |it: &&str| it.strip_prefix("sha1:").is_some_and(|digits| is_hex(digits, 40));
            checksum.iter().flat_map(|all| all.split(',')).filter(|it| !is_sha1(it)).try_for_each(check_checksum)
        }
        ImageSource::Url { url, checksum } => {
            URL_LENGTH.check(url.len()).map_err(|limit| wrong_input(format!("The image's URL {limit}")))?;
            if !url.starts_with("http://") && !url.starts_with("https://") {
                return Err(wrong_input("The image's URL has to begin with http:// or https://").at("source/url"));
            }
            check_checksum(checksum)
        }
    }
}

fn check_checksum(checksum: &str) -> Result<(), Failure> {
    let (algorithm, digits) = checksum.split_once(':').unwrap_or(("", checksum));
    let is_of =
        |name: &str, length| (algorithm.is_empty() || algorithm.eq_ignore_ascii_case(name)) && is_hex(digits, length);
    if is_of("sha256", 64) || is_of("sha512", 128) {
        return Ok(());
    }
    Err(wrong_input("Invalid checksum: write 'sha256:' and 64 hexadecimal digits, or 'sha512:' and 128")
        .at("source/checksum"))
}

fn is_hex(digits: &str, length: usize) -> bool {
    digits.len() == length && digits.bytes().all(|byte| byte.is_ascii_hexdigit())
}

/// Returns the node that opens an image: a file's own, and otherwise `default`.
pub fn node(state: &State, source: &ImageSource, default: NodeId) -> Result<NodeId, Failure> {
    let ImageSource::File { node: name, .. } = source else { return Ok(default) };
    let id = find_node(state, name)?;
    match &state.nodes[&id] {
        node if node.is_witness() => {
            Err(wrong_input(format!("Node '{name}' is a witness, which reads no images; copy the file to a server")))
        }
        node if node.offline || node.dead => Err(wrong_state(format!("Node '{name}', which has the image, is down"))),
        _ => Ok(id),
    }
}

/// Removes the credentials from the URLs of images in an opcode's JSON.
pub fn conceal_urls(input: &mut Value) {
    match input {
        Value::Object(members) if members.get("from").is_some_and(|from| from == "url") => {
            if let Some(Value::String(url)) = members.get_mut("url") {
                *url = without_credentials(url);
            }
        }
        Value::Object(members) => members.values_mut().for_each(conceal_urls),
        Value::Array(elements) => elements.iter_mut().for_each(conceal_urls),
        _ => {}
    }
}
