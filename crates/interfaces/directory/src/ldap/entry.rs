//! What the attributes of an LDAP entry mean, and the filters that find one.

use std::collections::BTreeMap;

use data_encoding::HEXLOWER;
use ldap3::{SearchEntry, ldap_escape};
use model::Timestamp;
use model::directory::{Directory, DirectoryKind};

/// The attributes of a user that are read, besides the name. A server ignores those that it does not know.
pub(super) const USER_ATTRIBUTES: &str = "objectGUID objectSid primaryGroupID userAccountControl accountExpires \
                                          nsUniqueId entryUUID uid nsAccountLock pwdAccountLockedTime";
/// The bit ACCOUNTDISABLE of `userAccountControl`.
const DISABLED: i64 = 2;
/// Seconds from 1601, when the times of Active Directory begin, to 1970.
const WINDOWS_EPOCH_S: i64 = 11_644_473_600;

pub(super) struct Entry {
    pub dn: String,
    /// By the name in lower case.
    attributes: BTreeMap<String, Vec<Vec<u8>>>,
}

impl From<SearchEntry> for Entry {
    /// The library sorts a binary value among the texts whenever it happens to be valid UTF-8.
    fn from(entry: SearchEntry) -> Self {
        let as_bytes = |values: Vec<String>| Vec::from_iter(values.into_iter().map(String::into_bytes));
        let all = entry.attrs.into_iter().map(|(name, values)| (name, as_bytes(values))).chain(entry.bin_attrs);
        Self { dn: entry.dn, attributes: all.map(|(name, values)| (name.to_ascii_lowercase(), values)).collect() }
    }
}

impl Entry {
    fn values(&self, name: &str) -> &[Vec<u8>] {
        self.attributes.get(&name.to_ascii_lowercase()).map_or(&[], Vec::as_slice)
    }

    pub fn texts<'a>(&'a self, name: &str) -> impl Iterator<Item = &'a str> + use<'a> {
        self.values(name).iter().filter_map(|value| str::from_utf8(value).ok())
    }

    pub fn text(&self, name: &str) -> Option<&str> {
        self.texts(name).next()
    }

    fn number(&self, name: &str) -> Option<i64> {
        self.text(name)?.parse().ok()
    }

    /// Whether the server has sent only a part of an attribute, as Active Directory does above 1,500 values.
    pub fn is_partial(&self) -> bool {
        self.attributes.keys().any(|name| name.contains(";range="))
    }

    /// Returns what survives a rename or a move, and is never given to another entry.
    pub fn id(&self, kind: DirectoryKind) -> Option<String> {
        match kind {
            DirectoryKind::Ad => self.values("objectGUID").first().map(|guid| HEXLOWER.encode(guid)),
            // 389 Directory Server has always had the first, and adds the second to old entries at an upgrade.
            DirectoryKind::Ldap | DirectoryKind::Oidc => {
                self.text("nsUniqueId").or(self.text("entryUUID")).map(str::to_owned)
            }
        }
    }

    /// A lockout after wrong passwords does not count, because anyone can cause one. Returns `None` if the account of
    /// the cluster may not read the answer.
    pub fn is_disabled(&self, kind: DirectoryKind, now: Timestamp) -> Option<bool> {
        if kind != DirectoryKind::Ad {
            let is_locked = self.text("nsAccountLock").is_some_and(|value| value.eq_ignore_ascii_case("true"));
            return Some(is_locked || self.text("pwdAccountLockedTime") == Some("000001010000Z"));
        }
        let expires = self.number("accountExpires").filter(|ticks| *ticks != 0);
        let has_expired = expires.is_some_and(|ticks| ticks / 10_000_000 - WINDOWS_EPOCH_S <= now.seconds());
        Some(has_expired || self.number("userAccountControl")? & DISABLED != 0)
    }

    /// Returns the name by which a group is mapped: one that no other group of the directory can have. A distribution
    /// group of Active Directory has none, because it gives no rights there either, and users can often join it.
    pub fn group_name(&self, kind: DirectoryKind) -> Option<&str> {
        match kind {
            DirectoryKind::Ad => {
                self.text("sAMAccountName").filter(|_| self.number("groupType").is_some_and(|it| it < 0))
            }
            DirectoryKind::Ldap | DirectoryKind::Oidc => Some(&self.dn),
        }
    }

    /// Returns the filter for the groups that have this user as a member.
    pub fn direct_groups(&self) -> String {
        // No group lists the users whose primary group it is. Its SID is the user's with another last part.
        let primary = || {
            let (domain, _) = self.values("objectSid").first()?.split_last_chunk::<4>()?;
            let relative = u32::try_from(self.number("primaryGroupID")?).ok()?;
            Some(equals_bytes("objectSid", &[domain, &relative.to_le_bytes()[..]].concat()))
        };
        let by_name =
            self.text("uid").filter(|_| self.values("objectSid").is_empty()).map(|uid| equals("memberUid", uid));
        format!("(|{}{}{})", containing([&self.dn]), primary().unwrap_or_default(), by_name.unwrap_or_default())
    }
}

