//! An owner connects a domain controller and an OpenID Connect provider by forms, and their users sign in.

use super::*;
use crate::directories::*;

const OWNER_PASSWORD: &str = "owner-password";

/// Signs the owner in, with the owner's rights.
fn as_owner(cluster: &Cluster) -> Result<Browser> {
    cluster.ok("node01", &format!("echo {OWNER_PASSWORD} | cardume user add --owner olga"));
    let mut browser = Browser::start(cluster)?;
    browser.sign_in("cluster01", "olga", OWNER_PASSWORD)?;
    browser.open(&format!("{SITE}/owner"))?;
    browser.fill(&[("password", OWNER_PASSWORD)])?;
    browser.follow(SUBMIT)?;
    Ok(browser)
}

/// Forgets the sessions of the cluster and of the provider.
fn forget(browser: &mut Browser) -> Result<()> {
    browser.call("Network.clearBrowserCookies", json!({})).map(drop)
}

fn test_user(browser: &mut Browser, user: &str) -> Result<()> {
    browser.open(&format!("{SITE}/users/directories"))?;
    browser.fill(&[("user", user)])?;
    browser.follow("main form button")
}

/// Reloads a page until it is the sign-in form.
fn wait_for_sign_out(browser: &mut Browser) {
    eventually("the session has ended", || {
        browser.open(&format!("{SITE}/instances")).is_ok()
            && browser.evaluate("location.pathname").is_ok_and(|path| path == "/ui/sign-in")
    });
}

#[test]
fn a_student_of_the_domain_has_a_console_until_the_account_is_disabled() -> Result<()> {
    let cluster = &formed(2, false);
    let _samba = start_samba(cluster);
    cluster.ok("node01", &format!("{ADD_FAKE} -t diskless -n node01 --tags class vm1"));
    cluster.ok("node01", &format!("{ADD_FAKE} -t diskless -n node01 payroll"));
    let browser = &mut as_owner(cluster)?;

    let (url, password) = (format!("ldaps://{}", address(cluster)), samba_password("reader"));
    let server =
        [("directory", "school"), ("urls", &url), ("account", "reader@school.example"), ("password", &password)];
    browser.open(&format!("{SITE}/users/directories"))?;
    open_form(browser, "directory-add-ldap")?;
    send_form(cluster, browser, &server)?;
    browser.wait_for(".notice.bad", "not trusted")?;
    inspect(browser, "directory-form")?;
    send_form(cluster, browser, &[("password", &password), ("fingerprints", &samba_fingerprint(cluster))])?;
    finish(browser, "users/directories")?;
    act(cluster, browser, "users/directories", "directory-edit-ldap", &[("recheck", "1s")])?;
    act(cluster, browser, "users/groups", "user-group-create", &[("group", "class"), ("mapping", "school:3b")])?;
    let grant = [("tag", "class"), ("console", "on"), ("expires", "90d")];
    act(cluster, browser, "users/groups", "user-group-grant", &grant)?;
    act(cluster, browser, "users/groups", "user-group-map", &[("mapping", "school:Staff")])?;
    act(cluster, browser, "users/groups", "user-group-unmap?Staff", &[])?;
    act(cluster, browser, "users/groups", "user-group-edit", &[("members", "olga")])?;
    act(cluster, browser, "users/directories", "directory-import", &[])?;
    act(cluster, browser, "users", "user-expiry?caio", &[("expires", "now")])?;
    inspect(browser, "users-of-a-directory")?;
    browser.open(&format!("{SITE}/users/groups"))?;
    browser.wait_for(".facts", "eva@school")?;
    inspect(browser, "user-groups")?;
    test_user(browser, "ana")?;
    browser.wait_for(".notice.warning", "in no group")?;
    test_user(browser, "bia")?;
    browser.wait_for("table", "operate + Console")?;
    inspect(browser, "directories")?;

    forget(browser)?;
    browser.sign_in("cluster01", "caio@school", &samba_password("caio"))?;
    browser.wait_for(".notice.bad", "has expired")?;
    browser.sign_in("cluster01", "bia@school", &samba_password("bia"))?;
    browser.wait_for("main", "vm1")?;
    ensure!(browser.evaluate("document.body.innerText.includes('payroll')")? == false);
    // The page would reload itself when the session ends.
    browser.open(&format!("{SITE}/assets/icon.svg"))?;
    browser.evaluate(
        "window.socket = new WebSocket('wss://cluster01:5080/ui/instances/vm1/serial/socket');
         socket.onclose = event => window.reason = event.reason; 0",
    )?;
    eventually("the console is open", || cluster.ok("node01", "cardume audit --json").contains("console vm1"));
    ensure!(browser.evaluate("socket.readyState == WebSocket.OPEN")? == true, "{}", browser.evaluate("window.reason")?);
    samba_tool(cluster, "user disable bia");
    browser.wait_until("window.reason == 'The session has ended'")?;
    wait_for_sign_out(browser);
    Ok(())
}

/// Goes to the provider's page.
fn leave(browser: &mut Browser) -> Result<()> {
    forget(browser)?;
    browser.open(&format!("{SITE}/nodes"))?;
    browser.follow("a[href^='/ui/sign-in/sso']")?;
    browser.wait_for("input[name=subject]", "")
}

fn answer(browser: &mut Browser, subject: &str) -> Result<()> {
    browser.evaluate(&format!("document.querySelector('input').value = {}", json!(subject)))?;
    browser.follow("button")
}

