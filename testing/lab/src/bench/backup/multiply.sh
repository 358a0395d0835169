# shellcheck shell=sh
# Copies the repository 'seed', which has one backup, to the URL $1 with $2 backups.
set -eu
export RESTIC_PASSWORD_FILE="$PWD/key"
# On a tmpfs, since restic syncs each file.
cp -r seed /run/seed
cd /run/seed
count=1
while [ "$count" -lt "$2" ]; do
	# restic replaces each snapshot that it tags, so to keep the old ones doubles them.
	cp -al snapshots kept
	find snapshots -type f | tail -n +$(($2 - count + 1)) | xargs -r rm
	restic --quiet --no-cache --repo . tag --add "$count"
	cp -al kept/. snapshots
	rm -r kept
	count=$((count * 2))
done
find . -type f -printf "upload-file = %P\nurl = $1/%P\n" |
	curl --no-progress-meter --fail --fail-early --parallel --parallel-max 8 --config - \
		--aws-sigv4 aws:amz:us-east-1:s3 --user "$AWS_ACCESS_KEY_ID:$AWS_SECRET_ACCESS_KEY" \
		--header 'x-amz-content-sha256: UNSIGNED-PAYLOAD'
