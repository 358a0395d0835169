//! Authentication by API token, or by HTTP basic authentication against the cluster's users and then the node's users
//! file.
//!
//! The user or token is looked up on the master for every request, and the file is reloaded when it changes. Only the
//! result of verifying a password is cached, and it is tied to the stored hash, so every change applies to the next
//! request. The exceptions are [`Authenticator::login_locally`] and [`Authenticator::local_session`].

use std::collections::BTreeMap;
use std::fs::Metadata;
use std::net::IpAddr;
use std::os::unix::fs::MetadataExt;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, Instant};

use axum::http::header::AUTHORIZATION;
use axum::http::{HeaderMap, StatusCode};
use data_encoding::{BASE64, HEXLOWER};
use model::ErrorReason;
use model::grant::Grantee;
use model::limits::{USER_NAME_LENGTH, WRONG_LOGINS, WRONG_LOGINS_PER_ADDRESS};
use parking_lot::Mutex;
use protocol::audit::{Kind, UNKNOWN};
use protocol::directories::SignInStep;
use protocol::handle::Handle;
use protocol::users::{Claim, Credential, SESSION_PREFIX, TOKEN_PREFIX};
use protocol::wire::Request;
use protocol::{Failure, FailureKind};
use ring::digest::{SHA256, digest};
use ring::hmac;
use ring::rand::SystemRandom;
use subtle::ConstantTimeEq;
use tokio::sync::Semaphore;

use super::lockout::Failures;
use super::problem::Problem;
use super::users::{self, Role, User};
use crate::access::parse_reply;
use crate::audit::{Note, Source};

/// How long a lockout lasts, and how long failed logins are remembered.
const LOCKOUT_DURATION: Duration = Duration::from_secs(60);
/// The same for one-time codes. With a minute, one of the three valid codes would be guessed within weeks.
const CODE_LOCKOUT_DURATION: Duration = Duration::from_secs(3600);

/// An authenticated user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Login {
    /// The user's name.
    pub name: String,
    /// The user's role.
    pub role: Role,
    /// The name of the API token, if one was used.
    pub token: Option<String>,
    /// See [`Credential::has_grants`].
    pub has_grants: bool,
}

impl Login {
    /// Returns whose grants decide where the role does not suffice. With the role `none` that holds even without a
    /// grant, so that the user gets empty lists.
    pub fn grantee(&self) -> Option<Grantee> {
        (self.has_grants || self.role == Role::None)
            .then(|| Grantee { user: self.name.clone(), token: self.token.clone() })
    }
}

/// A user who can log in with a password.
enum Account {
    Cluster { role: Role, password_hash: model::Secret, has_totp: bool, has_grants: bool },
    File(User),
}

impl Account {
    fn role(&self) -> Role {
        match self {
            Account::Cluster { role, .. } | Account::File(User { role, .. }) => *role,
        }
    }

    /// Returns bytes that change whenever the password does.
    fn fingerprint(&self) -> Vec<u8> {
        match self {
            Account::Cluster { password_hash, .. } => password_hash.0.clone().into_bytes(),
            Account::File(user) => user.fingerprint(),
        }
    }
}

/// Authenticates requests to the remote API.
pub struct Authenticator {
    daemon: Arc<dyn Handle>,
    file: PathBuf,
    file_cache: Mutex<UsersFileCache>,
    /// A keyed digest of each user's last verified password, so that the 20 ms of password hashing are spent only once.
    verified: Mutex<BTreeMap<String, hmac::Tag>>,
    /// The key for those digests. `None` if the system could not supply randomness, which disables the cache.
    key: Option<hmac::Key>,
    /// Serializes password checks, so that guesses can neither exhaust the CPUs nor race past the lockout.
    hash_permit: Semaphore,
    /// Wrong passwords by address and the name's digest: many users may share an address.
    failed_logins: Mutex<Failures<(IpAddr, String)>>,
    /// The same by address alone, against guesses at many names.
    failed_addresses: Mutex<Failures<IpAddr>>,
    /// Tokens can't be guessed, so wrong ones lock nobody out. They are counted only to bound the audit log.
    logged_tokens: Mutex<Failures<Option<IpAddr>>>,
    /// Wrong one-time codes by user: a code is short enough to be guessed from many addresses.
    failed_codes: Mutex<Failures<String>>,
}

