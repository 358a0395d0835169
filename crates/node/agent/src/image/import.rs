//! The tasks that read a machine's descriptor for `OP_IMAGE_PLAN_IMPORT`.

use std::fmt::Display;
use std::path::Path;

use import_plan::{Draft, Options, Overrides};
use model::import_host::HostPath;
use protocol::agent::ImageProgress;
use protocol::inspection::Inspection;
use protocol::op::{CreateMode, ImagePlanImport, ImageSource, ImportPlan, InstanceCreate, upload_id};
use protocol::{ErrorCode, Failure};
use vm_import::{Content, Machine};

use super::tasks::Task;
use crate::blocking;

impl Task {
    pub async fn locate_disks(&self, request: &ImagePlanImport) -> Result<ImageProgress, Failure> {
        let (mut images, path) = (self.draft(request).await?.1.images(), path_of(request)?);
        if upload_id(path).is_some() {
            images.iter_mut().for_each(|image| set_path(image, path));
        }
        Ok(ImageProgress::Located(images))
    }

    pub async fn plan_import(
        &self,
        request: &ImagePlanImport,
        inspection: &Inspection,
    ) -> Result<ImageProgress, Failure> {
        let (name, draft) = self.draft(request).await?;
        let boot_disk = draft.boot_disk(request.boot_disk).map_err(|why| refusal(request, why))?;
        let options = Options { hvparams: Default::default(), boot_disk, convert: request.convert };
        let blank = InstanceCreate::blank(&name);
        let base = InstanceCreate {
            mode: CreateMode::Create,
            start: true,
            no_install: false,
            ip_check: true,
            accept_doubtful: request.accept_doubtful,
            ..blank
        };
        let (mut plan, mut source) = (draft.finish(inspection.clone(), options, base), request.source.clone());
        if let Some(upload) = upload_id(path_of(request)?) {
            let kept =
                self.worker.keep_for_import(upload, self.owner.job).await.map_err(|why| refusal(request, why))?;
            let disks = plan.op.disks.iter_mut().flat_map(|disk| &mut disk.image);
            let variables = plan.op.uefi_variables.iter_mut().flat_map(|variables| &mut variables.image);
            disks.chain(variables).chain([&mut source]).for_each(|image| set_path(image, &kept));
        }
        let has_sizes = self.worker.log.state().level >= model::Level::IMPORT_SIZES;
        Ok(ImageProgress::Planned(Box::new(ImportPlan {
            image_sizes: plan.origins.iter().filter(|_| has_sizes).map(|origin| origin.size).collect(),
            source,
            guest: plan.guest(),
            may_not_boot: plan.may_not_boot(),
            needs_action: plan.omitted(true),
            not_carried_over: plan.omitted(false),
            origins: plan.origins.into_iter().map(|origin| (origin.index, origin.label.unwrap_or_default())).collect(),
            warnings: plan.warnings,
            decisions: plan.decisions,
            request: plan.op,
        })))
    }

    /// Returns the machine's name, and its disks and NICs.
    async fn draft(&self, request: &ImagePlanImport) -> Result<(String, Draft), Failure> {
        self.reporter.report("reading the descriptor", 0, None);
        let path = path_of(request)?;
        let (node, mut options, is_upload) = (self.worker.name(), request.clone(), upload_id(path).is_some());
        let file = match HostPath::parse(path) {
            Some(path) => self.worker.descriptor_on_host(self.owner, path, options.system.take().as_deref()).await?,
            None => self.worker.files().local_path(path),
        };
        blocking(move || read(&file, is_upload, &node, &options)).await.map_err(|why| refusal(request, why))
    }
}

fn read(file: &Path, is_upload: bool, node: &str, request: &ImagePlanImport) -> Result<(String, Draft), String> {
    if is_upload && !file.exists() {
        return Err("the upload has expired, or a later plan or import has used it. Upload the machine again".into());
    }
    let machines = if is_upload { vm_import::read_self_contained(file) } else { vm_import::read(file) };
    let machines = machines.map_err(|why| why.to_string())?;
    let mut machine = import_plan::choose(machines, request.system.as_deref())?;
    if is_upload {
        check_self_contained(&machine, file)?;
        // The file's name is ours, and says nothing about the machine.
        if file.ends_with(&machine.name) {
            machine.name.clear();
        }
    }
    let mut overrides = Overrides { accept_doubtful: request.accept_doubtful, ..Overrides::none(&machine) };
    for index in &request.omit_disks {
        *overrides.disks.get_mut(*index).ok_or_else(|| format!("there is no disk {index} to leave out"))? = None;
    }
    Ok((machine.name.clone(), Draft::new(machine, node, overrides)?))
}

/// The files beside an upload are the library's and other uploads, to which its descriptor must not refer.
fn check_self_contained(machine: &Machine, upload: &Path) -> Result<(), String> {
    let upload = upload.canonicalize().map_err(|error| error.to_string())?;
    let disks = machine.disks.iter().filter_map(|disk| match &disk.content {
        Ok(Content::Image(image)) => Some(image),
        Ok(Content::Empty { .. }) | Err(_) => None,
    });
    let images = Vec::from_iter(disks.chain(&machine.uefi_variables));
    if images.is_empty() || images.iter().any(|image| Path::new(&image.path) != upload || !image.parents.is_empty()) {
        return Err("it does not contain the machine's disks. Upload an OVA, or copy all the files to a node".into());
    }
    Ok(())
}

fn path_of(request: &ImagePlanImport) -> Result<&str, Failure> {
    match &request.source {
        ImageSource::File { path, .. } => Ok(path),
        ImageSource::Library { .. } | ImageSource::Url { .. } => Err(refusal(request, "it is not a file on a node")),
    }
}

fn set_path(image: &mut ImageSource, new: &str) {
    if let ImageSource::File { path, .. } = image {
        new.clone_into(path);
    }
}

fn refusal(request: &ImagePlanImport, why: impl Display) -> Failure {
    Failure::refused(ErrorCode::WrongInput, format!("Cannot import {}: {why}.\nNothing was changed", request.source))
}
