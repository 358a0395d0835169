//! Named limits on input. `docs/reference/input-limits.md` lists them, and a test compares that page with [`ALL`].
//!
//! To add one, give it a line in the table below and a row on the page. Call [`Limit::check`] before anything is changed.
//! A limit that `State::apply` checks is part of the state machine, and changes only with a feature level.

use std::fmt;
use std::io::{self, Read};

use serde::Serialize;

/// What a limit counts.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    Bytes,
    /// A count of items, named in the plural: `jobs`, `requests a second`.
    Count(&'static str),
}

/// A named upper bound on input.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Limit {
    /// Its name in messages and in the manual.
    pub name: &'static str,
    /// The largest accepted amount.
    pub value: usize,
    pub unit: Unit,
}

/// Error for an exceeded limit. The caller prefixes the subject: `format!("The request {exceeded}")`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("exceeds the limit '{}' of {}", .0.name, .0)]
pub struct Exceeded(pub Limit);

macro_rules! limits {
    ($($constant:ident = $name:literal, $value:expr, $unit:expr;)*) => {
        $(
            #[doc = concat!("`", $name, "` in `docs/reference/input-limits.md`.")]
            pub const $constant: Limit = Limit { name: $name, value: $value, unit: $unit };
        )*
        /// Every named limit.
        pub const ALL: &[Limit] = &[$($constant),*];
    };
}

use Unit::{Bytes, Count};

