//! The work on images that jobs ask for. An opcode's [tasks](crate::tasks) differ by their arguments. An opened image
//! is the result of a task, and so stays open until the opcode ends.

use std::fmt::Display;
use std::io;
use std::sync::Arc;

use images::{Format, Location, Progress, Stage, Target};
use model::image::{Image, ImageFormat};
use model::{NodeId, RunId};
use nbd::Remote as _;
use nbd::device::Device as _;
use protocol::agent::{DiskRef, ImageProgress, ImageTask, Problem, TaskOwner};
use protocol::op::{ImageSource, without_credentials};
use protocol::{ErrorCode, Failure};

use super::{Library, Worker, remote_disk, transfer};
use crate::blocking;
use crate::copier;
use crate::disks::endpoint::Endpoint;
use crate::member::Member;
use crate::tasks::{Handle, Reporter, Status, has_ended, wait_for};

/// The result of a task.
#[derive(Clone)]
pub(super) struct Finished {
    reply: ImageProgress,
    /// The image of an [`ImageTask::Open`].
    opened: Option<Arc<images::Image>>,
}

impl Finished {
    fn new(reply: ImageProgress) -> Self {
        Self { reply, opened: None }
    }
}

impl Library {
    /// See [`protocol::agent::Call::RunImageTask`].
    pub(crate) async fn poll_task(
        self: &Arc<Self>,
        member: &Member,
        owner: TaskOwner,
        task: ImageTask,
    ) -> Result<ImageProgress, Failure> {
        let status = Worker::new(member, self).start(owner, task.clone()).poll().await;
        if let (Status::Ended(Err(_)), ImageTask::Write { disk, .. }) = (&status, &task) {
            self.disks.writers().wait_until_idle(disk.disk.id).await;
        }
        match status {
            Status::Running { stage, done, total } => Ok(ImageProgress::Running { stage, done, total }),
            Status::Ended(outcome) => Ok(outcome?.reply),
        }
    }

    /// Returns an image that the master has had this node open.
    pub(super) fn opened(&self, owner: TaskOwner, source: &ImageSource) -> Option<Arc<images::Image>> {
        match self.tasks.find(owner, &ImageTask::Open(source.clone()))?.status() {
            Status::Running { .. } => None,
            Status::Ended(outcome) => outcome.ok()?.opened,
        }
    }

    /// See [`protocol::agent::Call::Images`].
    pub(crate) async fn held_images(&self, member: &Member) -> Result<Vec<String>, Failure> {
        let (files, state) = (self.files.clone(), member.state());
        Ok(blocking(move || files.held(&state)).await)
    }

    /// Returns a warning for `verify` if this node lacks images that it should have.
    pub(crate) async fn missing_images(&self, member: &Member) -> Result<Vec<Problem>, Failure> {
        let state = member.state();
        let held = self.held_images(member).await?;
        let missing: Vec<&str> = state.images.keys().filter(|name| !held.contains(name)).map(String::as_str).collect();
        if missing.is_empty() || state.nodes.get(&member.id).is_none_or(|node| !node.vm_capable) {
            return Ok(Vec::new());
        }
        let text = format!(
            "it has no copy of the image(s) {} of the library; it keeps trying to fetch them, and its daemon log says why \
             that fails",
            missing.join(", ")
        );
        Ok(vec![Problem {
            code: "ENODEFILECHECK".into(),
            kind: "node".into(),
            name: String::new(),
            text,
            warning: true,
            defect: None,
        }])
    }
}

impl Worker {
    /// Starts a task, unless that was done.
    fn start(&self, owner: TaskOwner, work: ImageTask) -> Handle<Finished> {
        let worker = self.clone();
        self.library.tasks.start(self.log.watch(), owner, work.clone(), move |reporter| async move {
            Task { worker, owner, reporter }.execute(&work).await
        })
    }

    /// Resolves when an opcode has ended.
    pub(super) async fn wait_for_end(&self, owner: TaskOwner) {
        wait_for(&mut self.log.watch(), |state| has_ended(state, owner)).await;
    }
}

/// A running task.
pub(super) struct Task {
    pub worker: Worker,
    pub owner: TaskOwner,
    pub reporter: Reporter<Finished>,
}

