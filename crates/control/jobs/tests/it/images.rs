//! Images: the library's opcodes, images on disks, and what users of the remote API may name and see.

use std::sync::Arc;

use jobs::visibility::{conceal, for_job_table};
use model::image::{Image, ImageFormat};
use model::{Level, ParamValue, State, Timestamp};
use protocol::agent::{ImageProgress, ImageTask, Reply};
use protocol::inspection::{EfiLoader, GuestFiles, Inspection, Layout, Partition};
use protocol::op::ImageSource;
use protocol::{Failure, Opcode};
use serde_json::{Value, json};

use crate::interruption::{Case, case, failure, succeeds};
use crate::lab::{Fault, Lab};
use crate::machine::Machine;

/// The size of every image, in MiB.
const IMAGE_MIB: u64 = 100;

impl Machine {
    /// Executes a task at once. An image's content is its description, and a path that ends in `.iso` is a CD.
    pub fn image_task(&mut self, task: &ImageTask, state: &State) -> Result<Reply, Failure> {
        let size = IMAGE_MIB << 20;
        let is_iso = |source: &ImageSource| source.to_string().ends_with(".iso");
        Ok(Reply::Image(match task {
            ImageTask::Open(source) => {
                let format = if is_iso(source) { "iso" } else { "raw" }.into();
                let warnings = Vec::from_iter(source.to_string().contains("outdated").then(|| "it is a base".into()));
                ImageProgress::Opened { format, size, warnings }
            }
            ImageTask::Store(source) => {
                let sha256 = format!("{:064x}", source.to_string().len());
                self.files.insert(sha256.clone(), String::new());
                let format = if is_iso(source) { ImageFormat::Iso } else { ImageFormat::Qcow2 };
                ImageProgress::Stored(Image { sha256, file_size: size, size, format, ctime: Timestamp(0) })
            }
            ImageTask::Inspect { sources, .. } => {
                let layout = |source: &ImageSource| Layout {
                    partitions: vec![Partition { size, is_esp: source.to_string().contains("uefi") }],
                    ..Layout::default()
                };
                let efi_loaders = vec![EfiLoader { disk: 0, path: r"\EFI\debian\grubx64.efi".into() }];
                let (disks, files) =
                    (sources.iter().map(layout).collect(), Some(GuestFiles { system: None, efi_loaders }));
                ImageProgress::Inspected(Box::new(Inspection { disks, files, ..Inspection::default() }))
            }
            ImageTask::LocateDisks(request) => ImageProgress::Located(vec![request.source.clone()]),
            ImageTask::PlanImport { request, .. } => {
                let plan = json!({"source": request.source, "request": {"instance_name": "vm1"}, "guest": "",
                    "origins": [], "may_not_boot": [], "needs_action": [], "warnings": [], "decisions": [],
                    "not_carried_over": []});
                ImageProgress::Planned(serde_json::from_value(plan).unwrap())
            }
            ImageTask::ReadVariables(source) => ImageProgress::Variables(source.to_string()),
            ImageTask::WriteVariables { disk, run, store, loader } => {
                self.attach(std::slice::from_ref(&**disk), *run, state)?;
                *self.content(disk)? = store.iter().chain(loader).cloned().collect();
                ImageProgress::Prepared { warnings: Vec::new() }
            }
            ImageTask::Convert { disks, run } => {
                self.attach(disks, *run, state)?;
                ImageProgress::Prepared { warnings: Vec::new() }
            }
            ImageTask::Link { .. } => unreachable!("no machine has reflinks"),
            ImageTask::Fetch { image, .. } => {
                self.files.insert(image.sha256.clone(), String::new());
                ImageProgress::Done
            }
            ImageTask::Write { source, disk, run, zeroed, .. } => {
                self.attach(std::slice::from_ref(&**disk), *run, state)?;
                let (content, image) = (self.content(disk)?, source.to_string());
                assert!(!zeroed || content.is_empty() || *content == image, "old data is taken for zeroes");
                *content = image;
                ImageProgress::Done
            }
        }))
    }
}

pub fn op(id: &str, parameters: Value) -> Opcode {
    Opcode::read(id, parameters.as_object().unwrap().clone()).unwrap()
}

fn file(path: &str) -> Value {
    json!({"from": "file", "node": "node02", "path": path})
}

fn url() -> Value {
    json!({"from": "url", "url": "https://me:hush@example.com/a.img?hush", "checksum": "0".repeat(64)})
}

fn add(name: &str, source: Value) -> Opcode {
    op("OP_IMAGE_ADD", json!({"image_name": name, "source": source}))
}

fn creation(template: &str, disks: Value) -> Opcode {
    let snode = (template == "drbd").then_some("node02");
    let all = json!({
        "instance_name": "vm1", "pnode": "node01", "snode": snode, "disk_template": template, "disks": disks,
        "start": false, "name_check": false,
    });
    op("OP_INSTANCE_CREATE", all)
}