limits! {
    // Requests
    REQUEST_SIZE = "request-size", 4 << 20, Bytes;
    READ_REQUEST_SIZE = "read-request-size", 256 << 10, Bytes;
    URL_LENGTH = "url-length", 32 << 10, Bytes;
    JSON_DEPTH = "json-depth", 32, Count("levels");
    JSON_VALUES = "json-values", 100_000, Count("values");
    DEVICE_NAME_LENGTH = "device-name-length", 255, Bytes;
    PARAMETER_LENGTH = "parameter-length", 8 << 10, Bytes;
    TEXT_SIZE = "text-size", 128 << 10, Bytes;
    REQUEST_RATE = "request-rate", 2000, Count("requests a second");
    CONCURRENT_REQUESTS = "concurrent-requests", 256, Count("requests");
    WRONG_LOGINS = "wrong-logins", 10, Count("attempts");
    WRONG_LOGINS_PER_ADDRESS = "wrong-logins-per-address", 100, Count("attempts");
    SOCKET_CONNECTIONS = "socket-connections", 256, Count("connections");
    EVENT_STREAMS = "event-streams", 128, Count("streams");
    EVENT_STREAMS_PER_USER = "event-streams-per-user", 16, Count("streams");
    REPORTED_OUTAGES = "reported-outages", 100_000, Count("outages");

    // Connections
    API_CONNECTIONS = "api-connections", 512, Count("connections");
    API_CONNECTIONS_PER_ADDRESS = "api-connections-per-address", 64, Count("connections");
    NODE_CONNECTIONS = "node-connections", 16_384, Count("connections");
    NODE_CONNECTIONS_PER_ADDRESS = "node-connections-per-address", 2048, Count("connections");
    TLS_HANDSHAKES = "tls-handshakes", 1024, Count("connections");
    TLS_HANDSHAKES_PER_ADDRESS = "tls-handshakes-per-address", 256, Count("connections");
    REPLICATION_HANDSHAKES = "replication-handshakes", 128, Count("connections");
    REPLICATION_HANDSHAKES_PER_ADDRESS = "replication-handshakes-per-address", 16, Count("connections");

    // Queries
    QUERY_FIELDS = "query-fields", 512, Count("fields");
    QUERY_FIELD_REPEATS = "query-field-repeats", 4, Count("times");
    QUERY_WILDCARDS = "query-wildcards", 64, Count("names");
    NAME_LENGTH = "name-length", 1024, Bytes;
    FILTER_TERMS = "filter-terms", 10_000, Count("terms");
    FILTER_PATTERNS = "filter-patterns", 20, Count("patterns");
    PATTERN_LENGTH = "pattern-length", 16 << 10, Bytes;
    PATTERN_MEMORY = "pattern-memory", 256 << 10, Bytes;
    TABLE_SIZE = "table-size", 60 << 20, Bytes;

    // Jobs
    OPCODE_PARAMETERS = "opcode-parameters", 128, Count("parameters");
    JOB_OPCODES = "job-opcodes", 300, Count("opcodes");
    JOB_SIZE = "job-size", 1 << 20, Bytes;
    JOB_RECORD_SIZE = "job-record-size", 16 << 20, Bytes;
    JOB_REASONS = "job-reasons", 16, Count("reasons");
    REASON_LENGTH = "reason-length", 1024, Bytes;
    QUEUED_JOBS = "queued-jobs", 5000, Count("jobs");
    QUEUE_SIZE = "queue-size", 64 << 20, Bytes;
    QUERY_JOB_SIZE = "query-job-size", 4 << 10, Bytes;
    QUERY_JOBS = "query-jobs", 1000, Count("jobs");
    JOB_FILTERS = "job-filters", 256, Count("filters");
    PRIVATE_NETWORKS = "private-networks", 64, Unit::Count("networks");
    NETWORK_NAMESERVERS = "network-nameservers", 3, Unit::Count("addresses");
    SERVICES = "services", 128, Unit::Count("services");
    SERVICE_BACKENDS = "service-backends", 64, Unit::Count("instances");
    FIREWALL_SETS = "firewall-sets", 256, Count("rule sets");
    FIREWALL_SET_ENTRIES = "firewall-set-entries", 256, Count("entries");
    FIREWALL_RULE_LENGTH = "firewall-rule-length", 1 << 10, Bytes;
    JOB_FILTER_SIZE = "job-filter-size", 16 << 10, Bytes;

    // The replicated state
    LOG_ENTRY_SIZE = "log-entry-size", 8 << 20, Bytes;
    LOG_ENTRY_DEPTH = "log-entry-depth", 64, Count("levels");
    CONFIGURATION_SIZE = "configuration-size", 64 << 20, Bytes;
    ALLOWED_PATHS = "allowed-paths", 100, Count("directories");
    POOLS = "pools", 32, Count("pools");
    POOL_NAME_LENGTH = "pool-name-length", 64, Bytes;
    POOL_LOCATION_LENGTH = "pool-location-length", 127, Bytes;
    CEPH_ADDRESSES = "ceph-addresses", 16, Count("addresses");
    LIBRARY_IMAGES = "library-images", 1000, Count("images");
    IMAGE_NAME_LENGTH = "image-name-length", 128, Bytes;
    INSTANCE_SNAPSHOTS = "instance-snapshots", 16, Count("snapshots");
    INSTANCE_BASELINES = "instance-baselines", 32, Count("baselines");
    SNAPSHOT_NAME_LENGTH = "snapshot-name-length", 64, Bytes;
    TAGS = "tags", 4096, Count("tags");
    TAG_LENGTH = "tag-length", 128, Count("characters");
    NOTES_SIZE = "notes-size", 8 << 10, Bytes;

    // Users
    USERS = "users", 1000, Count("users");
    USER_GROUPS = "user-groups", 500, Count("groups");
    MAPPED_GROUPS = "mapped-groups", 32, Count("groups");
    DIRECTORIES = "directories", 8, Count("directories");
    DIRECTORY_USERS = "directory-users", 5000, Count("users");
    DIRECTORY_SERVERS = "directory-servers", 4, Count("servers");
    DIRECTORY_NAME_LENGTH = "directory-name-length", 32, Bytes;
    DIRECTORY_TEXT_LENGTH = "directory-text-length", 512, Bytes;
    DIRECTORY_MEMBERSHIPS = "directory-memberships", 2000, Count("groups");
    DIRECTORY_SIGN_INS = "directory-sign-ins", 32, Count("sign-ins");
    DIRECTORY_REPLY_SIZE = "directory-reply-size", 1 << 20, Bytes;
    DIRECTORY_TOKEN_SIZE = "directory-token-size", 8 << 10, Bytes;
    API_TOKENS = "api-tokens", 2000, Count("tokens");
    GRANTS = "grants", 10000, Count("grants");
    GRANTS_PER_USER = "grants-per-user", 200, Count("grants");
    GRANTED_JOBS = "granted-jobs", 100, Count("jobs");
    PROJECTS = "projects", 500, Count("projects");
    PROJECT_ENTRIES = "project-entries", 1000, Count("entries");
    CLONES_AT_ONCE = "clones-at-once", 250, Count("clones");
    SESSIONS_PER_USER = "sessions-per-user", 16, Count("sessions");
    USER_NAME_LENGTH = "user-name-length", 64, Bytes;
    PASSWORD_LENGTH = "password-length", 1024, Bytes;
    TOKEN_LIFETIME = "token-lifetime", 3650, Count("days");
    CERTIFICATE_NAMES = "certificate-names", 100, Count("names");

    // Alerts
    ALERT_TARGETS = "alert-targets", 16, Count("targets");
    ALERT_TARGET_SIZE = "alert-target-size", 64 << 10, Bytes;
    ALERT_SILENCES = "alert-silences", 100, Count("silences");
    SILENCE_DURATION = "silence-duration", 366, Count("days");

    // Backups
    BACKUP_TARGETS = "backup-targets", 16, Count("targets");
    BACKUP_TARGET_SIZE = "backup-target-size", 64 << 10, Bytes;
    BACKUP_MIN_AGE = "backup-min-age", 3660, Count("days");
    PROTECTED_BACKUPS = "protected-backups", 1000, Count("backups");
    PROTECTED_REPOSITORIES = "protected-repositories", 64, Count("repositories");
    BACKUP_SCHEDULES = "backup-schedules", 100, Count("schedules");
    BACKUP_SCHEDULE_SIZE = "backup-schedule-size", 64 << 10, Bytes;

    // Placement
    PLACEMENT_RULES = "placement-rules", 1000, Count("rules");
    RULE_DEPENDENCIES = "rule-dependencies", 16, Count("tags");
    BALANCE_MOVES = "balance-moves", 100, Count("moves");
    AUDIT_PAGE = "audit-page", 1000, Count("records");

    // Peers
    JOIN_REQUEST_SIZE = "join-request-size", 64 << 10, Bytes;
    FRAME_FIELDS_SIZE = "frame-fields-size", 256 << 10, Bytes;
    FRAME_DATA_SIZE = "frame-data-size", 32 << 20, Bytes;
    NBD_REQUEST_SIZE = "nbd-request-size", 32 << 20, Bytes;
    NBD_CONNECTIONS_PER_PROCESS = "nbd-connections-per-process", 64, Count("connections");
    PEER_MESSAGE_SIZE = "peer-message-size", 64 << 20, Bytes;
    SNAPSHOT_SIZE = "snapshot-size", 512 << 20, Bytes;

    // cloud-init
    USER_DATA_SIZE = "user-data-size", 64 << 10, Bytes;
    SSH_KEYS_SIZE = "ssh-keys-size", 32 << 10, Bytes;
    CLOUD_INIT_LIST_LENGTH = "cloud-init-list-length", 16, Count("entries");

    // Images
    IMAGE_SIZE = "image-size", 16 << 40, Bytes;
    ARCHIVE_MEMBERS = "archive-members", 1000, Count("members");
    VMDK_DESCRIPTOR_SIZE = "vmdk-descriptor-size", 1 << 20, Bytes;
    VMDK_EXTENTS = "vmdk-extents", 1000, Count("extents");
    IMAGE_PARENTS = "image-parents", 64, Count("parents");

    // Files
    INPUT_FILE_SIZE = "input-file-size", 16 << 20, Bytes;

    // Descriptors of imported machines
    DESCRIPTOR_SIZE = "descriptor-size", 4 << 20, Bytes;
    DESCRIPTOR_ITEMS = "descriptor-items", 50_000, Count("items");
    DESCRIPTOR_DEPTH = "descriptor-depth", 32, Count("levels");
    DESCRIPTOR_ATTRIBUTES = "descriptor-attributes", 256, Count("attributes");
    DESCRIPTOR_MACHINES = "descriptor-machines", 64, Count("machines");
    DESCRIPTOR_DEVICES = "descriptor-devices", 256, Count("devices");
}

