//! An open repository: its key, and its files of encrypted JSON.

pub(crate) mod blobs;
mod cache;
mod chunk_list;
pub(crate) mod crypto;
pub(crate) mod full_index;
pub(crate) mod index;
mod library;
pub(crate) mod lineage;
pub(crate) mod lock;
pub(crate) mod packer;
pub(crate) mod receipts;
pub(crate) mod reserve;
mod roster;
pub(crate) mod snapshot;
pub(crate) mod tree;
mod unlocked;

use std::sync::Arc;

use backup_cipher::Cipher;
use rustic_core::repofile::{KeyFile, MasterKey};
use rustic_core::{ConfigOptions, Credentials, Id, KeyOptions};
use serde::Serialize;
use serde::de::DeserializeOwned;

use self::cache::Cache;
pub(crate) use self::cache::CacheOptions;
use self::crypto::{id_of, seal};
use self::lock::LockSlot;
use crate::error::{ErrorKind, Result, internal};
use crate::progress::Meter;
use crate::store::{self, File, FileKind, Store};
use crate::{Target, parallel};

/// The first byte of a file of compressed JSON.
const COMPRESSED: u8 = 2;
/// A key of this many bytes is too long to guess, so its derivation need not be slow.
const LONG_KEY: usize = 32;

/// A repository's encrypted files. Clones share everything.
#[derive(Clone)]
pub(crate) struct Files {
    pub store: Arc<dyn Store>,
    pub cipher: Arc<Cipher>,
    meter: Meter,
    cache: Option<Arc<Cache>>,
}

impl Files {
    pub fn ids(&self, kind: FileKind) -> Result<Vec<Id>> {
        let mut ids: Vec<_> = self.store.list(kind)?.into_iter().map(|(id, _)| id).collect();
        ids.sort_unstable();
        Ok(ids)
    }

    /// Returns the sorted IDs and sizes of the files of a kind, for [`Self::fetch`].
    fn list(&self, kind: FileKind) -> Result<Vec<(Id, u32)>> {
        let mut listed = self.store.list(kind)?;
        listed.sort_unstable();
        if let Some(cache) = &self.cache {
            let mut unlisted = cache.ids(kind);
            unlisted.retain(|id| listed.binary_search_by_key(id, |(id, _)| *id).is_err());
            parallel::for_each(parallel::MAX_REQUESTS, unlisted.len(), |_, item| {
                let file = kind.file(unlisted[item]);
                // A server may omit a snapshot that exists. Its copy then keeps a prune from deleting its data.
                let is_gone = || self.store.read(file, None).is_err_and(|error| error.kind == ErrorKind::NotFound);
                if kind != FileKind::Snapshot || is_gone() {
                    cache.remove(file);
                }
                Ok(())
            })?;
        }
        Ok(listed)
    }

    /// Returns the encrypted content of a listed file, from the cache if possible.
    fn fetch(&self, file: File, size: u32) -> Result<Vec<u8>> {
        let Some(cache) = &self.cache else { return self.read(file) };
        self.meter.tick();
        match cache.get(file, size) {
            Some(copy) => Ok(copy),
            None => self.read(file).inspect(|sealed| cache.put(file, sealed)),
        }
    }

    /// Reads a file from the target. If it is damaged there, its copy must not stand in for it any longer.
    fn read(&self, file: File) -> Result<Vec<u8>> {
        let read = self.store.read_or_diagnose(file, None);
        if let Some(cache) = &self.cache
            && read.as_ref().map_or_else(|error| error.is_damage(), |sealed| id_of(sealed) != file.id)
        {
            cache.remove(file);
        }
        read
    }

    /// Reads a file from the target, and never from the cache.
    pub fn load<T: DeserializeOwned>(&self, file: File) -> Result<T> {
        self.decode(file, self.read(file)?)
    }

    fn decode<T: DeserializeOwned>(&self, file: File, mut sealed: Vec<u8>) -> Result<T> {
        let parsed = match self.cipher.open(&mut sealed) {
            Some([COMPRESSED, rest @ ..]) => {
                zstd::decode_all(rest).ok().and_then(|json| serde_json::from_slice(&json).ok())
            }
            Some(json) => serde_json::from_slice(json).ok(),
            None => None,
        };
        parsed.ok_or_else(|| file.damaged())
    }

    /// Returns the files of a kind of which this node has a copy.
    pub fn cached(&self, kind: FileKind) -> Vec<Id> {
        self.cache.iter().flat_map(|cache| cache.ids(kind)).collect()
    }

    /// Keeps later backups from relying on a pack.
    pub fn note_damage(&self, pack: Id) -> Result<()> {
        self.store.write(FileKind::DamageNote.file(pack), "damaged\n".into())
    }

    pub fn save(&self, kind: FileKind, value: &impl Serialize) -> Result<Id> {
        let sealed = self.encode(value)?;
        let id = id_of(&sealed);
        self.store.write(kind.file(id), sealed.into()).map(|()| id)
    }

    /// Writes a file whose name is fixed.
    pub fn replace(&self, file: File, value: &impl Serialize) -> Result<()> {
        self.store.write(file, self.encode(value)?.into())
    }

    fn encode(&self, value: &impl Serialize) -> Result<Vec<u8>> {
        let json = serde_json::to_vec(value).map_err(internal)?;
        let mut plaintext = vec![COMPRESSED];
        plaintext.extend(zstd::bulk::compress(&json, 0).map_err(internal)?);
        seal(&self.cipher, &plaintext)
    }
}

