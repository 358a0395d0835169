//! The page of the configuration file, and with it the remote API's side of `cardume config`.

use super::ADD_ADMIN;
use super::security::{Visitor, cluster};

const PAGE: &str = "/ui/cluster/config";

#[test]
fn the_page_applies_only_the_plan_that_it_has_shown_and_with_the_users_rights() {
    let cluster = cluster();
    cluster.ok("node01", &format!("{ADD_ADMIN} && echo secret | cardume user add rita --role read"));
    let [alice, rita] = ["alice", "rita"].map(|jar| Visitor { cluster: &cluster, jar });
    alice.sign_in("user=alice&password=secret");
    rita.sign_in("user=rita&password=secret");
    let export = format!("{PAGE}/export");
    rita.get(&export).is(403, "admin");
    alice.get(&export).is(200, "[instances.vm1]");
    alice.post(PAGE, "text=%0Aha.grace_s = 5").is(200, "line 2: ha: Only root on a node or an owner");

    let file = "text=instances.vm1.notes = \"<b>\"%0Ausers.bob = {role = \"read\", password = \"env:BOB\"}";
    let apply = |revision: &str, secret: &str| {
        alice.post(PAGE, &format!("{file}&apply=yes&revision={revision}&secret-env:BOB={secret}"))
    };
    let shown = alice.post(PAGE, file).is(200, "notes: not set -&gt; &quot;&lt;b&gt;&quot;").value_of("revision");
    cluster.ok("node01", "echo 'instances.vm1.notes = \"other\"' | cardume config apply -f -");
    let shown = apply(&shown, "correct-horse").is(200, "so nothing was applied").value_of("revision");
    apply(&shown, "").is(200, "a secret that you have not given");
    apply(&shown, "correct-horse").is(200, "2 of 2 changes").is(200, "The cluster agrees with the file.");
    Visitor { cluster: &cluster, jar: "bob" }.sign_in("user=bob&password=correct-horse").is(303, "");
}