impl Limit {
    /// Refuses an amount above the limit.
    pub fn check(self, amount: usize) -> Result<(), Exceeded> {
        if amount <= self.value { Ok(()) } else { Err(Exceeded(self)) }
    }

    /// Reads a user's text to its end, but no further than the limit, and [decodes](crate::text::decode) it. More is an
    /// [`io::ErrorKind::FileTooLarge`].
    pub fn read_to_string(self, source: impl Read) -> io::Result<String> {
        let mut bytes = Vec::new();
        source.take(self.value as u64 + 1).read_to_end(&mut bytes)?;
        self.check(bytes.len()).map_err(|limit| io::Error::new(io::ErrorKind::FileTooLarge, format!("it {limit}")))?;
        let text = crate::text::decode(&bytes);
        match text.lines().position(|line| line.contains('\0')) {
            Some(index) => {
                let why = format!("line {} contains a NUL character; save it as plain text in UTF-8", index + 1);
                Err(io::Error::new(io::ErrorKind::InvalidData, why))
            }
            None => Ok(text),
        }
    }
}

/// The amount with its unit: `4 MiB`, `32 levels`.
impl fmt::Display for Limit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (self.unit, self.value) {
            (Bytes, value) if value.is_multiple_of(1 << 40) => write!(f, "{} TiB", value >> 40),
            (Bytes, value) if value.is_multiple_of(1 << 20) => write!(f, "{} MiB", value >> 20),
            (Bytes, value) if value.is_multiple_of(1 << 10) => write!(f, "{} KiB", value >> 10),
            (Bytes, value) => write!(f, "{value} bytes"),
            (Count(things), value) => write!(f, "{value} {things}"),
        }
    }
}