/// Every value in a filter goes through this function or through [`equals_bytes`].
pub(super) fn equals(attribute: &str, value: &str) -> String {
    format!("({attribute}={})", ldap_escape(value))
}

fn equals_bytes(attribute: &str, value: &[u8]) -> String {
    format!("({attribute}={})", String::from_iter(value.iter().map(|byte| format!("\\{byte:02x}"))))
}

/// Returns the filter for the groups that have one of these entries as a member.
pub(super) fn containing<'a>(members: impl IntoIterator<Item = &'a String>) -> String {
    let alternatives = members.into_iter().flat_map(|dn| [equals("member", dn), equals("uniqueMember", dn)]);
    format!("(|{})", String::from_iter(alternatives))
}

pub(super) fn name_attribute(directory: &Directory) -> &str {
    directory.name_attribute.as_deref().unwrap_or(if directory.kind == DirectoryKind::Ad {
        "sAMAccountName"
    } else {
        "uid"
    })
}

/// Returns the filter for the users who also match `condition`.
pub(super) fn users(directory: &Directory, condition: &str) -> String {
    let class = match directory.kind {
        // Computers are of the class `user` too.
        DirectoryKind::Ad => "(objectClass=user)(!(objectClass=computer))",
        DirectoryKind::Ldap | DirectoryKind::Oidc => "(|(objectClass=person)(objectClass=posixAccount))",
    };
    format!("(&{class}{}{condition})", directory.filter.as_deref().unwrap_or_default())
}

pub(super) fn named(directory: &Directory, name: &str) -> String {
    let own = equals(name_attribute(directory), name);
    if directory.kind == DirectoryKind::Ad { format!("(|{own}{})", equals("userPrincipalName", name)) } else { own }
}

/// The reverse of [`Entry::id`].
pub(super) fn with_id(kind: DirectoryKind, id: &str) -> String {
    match kind {
        DirectoryKind::Ad => equals_bytes("objectGUID", &HEXLOWER.decode(id.as_bytes()).unwrap_or_default()),
        DirectoryKind::Ldap | DirectoryKind::Oidc => {
            format!("(|{}{})", equals("nsUniqueId", id), equals("entryUUID", id))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(attributes: &[(&str, &[u8])]) -> Entry {
        let attributes = attributes.iter().map(|(name, value)| (name.to_ascii_lowercase(), vec![value.to_vec()]));
        Entry { dn: "CN=Lima\\, Ana (3b),DC=example".into(), attributes: attributes.collect() }
    }

    #[test]
    fn no_value_changes_the_shape_of_a_filter() {
        assert_eq!(equals("uid", "*)(uid=a\\\0"), r"(uid=\2a\29\28uid=a\5c\00)");
        let ana = entry(&[("objectSid", b"\x01(*\x51\x04\0\0"), ("primaryGroupID", b"513")]);
        let filter = ana.direct_groups();
        assert!(filter.contains(r"(member=CN=Lima\5c, Ana \283b\29,DC=example)"), "{filter}");
        assert!(filter.ends_with(r"(objectSid=\01\28\2a\01\02\00\00))"), "{filter}");
        assert!(ldap3::parse_filter(&filter).is_ok(), "{filter}");
    }

    #[test]
    fn an_account_is_disabled_by_its_flag_or_its_expiry() {
        let now = Timestamp(0).plus_seconds(1_800_000_000);
        let ad = |control: &str, expires: &str| {
            let user = entry(&[("userAccountControl", control.as_bytes()), ("accountExpires", expires.as_bytes())]);
            user.is_disabled(DirectoryKind::Ad, now)
        };
        assert_eq!(
            [ad("512", "0"), ad("66048", "9223372036854775807"), ad("512", "134444736010000000")],
            [Some(false); 3]
        );
        assert_eq!([ad("514", "0"), ad("512", "134444736000000000")], [Some(true); 2]);
        assert_eq!(ad("", "0"), None);
        let locked =
            |time: &str| entry(&[("pwdAccountLockedTime", time.as_bytes())]).is_disabled(DirectoryKind::Ldap, now);
        assert_eq!([locked("000001010000Z"), locked("20270108120000Z")], [Some(true), Some(false)]);
    }

    #[test]
    fn an_id_is_the_same_whether_or_not_its_bytes_are_text() {
        let attrs = [("objectGUID".to_owned(), vec!["0123456789abcdef".to_owned()])].into();
        let user = Entry::from(SearchEntry { dn: String::new(), attrs, bin_attrs: Default::default() });
        assert_eq!(user.id(DirectoryKind::Ad).unwrap(), HEXLOWER.encode(b"0123456789abcdef"));
    }
}