#[test]
fn a_sign_in_at_a_provider_survives_a_change_of_master_and_lasts_while_it_is_confirmed() -> Result<()> {
    let cluster = &formed(2, false);
    let ca = make_certificates(cluster);
    let nss = "/tmp/browser/.pki/nssdb";
    cluster.ok("client", &format!("mkdir -p {nss} && certutil -d sql:{nss} -A -t C,, -n provider -i /tmp/ca.crt"));
    let account = |name: &str, group: &str| json!({"preferred_username": name, "groups": [group]});
    set_accounts(
        cluster,
        &json!({"1": account("olga", "staff"), "2": account("olga", "staff"), "3": account("dora", "guests")}),
    );
    let provider = start_provider(cluster);
    let browser = &mut as_owner(cluster)?;

    let issuer = format!("https://{}", address(cluster));
    let client = [("directory", "sso"), ("urls", &issuer), ("account", "cardume"), ("password", "wrong"), ("ca", &ca)];
    browser.open(&format!("{SITE}/users/directories"))?;
    open_form(browser, "directory-add-oidc")?;
    send_form(cluster, browser, &client)?;
    browser.wait_for(".notice.bad", "refuses the client ID or the client secret")?;
    send_form(cluster, browser, &[("password", CLIENT_SECRET)])?;
    finish(browser, "users/directories")?;
    let group = [("group", "staff"), ("role", "read"), ("mapping", "sso:staff")];
    act(cluster, browser, "users/groups", "user-group-create", &group)?;

    leave(browser)?;
    answer(browser, "")?;
    browser.wait_for(".notice.bad", "access_denied")?;
    inspect(browser, "sign-in-with-a-provider")?;
    leave(browser)?;
    answer(browser, "3")?;
    browser.wait_for(".notice.bad", "in no group")?;
    let trial = cluster.run("node01", "cardume directory test sso dora");
    ensure!(
        trial.code() == 1 && trial.stdout.contains("Directory group: sso:guests"),
        "{}{}",
        trial.stdout,
        trial.stderr
    );
    browser.open(&format!("{SITE}/sign-in/sso/return?code=1&state=2"))?;
    browser.wait_for(".notice.bad", "did not begin in this browser")?;
    assert_eq!(sign_in(cluster, "olga@sso", OWNER_PASSWORD).unwrap_err().0, 403);

    leave(browser)?;
    cluster.ok("node02", "cardume cluster master-failover");
    eventually("the master IP has moved", || cluster.ok("node02", "ip -4 address").contains("10.0.0.20/"));
    answer(browser, "1")?;
    browser.wait_for(".account", "olga@sso")?;
    ensure!(browser.evaluate("location.pathname")? == "/ui/nodes");
    // The name is the same, but the subject is another.
    leave(browser)?;
    answer(browser, "2")?;
    browser.wait_for(".account", "olga+2@sso")?;

    // A removed account loses its logins long before the lifetime of an hour.
    let token_of = |user: &str| cluster.ok("node01", &format!("cardume token create {user}@sso ci")).trim().to_owned();
    let status = |token: &str| request(cluster, token, "GET /2/nodes", &json!(null)).0;
    let [first, second] = ["olga", "olga+2"].map(token_of);
    cluster.ok("node01", "cardume directory modify --recheck 1s sso");
    // A late answer has the only valid refresh token.
    cluster.ok("client", "touch /tmp/slow && sleep 4 && rm /tmp/slow && sleep 10");
    assert_eq!([status(&first), status(&second)], [200; 2]);
    // One unusable answer is no failure of the provider.
    let groups = Vec::from_iter((0..2001).map(|number| number.to_string()));
    set_accounts(
        cluster,
        &json!({"1": account("olga", "staff"), "2": {"preferred_username": "olga", "groups": groups}}),
    );
    eventually("the user is logged", || cluster.daemon_log("node02").contains("a user can't be confirmed"));
    ensure!(cluster.run("node01", "sleep 2; cardume status --json | grep -c directory_failing").stdout.trim() == "0");
    set_accounts(cluster, &json!({"1": account("olga", "staff")}));
    wait_for_sign_out(browser);
    assert_eq!([status(&first), status(&second)], [200, 401]);
    // So does one that leaves its group.
    set_accounts(cluster, &json!({"1": account("olga", "guests"), "4": account("eva", "staff")}));
    eventually("the token has stopped working", || status(&first) == 401);
    for user in ["olga", "olga+2"] {
        ensure!(cluster.run("node01", &format!("cardume directory test sso {user}")).code() == 1, "{user}");
    }

    let lifetime = std::time::Duration::from_secs(20);
    cluster.ok("node01", &format!("cardume directory modify --lifetime {}s sso", lifetime.as_secs()));
    leave(browser)?;
    answer(browser, "4")?;
    browser.wait_for(".account", "eva@sso")?;
    // What is tested is that time passes without effect.
    std::thread::sleep(2 * lifetime);
    browser.open(&format!("{SITE}/instances"))?;
    browser.wait_for(".account", "eva@sso")?;

    drop(provider);
    wait_for_sign_out(browser);
    browser.follow("a[href^='/ui/sign-in/sso']")?;
    browser.wait_for(".notice.bad", "does not answer")?;
    browser.sign_in("cluster01", "olga", OWNER_PASSWORD)?;
    browser.wait_for("main", "The directory 'sso' can't be used")
}
