//! Hypervisor parameters as a struct. They are stored and sent as [`Params`]; code that acts on them reads [`HvParams`].
//!
//! # Adding a device
//!
//! A run keeps the parameters that it was started with: its node records them, and a migration's destination builds its
//! machine from that record. A parameter of a later feature level is missing from the record, both if an older build
//! started the run and if this one did before the upgrade was finished, because
//! [`State::filled_hvparams`](crate::State::filled_hvparams) leaves it out until then. For a missing parameter a field
//! holds `false`, 0, its first choice or the `= value` in the list below, and not the parameter's default.
//!
//! So define the parameter with its level and the default for new runs, make sure that its field's value when missing
//! describes the machine of older builds, and let the device depend on that field alone. Never fill the recorded
//! parameters, and never consult the configuration about what a running guest has.

use super::{ParamValue, Params, UsbId};

/// The type of a field of [`HvParams`].
trait FieldType: Sized {
    /// Returns `None` for a value of another kind.
    fn decode(value: &ParamValue) -> Option<Self>;

    /// The values of a choice; empty for other types.
    #[cfg(test)]
    const CHOICES: &[&str] = &[];
}

impl FieldType for bool {
    fn decode(value: &ParamValue) -> Option<Self> {
        value.as_bool()
    }
}

impl FieldType for u64 {
    fn decode(value: &ParamValue) -> Option<Self> {
        value.as_int()?.try_into().ok()
    }
}

/// Text; the empty string is `None`.
impl FieldType for Option<String> {
    fn decode(value: &ParamValue) -> Option<Self> {
        value.as_text().map(|text| (!text.is_empty()).then(|| text.to_owned()))
    }
}

impl FieldType for Vec<UsbId> {
    fn decode(value: &ParamValue) -> Option<Self> {
        UsbId::parse_list(value.as_text()?)
    }
}

/// Generates an enum for each parameter with a fixed set of values. The first variant is the default.
macro_rules! choices {
    ($($name:ident { $($variant:ident = $word:literal),+ })*) => {$(
        /// The values of the field of [`HvParams`] that has this type.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum $name { $(#[doc = concat!("`\"", $word, "\"`")] $variant),+ }

        impl Default for $name {
            fn default() -> Self {
                [$(Self::$variant),+][0]
            }
        }

        impl FieldType for $name {
            fn decode(value: &ParamValue) -> Option<Self> {
                match value.as_text()? {
                    $($word => Some(Self::$variant),)+
                    _ => None,
                }
            }

            #[cfg(test)]
            const CHOICES: &[&str] = &[$($word),+];
        }
    )*};
}

choices! {
    BootOrder {
        Disk = "disk", Cdrom = "cdrom", Network = "network",
        DiskOnly = "c", CdromOnly = "d", NetworkOnly = "n",
        DiskCdrom = "cd", CdromDisk = "dc", DiskNetwork = "cn", NetworkDisk = "nc"
    }
    Chipset { Auto = "", Pc = "pc", Q35 = "q35" }
    CrossVendor { Warn = "warn", Refuse = "refuse", Allow = "allow" }
    DiskAio { Threads = "threads", Native = "native", IoUring = "io_uring" }
    DiskCache { Default = "default", None = "none", Writeback = "writeback" }
    DiskType { Paravirtual = "paravirtual", Ide = "ide", ScsiHd = "scsi-hd", Sata = "sata" }
    DomainType { Pv = "pv", Pvh = "pvh" }
    Firmware { Bios = "bios", Uefi = "uefi" }
    GuestFreeze { Auto = "auto", Always = "always", Never = "never" }
    GuestOs { Linux = "linux", Windows = "windows" }
    MigrationCaps { None = "", AutoConverge = "auto-converge" }
    NicType { Paravirtual = "paravirtual", E1000 = "e1000", Rtl8139 = "rtl8139", E1000e = "e1000e", Vmxnet3 = "vmxnet3" }
    OnReboot { Reboot = "reboot", Exit = "exit" }
    ScsiControllerType {
        Virtio = "virtio-scsi-pci", Lsi = "lsi", Megasas = "megasas", Pvscsi = "pvscsi", Mptsas = "mptsas1068"
    }
    SecurityModel { None = "none", User = "user", Pool = "pool", Auto = "auto" }
}