/// Checks JSON from a client before it is parsed: parsed, a value takes up to a hundred times the memory of its text.
pub fn check_json(text: &[u8]) -> Result<(), Exceeded> {
    let (depth, values) = json_shape(text);
    JSON_DEPTH.check(depth)?;
    JSON_VALUES.check(values)
}

/// Returns the maximum nesting depth of a JSON text and its number of elements and members. An empty array or object
/// counts as one.
pub fn json_shape(text: &[u8]) -> (usize, usize) {
    let (mut depth, mut deepest, mut values) = (0_usize, 0, 0);
    let (mut in_string, mut escaped) = (false, false);
    for byte in text {
        match byte {
            _ if escaped => escaped = false,
            b'"' => in_string = !in_string,
            _ if in_string => escaped = *byte == b'\\',
            b'[' | b'{' => {
                depth += 1;
                deepest = deepest.max(depth);
                values += 1;
            }
            b']' | b'}' => depth = depth.saturating_sub(1),
            b',' => values += 1,
            _ => {}
        }
    }
    (deepest, values)
}

/// Returns the length of a value's JSON without buffering it.
pub fn json_size(value: &impl Serialize) -> usize {
    struct Counter(usize);
    impl io::Write for Counter {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            self.0 += bytes.len();
            Ok(bytes.len())
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }
    let mut counter = Counter(0);
    // Serialization errors are reported when the value is actually written.
    let _ = serde_json::to_writer(&mut counter, value);
    counter.0
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn the_manual_lists_exactly_these_limits() {
        let row = |line: &'static str| {
            let (name, rest) = line.strip_prefix("| `")?.split_once("` | ")?;
            Some(format!("{name}: {}", rest.split_once(" |")?.0.replace(',', "")))
        };
        let listed: BTreeSet<_> =
            include_str!("../../../../docs/reference/input-limits.md").lines().filter_map(row).collect();
        let defined: BTreeSet<_> = ALL.iter().map(|limit| format!("{}: {limit}", limit.name)).collect();
        assert_eq!(listed.symmetric_difference(&defined).collect::<Vec<_>>(), [""; 0]);
    }

    #[test]
    fn an_endless_source_is_refused_with_the_name_of_the_limit() {
        assert_eq!(NAME_LENGTH.read_to_string(io::repeat(b'x').take(1024)).unwrap().len(), 1024);
        let error = NAME_LENGTH.read_to_string(io::repeat(b'x')).unwrap_err();
        assert_eq!(error.to_string(), "it exceeds the limit 'name-length' of 1 KiB");
    }

    #[test]
    fn a_binary_file_is_refused_with_its_line() {
        let error = NAME_LENGTH.read_to_string(&b"web\nPK\x03\x04\0\0x"[..]).unwrap_err();
        assert!(error.to_string().starts_with("line 2 contains a NUL"), "{error}");
    }

    #[test]
    fn json_is_measured_outside_its_strings() {
        assert_eq!(json_shape(br#"{"a[[": ["\"[,", "\\", [1]], "b": 2}"#), (3, 6));
        let nested = |depth| "[".repeat(depth) + &"]".repeat(depth);
        assert_eq!(check_json(nested(32).as_bytes()), Ok(()));
        assert_eq!(check_json(nested(33).as_bytes()), Err(Exceeded(JSON_DEPTH)));
        assert_eq!(check_json(&serde_json::to_vec(&vec![0; 100_000]).unwrap()), Ok(()));
        assert_eq!(check_json(&serde_json::to_vec(&vec![0; 100_001]).unwrap()), Err(Exceeded(JSON_VALUES)));
    }
}