impl Task {
    async fn execute(&self, work: &ImageTask) -> Result<Finished, Failure> {
        match work {
            ImageTask::Open(source) => {
                let image = self.open(source).await?;
                let reply = ImageProgress::Opened {
                    format: image.format().to_string(),
                    size: image.size(),
                    warnings: image.warnings().to_vec(),
                };
                Ok(Finished { reply, opened: Some(Arc::new(image)) })
            }
            ImageTask::Store(source) => {
                let image = self.opened(source).await?;
                let stored = self.worker.while_unchanged(self.owner, self.store(source, &image)).await?;
                Ok(Finished::new(ImageProgress::Stored(stored)))
            }
            ImageTask::Fetch { image, from } => {
                let progress = |done| self.reporter.report("copying", done, Some(image.file_size));
                let fetched = transfer::fetch(&self.worker, image, &[*from], self.owner.job, &progress).await;
                fetched.map(|()| Finished::new(ImageProgress::Done)).map_err(crate::to_failure)
            }
            ImageTask::Inspect { sources, read_files } => self.inspect(sources, *read_files).await.map(Finished::new),
            ImageTask::LocateDisks(request) => self.locate_disks(request).await.map(Finished::new),
            ImageTask::PlanImport { request, inspection } => {
                self.plan_import(request, inspection).await.map(Finished::new)
            }
            ImageTask::ReadVariables(source) => {
                self.opened(source).await?;
                self.worker.while_unchanged(self.owner, self.read_variables(source)).await.map(Finished::new)
            }
            ImageTask::WriteVariables { disk, run, store, loader } => {
                self.write_variables(disk, *run, store.as_deref(), loader.clone()).await.map(Finished::new)
            }
            ImageTask::Convert { disks, run } => self.convert(disks, *run).await.map(Finished::new),
            ImageTask::Link { name, sha256, disk } => {
                self.link(name, sha256, disk).await.map(|()| Finished::new(ImageProgress::Done))
            }
            ImageTask::Write { source, from, disk, run, zeroed } => {
                self.write(source, *from, disk, *run, *zeroed).await?;
                Ok(Finished::new(ImageProgress::Done))
            }
        }
    }

    pub fn on_progress(&self, Progress { stage, done, total }: Progress) {
        let stage = match stage {
            Stage::Downloading => "downloading",
            Stage::Verifying => "verifying",
            Stage::Unpacking => "unpacking",
            Stage::Converting => "converting",
        };
        self.reporter.report(stage, done, total);
    }

    fn failure(&self, source: &ImageSource, code: ErrorCode, why: impl Display) -> Failure {
        let mut text = format!("Cannot use the image {source} on node '{}': {why}", self.worker.name());
        if let ImageSource::Url { url, .. } = source {
            text = text.replace(url, &without_credentials(url));
        }
        Failure::refused(code, text)
    }

    pub fn io_failure(&self, source: &ImageSource, error: io::Error) -> Failure {
        self.failure(source, ErrorCode::EnvironmentError, error)
    }

    pub fn image_failure(&self, source: &ImageSource, error: images::Error) -> Failure {
        let code = if error.is_wrong_input() { ErrorCode::WrongInput } else { ErrorCode::EnvironmentError };
        self.failure(source, code, error)
    }

    /// Returns where an image is on this node, without its parents.
    async fn locate(&self, source: &ImageSource) -> Result<images::Source, Failure> {
        self.worker.admit(self.owner, source).await?;
        let refused = |error: images::Error| self.image_failure(source, error);
        let (location, format, checksum) = match source {
            ImageSource::Library { name } => self.library_file(source, name).await?,
            ImageSource::File { path, member, format, checksum, .. } => {
                let path = self.worker.files().local_path(path);
                let location = match member {
                    Some(name) => Location::Member { archive: path, name: name.clone() },
                    None => Location::File(path),
                };
                let format = format.as_deref().map(str::parse::<Format>).transpose().map_err(refused)?;
                (location, format, checksum.as_deref())
            }
            ImageSource::Url { url, checksum, .. } => (Location::Url(url.clone()), None, Some(checksum.as_str())),
        };
        let checksum = checksum.map(str::parse::<images::Checksum>).transpose().map_err(refused)?;
        Ok(images::Source { location, format, checksum, parents: Vec::new() })
    }

    async fn open(&self, source: &ImageSource) -> Result<images::Image, Failure> {
        let mut located = self.locate(source).await?;
        for parent in source.parents() {
            located.parents.push(self.locate(&parent).await?);
        }
        let files = self.worker.files().clone();
        let scratch_dir = blocking(move || files.create_dir().map(ToOwned::to_owned)).await;
        let scratch_dir = scratch_dir.map_err(|error| self.io_failure(source, error))?;
        let config = images::Config { user: images::USER, scratch_dir, max_size: u64::MAX };
        let progress = |progress: Progress| self.on_progress(progress);
        images::Image::open(&config, &located, &progress).await.map_err(|error| self.image_failure(source, error))
    }

