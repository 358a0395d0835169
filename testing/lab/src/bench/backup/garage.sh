# shellcheck shell=sh
# Starts Garage in the current directory, on port 3900 of the address $1, with the bucket 'backups'.
set -eu
garage='/var/cache/cardume/garage/bin/garage --config garage.toml'
cat >garage.toml <<END
metadata_dir = 'garage/meta'
data_dir = 'garage/data'
db_engine = 'sqlite'
replication_factor = 1
compression_level = 'none'
rpc_bind_addr = '127.0.0.1:3901'
rpc_public_addr = '127.0.0.1:3901'
rpc_secret = '$AWS_SECRET_ACCESS_KEY'
[s3_api]
s3_region = 'us-east-1'
api_bind_addr = '$1:3900'
END
export RUST_LOG=warn
$garage --version
# shellcheck disable=SC2086 # a program and its options
setsid -f $garage server >garage.log 2>&1
timeout 60 sh -c "until $garage status; do sleep 0.1; done"
$garage layout assign --zone lab --capacity 1T "$($garage node id --quiet | cut -c1-16)"
$garage layout apply --version 1
$garage bucket create backups
$garage key import --yes "$AWS_ACCESS_KEY_ID" "$AWS_SECRET_ACCESS_KEY"
$garage bucket allow --read --write --key "$AWS_ACCESS_KEY_ID" backups