fn with_kvm(lab: &Arc<Lab>) {
    lab.run(op("OP_CLUSTER_SET_PARAMS", json!({"enabled_hypervisors": ["kvm", "fake"]}))).unwrap();
}

fn uefi_creation() -> Opcode {
    let Opcode::InstanceCreate(mut op) = creation("file", json!([{"image": file("/srv/uefi.img")}])) else {
        unreachable!()
    };
    op.convert = true;
    Opcode::InstanceCreate(op)
}

/// Further cases.
pub fn import_cases() -> Vec<Case> {
    vec![
        succeeds(
            "image inspect",
            |_| (),
            || op("OP_IMAGE_INSPECT", json!({"images": [file("/srv/a.img")]})),
            |lab| assert!(contents(lab).is_empty()),
        ),
        succeeds(
            "plan an import",
            |_| (),
            || op("OP_IMAGE_PLAN_IMPORT", json!({"source": file("/srv/a.img")})),
            |lab| assert!(contents(lab).is_empty()),
        ),
        succeeds("create from an image that needs UEFI", with_kvm, uefi_creation, |lab| {
            assert_eq!(sizes(lab), [IMAGE_MIB, 1]);
            assert!(contents(lab).contains(&r"\EFI\debian\grubx64.efi".into()));
        }),
        case(
            "create from an image that needs UEFI and fails",
            |lab| {
                with_kvm(lab);
                lab.fault("write_image", 1000, Fault::Failed);
            },
            uefi_creation,
            |lab, job| {
                failure(lab, job, "no such luck");
                assert!(contents(lab).is_empty(), "the state disk is removed too");
            },
        ),
        succeeds(
            "test boot",
            |lab| {
                lab.run(creation("drbd", json!([{"image": file("/srv/a.img")}]))).unwrap();
            },
            || op("OP_INSTANCE_TEST_BOOT", json!({"instance_name": "vm1"})),
            |lab| assert_eq!((lab.state().instances.len(), lab.machine(1).mirrored.stored.len()), (1, 1)),
        ),
    ]
}

fn with_library(lab: &Arc<Lab>) {
    lab.run(add("debian", file("/srv/a.img"))).unwrap();
}

fn sizes(lab: &Lab) -> Vec<u64> {
    lab.instance("vm1").unwrap().disks.iter().map(|disk| disk.size_mib).collect()
}

pub fn contents(lab: &Lab) -> Vec<String> {
    lab.machine(1).disks.into_values().map(|disk| disk.content).collect()
}

pub fn cases() -> Vec<Case> {
    vec![
        succeeds(
            "image add",
            |_| (),
            || add("debian", file("/srv/a.img")),
            |lab| {
                let sha256 = lab.state().image("debian").unwrap().sha256.clone();
                assert!([1, 2].iter().all(|node| lab.machine(*node).files.contains_key(&sha256)));
            },
        ),
        succeeds(
            "image remove",
            with_library,
            || op("OP_IMAGE_REMOVE", json!({"image_name": "debian"})),
            |lab| assert!(lab.state().images.is_empty()),
        ),
        succeeds(
            "create from images",
            with_library,
            || {
                creation(
                    "file",
                    json!([{"image": url()}, {"size": 200, "image": {"from": "library", "name": "debian"}}]),
                )
            },
            |lab| {
                assert_eq!(sizes(lab), [IMAGE_MIB, 200]);
                assert_eq!(contents(lab), ["https://example.com/a.img", "'debian'"]);
            },
        ),
        succeeds(
            "create mirrored from an image",
            |_| (),
            || creation("drbd", json!([{"image": file("/srv/a.img")}])),
            |lab| {
                assert!(lab.machine(1).mirrored.stored.values().any(|it| it.content == "node02:/srv/a.img"));
                assert_eq!((sizes(lab), lab.instance("vm1").unwrap().run), (vec![IMAGE_MIB], None));
            },
        ),
        case(
            "create from an image that fails",
            |lab| {
                lab.fault("write_image", 1000, Fault::Failed);
            },
            || creation("drbd", json!([{"image": file("/srv/a.img")}])),
            |lab, job| {
                failure(lab, job, "no such luck");
                assert_eq!(lab.instance("vm1"), None);
            },
        ),
        succeeds(
            "reinstall from an image",
            |lab| {
                lab.run(creation("file", json!([{"image": url()}]))).unwrap();
            },
            || op("OP_INSTANCE_REINSTALL", json!({"instance_name": "vm1", "image": file("/srv/b.img")})),
            |lab| assert_eq!(contents(lab), ["node02:/srv/b.img"]),
        ),
    ]
}

