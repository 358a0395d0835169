# Runs the Xen driver's tests on an emulated node. Their guest is the lab's initramfs, with a shell as init.
# shellcheck shell=sh
set -e
guest=/var/cache/cardume/guest
mkdir /tmp/initramfs
cd /tmp/initramfs
busybox cpio -id <$guest/xen/initrd.img
mkdir -p sbin
cat >init <<'END'
#!/bin/busybox sh
/bin/busybox --install -s /bin
mount -t devtmpfs dev /dev
mount -t proc proc /proc
insmod /modules/xen-blkfront.ko
exec sh
END
find modules -type f ! -name xen-blkfront.ko -delete
find . | busybox cpio -o -H newc >/tmp/initrd
XEN_TEST_KERNEL=$guest/xen/vmlinux XEN_TEST_BZIMAGE=$guest/vmlinuz XEN_TEST_INITRD=/tmp/initrd /root/tests --test-threads=1