#[derive(Default)]
struct UsersFileCache {
    /// The version of the file that was loaded. `None` if the file is missing or has not been checked yet.
    stamp: Option<FileStamp>,
    users: Arc<BTreeMap<String, User>>,
}

/// A file's device, inode, size and change time.
type FileStamp = (u64, u64, u64, i64, i64);

fn stamp(file: &Metadata) -> FileStamp {
    (file.dev(), file.ino(), file.size(), file.ctime(), file.ctime_nsec())
}

impl Authenticator {
    /// Creates an authenticator for the cluster's users and those in `file`, which need not exist yet.
    pub fn new(daemon: Arc<dyn Handle>, file: PathBuf) -> Self {
        Self {
            daemon,
            file,
            file_cache: Mutex::default(),
            verified: Mutex::default(),
            key: hmac::Key::generate(hmac::HMAC_SHA256, &SystemRandom::new()).ok(),
            hash_permit: Semaphore::new(1),
            failed_logins: Mutex::new(Failures::in_a_row(WRONG_LOGINS, LOCKOUT_DURATION)),
            failed_addresses: Mutex::new(Failures::within(WRONG_LOGINS_PER_ADDRESS, LOCKOUT_DURATION)),
            logged_tokens: Mutex::new(Failures::within(WRONG_LOGINS, LOCKOUT_DURATION)),
            failed_codes: Mutex::new(Failures::in_a_row(WRONG_LOGINS, CODE_LOCKOUT_DURATION)),
        }
    }

    pub async fn hash(&self, password: String) -> Result<model::Secret, Problem> {
        let _permit = self.hash_permit.acquire().await;
        let hashed = tokio::task::spawn_blocking(move || super::users::hash_password(&password)).await;
        let hashed = hashed.map_err(|error| error.to_string()).flatten();
        hashed.map(model::Secret::new).map_err(|text| Problem::new(StatusCode::INTERNAL_SERVER_ERROR, text))
    }

    /// Authenticates a request from the address `from`. Returns `None` if it has no credentials.
    ///
    /// # Errors
    /// Status 401 for a wrong name, password or token, 429 after too many failures, and 503 if there is no master.
    pub async fn login(&self, headers: &HeaderMap, from: Option<IpAddr>) -> Result<Option<Login>, Problem> {
        let Some(header) = headers.get(AUTHORIZATION) else { return Ok(None) };
        // An open page keeps sending a session that has ended, so that is no guess. Nor does a lockout end sessions.
        if let Some(token) = session_token(headers) {
            let found = self.daemon.credential(Claim::Session(sha256(token))).await.map_err(unavailable)?;
            let found = found.ok_or_else(|| Problem::new(StatusCode::UNAUTHORIZED, "The session has ended"))?;
            let role = if found.acts_as_owner { Role::Owner } else { found.role.into() };
            return Ok(Some(Login { name: found.user, role, token: None, has_grants: found.has_grants }));
        }
        let header = header.to_str().unwrap_or_default();
        if let Some(token) = bearer(header) {
            return self.by_token(token, from).await.map(Some);
        }
        let Some((name, password)) = credentials(header) else {
            let text = "Use HTTP basic authentication, or send 'Authorization: Bearer TOKEN'";
            return Err(Problem::new(StatusCode::UNAUTHORIZED, text));
        };
        match self.by_password(name, password, from).await? {
            (login, false) => Ok(Some(login)),
            (_, true) => {
                let text = "This user has TOTP, so the password alone is no login. Use an API token";
                Err(Problem::new(StatusCode::UNAUTHORIZED, text))
            }
        }
    }