#[test]
fn bad_images_are_refused_before_a_disk_is_created() {
    let lab = Lab::new();
    let checksum = "0".repeat(64);
    for (disk, words) in [
        (json!({"size": 99, "image": file("/srv/a.img")}), "needs a disk of 100 MiB"),
        (json!({"size": 99, "image": url()}), "needs a disk of 100 MiB"),
        (json!({"image": file("a.img")}), "has to be absolute"),
        (json!({"image": {"from": "url", "url": "file:///srv/a.img", "checksum": checksum}}), "has to begin with http"),
        (json!({"image": {"from": "url", "url": "https://example.com/a", "checksum": "md5:00"}}), "Invalid checksum"),
        (json!({"image": {"from": "library", "name": "absent"}}), "no image 'absent'"),
    ] {
        let refusal = lab.run(creation("file", json!([disk]))).unwrap_err().text;
        assert!(refusal.contains(words), "{refusal}");
        assert!(!lab.take_journal().iter().any(|call| call.contains("create_disk")), "{words}");
    }
}

#[test]
fn a_cd_is_added_once_and_booted_without_an_os() {
    let lab = Lab::new();
    lab.change_cluster(|cluster| {
        cluster.hypervisors = vec!["kvm".into()];
        cluster
            .hvparams
            .insert("kvm".into(), [("kernel_path".into(), ParamValue::Text("/boot/vmlinuz".into()))].into());
    });
    let add =
        |path: &str| lab.run(op("OP_IMAGE_ADD", json!({"image_name": "cd", "source": file(path), "cdrom": true})));
    assert!(add("/a.img").unwrap_err().text.contains("not an ISO image"));
    add("/a.iso").unwrap();
    add("/a.iso").unwrap();
    assert!(add("/other.iso").unwrap_err().text.contains("differs"));

    let Opcode::InstanceCreate(mut create) = creation("file", json!([{"size": 64}])) else { unreachable!() };
    create.cdrom = Some("cd".into());
    lab.run(Opcode::InstanceCreate(create)).unwrap();
    let hvparams = json!(lab.instance("vm1").unwrap().hvparams);
    assert_eq!((&hvparams["cdrom_image_path"], &hvparams["kernel_path"]), (&json!("image:cd"), &json!("")));
    assert_eq!(hvparams["usb_mouse"], "tablet");
    assert_eq!(contents(&lab), [""]);

    for (change, boot_order) in [
        (json!({"boot_order": "cdrom", "cdrom2_image_path": "image:cd"}), "cdrom"),
        (json!({"cdrom_image_path": ""}), "cdrom"),
        (json!({"cdrom2_image_path": ""}), "disk"),
    ] {
        lab.run(op("OP_INSTANCE_SET_PARAMS", json!({"instance_name": "vm1", "hvparams": change}))).unwrap();
        assert_eq!(json!(lab.instance("vm1").unwrap().hvparams)["boot_order"], boot_order, "{change}");
    }
}

#[test]
fn the_remote_api_names_only_allowed_files_and_servers_and_shows_no_credentials() {
    let lab = Lab::new();
    let allow = |change: Value| lab.run(op("OP_CLUSTER_SET_ALLOWED_PATHS", change)).unwrap();
    allow(json!({"add": ["/srv/images"], "remove": ["/"]}));
    lab.change_machine(2, |machine| drop(machine.links.insert("/srv/images/link".into(), "/etc".into())));
    let run = |op: Opcode| {
        let id = lab.submit_job(&[op], |job| job.user = "rapi:alice".into());
        lab.become_master(1).settle();
        lab.outcome(id).map(|_| id)
    };
    for (source, words) in [
        (file("/etc/a.img"), "not in a directory"),
        (file("/srv/images/link/a.img"), "symbolic links"),
        (url(), "not on a server"),
    ] {
        for op in [add("a", source.clone()), creation("file", json!([{"image": source}]))] {
            let refusal = run(op).unwrap_err().text;
            assert!(refusal.contains(words), "{refusal}");
        }
    }
    run(add("a", file("/srv/images/a.img"))).unwrap();
    allow(json!({"add": ["https://example.com"]}));
    let mut job = lab.job(run(add("b", url())).unwrap());

    assert!(json!(job).to_string().contains("hush"));
    conceal(&mut job, "rapi:bob");
    let table = for_job_table(&lab.state(), "rapi:bob", &|_| None);
    assert!(!json!([job, table.jobs]).to_string().contains("hush"));

    // From level 10 the credentials are apart, and the allowed servers still apply to the URL that is downloaded.
    let separated = |level, url: &str| {
        let mut input = json!(add("c", json!({"from": "url", "url": url, "checksum": "0".repeat(64)})));
        jobs::ops::separate_credentials(&State { level, ..State::default() }, &mut input).map(|()| input).unwrap()
    };
    assert_eq!(separated(Level(9), "https://me:hush@example.com/a")["source"].get("secret_url"), None);
    let mut input = separated(Level::SECRET_URLS, "https://me:hush@example.com/a");
    assert_eq!(model::private_params::private_values(&mut input), ["https://me:hush@example.com/a"]);
    jobs::ops::separate_credentials(&lab.state(), &mut input).unwrap_err();
    let job = lab.job(run(serde_json::from_value(input).unwrap()).unwrap());
    assert!(!json!(job).to_string().contains("hush"));
    let disguised = separated(Level::SECRET_URLS, "https://other.example/@example.com/a");
    assert!(run(serde_json::from_value(disguised).unwrap()).unwrap_err().text.contains("not on a server"));
}

