//! The warnings of `gnt-cluster verify` about keys and secrets.

use model::State;
use model::secret::was_exposed;
use protocol::agent::Problem;

use crate::term::MasterTerm;

fn warning(node: Option<String>, text: String) -> Problem {
    let (code, kind) = if node.is_some() { ("ENODESECRET", "node") } else { ("ECLUSTERSECRET", "cluster") };
    Problem::warning(code, kind, &node.unwrap_or_default(), text)
}

/// Reports secrets that were stored unencrypted before the upgrade and have not been replaced.
fn exposed(state: &State) -> Vec<Problem> {
    let (Some(cluster), Some(keys)) = (&state.cluster, &state.keys) else {
        let text =
            "secrets are not encrypted yet: every server that is not marked offline has to get the cluster key first";
        return vec![warning(None, text.into())];
    };
    let renew =
        |what: &str, option: &str| warning(None, format!("{what}; run 'cardume cluster renew-crypto {option}'"));
    let mut problems = Vec::new();
    if was_exposed(&cluster.ca_key) {
        let what = "the key of the cluster CA was stored unencrypted, so a witness can pose as any node";
        problems.push(renew(what, "--new-cluster-certificate"));
    } else if keys.verifying.len() > 1 {
        let what = "the replacement of the cluster CA was not finished, and the old one is still trusted";
        problems.push(renew(what, "--new-cluster-certificate"));
    }
    let mut mirrors = state.instances.values().flat_map(|it| &it.disks).filter_map(|disk| disk.mirror.as_ref());
    if keys.drbd.is_none() && mirrors.any(|mirror| mirror.kernel.is_some()) {
        problems.push(renew("the shared secrets of kernel DRBD are stored unencrypted", "--new-cluster-key"));
    }
    for node in state.nodes.values() {
        let options = node.fence.as_ref().map(model::Fence::exposed_credentials).unwrap_or_default();
        if !options.is_empty() {
            let text = format!(
                "the fence agent's {} was stored unencrypted, so a witness may know it; change it on the BMC or PDU, then \
                 run 'cardume ha fence {}' with the new one",
                options.join(", "),
                node.name
            );
            problems.push(warning(Some(node.name.clone()), text));
        }
    }
    problems
}

impl MasterTerm {
    /// Reports secrets that still need replacing, and servers that lack their keys.
    pub(crate) async fn secret_findings(&self) -> Vec<Problem> {
        let state = self.member.state();
        let mut problems = exposed(&state);
        // Dead nodes are reported elsewhere.
        for (id, why) in self.distribute_keys().await.into_iter().filter(|(id, _)| state.live(*id).is_some()) {
            let text =
                format!("it may lack the cluster key, without which it can't be master or use kernel DRBD: {why}");
            problems.push(warning(Some(state.node_name(id)), text));
        }
        problems
    }
}

#[cfg(test)]
mod tests {
    use model::secret::Ciphertext;
    use model::{Fence, Keys, NodeId, Uuid};

    use super::*;

    #[test]
    fn what_a_witness_may_know_is_named_until_it_is_replaced() {
        let encrypted = |was_exposed| Ciphertext { key: Uuid::nil(), was_exposed, data: "AAAA" }.to_string();
        let texts = |was_exposed: bool, verifying: &[&str]| {
            let mut state = query::testing::cluster();
            let verifying = verifying.iter().map(ToString::to_string).collect();
            state.keys = Some(Keys { encryption: Uuid::nil(), drbd: Some(Uuid::nil()), verifying });
            state.cluster.as_mut().unwrap().ca_key = encrypted(was_exposed);
            let options = [("ip".into(), encrypted(true)), ("password".into(), encrypted(was_exposed))].into();
            state.nodes.get_mut(&NodeId(2)).unwrap().fence = Some(Fence { agent: "fence_x".into(), options });
            exposed(&state).into_iter().map(|it| format!("{} {}", it.name, it.text)).collect::<Vec<_>>()
        };
        let [ca, fence] = &texts(true, &["a"])[..] else { panic!() };
        assert!(ca.contains("--new-cluster-certificate") && fence.starts_with("node02 the fence agent's password was"));
        assert!(matches!(&texts(false, &["a", "b"])[..], [it] if it.contains("was not finished")));
        assert_eq!(texts(false, &["b"]), [""; 0]);
    }
}