    /// Returns the login of a session that is valid in this node's state, which may lack the newest sign-out.
    pub async fn local_session(&self, headers: &HeaderMap) -> Option<Login> {
        let found = self.daemon.local_session(sha256(session_token(headers)?)).await?;
        Some(Login { name: found.user, role: found.role.into(), token: None, has_grants: found.has_grants })
    }

    /// Checks a one-time code with `verify`. A wrong one counts against both the address and the user.
    pub fn check_code(
        &self,
        user: &str,
        from: Option<IpAddr>,
        verify: impl Fn() -> Option<u64>,
    ) -> Result<u64, Problem> {
        let mut failed = self.failed_codes.lock();
        let unlocked = failed.check(&user.to_owned(), "user", Instant::now());
        unlocked.map_err(|problem| problem.because(ErrorReason::TooManyCodes))?;
        verify().ok_or_else(|| {
            failed.record(user.to_owned(), Instant::now());
            self.count_failure(user, from);
            self.refuse(Some(user), from, "The one-time code is wrong").because(ErrorReason::WrongCode)
        })
    }

    /// Like [`Self::login`], but checks an API token against this node's state. That needs no master, and misses a
    /// revocation that has not reached this node, so it is only for the metrics.
    pub async fn login_locally(&self, headers: &HeaderMap, from: Option<IpAddr>) -> Result<Option<Login>, Problem> {
        let Some(token) = headers.get(AUTHORIZATION).and_then(|header| bearer(header.to_str().ok()?)) else {
            return self.login(headers, from).await;
        };
        self.token_login(self.daemon.local_token(sha256(token)).await, from).map(Some)
    }

    async fn by_token(&self, token: &str, from: Option<IpAddr>) -> Result<Login, Problem> {
        let claim = Claim::Token(sha256(token));
        let found = match token.starts_with(TOKEN_PREFIX) {
            true => self.daemon.credential(claim).await.map_err(unavailable)?,
            false => None,
        };
        self.token_login(found, from)
    }

    fn token_login(&self, found: Option<Credential>, from: Option<IpAddr>) -> Result<Login, Problem> {
        let text = "The API token is wrong, expired or revoked; 'cardume token list' shows the cluster's tokens";
        let Some(Credential { user, role, token, has_grants, .. }) = found else {
            let (mut logged, now) = (self.logged_tokens.lock(), Instant::now());
            if logged.check(&from, "address", now).is_err() {
                return Err(Problem::new(StatusCode::UNAUTHORIZED, text));
            }
            logged.record(from, now);
            return Err(self.refuse(None, from, text));
        };
        Ok(Login { name: user, role: role.into(), token, has_grants })
    }

    /// Verifies a password. Also returns whether the user needs a one-time code.
    pub async fn by_password(
        &self,
        name: String,
        password: String,
        from: Option<IpAddr>,
    ) -> Result<(Login, bool), Problem> {
        let account = self.account(&name).await?;
        self.check_lockout(&name, from)?;
        let has_totp = matches!(account, Some(Account::Cluster { has_totp: true, .. }));
        let has_grants = matches!(account, Some(Account::Cluster { has_grants: true, .. }));
        let login =
            account.as_ref().map(|account| Login { name: name.clone(), role: account.role(), token: None, has_grants });
        let given = account.as_ref().zip(self.key.as_ref()).map(|(account, key)| {
            hmac::sign(key, &[account.fingerprint().as_slice(), b"\0", password.as_bytes()].concat())
        });
        if let (Some(login), Some(given), Some(verified)) = (&login, given, self.verified.lock().get(&name))
            && given.as_ref().ct_eq(verified.as_ref()).into()
        {
            return Ok((login.clone(), has_totp));
        }

        let user = match account {
            Some(Account::Cluster { role, password_hash, .. }) => Some(User::with_hash(role, password_hash.0)),
            Some(Account::File(user)) => Some(user),
            None => None,
        };
        let _permit = self.hash_permit.acquire().await;
        // Other logins from this address may have failed during the wait.
        self.check_lockout(&name, from)?;
        let who = name.clone();
        let right = tokio::task::spawn_blocking(move || User::verify(user.as_ref(), &who, &password));
        match (right.await, login) {
            (Ok(true), Some(login)) => {
                self.verified.lock().extend(given.map(|given| (name, given)));
                Ok((login, has_totp))
            }
            (_, login) => {
                let text = "The user name or password is wrong. Users are created with 'cardume user add'";
                self.count_failure(&name, from);
                // An unknown name is not logged, because it may be a misplaced password or token.
                Err(self
                    .refuse(login.map(|login| login.name).as_deref(), from, text)
                    .because(ErrorReason::WrongPassword))
            }
        }
    }

