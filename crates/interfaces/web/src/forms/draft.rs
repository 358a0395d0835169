//! Turns the values of a form into an API request and the equivalent command line.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::current::{changed_settings, is_unchanged, original};
use super::definition::{ARGUMENT, Action, Field, Kind};
use super::parameter::Parameter;
use crate::i18n::t;
use crate::values::{Values, encode};

/// An error, and the name of the field that it is shown at; empty for the whole form.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Invalid {
    pub field: &'static str,
    pub text: String,
}

/// The body of a request and the options of its command line.
#[derive(Debug, Default)]
pub struct Draft {
    pub body: Value,
    options: Vec<(String, Option<String>)>,
    /// The values that are missing or malformed. The rest is filled in, for the command line of an unfinished form.
    pub errors: Vec<Invalid>,
}

impl Draft {
    pub fn new(action: &Action, values: &Values) -> Self {
        let mut draft = Self { body: json!({}), ..Self::default() };
        action.fixed.iter().for_each(|fixed| draft.set(fixed.parameter, (fixed.value)()));
        for field in
            action.fields.iter().filter(|field| !action.sends_changes_only || !is_unchanged(values, field.name))
        {
            let typed: &str = match field.kind {
                Kind::Settings => &changed_settings(values, field.name),
                _ => values.get(field.name),
            };
            if let Err(text) = draft.add(field, typed) {
                draft.errors.push(Invalid { field: field.name, text: text.to_owned() });
            }
            if field.sends_difference {
                draft.add_difference(field, values);
            }
        }
        let finished = (action.finish)(values, &mut draft);
        draft.errors.extend(finished.err());
        // The API refuses a parameter that is both in the path and in the body.
        action.row_route().iter().flat_map(|route| route.parameters).for_each(|path| draft.remove(path));
        draft
    }

