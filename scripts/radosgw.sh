#!/bin/sh
# Installs an S3 server that has policies and versions, and the clients that docs/operating/ransomware.md uses. Idempotent.
set -eu
. "$(dirname "$0")/lib.sh"
for program in radosgw aws rclone; do
	[ -x "/usr/bin/$program" ] || install_packages radosgw awscli rclone
done
