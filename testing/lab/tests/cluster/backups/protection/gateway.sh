#!/bin/sh
# Runs an S3 server on port 7480 of the lab's Ceph. Each user's name is also the access key and the secret.
set -eu
# The gateway creates several pools, and there is only one OSD for their placement groups.
ceph config set global osd_pool_default_pg_num 1
for user in owner cardume; do
	radosgw-admin user create --uid $user --display-name $user --access-key $user --secret-key $user >/dev/null
done
exec radosgw -f --name client.admin --rgw-frontends 'beast port=7480' --rgw-thread-pool-size 16