    fn add(&mut self, field: &Field, typed: &str) -> Result<(), &'static str> {
        let text = if matches!(field.kind, Kind::Secret) { typed } else { typed.trim() };
        let option = field.parameter.option();
        if let Kind::Flag = field.kind {
            self.set(field.parameter, json!(!text.is_empty()));
            if text.is_empty() != field.preset().is_empty() && !option.is_empty() {
                self.flag(option.trim_end_matches('='));
            }
            return Ok(());
        }
        if let Kind::Switch(on, off) = field.kind {
            self.put(field.parameter, json!(!text.is_empty()), if text.is_empty() { off } else { on });
            return Ok(());
        }
        if text.is_empty() {
            if let Some((json, shown)) = field.cleared {
                self.put(field.parameter, serde_json::from_str(json).unwrap_or_default(), shown);
            }
            return field.if_empty.map(drop).ok_or(t("This is required."));
        }
        let list = |separator| text.split(separator).map(str::trim).filter(|it| !it.is_empty()).collect::<Vec<_>>();
        let (value, shown) = match field.kind {
            Kind::SecretLines => (json!(text.replace('\r', "") + "\n"), "FILE".into()),
            Kind::Secret | Kind::Key => (json!(text), field.name.to_uppercase()),
            Kind::Words => (json!(list(',')), list(',').join(",")),
            Kind::Repeated => {
                self.set(field.parameter, json!(list(',')));
                list(',').into_iter().for_each(|word| self.option(&option, word.into()));
                return Ok(());
            }
            Kind::Lines => (json!(list('\n')), "FILE".into()),
            Kind::Paragraphs => (json!(text.replace('\r', "")), text.replace('\r', "")),
            Kind::Settings => {
                let pairs: Option<Vec<_>> = list('\n').into_iter().map(|line| line.split_once('=')).collect();
                let pairs = pairs.ok_or(t("Enter one KEY=VALUE on each line."))?;
                let pairs = pairs.into_iter().map(|(key, value)| (key.trim(), value.trim()));
                let shown = pairs.clone().map(|(key, value)| format!("{key}={}", value.replace(',', "\\,")));
                (pairs.collect::<Value>(), Vec::from_iter(shown).join(","))
            }
            Kind::Number => (json!(text.parse::<u32>().map_err(|_| t("Enter a whole number."))?), text.into()),
            Kind::Size => mib(text)
                .map(|mib| (json!(mib), size_option(mib)))
                .ok_or(t("Enter a size in GiB, such as 2 or 0.5."))?,
            Kind::Duration => (json!(seconds(text).ok_or(t("Enter a time such as 30m, 12h or 7d."))?), text.into()),
            _ => (json!(text), text.into()),
        };
        self.put(field.parameter, value, &shown);
        Ok(())
    }

    fn add_difference(&mut self, field: &Field, values: &Values) {
        let [old, new] = [original(values, field.name).unwrap_or_default(), values.get(field.name)]
            .map(|text| BTreeSet::from_iter(text.split(',').map(str::trim).filter(|word| !word.is_empty())));
        for (parameter, words) in field.derived.iter().zip([&new - &old, &old - &new]) {
            if !words.is_empty() {
                self.put(*parameter, json!(words), &Vec::from_iter(words).join(","));
            }
        }
    }

    /// Sets a parameter of the body.
    pub fn set(&mut self, parameter: Parameter, value: Value) {
        if !parameter.path().is_empty() {
            *parameter.place(&mut self.body) = value;
        }
    }

    /// Sets a parameter, and gives its option the value `shown`.
    pub fn put(&mut self, parameter: Parameter, value: Value, shown: &str) {
        self.set(parameter, value);
        self.option(&parameter.option(), shown.into());
    }

    pub fn put_text(&mut self, parameter: Parameter, text: &str) {
        self.put(parameter, json!(text), text);
    }

    /// Takes a field out of the request and the command line again. Its parameter must not be nested.
    pub fn omit(&mut self, field: &Field) {
        self.remove(&field.parameter.path());
        self.options.retain(|(flag, _)| *flag != field.parameter.option());
    }

    fn remove(&mut self, key: &str) {
        if let Some(body) = self.body.as_object_mut() {
            body.remove(key);
        }
    }

    /// Puts a device's identifier in front of an option's settings: `--net vlan=7` becomes `--net ID:vlan=7`.
    pub fn address(&mut self, flag: &str, device: &str) {
        match self.options.iter_mut().find(|(known, _)| known == flag) {
            Some((_, Some(list))) => *list = format!("{device}:{list}"),
            _ => self.options.push((flag.into(), Some(device.to_owned()))),
        }
    }

    /// Adds an option that takes no value.
    pub fn flag(&mut self, option: &str) {
        self.options.push((option.into(), None));
    }

    /// Adds an option; see [`Parameter::option`]. Keys of the same option are joined, and share a prefix such as `0:`.
    pub fn option(&mut self, option: &str, value: String) {
        let Some((flag, key)) = option.split_once(' ') else {
            self.options.extend((!option.is_empty()).then(|| (option.into(), Some(value))));
            return;
        };
        match self.options.iter_mut().find(|(known, _)| known == flag) {
            Some((_, Some(list))) => *list += &format!(",{}={value}", key.rsplit(':').next().unwrap_or(key)),
            _ => self.options.push((flag.into(), Some(format!("{key}={value}")))),
        }
    }

    /// Returns the command line for the object in `values`.
    pub fn command(&self, action: &Action, values: &Values) -> String {
        let options = self.options.iter().map(|(flag, value)| match value.as_deref().map(quote) {
            None => flag.clone(),
            Some(value) if flag == ARGUMENT => value,
            Some(value) if flag.ends_with('=') => format!("{flag}{value}"),
            Some(value) => format!("{flag} {value}"),
        });
        let options: Vec<String> = options.collect();
        let words = action.words().split(' ').chain(action.arguments.split_whitespace()).flat_map(|word| match word {
            "{options}" => options.clone(),
            word => vec![quote(&fill(word, |key| match values.get(key).trim() {
                "" => key.to_uppercase(),
                value => value.to_owned(),
            }))],
        });
        format!("cardume {}", words.collect::<Vec<_>>().join(" "))
    }
}

/// Replaces each `{KEY}` of a template. What is inserted is not searched again.
pub fn fill(template: &str, mut value: impl FnMut(&str) -> String) -> String {
    let parts = template.split(['{', '}']).enumerate();
    parts.map(|(index, part)| if index % 2 == 0 { part.to_owned() } else { value(part) }).collect()
}

/// Fills the template of a URL, and leaves out query arguments without a value.
pub fn fill_url(template: &str, values: &Values) -> String {
    let url = fill(template, |key| encode(values.get(key).trim()));
    let Some((path, query)) = url.split_once('?') else { return url };
    format!("{path}?{}", query.split('&').filter(|pair| !pair.ends_with('=')).collect::<Vec<_>>().join("&"))
}

/// Quotes a word for a shell, unless that is needless.
pub fn quote(word: &str) -> String {
    let is_plain = !word.is_empty() && word.chars().all(|c| c.is_ascii_alphanumeric() || "_-+.,:=/@".contains(c));
    if is_plain { word.to_owned() } else { shlex::try_quote(&word.replace('\0', "")).unwrap_or_default().into_owned() }
}

/// Reads a size as the command line does, except that a bare number is GiB, and may have a decimal comma.
fn mib(text: &str) -> Option<u64> {
    let unit = if text.ends_with(char::is_alphabetic) { "" } else { "g" };
    model::params::input::size(&format!("{}{unit}", text.replace(',', "."))).filter(|mib| *mib > 0)
}

fn size_option(mib: u64) -> String {
    if mib.is_multiple_of(1024) { format!("{}g", mib / 1024) } else { format!("{mib}m") }
}

