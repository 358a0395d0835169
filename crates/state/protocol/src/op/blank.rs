//! The request from which clones, restores and imports start.

use std::collections::{BTreeMap, BTreeSet};

use model::Params;

use super::{CreateMode, InstanceCreate};

impl InstanceCreate {
    /// Returns a request that leaves everything to a saved or imported instance.
    pub fn blank(name: &str) -> Self {
        Self {
            instance_name: name.to_owned(),
            pnode: None,
            snode: None,
            group_name: None,
            disk_template: None,
            disks: Vec::new(),
            cdrom: None,
            nics: Vec::new(),
            os_type: None,
            force_variant: true,
            osparams: Params::new(),
            osparams_private: BTreeMap::new(),
            osparams_secret: BTreeMap::new(),
            cloud_init: None,
            hypervisor: None,
            hvparams: Params::new(),
            beparams: Params::new(),
            start: false,
            no_install: true,
            ip_check: false,
            name_check: false,
            tags: BTreeSet::new(),
            notes: None,
            project: None,
            member: None,
            // The guest keeps the parameters that it was installed with.
            mode: CreateMode::Import,
            src_node: None,
            src_path: None,
            uefi_variables: None,
            convert: false,
            start_now: false,
            accept_doubtful: false,
            ignore_ipolicy: false,
        }
    }
}