    /// Returns where an image of the library is, after fetching it if necessary.
    async fn library_file(
        &self,
        source: &ImageSource,
        name: &str,
    ) -> Result<(Location, Option<Format>, Option<&'static str>), Failure> {
        // The catalogue must be the one that the opcode has locked.
        let TaskOwner { job, op } = self.owner;
        let has_begun = |it: &model::Job| it.ops.get(op).is_some_and(|op| !op.steps.is_empty());
        wait_for(&mut self.worker.log.watch(), |state| state.jobs.get(&job).is_some_and(has_begun)).await;
        let image = self.worker.log.state().image(name)?.clone();
        let progress = |done| self.reporter.report("copying", done, Some(image.file_size));
        let fetched = transfer::fetch_listed(&self.worker, &image, &progress).await;
        fetched.map_err(|error| self.io_failure(source, error))?;
        let format = match image.format {
            ImageFormat::Iso => Format::Iso,
            ImageFormat::Qcow2 => Format::Qcow2,
        };
        Ok((Location::File(self.worker.files().dir().join(&image.sha256)), Some(format), None))
    }

    /// Returns the result of [`ImageTask::Open`], which the master has normally awaited already.
    pub async fn opened(&self, source: &ImageSource) -> Result<Arc<images::Image>, Failure> {
        let opened = match self.worker.start(self.owner, ImageTask::Open(source.clone())).wait().await {
            Status::Running { .. } => None,
            Status::Ended(outcome) => outcome?.opened,
        };
        opened.ok_or_else(|| Failure::failed(format!("the image {source} was closed meanwhile")))
    }

    async fn store(&self, source: &ImageSource, image: &images::Image) -> Result<Image, Failure> {
        let failed = |error: io::Error| self.io_failure(source, error);
        let files = self.worker.files().clone();
        let partial = Arc::new(blocking(move || files.begin()).await.map_err(failed)?);
        let progress = |progress: Progress| self.on_progress(progress);
        let format = match image.save(&partial.file, &progress).await {
            Ok(Format::Iso) => ImageFormat::Iso,
            Ok(_) => ImageFormat::Qcow2,
            Err(error) => return Err(self.image_failure(source, error)),
        };
        let file_size = partial.file.metadata().map_err(failed)?.len();
        let progress = |done| self.reporter.report("hashing", done, Some(file_size));
        let sha256 = transfer::sha256(&partial, file_size, &progress).await.map_err(failed)?;
        let (files, name, job) = (self.worker.files().clone(), sha256.clone(), self.owner.job);
        blocking(move || files.store(&partial, &name, job)).await.map_err(failed)?;
        Ok(Image { sha256, file_size, size: image.size(), format, ctime: crate::now() })
    }

    async fn write(
        &self,
        source: &ImageSource,
        from: NodeId,
        disk: &DiskRef,
        run: Option<RunId>,
        zeroed: bool,
    ) -> Result<(), Failure> {
        let disks = &self.worker.library.disks;
        if from != self.worker.node {
            let target = copier::Target::open(disks, disk, run).await?;
            let size = disk.disk.size_mib << 20;
            let request = remote_disk::Request { owner: self.owner, source: source.clone(), size, zeroed };
            let progress = |done, total| self.reporter.report("converting", done, Some(total));
            let received = remote_disk::receive(&self.worker, from, request, target, &progress).await;
            return received.map_err(|error| self.io_failure(source, error));
        }
        let progress = |progress: Progress| self.on_progress(progress);
        let (image, failed) = (self.opened(source).await?, |error: io::Error| self.io_failure(source, error));
        let endpoint = disks.copy_endpoint(disk, run).await?;
        let target = match &endpoint {
            Endpoint::File(path) => Target::File { path: path.clone(), zeroed },
            Endpoint::Image(image) => Target::Device { device: image.clone(), zeroed },
            Endpoint::Device(device) => {
                let socket = device.remote().connect().await.ok_or(io::ErrorKind::NotConnected.into());
                let socket = socket.and_then(tokio::net::UnixStream::into_std).map_err(failed)?;
                Target::Nbd { socket: Arc::new(socket.into()), size: device.size(), zeroed }
            }
        };
        let claim = disks.writers().claim(disk.disk.id, run).await;
        let copy = async { image.write_to(target, &progress).await.map_err(|error| self.image_failure(source, error)) };
        tokio::select! {
            written = self.worker.while_unchanged(self.owner, copy) => written?,
            () = claim.clone().revoked() => return Err(Failure::failed("the disk was removed or detached meanwhile")),
        }
        if let Endpoint::Device(device) = endpoint {
            device.flush().await.map_err(|refusal| failed(refusal.into()))?;
        }
        Ok(())
    }
}