fn seconds(text: &str) -> Option<u64> {
    // Nobody who types a bare number into a form means seconds.
    protocol::op::duration(text).filter(|_| text.ends_with(char::is_alphabetic))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::actions::find;

    fn draft(id: &str, form: &str) -> (Draft, String) {
        let (action, values) = (find(id).unwrap(), Values::parse(form.as_bytes()));
        let draft = Draft::new(action, &values);
        let command = draft.command(action, &values);
        (draft, command)
    }

    #[test]
    fn a_form_gives_a_request_and_its_command_line() {
        let form = "instance=web1&system=image:debian&template=drbd&vcpus=2&memory=0,5&disk=20&network=lan&start=on";
        let with_key = draft("instance-create", &format!("{form}&keys=key")).0;
        assert_eq!(with_key.body["cloud_init"], json!({"ssh_keys": ["key"]}));
        let (draft, command) = draft("instance-create", form);
        assert_eq!(draft.errors, []);
        assert_eq!(
            draft.body,
            json!({
                "instance_name": "web1", "disk_template": "drbd", "beparams": {"vcpus": 2, "memory": 512},
                "disks": [{"size": 20480, "image": {"from": "library", "name": "debian"}}],
                "nics": [{"network": "lan", "ip": "automatic"}], "cloud_init": {}, "start": true, "name_check": false,
            })
        );
        assert_eq!(
            command,
            "cardume instance add --no-name-check -B vcpus=2,memory=512m --disk 0:size=20g -t drbd \
             --net 0:network=lan,ip=automatic --image debian web1"
        );
    }

    #[test]
    fn a_form_for_changes_sends_only_those() {
        let form = "name=lan&original-gateway=10.0.0.1&gateway=&original-network6=fd00::/64&network6=fd00::/64\
                    &original-gateway6=&original-mac=&original-reserved=10.0.0.2,+10.0.0.3&reserved=10.0.0.3,10.0.0.4";
        let expected =
            json!({"gateway": "none", "add_reserved_ips": ["10.0.0.4"], "remove_reserved_ips": ["10.0.0.2"]});
        assert_eq!(draft("network-modify", form).0.body, expected);

        let form =
            "name=kvm&original-settings=acpi%3Dtrue%0Avga%3Dstd%0Aft%3Dfalse&settings=acpi%3Dtrue%0D%0Aft+%3D+true";
        let (draft, command) = draft("cluster-hypervisor", form);
        assert_eq!(draft.body, json!({"hvparams": {"kvm": {"ft": "true", "vga": "default"}}}));
        assert_eq!(command, "cardume cluster modify -H kvm:ft=true,vga=default");
    }

    #[test]
    fn a_size_may_have_a_unit() {
        // The last is how a form shows a current size of 129 MiB.
        for (typed, shown) in
            [("1,5", "1536m"), ("512m", "512m"), ("4+GiB", "4g"), ("1t", "1024g"), ("0.1259765625", "129m")]
        {
            let (_, command) = draft("instance-grow", &format!("name=vm1&disk=0&uuid=U&size={typed}"));
            assert_eq!(command, format!("cardume instance grow-disk --absolute vm1 0 {shown} --uuid U"));
        }
    }

    #[test]
    fn a_backup_key_has_to_be_typed_twice() {
        for (again, errors) in [("secret", &[][..]), ("secert", &["key_again"])] {
            let (draft, _) =
                draft("target-directory", &format!("target=a&directory=/a&key_file=secret&key_again={again}"));
            assert_eq!(Vec::from_iter(draft.errors.iter().map(|error| error.field)), errors);
        }
    }

    #[test]
    fn a_duration_needs_a_unit() {
        assert_eq!(
            ["90s", "2 H", "1w", "2", "h", "-1d"].map(seconds),
            [Some(90), Some(7200), Some(604_800), None, None, None]
        );
    }

    #[test]
    fn bad_values_are_reported_at_their_fields() {
        for memory in ["-1", "NaN", "1e30", "lots", ""] {
            let (draft, _) = draft("instance-resize", &format!("name=vm1&vcpus=1.5&memory={memory}"));
            assert_eq!(draft.errors.iter().map(|it| it.field).collect::<Vec<_>>(), ["vcpus", "memory"], "{memory}");
        }
    }

    #[test]
    fn names_stay_text_in_paths_and_command_lines_and_secrets_stay_out() {
        let (_, command) = draft("instance-start", "name=a%3B+rm+{name}");
        assert_eq!(command, "cardume instance start 'a; rm {name}'");
        assert_eq!(
            fill_url("/2/instances/{name}/startup", &Values::parse(b"name=a/../b?c")),
            "/2/instances/a%2F..%2Fb%3Fc/startup"
        );
        let (_, command) = draft("alert-webhook", "target=chat&url=https://example.com/secret");
        assert_eq!(command, "cardume alert add --webhook URL chat");
    }
}