    /// Has the master ask a directory, under the same lockouts as a local password. Failures count against the name
    /// `typed`, and the audit trail has the `known` user. It waits for no permit, so a slow directory delays no other login.
    pub async fn ask_directory(
        &self,
        step: SignInStep,
        typed: &str,
        known: Option<&str>,
        from: Option<IpAddr>,
    ) -> Result<String, Problem> {
        // A directory ignores case, and spaces around a name.
        let typed = typed.to_lowercase().replace(' ', "");
        self.check_lockout(&typed, from)?;
        let request = Request::DirectorySignIn { step };
        request.check_limits()?;
        let failure = match self.daemon.call(request, "rapi").await {
            Ok(reply) => return Ok(parse_reply(&reply)?),
            Err(failure) => failure,
        };
        match failure.cause.reason {
            Some(reason @ (ErrorReason::WrongPassword | ErrorReason::NotGranted)) => {
                self.count_failure(&typed, from);
                let explain = self.refuse(known, from, &failure.text).explain;
                let status =
                    if reason == ErrorReason::NotGranted { StatusCode::FORBIDDEN } else { StatusCode::UNAUTHORIZED };
                Err(Problem::new(status, explain).because(reason))
            }
            _ if failure.kind == FailureKind::Prerequisite => Err(failure.into()),
            _ => Err(unavailable(failure)),
        }
    }

    /// Records a failed login, and returns its error.
    pub fn refuse(&self, user: Option<&str>, from: Option<IpAddr>, text: &str) -> Problem {
        let address = from.map_or_else(|| "unknown".to_owned(), |from| from.to_string());
        tracing::warn!(target: "audit", user, address, "a login to the remote API was refused");
        let user = user.map_or_else(|| UNKNOWN.to_owned(), |user| format!("rapi:{user}"));
        // The rest of the text is advice for the client.
        let error = text.split_once(". ").or(text.split_once("; ")).map_or(text, |(first, _)| first).to_owned();
        let daemon = Arc::clone(&self.daemon);
        tokio::spawn(async move {
            let note = Note { kind: Kind::SignIn, user: &user, action: "sign in", object: "" };
            Source::of_client(from).note(&*daemon, note, Some(&error)).await;
        });
        Problem::new(StatusCode::UNAUTHORIZED, text)
    }

    /// Looks up a user. A cluster user shadows the file's user of the same name, even if it has no password.
    async fn account(&self, name: &str) -> Result<Option<Account>, Problem> {
        if name.len() <= USER_NAME_LENGTH.value
            && let Some(found) = self.daemon.credential(Claim::User(name.to_owned())).await.map_err(unavailable)?
        {
            let (role, has_totp, has_grants) = (found.role.into(), found.totp_secret.is_some(), found.has_grants);
            return Ok(found.password_hash.map(|password_hash| Account::Cluster {
                role,
                password_hash,
                has_totp,
                has_grants,
            }));
        }
        Ok(self.users().get(name).cloned().map(Account::File))
    }

    /// An unknown name counts like a known one, or a lockout would tell which users exist.
    fn count_failure(&self, name: &str, from: Option<IpAddr>) {
        if let Some(from) = from {
            self.failed_logins.lock().record((from, sha256(name)), Instant::now());
            self.failed_addresses.lock().record(from, Instant::now());
        }
    }

