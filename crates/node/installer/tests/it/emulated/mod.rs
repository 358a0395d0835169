//! From three empty machines to a protected guest, in [stages](site::stage). Each test is one stage.

mod cluster;
mod installation;
mod machine;
mod site;

use machine::{Firmware, Model};

const PASSWORD: &str = "correct horse";

/// A data drive comes first, so that it would suffer from any confusion of the disks.
const NODE01: Model = Model {
    name: "node01",
    address: "10.0.0.5",
    firmware: Firmware::SecureBoot,
    controller: "ide-hd",
    disks: &["DATA-1", "SATA-A", "SATA-B"],
};
const NODE02: Model = Model {
    name: "node02",
    address: "10.0.0.6",
    firmware: Firmware::SecureBoot,
    controller: "nvme",
    disks: &["DATA-2", "NVME-A", "NVME-B"],
};
const WITNESS: Model =
    Model { name: "witness", address: "10.0.0.7", firmware: Firmware::Bios, controller: "ide-hd", disks: &["SMALL"] };