/// An open repository. Clones share everything.
#[derive(Clone)]
pub(crate) struct Repository {
    /// Reports each access to `meter`, and refuses changes once `lock` is lost or released.
    pub files: Files,
    pub meter: Meter,
    pub lock: LockSlot,
    pub access: crate::Access,
    /// The random ID in its configuration.
    pub id: String,
    /// For the lock's own files.
    unguarded: Files,
}

impl Repository {
    pub fn open(target: &Target, meter: &Meter, lock: &LockSlot) -> Result<Self> {
        let store = store::open(target, meter)?;
        let guarded = lock.guard(Arc::clone(&store), target.access, meter);
        let library = library::open(Arc::clone(&guarded), target)?;
        if library.config().version != 2 {
            return Err(ErrorKind::Invalid.because(format!(
                "the repository at {} has restic's old format: run 'restic migrate upgrade_repo_v2' on it",
                target.location
            )));
        }
        let id = library.config().id.to_hex().to_string();
        if target.expected_id.as_ref().is_some_and(|expected| *expected != id) {
            return Err(ErrorKind::WrongKey.because(format!(
                "{} has another repository than when the target was added; put the right one there",
                target.location
            )));
        }
        let key = library.key();
        let cipher = Arc::new(crypto::cipher(&key.encrypt, &key.mac.k, &key.mac.r)?);
        Ok(Self {
            files: Files { store: guarded, cipher: Arc::clone(&cipher), meter: meter.clone(), cache: None },
            meter: meter.clone(),
            lock: lock.clone(),
            access: target.access,
            id,
            unguarded: Files { store, cipher, meter: meter.clone(), cache: None },
        })
    }

    /// Uses a cache, and takes files of the `trusted` kinds from it.
    pub fn with_cache(mut self, options: Option<&CacheOptions>, trusted: &'static [FileKind]) -> Self {
        self.files.cache = options.map(|options| Arc::new(Cache::open(options, &self.id, trusted)));
        self
    }

    pub fn init(target: &Target, create: bool, meter: &Meter, lock: &LockSlot) -> Result<crate::Repository> {
        let (repository, created) = match Self::open(target, meter, lock) {
            Err(error) if error.kind == ErrorKind::NoRepository && create => {
                Self::create(target, meter)?;
                (Self::open(target, meter, lock)?, true)
            }
            opened => (opened?, false),
        };
        let write_error = if create && !created { repository.try_writing().err() } else { None };
        let write_error = write_error.map(|error| error.message);
        let keeps_versions = create && repository.try_removal().is_ok() && repository.files.store.keeps_versions();
        Ok(crate::Repository { id: repository.id, created, write_error, keeps_versions })
    }

    /// See [`crate::Probe`].
    pub fn probe(&self) -> Result<()> {
        if self.access == crate::Access::ReadOnly {
            return Ok(());
        }
        match self.unguarded.store.try_scratch_file(self.access == crate::Access::Full) {
            // A target that fills is reported with its figures.
            Err(error) if error.kind == ErrorKind::Full => Ok(()),
            outcome => outcome,
        }
    }

    fn create(target: &Target, meter: &Meter) -> Result<()> {
        if target.key.0.is_empty() {
            return Err(ErrorKind::Invalid.because("the key is empty"));
        }
        let store = store::open(target, meter)?;
        store.create()?;
        if !store.list(FileKind::Pack)?.is_empty() || !store.list(FileKind::Snapshot)?.is_empty() {
            let location = &target.location;
            return Err(
                ErrorKind::Damaged.because(format!("{location} has backups, but their file 'config' is missing"))
            );
        }
        // An interrupted creation may have left a key for another master key.
        for (id, _) in store.list(FileKind::Key)? {
            store.remove(FileKind::Key.file(id))?;
        }
        let master = MasterKey::new();
        let key_file = key_file(&master, &target.key.0)?;
        store.write(FileKind::Key.file(id_of(&key_file)), key_file.into())?;

        // Version 0.8.0 prunes with the library, whose packs and memory by default grow with the repository.
        let mut config = ConfigOptions::default().set_datapack_growfactor(0u32).set_treepack_growfactor(0u32);
        config.set_datapack_size = packer::PACK_SIZE.to_string().parse().ok();
        let (backend, repository) = library::connect(store, target, None)?;
        backend.explain(repository.init(&Credentials::Masterkey(master), &KeyOptions::default(), &config)).map(drop)
    }
}

/// Returns a file that holds the master key, encrypted with a key that scrypt derives from the user's.
fn key_file(master: &MasterKey, key: &str) -> Result<Vec<u8>> {
    let mut file = KeyFile {
        hostname: None,
        username: Some("cardume".into()),
        created: Some(rustic_core::jiff::Timestamp::now().to_zoned(rustic_core::jiff::tz::TimeZone::UTC)),
        kdf: "scrypt".into(),
        // Every operation pays for this, so it bounds the speed of a small incremental backup.
        n: if key.len() >= LONG_KEY { 1 << 14 } else { 1 << 17 },
        r: 8,
        p: 1,
        data: Vec::new(),
        salt: crypto::random::<64>()?.into(),
    };
    let (encrypt, k, r) = file.kdf_key(&key).map_err(internal)?.to_keys();
    file.data = seal(&crypto::cipher(&encrypt, &k, &r)?, &serde_json::to_vec(master).map_err(internal)?)?;
    serde_json::to_vec(&file).map_err(internal)
}