    /// Fails with status 429 if passwords from this address are locked out, for this name or for all.
    fn check_lockout(&self, name: &str, from: Option<IpAddr>) -> Result<(), Problem> {
        let (Some(from), now) = (from, Instant::now()) else { return Ok(()) };
        let of_name = self.failed_logins.lock().check(&(from, sha256(name)), "user", now);
        let unlocked = of_name.and_then(|()| self.failed_addresses.lock().check(&from, "address", now));
        unlocked.map_err(|problem| problem.because(ErrorReason::TooManyLogins))
    }

    /// Returns the users in the file, reloading it if it has changed.
    fn users(&self) -> Arc<BTreeMap<String, User>> {
        let found = std::fs::metadata(&self.file).ok().map(|file| stamp(&file));
        let mut known = self.file_cache.lock();
        if known.stamp != found {
            let path = self.file.display();
            let users = match found.map(|_| users::read(&self.file)) {
                None => BTreeMap::new(),
                Some(Ok(text)) => {
                    let parsed = users::parse(&text);
                    for error in parsed.errors {
                        tracing::error!(file = %path, error, "invalid line in the RAPI users file; that user cannot log in");
                    }
                    parsed.users
                }
                Some(Err(error)) => {
                    tracing::error!(file = %path, %error, "cannot read the RAPI users file; its users cannot log in");
                    BTreeMap::new()
                }
            };
            tracing::info!(file = %path, users = users.len(), "loaded the RAPI users file");
            *known = UsersFileCache { stamp: found, users: Arc::new(users) };
        }
        Arc::clone(&known.users)
    }
}

/// Returns the session's token, if the request has one.
pub(super) fn session_token(headers: &HeaderMap) -> Option<&str> {
    bearer(headers.get(AUTHORIZATION)?.to_str().ok()?).filter(|token| token.starts_with(SESSION_PREFIX))
}

/// Returns a generic 503 error. The daemon's own message is not shown to unauthenticated clients.
fn unavailable(failure: Failure) -> Problem {
    tracing::debug!(failure = failure.text, "cannot verify a RAPI login");
    let text = "Cannot verify the login, because no master is responding. Nothing was done; try again later";
    Problem::new(StatusCode::SERVICE_UNAVAILABLE, text)
}

pub(super) fn sha256(token: &str) -> String {
    HEXLOWER.encode(digest(&SHA256, token.as_bytes()).as_ref())
}

/// Extracts the token from a `Bearer …` header.
fn bearer(header: &str) -> Option<&str> {
    let (scheme, token) = header.split_once(' ')?;
    scheme.eq_ignore_ascii_case("bearer").then(|| token.trim())
}

