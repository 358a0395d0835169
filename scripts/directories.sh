#!/bin/sh
# Installs the directories of the tests: Samba, OpenLDAP, and an OpenID Connect provider in
# /var/cache/cardume/oidc-provider. The tests start their own servers, inside the lab. Idempotent.
set -eu
. "$(dirname "$0")/lib.sh"

pin=9.17.0
dir=$cache/oidc-provider

if ! command -v samba >/dev/null || ! command -v slapd >/dev/null || ! command -v ldapwhoami >/dev/null; then
	# Debian's packages would start their services on this machine.
	if [ ! -e /usr/sbin/policy-rc.d ]; then
		need_root 'scripts/directories.sh'
		trap 'rm -f /usr/sbin/policy-rc.d' EXIT
		printf '#!/bin/sh\nexit 101\n' >/usr/sbin/policy-rc.d
		chmod +x /usr/sbin/policy-rc.d
	fi
	DEBIAN_FRONTEND=noninteractive install_packages samba samba-ad-dc samba-ad-provision samba-dsdb-modules \
		samba-vfs-modules winbind slapd ldap-utils
fi

[ "$(cat "$dir/version" 2>/dev/null)" != "$pin" ] || exit 0
need_root 'scripts/directories.sh'
say "installing oidc-provider $pin in $dir"
npm install --silent --ignore-scripts --no-audit --no-fund --prefix "$dir" "oidc-provider@$pin" ||
	die 'npm cannot install oidc-provider: see above'
# The lab's machines do not have this shell's PATH.
ln -sf "$(node -p process.execPath)" "$dir/node"
echo "$pin" >"$dir/version"
