//! Run directories of released builds (`frozen/README.md`): their guests outlive an upgrade.

use vm_handle::Domain;

use super::run::{Moving, Record, Run};
use crate::rundir::RunDir;

#[test]
fn a_run_directory_is_read_and_written_as_it_was() {
    for path in frozen::paths("node/run/xen-pvm/run-7") {
        let dir = RunDir::at(path.clone());
        let record = Record::read(&dir).unwrap().unwrap();
        let written = tempfile::tempdir().unwrap();
        record.write(&RunDir::at(written.path().to_owned())).unwrap();
        assert_eq!(frozen::json(&written.path().join("spec.json")), frozen::json(&path.join("spec.json")));
        let disks = Vec::from_iter(record.disks.iter().map(|disk| disk.path.clone()));
        assert!(!disks.is_empty());
        assert_eq!(
            Domain::of(written.path()).disks(),
            Some(disks),
            "the guard drains these before it destroys a domain"
        );
        assert_eq!(Run::read_moving(&dir).unwrap(), Some(Moving::Sending));
        let domain = Domain::of(&path).id().unwrap().unwrap();
        assert_eq!((domain.uuid, format!("{domain}\n")), (record.uuid, frozen::text(&path.join("domain"))));
    }
    frozen::assert_messages::<Moving>("xen-moving", &[]);
}