#[test]
fn a_guest_is_converted_on_the_only_node_that_has_virt_v2v() {
    for (template, converter) in [("file", 1), ("file", 2), ("drbd", 1), ("drbd", 2)] {
        let lab = Lab::after(with_kvm);
        for node in lab.state().nodes.keys() {
            lab.change_machine(node.0, |machine| machine.lacks_converter = node.0 != converter);
        }
        let Opcode::InstanceCreate(mut op) = creation(template, json!([{"image": file("/srv/a.img")}])) else {
            unreachable!()
        };
        (op.convert, op.pnode, op.snode) = (true, None, None);
        lab.run(Opcode::InstanceCreate(op)).unwrap();
        assert_eq!(lab.instance("vm1").unwrap().primary.0, converter, "{template}");
    }
}

#[test]
fn a_doubtful_image_is_used_only_on_request() {
    let download = json!({"from": "url", "url": "https://example.com/outdated", "checksum": "0".repeat(64)});
    for source in [file("/srv/outdated.img"), download] {
        let lab = Lab::new();
        let reinstall = op("OP_INSTANCE_REINSTALL", json!({"instance_name": "vm1", "image": source}));
        for opcode in [add("base", source.clone()), creation("file", json!([{"image": source}])), reinstall] {
            let before = contents(&lab);
            assert!(lab.run(opcode.clone()).unwrap_err().text.contains("is doubtful: it is a base"), "{opcode:?}");
            assert_eq!(contents(&lab), before);
            let mut accepting = json!(opcode);
            accepting["accept_doubtful"] = true.into();
            let job = lab.run_to_success(serde_json::from_value(accepting).unwrap());
            assert!(lab.lines(job).concat().contains("it is a base"));
        }
    }
}

#[test]
fn a_xen_guest_gets_the_sectors_of_its_image_and_keeps_those_of_its_data() {
    let lab = Lab::after(crate::backups::with_target);
    lab.run(op("OP_CLUSTER_SET_PARAMS", json!({"enabled_hypervisors": ["xen-hvm", "fake"]}))).unwrap();
    lab.run_to_success(creation("drbd", json!([{"image": file("/srv/a.img")}])));
    let size = |name| lab.instance(name).unwrap().hvparams.get("mirror_sector_size").map(ToString::to_string);
    assert_eq!(size("vm1").as_deref(), Some("512"));

    let modify = |mut change: Value| {
        change["instance_name"] = "vm1".into();
        op("OP_INSTANCE_SET_PARAMS", change)
    };
    let clone = |name, template| {
        let snode = (template == "drbd").then_some("node02");
        op(
            "OP_INSTANCE_CLONE",
            json!({"source_name": "vm1", "instance_name": name, "disk_template": template, "snode": snode}),
        )
    };
    // As an older release has created it.
    let inherit = || lab.run_to_success(modify(json!({"hvparams": {"mirror_sector_size": null}})));
    inherit();
    let reinstall = op("OP_INSTANCE_REINSTALL", json!({"instance_name": "vm1", "image": file("/srv/b.img")}));
    for refused in [reinstall, modify(json!({"disk_template": "file"})), clone("flat", "file")] {
        assert!(lab.run(refused).unwrap_err().text.contains("sectors of 4096 bytes"));
    }
    lab.run_to_success(clone("large", "drbd"));
    crate::identity::back_up(&lab, "vm1");
    lab.run_to_success(crate::backups::restore(json!({"new_name": "restored"})));
    assert_eq!([size("large"), size("restored")], [None, None]);

    lab.run_to_success(modify(json!({"hvparams": {"mirror_sector_size": "512"}})));
    lab.run_to_success(modify(json!({"disk_template": "file"})));
    inherit();
    let mirror = modify(json!({"disk_template": "drbd", "remote_node": "node02"}));
    assert!(lab.run(mirror).unwrap_err().text.contains("sectors of 4096 bytes"));
    lab.run_to_success(clone("small", "drbd"));
    assert_eq!(size("small").as_deref(), Some("512"));
}
