#!/bin/sh
# Tests which packages 'make repository' hands to scripts/repository.sh. Nothing is compiled or signed.
#
# usage: repository.sh SCRIPTS     in an empty directory
set -eu
mkdir -p scripts target package/DEBIAN
cp "$1/../Makefile" .
fake() { printf '#!/bin/sh\n%s\n' "$2" >"scripts/$1" && chmod +x "scripts/$1"; }
printf '%s\n' 'Package: cardume' 'Version: 1.0+2' 'Architecture: amd64' 'Maintainer: a' 'Description: a' >package/DEBIAN/control
chmod 755 package/DEBIAN
fake deb.sh 'dpkg-deb --build package target/cardume_1.0+2_amd64.deb'
fake installer-deb.sh "SOURCE_DATE_EPOCH=1 exec $1/installer-deb.sh \"\$@\" /usr/bin/true"
fake repository.sh 'shift; [ $# = 0 ] || sha256sum "$@" >>added'

make repository
installer=target/cardume-installer_1.0+2_amd64.deb
grep -qF $installer added
dpkg-deb --contents $installer | grep -q '^-rwxr-xr-x .* ./usr/sbin/cardume-boot-loader$'
sleep 1
make repository
[ "$(grep -F $installer added | uniq | wc -l)" = 1 ]
