//! A guest that runs the host's fio. It is a plain QEMU rather than an instance, so that it can have a disk of each
//! server, all attached as an instance's are: virtio-blk with an I/O thread, over QEMU's NBD client.

use super::disks::FILES_DIR;
use crate::Lab;
use crate::bench::disk::Export;
use crate::bench::shell_guest::{Shell, make_root};
use crate::guests::KERNEL_DIR;

/// The running guest. It is killed on drop.
pub(super) struct Guest<'a> {
    pub shell: Shell,
    exports: Vec<&'a Export>,
}

impl<'a> Guest<'a> {
    /// Boots the guest on node01, with KVM if the host has it.
    pub fn boot(lab: &Lab, exports: Vec<&'a Export>) -> anyhow::Result<Guest<'a>> {
        make_root(lab, FILES_DIR, &["fio"])?;
        let accelerator = crate::accelerator::probe();
        let mut line = format!(
            "exec qemu-system-x86_64 -accel {accelerator} -m 512 -nodefaults -display none -serial stdio -no-reboot \
             -kernel {KERNEL_DIR}/vmlinuz -initrd {KERNEL_DIR}/initrd.img \
             -append 'console=ttyS0 loglevel=1 nopti panic=-1' -object iothread,id=io \
             -blockdev driver=file,node-name=root,filename={FILES_DIR}/root.raw -device virtio-blk-pci,drive=root"
        );
        for (index, Export { socket, name }) in exports.iter().enumerate() {
            line += &format!(
                " -blockdev driver=nbd,node-name=disk{index},server.type=unix,server.path={socket},export={name} \
                 -device virtio-blk-pci,drive=disk{index},iothread=io"
            );
        }
        let shell = Shell::wait_for(lab.node("node01")?.command(["sh", "-c", &line]).pty()?)?;
        Ok(Guest { shell, exports })
    }

    /// Returns the fio options that reach each of these exports from the guest.
    pub fn devices(&self, exports: &[Export]) -> Vec<String> {
        let attached = self.exports.iter().zip('b'..).filter(|(export, _)| exports.contains(export));
        attached.map(|(_, letter)| format!("--ioengine=libaio --direct=1 --filename=/dev/vd{letter}")).collect()
    }
}
