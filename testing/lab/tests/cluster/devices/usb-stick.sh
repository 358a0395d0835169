#!/bin/sh
# Plugs a USB stick with the ID 1d6b:0104 and a file 'licence' into this machine, by the kernel's gadget drivers.
set -eu
modprobe -a dummy_hcd usb_f_mass_storage usb-storage sd_mod
mkdir /run/stick
echo valid >/run/stick/licence
mke2fs -q -t ext4 -d /run/stick /run/stick.img 4M
mountpoint -q /sys/kernel/config || mount -t configfs none /sys/kernel/config
mkdir /sys/kernel/config/usb_gadget/stick
cd /sys/kernel/config/usb_gadget/stick
echo 0x1d6b >idVendor
echo 0x0104 >idProduct
mkdir configs/c.1 functions/mass_storage.0
echo 0 >functions/mass_storage.0/stall
echo /run/stick.img >functions/mass_storage.0/lun.0/file
ln -s functions/mass_storage.0 configs/c.1
echo dummy_udc.0 >UDC
