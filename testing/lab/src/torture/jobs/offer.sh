#!/bin/sh
# Installs version 1 of a package in the root of a lab node's own apt, and offers it version 2. The installation of
# either runs /run/postinst, if that exists.
set -eu
cd /run/root
mkdir -p offer/base/DEBIAN
echo 'deb [trusted=yes] file:/run/root/offer ./' >etc/apt/sources.list
cd offer
printf '%s\n' '#!/bin/sh' '[ ! -e /run/postinst ] || . /run/postinst' >base/DEBIAN/postinst
chmod 755 base/DEBIAN base/DEBIAN/postinst
for version in 1 2; do
	printf '%s\n' 'Package: base' "Version: $version" 'Architecture: all' 'Maintainer: Lab' 'Description: test' \
		>base/DEBIAN/control
	SOURCE_DATE_EPOCH=0 dpkg-deb -Znone --build base $version.deb
done
cat base/DEBIAN/control - >Packages <<END
Filename: ./2.deb
Size: $(wc -c <2.deb)
SHA256: $(sha256sum 2.deb | cut -d' ' -f1)
END
dpkg --root=/run/root --log=/run/root/log/dpkg.log --force-script-chrootless --install 1.deb
