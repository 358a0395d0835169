//! Parameters of Ganeti's hypervisors that have no meaning here, or not under every hypervisor, and why.

const ABSENT: &[(&str, &str)] = &[
    ("cdrom_disk_type", "CDs are always on the IDE bus"),
    ("device_model kvm_path", "the program is the node's matter: xl finds it, and CARDUME_QEMU names it"),
    ("disk_discard", "what a guest discards is always passed on"),
    ("disk_type vif_type", "under Xen, blockdev_prefix=xvd and nic_type=paravirtual leave out the emulated devices"),
    ("floppy_image_path soundhw", "guests have neither floppies nor sound"),
    ("kvm_flag", "KVM is used wherever it really runs guests"),
    ("kvm_pci_reservations scsi_controller_type serial_speed use_chroot vnet_hdr", "that is the same for all guests"),
    ("mem_path use_guest_agent", "kvm_extra can ask QEMU for that"),
    ("migration_mode", "a migration is live unless its command says --non-live"),
    ("migration_port", "guests migrate through the cluster's own encrypted channel"),
    ("pci_pass usb_devices", "a guest with a device of its node could neither migrate nor be taken over"),
    ("spice_", "screens are shown by VNC; see vnc_bind_address"),
    ("user_shutdown", "a guest that shuts itself down is always told from one that crashes"),
    ("vhost_net", "frames always go through QEMU"),
];

/// Why there is no parameter of that name, if Ganeti has one. A word that ends in `_` stands for all that begin so.
pub(super) fn why(name: &str) -> Option<&'static str> {
    let fits = |word: &str| word == name || (word.ends_with('_') && name.starts_with(word));
    ABSENT.iter().find(|(words, _)| words.split(' ').any(fits)).map(|(_, why)| *why)
}
