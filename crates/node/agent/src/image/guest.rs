//! The tasks that look into an imported guest, or prepare it for its first start.

use std::sync::Arc;

use data_encoding::BASE64;
use guest_files::{partitions, reader};
use hypervisor::Ovmf;
use model::{DiskRole, RunId};
use protocol::agent::{DiskRef, ImageProgress};
use protocol::inspection::Inspection;
use protocol::op::ImageSource;
use protocol::{ErrorCode, Failure};

use super::tasks::Task;
use crate::blocking;
use crate::copier::Target;
use crate::copier::frames::{Frame, Queue};
use crate::member::Member;

/// See [`protocol::agent::Call::CheckConverter`].
pub(crate) async fn check_converter(member: &Member, is_windows: bool) -> Result<(), Failure> {
    blocking(move || reader::check_converter(is_windows)).await.map(drop).map_err(|why| {
        let node = member.name();
        let text = format!(
            "Node '{node}' can't convert the guest: {why}. Nothing was changed; -n chooses another node, and \
             --no-convert imports the guest as it is"
        );
        Failure::refused(ErrorCode::EnvironmentError, text)
    })
}

impl Task {
    pub async fn inspect(&self, sources: &[ImageSource], read_files: bool) -> Result<ImageProgress, Failure> {
        let (mut inspection, mut images) = (Inspection::default(), Vec::new());
        for source in sources {
            images.push(self.opened(source).await?);
            inspection.disks.push(partitions::layout(&self.read_start(source, partitions::START_BYTES).await?));
        }
        if read_files && inspection.disks.iter().all(|disk| disk.partitions.is_empty()) {
            inspection.error = Some("no disk has partitions".into());
        } else if read_files {
            self.reporter.report("reading the guest's files", 0, None);
            match self.worker.library.appliances.inspect(&images).await {
                Ok(files) => inspection.files = Some(files),
                Err(error) => inspection.error = Some(error.to_string()),
            }
        }
        if let Some(is_windows) = inspection.system().map(|system| system.is_windows) {
            inspection.can_convert = blocking(move || reader::check_converter(is_windows).is_ok()).await;
        }
        Ok(ImageProgress::Inspected(Box::new(inspection)))
    }

    async fn read_start(&self, source: &ImageSource, length: u64) -> Result<Vec<u8>, Failure> {
        self.opened(source).await?.read_start(length).await.map_err(|error| self.image_failure(source, error))
    }

    pub async fn read_variables(&self, source: &ImageSource) -> Result<ImageProgress, Failure> {
        Ok(ImageProgress::Variables(BASE64.encode(&self.read_start(source, Ovmf::STORE_BYTES).await?)))
    }

    pub async fn write_variables(
        &self,
        disk: &DiskRef,
        run: Option<RunId>,
        store: Option<&str>,
        loader: Option<String>,
    ) -> Result<ImageProgress, Failure> {
        let failed =
            |why| Failure::failed(format!("Cannot write the UEFI variables on node '{}': {why}", self.worker.name()));
        let store = store.map(|text| BASE64.decode(text.as_bytes())).transpose();
        let store = store.map_err(|error| failed(error.to_string()))?;
        let ovmf = Ovmf { secure_boot: disk.disk.role == Some(DiskRole::SecureBootVars) };
        let (content, warnings) =
            blocking(move || ovmf.state_disk(store.as_deref(), loader.as_deref())).await.map_err(failed)?;
        let target = Target::open(&self.worker.library.disks, disk, run).await?;
        let source = |queue: Queue| async move { queue.push(Frame::Data { offset: 0, data: content.into() }).await };
        target.fill(&|_, _| {}, source).await.map_err(|error| failed(error.to_string()))?;
        Ok(ImageProgress::Prepared { warnings })
    }

    pub async fn convert(&self, disks: &[DiskRef], run: Option<RunId>) -> Result<ImageProgress, Failure> {
        let (library, mut targets) = (&self.worker.library, Vec::new());
        let first = disks.first().ok_or_else(|| Failure::failed("there is no disk to convert"))?;
        for disk in disks {
            targets.push(Arc::new(Target::open(&library.disks, disk, run).await?));
        }
        let on_stage = |stage: &str| self.reporter.report(&format!("virt-v2v ({stage})"), 0, None);
        on_stage("waiting");
        match library.appliances.convert(first.disk.id, &targets, &on_stage).await {
            Ok(warnings) => Ok(ImageProgress::Prepared { warnings }),
            Err(error) => Err(Failure::failed(format!(
                "virt-v2v could not convert the guest on node '{}': {error}. No instance was created, and the machine's \
                 files are unchanged; --no-convert imports it as it is",
                self.worker.name()
            ))),
        }
    }
}
