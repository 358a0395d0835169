//! The text of an export, and the faults of a file.

use configuration::text;

use super::*;

fn export(state: &State, caller: &str) -> String {
    text::document(&configuration::export(state, caller))
}

#[test]
fn an_export_reads_back_as_it_is_and_differs_in_nothing() {
    let mut state = site();
    state.instances.get_mut(&INSTANCE).unwrap().notes = "a \"b\"\n\\ é \u{7f}\u{202e}".into();
    let text = export(&state, "root");
    let mut document = configuration::export(&state, "root");
    document.retain(|_, section| *section != json!({}));
    assert_eq!(File::parse(&text).unwrap().document, document, "{text}");
    let complete = text.replace("# complete", "complete");
    assert_eq!(plan_by("root", &state, &complete), Plan::default());
    assert_eq!(plan_by("rapi:ana", &state, &complete.replace('\n', "\r\n")), Plan::default());
}

#[test]
fn an_export_has_a_reference_for_each_secret_and_only_what_its_caller_may_read() {
    let mut state = site();
    let text = export(&state, "root");
    assert!(!text.contains(SECRET), "{text}");
    // All but the key of the cluster's CA.
    assert_eq!(text.matches("\"env:CARDUME_").count(), state.secrets_mut().len() - 1, "{text}");
    let of_admin = export(&state, "rapi:ana");
    assert!(["fence", "channel", "location"].iter().all(|key| text.contains(key) && !of_admin.contains(key)));
}

#[test]
fn a_fault_has_its_line_and_its_key() {
    let state = site();
    for (text, expected) in [
        ("\n[netwroks.lan]", "line 2: netwroks: There is no such section. Did you mean 'networks'"),
        ("[networks.lan]\n\ngatway = 1", "line 3: networks.lan.gatway: There is no such key. Did you mean 'gateway'"),
        ("[networks.lan]\ngateway = 'x'", "line 2: networks.lan.gateway: "),
        ("[networks.lan]\nnetwork = '10.9.0.0/24'", "line 2: networks.lan.network: It is \"192.0.2.0/24\", and a file"),
        ("[networks.LAN]", "line 1: networks.LAN: Write the name as the cluster does"),
        ("[cluster]\nbeparams.vcpu = 2", "line 2: cluster.beparams: "),
        ("[cluster]\nhvparams.kvm.acpi = 'maybe'", "line 2: cluster.hvparams.kvm: "),
        ("[instances.vm1]\nnics = [\n{ network = 'wan' }]", "line 3: instances.vm1.nics.0.network: 'wan' is not among"),
        ("[instances.vm1]\ndisks = []", "line 2: instances.vm1.disks: The instance has 1, and a file removes none"),
        ("[instances.vm1]\ndisks = [{ size = 64 }]", "line 2: instances.vm1.disks.0.size: The disk has 128 MiB"),
        ("[instances.vm1]\nnics = [{ mac = 'aa:00:00:00:00:02' }, { mac = 'aa:00:00:00:00:01' }]", "nics.1: This is"),
        ("[users.ana]\npassword = 'hush'", "line 2: users.ana.password: This is a secret"),
        ("[nodes.node09]", "line 1: nodes.node09: There is no such node"),
        ("complete = ['networks']\n[instances.new]\nnics = [{ network = 'lan' }]", "'lan' is not among the networks"),
        ("complete = ['nodes']", "line 1: complete: "),
        ("\ncluster.audit_days = 1", "line 2: cluster.audit_days: "),
        ("version = 2", "line 1: version: "),
    ] {
        let file = File::parse(text).unwrap();
        let faults = Vec::from_iter(plan_by("root", &state, text).faults.iter().map(|fault| file.describe(fault)));
        assert!(faults.len() == 1 && faults[0].contains(expected) && !faults[0].contains(SECRET), "{text}\n{faults:?}");
    }
    assert!(File::parse("[ha]\ngrace_s = 1\ngrace_s = 2").err().unwrap().starts_with("line 3: "));
}

#[test]
fn the_export_of_a_thousand_instances_can_be_sent_back() {
    let mut state = site();
    let vm1 = state.instances[&INSTANCE].clone();
    for number in 100..1100 {
        let id = model::InstanceId(model::Uuid::from_u128(number));
        let hvparams = (0..12).map(|index| (format!("parameter{index}"), model::ParamValue::Int(index))).collect();
        let (disks, nics) = (vec![vm1.disks[0].clone(); 3], vec![vm1.nics[0].clone(); 2]);
        state
            .instances
            .insert(id, model::Instance { id, name: format!("vm{number}"), hvparams, disks, nics, ..vm1.clone() });
    }
    let document = configuration::export(&state, "root");
    assert_eq!(configuration::plan(&state, "root", NOW, &document, &[], |_, _, _| Ok(())).plan, Plan::default());
    let request = protocol::wire::Request::from(protocol::config::PlanConfig { document, prune: None });
    let body = serde_json::to_vec(&request).unwrap();
    assert!(request.check_limits().is_ok() && model::limits::check_json(&body).is_ok());
    assert!(model::limits::REQUEST_SIZE.check(body.len()).is_ok());
}