/// Extracts the name and password from a `Basic …` header.
fn credentials(header: &str) -> Option<(String, String)> {
    let (scheme, rest) = header.split_once(' ')?;
    let text = scheme.eq_ignore_ascii_case("basic").then(|| BASE64.decode(rest.trim().as_bytes()).ok())??;
    let (name, password) = std::str::from_utf8(&text).ok()?.split_once(':')?;
    Some((name.to_owned(), password.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use axum::http::HeaderValue;
    use model::user::UserRole;

    const MAX_FAILED_LOGINS: usize = WRONG_LOGINS.value;

    /// A fake daemon whose master has at most one credential.
    #[derive(Default)]
    struct Cluster {
        known: Mutex<Option<(Claim, Credential)>>,
        has_no_master: Mutex<bool>,
    }

    #[async_trait::async_trait]
    impl Handle for Cluster {
        async fn call(&self, _: Request, _: &str) -> Result<protocol::handle::Answer, Failure> {
            unreachable!()
        }

        async fn credential(&self, claim: Claim) -> Result<Option<Credential>, Failure> {
            if *self.has_no_master.lock() {
                return Err(Failure::in_doubt("node01 did not answer"));
            }
            Ok(self.known.lock().clone().filter(|(known, _)| *known == claim).map(|(_, credential)| credential))
        }

        async fn console(&self, _: &str, _: &str) -> Result<Box<dyn protocol::handle::Console>, Failure> {
            unreachable!()
        }
    }

    fn alice(role: UserRole, password: Option<&str>) -> Option<(Claim, Credential)> {
        let hash = |password| {
            let line = users::with_user("", "alice", Some((password, Role::Read))).unwrap();
            model::Secret::new(line.split([' ', '}']).nth(2).unwrap().to_owned())
        };
        let credential = Credential {
            user: "alice".into(),
            has_grants: false,
            role,
            password_hash: password.map(hash),
            is_owner: false,
            acts_as_owner: false,
            is_external: false,
            session_s: None,
            token: None,
            totp_secret: None,
        };
        Some((Claim::User("alice".into()), credential))
    }

    fn basic(name: &str, password: &str) -> HeaderMap {
        let value = format!("Basic {}", BASE64.encode(format!("{name}:{password}").as_bytes()));
        HeaderMap::from_iter([(AUTHORIZATION, HeaderValue::from_str(&value).unwrap())])
    }

    fn status(outcome: Result<Option<Login>, Problem>) -> u16 {
        outcome.map_or_else(|problem| problem.status.as_u16(), |login| if login.is_some() { 200 } else { 0 })
    }

    #[tokio::test]
    async fn the_file_is_read_again_when_it_changes() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("users");
        let authenticator = Authenticator::new(Arc::new(Cluster::default()), file.clone());
        assert_eq!(authenticator.login(&HeaderMap::new(), None).await, Ok(None));
        assert_eq!(status(authenticator.login(&basic("alice", "pw"), None).await), 401);
        std::fs::write(&file, "alice pw write\n").unwrap();
        let alice = Login { name: "alice".into(), role: Role::Admin, token: None, has_grants: false };
        for _ in 0..2 {
            assert_eq!(authenticator.login(&basic("alice", "pw"), None).await, Ok(Some(alice.clone())));
        }
        std::fs::write(&file, "alice other read\n").unwrap();
        assert_eq!(status(authenticator.login(&basic("alice", "pw"), None).await), 401);
        assert_eq!(authenticator.login(&basic("alice", "other"), None).await.unwrap().unwrap().role, Role::Read);
        std::fs::remove_file(&file).unwrap();
        assert_eq!(status(authenticator.login(&basic("alice", "other"), None).await), 401);
    }

    #[tokio::test]
    async fn failed_logins_lock_out_only_their_user_at_their_address() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("users");
        std::fs::write(&file, "alice pw write\nbob pw read\n").unwrap();
        let authenticator = Authenticator::new(Arc::new(Cluster::default()), file);
        let [guesser, honest] = [1, 2].map(|last| Some(IpAddr::from([10, 0, 0, last])));
        for _ in 0..MAX_FAILED_LOGINS {
            assert_eq!(status(authenticator.login(&basic("alice", "guess"), guesser).await), 401);
        }
        // Even the correct password is refused, or guessing could continue.
        assert_eq!(status(authenticator.login(&basic("alice", "pw"), guesser).await), 429);
        assert_eq!(status(authenticator.login(&basic("alice", "pw"), honest).await), 200);
        assert_eq!(status(authenticator.login(&basic("bob", "pw"), guesser).await), 200);

        for number in MAX_FAILED_LOGINS..WRONG_LOGINS_PER_ADDRESS.value {
            authenticator.count_failure(&format!("user{number}"), guesser);
        }
        assert_eq!(status(authenticator.login(&basic("bob", "pw"), guesser).await), 429);
    }

    #[tokio::test]
    async fn cluster_users_shadow_file_users_and_changes_invalidate_the_cache() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("users");
        std::fs::write(&file, "alice file write\n").unwrap();
        let cluster = Arc::new(Cluster::default());
        let authenticator = Authenticator::new(Arc::clone(&cluster) as Arc<dyn Handle>, file);
        let role =
            async |password| authenticator.login(&basic("alice", password), None).await.ok().map(|it| it.unwrap().role);
        assert_eq!(role("file").await, Some(Role::Admin));
        *cluster.known.lock() = alice(UserRole::Operate, Some("one"));
        assert_eq!([role("file").await, role("one").await], [None, Some(Role::Operate)]);
        cluster.known.lock().as_mut().unwrap().1.role = UserRole::Read;
        assert_eq!(role("one").await, Some(Role::Read));
        *cluster.known.lock() = alice(UserRole::Read, Some("two"));
        assert_eq!([role("one").await, role("two").await], [None, Some(Role::Read)]);
        *cluster.known.lock() = alice(UserRole::Read, None);
        assert_eq!([role("two").await, role("").await, role("file").await], [None; 3]);
        *cluster.known.lock() = None;
        assert_eq!([role("two").await, role("file").await], [None, Some(Role::Admin)]);

        // Without a master, it is unknown whether a cluster user now shadows the file's user.
        *cluster.has_no_master.lock() = true;
        let problem = authenticator.login(&basic("alice", "file"), None).await.unwrap_err();
        assert!(problem.status == 503 && !problem.explain.contains("node01"), "{problem:?}");
    }

    #[tokio::test]
    async fn wrong_tokens_lock_out_nobody_and_no_lockout_stops_a_valid_token() {
        let (cluster, from) = (Arc::new(Cluster::default()), Some(IpAddr::from([10, 0, 0, 1])));
        let (_, credential) = alice(UserRole::Read, None).unwrap();
        *cluster.known.lock() = Some((Claim::Token(sha256("cardume_api_01")), credential));
        let authenticator = Authenticator::new(cluster, "/nonexistent".into());
        let token = |header| HeaderMap::from_iter([(AUTHORIZATION, HeaderValue::from_static(header))]);
        for _ in 0..=WRONG_LOGINS_PER_ADDRESS.value {
            assert_eq!(status(authenticator.login(&token("bearer cardume_api_00"), from).await), 401);
            assert_eq!(status(authenticator.login_locally(&token("bearer cardume_api_00"), from).await), 401);
        }
        assert_eq!(authenticator.check_lockout("alice", from), Ok(()));
        (0..WRONG_LOGINS_PER_ADDRESS.value).for_each(|_| authenticator.count_failure("alice", from));
        assert_eq!(status(authenticator.login(&token("bearer cardume_api_01"), from).await), 200);
    }

    #[tokio::test]
    async fn wrong_codes_from_any_address_lock_out_their_user_for_an_hour() {
        let authenticator = Authenticator::new(Arc::new(Cluster::default()), "/nonexistent".into());
        for last in 0..MAX_FAILED_LOGINS as u8 {
            let from = Some(IpAddr::from([10, 0, 0, last]));
            assert_eq!(authenticator.check_code("alice", from, || None).unwrap_err().status, 401);
        }
        let problem = authenticator.check_code("alice", None, || Some(1)).unwrap_err();
        assert!(problem.status == 429 && problem.retry_after > Some(Duration::from_secs(3000)), "{problem:?}");
        assert_eq!(problem.cause.reason, Some(ErrorReason::TooManyCodes));
        assert_eq!(authenticator.check_code("bob", None, || Some(1)), Ok(1));
    }

    #[test]
    fn only_basic_logins_are_understood() {
        let ok = Some(("a".to_owned(), "b:c".to_owned()));
        assert_eq!(credentials(&format!("basic {}", BASE64.encode("a:b:c".as_bytes()))), ok);
        for header in ["", "Basic", "Basic !", "Bearer YTpi", "Basic YQ=="] {
            assert_eq!(credentials(header), None, "{header}");
        }
    }

    fuzzer::tests!(authorization_headers);

    fn authorization_headers(fuzzer: fuzzer::Fuzzer) {
        fuzzer.text(&["Basic YWxpY2U6cHc=", "Bearer abc123"], |header| {
            credentials(header).is_some() || bearer(header).is_some()
        });
    }
}