/// Generates [`HvParams`]. A field has the name of its parameter. `= value` is what it holds where the parameter is
/// missing, if that is not its type's default.
macro_rules! hv_params {
    ($($name:ident: $type:ty $(= $absent:expr)?,)*) => {
        /// The parameters of all hypervisors. Their meanings and defaults are in [`HYPERVISORS`](super::HYPERVISORS).
        #[derive(Clone, Debug, PartialEq, Eq)]
        pub struct HvParams { $(#[doc = concat!("The parameter `", stringify!($name), "`.")] pub $name: $type,)* }

        impl HvParams {
            /// Decodes parameters that have been [filled](super::fill).
            pub fn decode(params: &Params) -> Self {
                Self {$(
                    $name: params.get(stringify!($name)).and_then(FieldType::decode)$(.or(Some($absent)))?.unwrap_or_default(),
                )*}
            }
        }

        #[cfg(test)]
        const FIELDS: &[tests::Field] = &[$(tests::Field {
            name: stringify!($name),
            accepts: |value| <$type>::decode(value).is_some(),
            choices: <$type>::CHOICES,
        }),*];
    };
}

hv_params! {
    acpi: bool = true,
    blockdev_prefix: Option<String>,
    boot_order: BootOrder,
    bootloader_args: Option<String>,
    bootloader_path: Option<String>,
    cdrom2_image_path: Option<String>,
    cdrom_image_path: Option<String>,
    chipset: Chipset,
    cpu_cap: u64,
    cpu_cores: u64,
    cpu_mask: Option<String>,
    cpu_max: u64,
    cpu_sockets: u64,
    cpu_threads: u64,
    cpu_type: Option<String>,
    cpu_weight: u64 = 256,
    cpuid: Option<String>,
    disk_aio: DiskAio,
    disk_bandwidth: u64,
    disk_cache: DiskCache,
    disk_iops: u64,
    disk_iothread: bool,
    disk_type: DiskType,
    domain_type: DomainType,
    firmware: Firmware,
    ft: bool,
    ft_interval: u64,
    ft_written: Option<String>,
    generation_id: Option<String>,
    graphical_console: bool,
    guest_freeze: GuestFreeze,
    guest_os: GuestOs,
    hap: bool = true,
    health_boot_timeout: u64,
    health_check: Option<String>,
    health_restart: u64,
    hpet: bool = true,
    hyperv: bool,
    initrd_path: Option<String>,
    kernel_args: Option<String>,
    kernel_path: Option<String>,
    keymap: Option<String>,
    kvm_extra: Option<String>,
    machine_version: Option<String>,
    migration_bandwidth: u64,
    migration_caps: MigrationCaps,
    migration_cross_vendor: CrossVendor,
    migration_downtime: u64,
    migration_max_downtime: u64,
    migration_throttle: bool,
    mirror_sector_size: Option<String>,
    net_bandwidth_in: u64,
    net_bandwidth_out: u64,
    network_watch: bool = true,
    nic_type: NicType,
    pae: bool = true,
    pvpanic: bool,
    reboot_behavior: OnReboot,
    root_path: Option<String>,
    secure_boot: bool,
    rtc_driftfix: bool,
    scsi_controller_type: ScsiControllerType,
    security_domain: Option<String>,
    security_model: SecurityModel,
    serial_console: bool = true,
    smbios_uuid: Option<String>,
    tpm: bool,
    tsc_mode: Option<String>,
    uefi_firmware_path: Option<String>,
    usb_devices: Vec<UsbId>,
    usb_mouse: Option<String>,
    usb_serials: Option<String>,
    use_bootloader: bool,
    use_guest_agent: bool,
    use_localtime: bool,
    user_shutdown: bool,
    vga: Option<String>,
    vhost_net: bool,
    vif_script: Option<String>,
    viridian: bool,
    virtio_net_queues: u64,
    virtio_net_uso: bool = true,
    virtio_rng: bool,
    vnc_bind_address: Option<String>,
    vnc_password_file: Option<String>,
    vnc_tls: bool,
    vnc_x509_path: Option<String>,
    vnc_x509_verify: bool,
    watchdog: bool,
}

impl HvParams {
    /// Whether the guest has the chipset q35.
    pub fn is_q35(&self) -> bool {
        match self.chipset {
            Chipset::Auto => self.secure_boot || self.guest_os == GuestOs::Windows,
            chipset => chipset == Chipset::Q35,
        }
    }

    /// Returns QEMU's machine type: `machine_version`, or the same version of the other chipset if that was chosen.
    pub fn machine_type(&self) -> Option<String> {
        let given = self.machine_version.as_deref()?;
        let [(from, from_alias), (to, to_alias)] = match (self.is_q35(), self.chipset) {
            (true, _) => [("pc-i440fx-", "pc"), ("pc-q35-", "q35")],
            (false, Chipset::Pc) => [("pc-q35-", "q35"), ("pc-i440fx-", "pc")],
            (false, _) => return Some(given.to_owned()),
        };
        let other = if given == from_alias { to_alias } else { given };
        Some(given.strip_prefix(from).map_or_else(|| other.to_owned(), |version| format!("{to}{version}")))
    }
}

/// The name of a hypervisor parameter as a string, for code that edits or reports [`Params`]. An unknown name does not compile.
#[macro_export]
macro_rules! hv_key {
    ($name:ident) => {{
        let _ = std::mem::offset_of!($crate::params::HvParams, $name);
        stringify!($name)
    }};
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::params::{HYPERVISORS, ParamDef, ParamKind};

    pub struct Field {
        pub name: &'static str,
        pub accepts: fn(&ParamValue) -> bool,
        pub choices: &'static [&'static str],
    }

    fn definitions() -> impl Iterator<Item = &'static ParamDef> {
        HYPERVISORS.iter().flat_map(|(_, defs)| *defs)
    }

    #[test]
    fn the_machine_type_follows_the_chipset() {
        for (chipset, version, expected) in [
            ("", "pc-i440fx-7.2", "pc-i440fx-7.2"),
            ("", "pc-q35-7.2", "pc-q35-7.2"),
            ("q35", "pc-i440fx-7.2", "pc-q35-7.2"),
            ("q35", "pc", "q35"),
            ("pc", "pc-q35-9.0,smm=off", "pc-i440fx-9.0,smm=off"),
        ] {
            let given = [("chipset", chipset), ("machine_version", version)];
            let params = given.map(|(name, value)| (name.to_owned(), ParamValue::Text(value.into())));
            assert_eq!(HvParams::decode(&params.into()).machine_type().as_deref(), Some(expected));
        }
    }

    #[test]
    fn fields_and_parameters_have_the_same_names() {
        let fields: BTreeSet<_> = FIELDS.iter().map(|field| field.name).collect();
        let parameters: BTreeSet<_> = definitions().map(|def| def.name).collect();
        assert_eq!(fields.symmetric_difference(&parameters).collect::<Vec<_>>(), [&""; 0]);
    }

    #[test]
    fn a_field_has_the_type_and_the_choices_of_its_parameter() {
        for field in FIELDS {
            let mut choices = BTreeSet::new();
            for def in definitions().filter(|def| def.name == field.name) {
                assert!((field.accepts)(&def.default_value()), "{}", def.name);
                if let ParamKind::Choice(words) = def.kind {
                    choices.extend(words);
                }
            }
            // A choice that is only passed on to the hypervisor is text.
            assert!(field.choices.is_empty() || choices == field.choices.iter().collect(), "{}", field.name);
        }
    }
}
