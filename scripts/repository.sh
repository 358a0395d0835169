#!/bin/sh
# make repository: adds packages to a flat apt repository, and signs it with the builder's GnuPG key. Older versions
# stay, for downgrades. KEY selects the key if there are several. No key is ever generated.
#
# usage: scripts/repository.sh DIR PACKAGE...
#        scripts/repository.sh --check      only checks the tools and the key
set -eu
. "$(dirname "$0")/lib.sh"
[ $# -ge 2 ] || [ "${1:-}" = --check ] || die 'usage: scripts/repository.sh DIR PACKAGE...'
for program in gpg gpg-agent gpgv dpkg-scanpackages; do
	command -v $program >/dev/null || install_packages gpg gpg-agent gpgv dpkg-dev
done

# A capital S among the capabilities means that the key or a subkey can sign now.
key=$(gpg --batch --with-colons --list-secret-keys -- ${KEY:+"$KEY"} 2>/dev/null |
	awk -F: '$1 == "sec" { usable = $12 ~ /S/ } $1 == "fpr" && usable { print $10; usable = 0 }' | xargs)
case $key in
'') die "$(id -un) has no GnuPG key${KEY:+ matching $KEY} that can sign; create one with: gpg --quick-generate-key 'Cardume packages' ed25519 sign never" ;;
*' '*) die "several GnuPG keys can sign; choose one with KEY=FINGERPRINT: $key" ;;
esac
[ "$1" != --check ] || exit 0

dir=$1
shift
# A web server and apt's own user must be able to read it.
umask 022
mkdir -p -- "$dir"
dir=$(realpath -- "$dir")
if [ -e "$dir/cardume.gpg" ] && ! gpg --batch --with-colons --show-keys "$dir/cardume.gpg" | grep -q "^fpr:.*:$key:"; then
	die "$dir is signed with another key, which is the one that the nodes trust; to change it, remove $dir/cardume.gpg"
fi

# Everything is prepared aside, so that a refusal or a wrong passphrase leaves the repository as it was.
work=$(mktemp -d "$dir/.work.XXXXXX")
trap 'rm -rf "$work"' EXIT
trap 'exit 1' HUP INT TERM
find "$dir" -maxdepth 1 -name '*.deb' -exec ln -s -t "$work" {} +
for package; do
	# shellcheck disable=SC2016 # dpkg's variables
	name=$(dpkg-deb --show --showformat '${Package}_${Version}_${Architecture}.deb' -- "$package")
	if [ ! -e "$work/$name" ]; then
		install -m 644 -- "$package" "$work/$name"
	elif ! cmp -s -- "$package" "$work/$name"; then
		die "$dir has a different $name, and no node would upgrade to the same version; remove $package, and build with a new REVISION=N"
	fi
done

cd "$work"
dpkg-scanpackages --multiversion . >Packages
cat >Release <<EOF
Origin: Cardume
Label: Cardume
Date: $(date -Ru)
SHA256:
 $(sha256sum <Packages | cut -d' ' -f1) $(wc -c <Packages) Packages
EOF
gpg --export-options export-minimal --export "$key" >cardume.gpg
gpg --local-user "$key" --digest-algo SHA512 --output InRelease --clearsign Release || die "signing failed; $dir is unchanged"
gpgv --keyring ./cardume.gpg InRelease 2>/dev/null || die "the signature does not verify; $dir is unchanged"

# The index comes after the files that it names.
find . -type f -name '*.deb' -exec mv -t "$dir" {} +
mv cardume.gpg Packages InRelease "$dir/"
say "$dir is signed with the key $key; docs/operating/upgrade.md shows how nodes use it"
