//! Backup repositories in restic's format, in a directory or an S3 bucket.
