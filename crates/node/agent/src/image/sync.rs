//! Makes this node's files match the catalogue: deletes removed images and, on a VM-capable node, fetches missing ones.
//!
//! A job that adds an image copies it to the nodes that are up. This loop serves those that were down or joined later.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use model::image::Image;
use tokio::time::Instant;

use super::{Library, Worker, transfer, unpacked};
use crate::blocking;
use crate::member::Member;

/// How often the files are compared with the catalogue.
const SYNC_INTERVAL: Duration = Duration::from_secs(1);
/// The delay after a failure doubles up to this, because each attempt may transfer a whole damaged file.
const MAX_RETRY_DELAY: Duration = Duration::from_secs(300);

/// Runs while this node is a member.
pub async fn run(member: Arc<Member>, library: Arc<Library>) {
    let worker = Worker::new(&member, &library);
    // By SHA-256: when to try again, and the delay that led there.
    let mut retries: BTreeMap<String, (Instant, Duration)> = BTreeMap::new();
    loop {
        guard::next_tick(SYNC_INTERVAL).await;
        let missing = compare(&worker).await;
        let mut listed = BTreeSet::from_iter(member.state().images.values().map(|image| image.sha256.clone()));
        // An operator deletes a damaged file to have it replaced, and its unpacked copies may have that damage.
        listed.retain(|sha256| missing.iter().all(|(_, image)| image.sha256 != *sha256));
        unpacked::delete_unlisted(&worker, listed).await;
        retries.retain(|sha256, _| missing.iter().any(|(_, image)| image.sha256 == *sha256));
        for (name, image) in missing {
            let (due, delay) = retries.get(&image.sha256).copied().unwrap_or((Instant::now(), SYNC_INTERVAL));
            if due > Instant::now() {
                continue;
            }
            match transfer::fetch_listed(&worker, &image, &|_| ()).await {
                Ok(()) => tracing::info!(image = name, "fetched an image of the library"),
                Err(error) => {
                    tracing::warn!(image = name, %error, "cannot fetch an image of the library");
                    let delay = (delay * 2).min(MAX_RETRY_DELAY);
                    retries.insert(image.sha256, (Instant::now() + delay, delay));
                }
            }
        }
    }
}

/// Deletes what the catalogue does not list, and returns what this node lacks.
async fn compare(worker: &Worker) -> Vec<(String, Image)> {
    let (state, files, node) = (worker.log.state(), worker.files().clone(), worker.node);
    blocking(move || {
        files.delete_unlisted(&state);
        let needs_all = state.nodes.get(&node).is_some_and(|node| node.vm_capable);
        let missing = state.images.iter().filter(|(_, image)| needs_all && files.find(image).is_none());
        missing.map(|(name, image)| (name.clone(), image.clone())).collect()
    })
    .await
}
