//! Formatting drives, and adding a share.

use super::*;
use crate::formatting::{plugged, with_smb_stand_in};

#[test]
fn an_owner_makes_a_pool_and_a_backup_disk_and_adds_a_share() -> Result<()> {
    let cluster = &formed(1, false);
    plugged(cluster, "node01", "NEW", "2G");
    let used = plugged(cluster, "node01", "USED", "1G");
    cluster.ok("node01", &format!("mkfs.ext4 -q -L '<b>Photos' {} 16M", used.device));
    with_smb_stand_in(cluster, "node01");
    let browser = &mut signed_in_as_owner(cluster)?;

    visit(browser, "storage")?;
    browser.follow("a[href='/ui/drives']")?;
    shows(browser, "main table", "ext4 '<b>Photos'")?;
    look(browser, "drives")?;
    perform(cluster, browser, "drives", "drive-pool?node=node01&drive=NEW", &[("pool", "hdd")])?;
    cluster.ok("node01", "mountpoint /srv/cardume/hdd");

    visit(browser, "drives")?;
    open_form(browser, "drive-backup")?;
    browser.follow(SUBMIT)?;
    shows(browser, "main", "Nothing was changed")?;
    perform(cluster, browser, "drives", "drive-backup", &[("erase", "USED")])?;

    let key = [("key_file", "a key"), ("key_again", "a key")];
    visit(browser, "drives")?;
    browser.follow("a[href^='/ui/do/target-disk']")?;
    browser.fill(&[&[("target", "disk")][..], &key].concat())?;
    browser.follow(SUBMIT)?;
    shows(browser, "main", "node01:UUID=")?;

    visit(browser, "backups")?;
    open_form(browser, "target-share")?;
    look(browser, "target-share")?;
    let share = [("target", "nas"), ("host", "nas"), ("share", "backups"), ("user", "ana"), ("password", "se,cret")];
    browser.fill(&[&share[..], &key].concat())?;
    browser.follow(SUBMIT)?;
    shows(browser, "main", "smb://ana@nas/backups/cardume")?;
    Ok(())
}
