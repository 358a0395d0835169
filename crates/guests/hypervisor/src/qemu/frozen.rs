//! Run directories of released builds (`frozen/README.md`): their guests outlive an upgrade.

use super::rundir::{QMP, QMP2, RunDir, SERIAL};

#[test]
fn a_run_directory_is_read_and_written_as_it_was() {
    for path in frozen::paths("node/run/kvm/run-2") {
        let stored = RunDir::at(path.clone());
        let (record, process) = (stored.read_record().unwrap(), stored.read_process().unwrap());
        let directory = tempfile::tempdir().unwrap();
        let written = RunDir::at(directory.path().to_owned());
        written.write_record(&record.unwrap()).unwrap();
        written.write_process(&process.unwrap()).unwrap();
        for file in ["spec.json", "pid"] {
            assert_eq!(frozen::text(&written.path().join(file)), frozen::text(&path.join(file)));
        }
        assert_eq!([QMP, QMP2, SERIAL], ["qmp.sock", "qmp2.sock", "serial.sock"], "where its QEMU listens");
    }
}
