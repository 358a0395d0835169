#!/bin/sh
# Starts a lab node's program. The witness runs the one of $CARDUME_ARM64_PACKAGE, also for its commands.
set -eu
[ "$(hostname)" = witness ] || exec cardume "$@"

export QEMU_LD_PREFIX=/usr/aarch64-linux-gnu
program=/run/package/usr/bin/cardume
wrapper=/run/lab/bin/cardume
if [ ! -e $program ]; then
	mount -t tmpfs tmpfs /run/lab/bin
	printf '#!/bin/sh\nexec qemu-aarch64 -L %s %s "$@"\n' $QEMU_LD_PREFIX $program >$wrapper
	chmod 755 $wrapper
	dpkg-deb --extract "$CARDUME_ARM64_PACKAGE" /run/package
fi
[ "$1" = guard ] || exec $wrapper "$@"

# The guard starts the daemon by its own path, and binfmt_misc would be a change to the host. So that path names the
# program only until QEMU has loaded it, and the wrapper from then on.
mount --bind $program $wrapper
(
	while [ -d /proc/$$ ] && ! grep -q $wrapper /proc/$$/maps; do sleep 0.01; done
	umount --lazy $wrapper
) &
exec qemu-aarch64 $wrapper "$@"
