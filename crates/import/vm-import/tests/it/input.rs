//! What all formats share: encodings, names, and the detection of the format.

use super::*;

#[test]
fn a_descriptor_is_read_however_it_was_saved() {
    let directory = Directory::new();
    for text in [VSPHERE, VIRTUALBOX, ESXI, PROXMOX, LIBVIRT, OVIRT, GANETI] {
        let expected = directory.read(text);
        let utf16 =
            |mark: &str, bytes: fn(u16) -> [u8; 2]| format!("{mark}{text}").encode_utf16().flat_map(bytes).collect();
        let variants: [Vec<u8>; 8] = [
            format!("\u{feff}{text}").into(),
            text.replace('\n', "\r\n").into(),
            text.replace('\n', "\r").into(),
            format!("\n \n{}", text.replace('\n', " \t\n").trim_end()).into(),
            utf16("\u{feff}", u16::to_le_bytes),
            utf16("\u{feff}", u16::to_be_bytes),
            utf16("", u16::to_le_bytes),
            text.chars().map(|latin1| u8::try_from(latin1).unwrap()).collect(),
        ];
        for (index, variant) in variants.iter().enumerate() {
            assert_eq!(directory.read(variant), expected, "variant {index}");
        }
    }
}

#[test]
fn another_legacy_encoding_is_refused_rather_than_misread() {
    let directory = Directory::new();
    directory.refuses(b".encoding = \"GBK\"\nmemsize = \"64\"\ndisplayName = \"\xb2\xe2\"\n", "encoding is 'GBK'");
    directory.refuses(b"<?xml version='1.0' encoding='Shift_JIS'?><a>\x83\x65</a>", "encoding is 'Shift_JIS'");
    assert_eq!(directory.read(".encoding = \"GBK\"\nmemsize = \"64\"\n").memory_mib, 64);
}

#[test]
fn a_name_becomes_a_host_name() {
    let long = format!("{}-b", "a".repeat(62));
    for (name, expected) in [
        ("Web01.Example.com", Some("web01.example.com")),
        ("Ubuntu 24.04 (64-bit)", Some("ubuntu-24-04-64-bit")),
        ("_São_Paulo_", Some("sao-paulo")),
        ("Si\u{302}ti\u{302}", Some("siti")),
        ("../..", None),
        ("测试", None),
        (&long, Some(&long[..62])),
    ] {
        assert_eq!(vm_import::host_name(name).as_deref(), expected, "{name}");
    }
}

#[test]
fn control_characters_are_escaped() {
    let machine = Directory::new().read(edit(ESXI, "VM Network", "|1B[2J\u{9b}\u{202e}"));
    assert_eq!(machine.nics[0].network.as_deref(), Some("'\\u{1b}[2J\\u{9b}\\u{202e}'"));
}

#[test]
fn other_files_are_refused_with_a_remedy() {
    let directory = Directory::new();
    directory.refuses(b"QFI\xfb\0\0\0\x03", "instance add --image");
    directory.refuses(FLAT_VMDK, "instance add --image");
    directory.refuses("VMA\0", "vma extract");
    directory.refuses("<VirtualBox/>", "VBoxManage export");
    directory.refuses(b"\x14\x20\x28\x01", "Hyper-V");
    directory.refuses("name = 'a'\ndisk = [ 'phy:/dev/vg/a,xvda,w' ]", "domxml-from-native");
    for name in ["ova.xml", "metadata.json", "box.img", "a.VBK"] {
        directory.write(name, "abc");
    }
    directory.refuses(directory.tar("ova.xml"), "Xen Orchestra");
    directory.refuses(directory.tar("-z metadata.json box.img"), "Vagrant box for libvirt");
    assert!(vm_import::read(&directory.path("a.VBK")).unwrap_err().to_string().contains("Veeam"));
    directory.refuses("", "it is empty");
    directory.refuses("\u{feff}\r\n", "it is empty");
    assert!(vm_import::read(&directory.path("images")).unwrap_err().to_string().contains("not a regular file"));
}

#[test]
fn a_self_contained_machine_gets_no_file_from_its_directory() {
    let directory = Directory::new();
    let read = |name: &str| vm_import::read_self_contained(&directory.path(name));
    for text in [ESXI, PROXMOX, LIBVIRT, GANETI, VSPHERE] {
        directory.write("vm.ovf", text);
        assert!(read("vm.ovf").unwrap_err().to_string().contains("does not contain the machine's disks"));
    }
    directory.write("vm.ova", directory.tar("vm.ovf system.vmdk"));
    let disks = read("vm.ova").unwrap().remove(0).disks;
    let found = disks.iter().filter(|disk| matches!(disk.content, Ok(Content::Image(_))));
    assert_eq!(Vec::from_iter(found.map(|disk| image(disk).member.unwrap())), ["system.vmdk"]);
}
